//! Reads a segment ahead of a reader that continues where it stopped.
//!
//! The segment is read in pieces, several at once, and each byte once. A batch may span pieces. Anything unusual, such as
//! damage, ends the read-ahead; `read.rs` then reads that place again and reports what it finds.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use flowstone_batch::HEADER_LEN;
use flowstone_log::{Activity, Cut, CutEnd, Wanted, cut, cut_first};
use flowstone_runtime::local::{Permit, Receiver, Semaphore, oneshot};
use flowstone_runtime::{PAGE_BYTES, now, spawn};
use flowstone_types::{Instant, Offset};

use crate::log::Inner;
use crate::read::{READ_BYTES_MIN, ReadOut};
use crate::store::Shard;

/// The size of one read. A response holds the whole of its first and its last piece.
const PIECE_BYTES: usize = 512 << 10;
/// The most that is read ahead for one reader: 8 pieces keep a drive busy.
const AHEAD_BYTES_MAX: usize = 4 << 20;
/// A reader that has not continued for this long no longer takes a share of the memory.
const UNUSED_MAX: Duration = Duration::from_secs(30);

/// Reads of one kind that a shard has under way in a log directory.
const READS_AT_ONCE: usize = 16;
/// The same while the shard writes there. More would delay the writes of commits.
const READS_BESIDE_WRITES: usize = 2;
/// For how long after a write was seen the lower limit holds.
const WRITES_EXPECTED_FOR: Duration = Duration::from_millis(200);

/// Limits the reads of one kind in a log directory.
pub struct ReadTurns {
    all: Semaphore,
    beside_writes: Semaphore,
    writes_until: Cell<Instant>,
}

impl ReadTurns {
    pub fn new() -> Self {
        let (all, beside_writes) =
            (Semaphore::new(READS_AT_ONCE), Semaphore::new(READS_BESIDE_WRITES));
        Self { all, beside_writes, writes_until: Cell::default() }
    }

    /// Waits until a read of `log` may begin. The read lasts until the result is dropped.
    pub async fn acquire(&self, log: &Inner) -> (Permit, Option<Permit>) {
        let turn = self.all.acquire().await;
        if log.disk().room.used() > 0 {
            self.writes_until.set(now().after(WRITES_EXPECTED_FOR));
        }
        let is_beside_writes = now() < self.writes_until.get();
        (turn, if is_beside_writes { Some(self.beside_writes.acquire().await) } else { None })
    }
}

/// Bytes of a segment that were read at once.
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

/// Whether a response waits for a read. Such reads do not queue behind the others.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    Now,
    Later,
}

/// Bytes of a segment that follow what a reader was given.
pub(crate) struct Ahead {
    /// The segment, from its base up to the next one's.
    segment: Range<Offset>,
    /// The position of the reader's next batch, and of the first byte of `ready`.
    position: u64,
    ready: VecDeque<Window>,
    /// The pieces behind `ready`, with their lengths. `None` arrives if a read fails.
    coming: VecDeque<(usize, Receiver<Option<Window>>)>,
    /// The position behind the last piece.
    end: u64,
    /// Bytes that the reader has taken in a row.
    served: usize,
    used: Instant,
}

impl Ahead {
    /// What is left of `window`, which begins at `position`, after its first `taken` bytes.
    pub fn behind(segment: Range<Offset>, position: u64, mut window: Window, taken: usize) -> Self {
        let end = position + window.bytes.len() as u64;
        window.bytes.advance(taken);
        let ready = Some(window).into_iter().filter(|window| !window.bytes.is_empty()).collect();
        let position = position + taken as u64;
        Self { segment, position, ready, coming: VecDeque::new(), end, served: taken, used: now() }
    }

    fn memory(&self) -> usize {
        let ready = self.ready.iter().map(|window| window.memory);
        PAGE_BYTES + ready.chain(self.coming.iter().map(|(len, _)| *len)).sum::<usize>()
    }

    /// The next batches that are ready: those in the first window, or the one that begins there.
    fn cut(&mut self, wanted: Wanted, segment: &Range<Offset>) -> Cut {
        let windows = self.ready.make_contiguous();
        let found = cut(windows.first().map_or(&[], AsRef::as_ref), wanted, Some(segment));
        if found.range.end == 0 && matches!(found.end, CutEnd::Window(_)) {
            return cut_first(windows, wanted, segment);
        }
        found
    }

    /// Moves the first `bytes` to `out`. `is_counted` says that `out` holds a part of the first window already.
    fn serve(&mut self, mut bytes: usize, out: &mut ReadOut, is_counted: &mut bool) {
        self.position += bytes as u64;
        self.served = self.served.saturating_add(bytes);
        out.bytes += bytes;
        while let Some(window) = self.ready.front_mut().filter(|_| bytes > 0) {
            let len = bytes.min(window.bytes.len());
            bytes -= len;
            out.held_bytes += if *is_counted { 0 } else { window.memory };
            out.parts.push(window.bytes.split_to(len));
            *is_counted = self.ready.pop_front_if(|window| window.bytes.is_empty()).is_none();
        }
    }

