//! The pieces of segments that were read from disk, or are being read. All readers share them.
//!
//! Invariants: pieces do not overlap. A piece has only bytes that were written, and is forgotten when they change.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::Activity;
use flowstone_runtime::local::Notify;
use flowstone_runtime::{PAGE_BYTES, now, spawn};
use flowstone_types::{Instant, Offset};

use crate::error::ReadError;
use crate::log::OpenLog;

/// A reader that has not continued for this long loses its read-ahead.
pub(crate) const UNUSED_MAX: Duration = Duration::from_secs(30);

/// Bytes of a segment.
#[derive(Clone)]
pub(crate) struct Window {
    pub bytes: Bytes,
    /// The size of their buffer.
    pub memory: usize,
}

impl AsRef<[u8]> for Window {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Whether a response waits for a read. Such a read does not queue behind the read-ahead.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    Now,
    Later,
}

/// A log, the base offset of a segment, and a position in it.
type Key = (u64, Offset, u64);

/// One read from disk.
pub(crate) struct Piece {
    key: Key,
    /// The position after the piece.
    pub end: u64,
    /// `None` if the read did not begin, because the log's files were changing.
    read: OnceCell<Option<Result<Window, ReadError>>>,
    is_read: Notify,
    /// Pieces are evicted in the order of this time. It is in the future until a reader has passed the piece.
    wanted_until: Cell<Instant>,
}

impl Piece {
    /// The piece's bytes from `position` on. `None` if not all of them were read.
    pub async fn bytes_from(&self, position: u64) -> Option<Result<Window, ReadError>> {
        if self.read.get().is_none() {
            self.is_read.notified().await;
        }
        let skip = (position - self.key.2) as usize;
        Some(self.read.get()?.clone()?.map(|all| Window { bytes: all.bytes.slice(skip..), ..all }))
    }

    fn memory(&self) -> usize {
        ((self.end as usize).div_ceil(PAGE_BYTES) - self.key.2 as usize / PAGE_BYTES) * PAGE_BYTES
    }
}

/// The pieces of one shard.
#[derive(Default)]
pub(crate) struct ReadCache {
    pieces: BTreeMap<Key, Rc<Piece>>,
    order: BTreeSet<(Instant, Key)>,
    memory: usize,
    /// The memory that the cache may take now.
    pub room: usize,
}

impl ReadCache {
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// Evicts pieces until they fit into `room`. The last piece stays, because a reader is about to
    /// use it.
    pub fn shrink(&mut self, room: usize) {
        self.room = room;
        while self.memory > room
            && self.pieces.len() > 1
            && let Some(&(_, key)) = self.order.first()
        {
            self.remove(key);
        }
    }

    /// Notes that a reader has received the bytes at `positions`. Pieces that end there are kept
    /// only for other readers.
    pub fn passed(&mut self, log: u64, base: Offset, positions: &Range<u64>) {
        let before = self.pieces.range((log, base, 0)..(log, base, positions.end)).rev();
        for (key, piece) in before.take_while(|(_, piece)| piece.end > positions.start) {
            if piece.end <= positions.end {
                self.order.remove(&(piece.wanted_until.replace(now()), *key));
                self.order.insert((piece.wanted_until.get(), *key));
            }
        }
    }

    /// Forgets the pieces of one segment of a log, or of all.
    pub fn forget(&mut self, log: u64, base: Option<Offset>) {
        let [first, last] = base.map_or([i64::MIN, i64::MAX].map(Offset), |base| [base; 2]);
        while let Some((&key, _)) = self.pieces.range((log, first, 0)..(log, last, u64::MAX)).next()
        {
            self.remove(key);
        }
    }

    fn remove(&mut self, key: Key) {
        if let Some(piece) = self.pieces.remove(&key) {
            self.order.remove(&(piece.wanted_until.get(), key));
            self.memory -= piece.memory();
        }
    }
}

impl OpenLog {
    /// The piece that has the first of `positions`. If there is none, begins to read `positions`,
    /// up to the next existing piece.
    pub(crate) fn piece(
        self: &Rc<Self>,
        base: Offset,
        positions: Range<u64>,
        need: Need,
    ) -> Rc<Piece> {
        let mut cache = self.shard.reads.borrow_mut();
        let key = (self.id, base, positions.start);
        if let Some((_, piece)) = cache.pieces.range((self.id, base, 0)..=key).next_back()
            && piece.end > positions.start
        {
            return Rc::clone(piece);
        }
        let next = cache.pieces.range(key..(self.id, base, positions.end)).next();
        let end = next.map_or(positions.end, |(key, _)| key.2);
        let wanted_until = Cell::new(now().after(UNUSED_MAX));
        cache.order.insert((wanted_until.get(), key));
        let piece = Rc::new(Piece {
            key,
            end,
            read: OnceCell::new(),
            is_read: Notify::new(),
            wanted_until,
        });
        cache.memory += piece.memory();
        let replaced = cache.pieces.insert(key, Rc::clone(&piece));
        assert!(replaced.is_none(), "pieces do not overlap");
        drop(cache);
        spawn(Rc::clone(self).read_piece(Rc::clone(&piece), need));
        piece
    }

    async fn read_piece(self: Rc<Self>, piece: Rc<Piece>, need: Need) {
        let (_, base, start) = piece.key;
        let mut read = None;
        if Rc::strong_count(&piece) > 1
            && let Some(_reading) = self.tasks.try_begin(Activity::Read)
        {
            read = Some(self.read_window(base, start..piece.end, need).await);
        }
        read.take_if(|it| it.as_ref().is_ok_and(|it| start + (it.bytes.len() as u64) < piece.end));
        if !matches!(read, Some(Ok(_))) {
            self.shard.reads.borrow_mut().remove(piece.key);
        }
        piece.read.get_or_init(|| read);
        piece.is_read.notify_all();
    }

    /// The bytes of the segment at `base` at `positions`; fewer if its file ends before. They are copied if several pieces have them.
    pub(crate) async fn window(
        self: &Rc<Self>,
        base: Offset,
        positions: Range<u64>,
    ) -> Result<Window, ReadError> {
        let mut at = positions.start;
        let mut parts = Vec::new();
        while at < positions.end {
            let piece = self.piece(base, at..positions.end, Need::Now);
            let Some(mut part) = piece.bytes_from(at).await.transpose()? else {
                return self.read_window(base, positions, Need::Now).await;
            };
            part.bytes.truncate((positions.end - at) as usize);
            if parts.is_empty() && piece.end >= positions.end {
                return Ok(part);
            }
            parts.push(part.bytes);
            at = piece.end;
        }
        let bytes = Bytes::from(parts.concat());
        Ok(Window { memory: bytes.len(), bytes })
    }
}