    /// Waits for the next piece. Returns false if there is none.
    async fn receive(&mut self) -> bool {
        let Some((len, piece)) = self.coming.pop_front() else { return false };
        let window = piece.await.flatten().filter(|window| window.bytes.len() == len);
        window.map(|window| self.ready.push_back(window)).is_some()
    }
}

impl Inner {
    /// The batches that follow an earlier read up to `wanted.from`. Returns `None` if there was no such read.
    pub(crate) async fn read_ahead(self: &Rc<Self>, wanted: Wanted) -> Option<ReadOut> {
        let mut ahead = self.shard.ahead.borrow_mut().remove((self.id, wanted.from))?;
        let (mut out, mut is_counted) = (ReadOut::nothing(wanted.from), false);
        let is_enough = loop {
            let (bytes_max, is_first) =
                (wanted.bytes_max.saturating_sub(out.bytes), out.bytes == 0);
            if !is_first && (bytes_max < HEADER_LEN || out.next >= wanted.below) {
                break true;
            }
            let at_least_one = wanted.at_least_one && is_first;
            let segment = if is_first { ahead.segment.start } else { out.next }..ahead.segment.end;
            let found =
                ahead.cut(Wanted { from: out.next, bytes_max, at_least_one, ..wanted }, &segment);
            match found.end {
                _ if found.range.start > 0 => break false,
                _ if found.range.end > 0 => {
                    ahead.serve(found.range.end, &mut out, &mut is_counted);
                    out.next = found.next;
                    out.has_empty_batch |= found.has_empty_batch;
                }
                CutEnd::Enough => {
                    out.left_out = if is_first { found.left_out } else { 0 };
                    break true;
                }
                CutEnd::NoBatch => break false,
                CutEnd::Window(needed) => {
                    let limit = self.limit(ahead.segment.start);
                    if ahead.position + needed as u64 > limit {
                        break false;
                    }
                    let bytes = needed.max(bytes_max.min(AHEAD_BYTES_MAX));
                    self.read_pieces(&mut ahead, bytes, 1, Need::Now);
                    if !ahead.receive().await {
                        break false;
                    }
                }
            }
        };
        if is_enough && ahead.position < self.limit(ahead.segment.start) {
            let bytes = ahead.served.min(self.shard.ahead_share());
            if bytes >= READ_BYTES_MIN && out.bytes > 0 {
                self.read_pieces(&mut ahead, bytes, PIECE_BYTES.min(bytes / 2), Need::Later);
            }
            self.shard.keep_ahead(self.id, out.next, ahead);
        }
        (is_enough || out.bytes > 0).then_some(out)
    }

    /// Starts reads up to `bytes` behind the reader's position, as long as at least `missing_min` of them are missing.
    fn read_pieces(
        self: &Rc<Self>,
        ahead: &mut Ahead,
        bytes: usize,
        missing_min: usize,
        need: Need,
    ) {
        let base = ahead.segment.start;
        let (upto, limit) = (ahead.position + bytes as u64, self.limit(base));
        while ahead.end + missing_min as u64 <= upto && ahead.end < limit {
            let from = ahead.end;
            let size = ((upto - from) as usize).next_multiple_of(PAGE_BYTES);
            let page = from - from % PAGE_BYTES as u64;
            ahead.end = limit.min(page + size.clamp(READ_BYTES_MIN, PIECE_BYTES) as u64);
            let (log, positions, (done, piece)) = (Rc::clone(self), from..ahead.end, oneshot());
            ahead.coming.push_back(((ahead.end - from) as usize, piece));
            spawn(async move {
                if !done.is_closed()
                    && let Some(_reading) = log.tasks.try_begin(Activity::Read)
                {
                    // Nobody waits for it if the read-ahead was evicted.
                    let _ = done.send(log.window(base, positions, need).await.ok());
                }
            });
        }
    }
}

impl Shard {
    /// Keeps the bytes after a read, for the reader that continues at `next`.
    pub(crate) fn keep_ahead(&self, log: u64, next: Offset, mut ahead: Ahead) {
        ahead.used = now();
        let unused_since = ahead.used.before(UNUSED_MAX);
        let mut kept = self.ahead.borrow_mut();
        while kept.remove_oldest_if(|oldest| oldest.used < unused_since) {}
        let memory = ahead.memory();
        kept.put((log, next), ahead, memory);
        while kept.excess().is_some() {}
    }

    /// How many bytes may be read ahead for one more reader. More would be evicted before they are used.
    fn ahead_share(&self) -> usize {
        let kept = self.ahead.borrow();
        match kept.len() {
            0 => kept.limit().clamp(PIECE_BYTES, AHEAD_BYTES_MAX),
            // Each reader also holds the part of a piece that it was given.
            others => (kept.limit() / (others + 1) * 2 / 3).min(AHEAD_BYTES_MAX),
        }
    }
}
