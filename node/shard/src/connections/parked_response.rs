//! Sends the rest of a response that had to give up its memory (`parking.rs`).
//!
//! For records that are in a segment, the response keeps the open file and a position. So
//! compaction, retention and a move of the partition do not change what it sends. All other bytes
//! go to the shard's temporary *spill file*: records from tiered storage or not yet in their
//! segment, partly sent TLS records, and responses of other APIs. Whenever the socket takes more
//! bytes, one piece is read and sent.
//!
//! Invariant: the client gets the bytes of the original response, or the connection is closed. A
//! piece is dropped from memory only if the segment's bytes have the same checksum. The checksum is
//! compared again before the piece is sent.

use super::parking::must_park;
use super::spill::{BLOCK_BYTES, Spill, Spilled, in_time};
use bytes::{Buf, Bytes};
use crc_fast::crc32_iscsi;
use flowstone_base::budget::{Budget, Held};
use flowstone_base::node::Node;
use flowstone_runtime::local::{Permit, Semaphore};
use flowstone_runtime::{
    Buffer, File, OpenOptions, PAGE_BYTES, now, open_files_max, sleep, sleep_until,
};
use flowstone_store::segment_files;
use flowstone_transport::{Stream, UnsentBytes};
use flowstone_types::{Instant, Offset, PartitionId};
use futures_lite::future::or;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// The most bytes that are read and sent at a time.
const PIECE_BYTES: usize = BLOCK_BYTES;
/// If a partition has fewer bytes in a parked response, its records go to the spill file. A segment
/// is not worth keeping open for that few bytes.
pub const ORIGIN_BYTES_MIN: usize = 32 << 10;
/// This many bytes of a parked response may stay in memory without counting in a pool. That is
/// enough for the fields between the records.
const OWN_BYTES_MAX: usize = 8 << 10;
/// An open file keeps a deleted segment's disk space in use. So a parked response checks for
/// deleted segments at this interval, and moves their pieces to the spill file. This is the default
/// of `file.delete.delay.ms`.
const SEGMENT_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// An attempt to interrupt a send may miss it, if the send makes progress at that moment. So the
/// attempt is repeated at this interval.
const INTERRUPT_INTERVAL: Duration = Duration::from_secs(1);

/// The partition and offset from which some records of a response were read.
pub struct ReadOrigin {
    /// The records' partition.
    pub id: PartitionId,
    /// The offset from which the records were read.
    pub from: Offset,
    /// The position of their first byte in the bytes that are sent.
    pub start: usize,
    /// Their length.
    pub bytes: usize,
}

/// The future of [`flowstone_store::Log::locate`], on the shard that owns a partition.
pub type Locating = Pin<Box<dyn Future<Output = Option<(PathBuf, u64)>>>>;

/// Where the parked requests and responses of one shard keep their bytes.
pub struct Storage {
    /// The temporary file for parked bytes that are not in a segment.
    pub spill: Spill,
    /// A permit for each segment that a response keeps open. Without a permit, the response's
    /// records go to the spill file.
    open_segments: Semaphore,
    direct_io: bool,
}

impl Storage {
    /// Creates the storage of one shard of `node`.
    pub fn new(node: &Node) -> Self {
        let open_segments = Semaphore::new(segment_files(open_files_max(), node.shards));
        Self { spill: Spill::new(node), open_segments, direct_io: node.direct_io }
    }
}

/// Holds the pool memory of a send, and its start time, while the send waits for the network.
#[derive(Default)]
pub struct LinkWait(RefCell<Option<(Held, Instant)>>);

impl LinkWait {
    /// Notes that a send begins, and holds its memory.
    pub fn begin(&self, memory: Held, now: Instant) {
        let before = self.0.replace(Some((memory, now)));
        assert!(before.is_none(), "a connection has one send at a time");
    }

    /// Notes that the send has ended or was interrupted, and returns its memory.
    pub fn end(&self) -> Held {
        self.0.take().expect("it has begun").0
    }

    /// Whether a send waits for its link.
    pub fn is_waiting(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Whether the send must give up its memory.
    pub fn must_park(&self, now: Instant) -> bool {
        self.0.borrow().as_ref().is_some_and(|(memory, since)| {
            memory.bytes() > 0 && must_park(memory.budget(), now.since(*since))
        })
    }
}

/// The rest of a response.
pub struct ParkedResponse<'a> {
    socket: &'a Stream,
    storage: &'a Storage,
    wait: &'a LinkWait,
    pieces: VecDeque<Piece>,
    /// When the response next checks whether its segments were deleted.
    check_at: Instant,
}

struct Piece {
    place: Place,
    bytes: usize,
    /// How many of the piece's bytes were sent.
    sent: usize,
    /// Whether the bytes are TLS records, which must not be encrypted again.
    is_encrypted: bool,
}

enum Place {
    /// A copy of the bytes. A slice would keep a larger buffer in memory.
    Memory(Bytes),
    Spill(Spilled),
    Segment(Extent),
}

/// Bytes of a segment.
#[derive(Clone)]
struct Extent {
    segment: Rc<Segment>,
    position: u64,
    checksum: u32,
}

struct Segment {
    file: File,
    path: PathBuf,
    _permit: Permit,
}

impl<'a> ParkedResponse<'a> {
    /// Creates an empty response. `wait` belongs to the response's connection.
    pub fn new(socket: &'a Stream, storage: &'a Storage, wait: &'a LinkWait) -> Self {
        let check_at = now().after(SEGMENT_CHECK_INTERVAL);
        Self { socket, storage, wait, pieces: VecDeque::new(), check_at }
    }

    /// Moves the unsent `rest` of a send of `total` bytes out of memory. `origins` are in the order
    /// of their records.
    pub async fn park(
        &mut self,
        rest: UnsentBytes,
        total: usize,
        origins: &[ReadOrigin],
        locate: &impl Fn(PartitionId, Offset) -> Locating,
    ) {
        let unsent_bytes = length(&rest.encrypted) + length(&rest.plain);
        self.pieces.extend(Piece::encrypted(&rest.encrypted));
        let mut at = total - length(&rest.plain);
        let mut parts = VecDeque::from(rest.plain);
        for origin in origins {
            let (start, end) = (at.max(origin.start), origin.start + origin.bytes);
            if end < start + ORIGIN_BYTES_MIN {
                continue;
            }
            let Some((segment, first)) = self.open(locate(origin.id, origin.from)).await else {
                continue;
            };
            self.push_spilled(&mut parts, start - at).await;
            at = start;
            while at < end {
                let bytes = take(&mut parts, PIECE_BYTES.min(end - at));
                let len = bytes.len();
                let checksum = crc32_iscsi(&bytes);
                let position = first + (at - origin.start) as u64;
                let extent = Extent { segment: Rc::clone(&segment), position, checksum };
                let trial = extent.clone();
                if in_time(async move { trial.read(len).await.ok() }).await.is_none() {
                    parts.push_front(bytes);
                    break;
                }
                self.pieces.push_back(Piece::plain(Place::Segment(extent), len));
                at += len;
            }
        }
        self.push_spilled(&mut parts, total - at).await;
        let parked_bytes: usize = self.pieces.iter().map(|piece| piece.bytes).sum();
        assert_eq!(parked_bytes, unsent_bytes, "the pieces have all unsent bytes of the response");
        self.spill_memory().await;
    }

    /// Sends all pieces. `memory` is what the response has held so far.
    pub async fn send(mut self, mut memory: Held) -> io::Result<()> {
        let budget = Rc::clone(memory.budget());
        while !self.pieces.is_empty() {
            memory.set(self.bytes_to_count() as u64);
            let has_room;
            (has_room, memory) = self.on_link(memory, self.socket.writable()).await;
            let mut is_sent = false;
            if has_room? {
                memory.join(self.memory_for_first(&budget).await);
                (is_sent, memory) = self.send_first(memory).await?;
            }
            if !is_sent {
                self.spill_memory().await;
            }
            if now() >= self.check_at {
                self.leave_deleted_segments().await?;
                self.check_at = now().after(SEGMENT_CHECK_INTERVAL);
            }
        }
        Ok(())
    }

    /// Reserves the memory to read and send the first piece. A response that already holds pool
    /// memory takes more without waiting, because such responses could otherwise deadlock.
    async fn memory_for_first(&self, budget: &Rc<Budget>) -> Held {
        let bytes = self.pieces[0].bytes;
        let bytes = (bytes + 2 * PAGE_BYTES + self.socket.memory_to_send(bytes)) as u64;
        if self.bytes_to_count() > 0 { budget.hold(bytes) } else { budget.take(bytes).await }
    }

    /// Sends the first piece. Returns `false` if the send was interrupted.
    async fn send_first(&mut self, memory: Held) -> io::Result<(bool, Held)> {
        let mut piece = self.pieces.pop_front().expect("a piece is left");
        let mut bytes = piece.read().await?;
        assert_eq!(bytes.len(), piece.bytes, "a piece is read whole");
        bytes.advance(piece.sent);
        let parts = vec![bytes];
        let (result, memory) = if piece.is_encrypted {
            self.on_link(memory, self.socket.send_encrypted(parts)).await
        } else {
            self.on_link(memory, self.socket.send(parts)).await
        };
        let Err(error) = result else { return Ok((true, memory)) };
        let rest = UnsentBytes::from_error(error)?;
        piece.sent = piece.bytes - length(&rest.plain);
        let unsent = (piece.sent < piece.bytes).then_some(piece);
        for piece in unsent.into_iter().chain(Piece::encrypted(&rest.encrypted)) {
            self.pieces.push_front(piece);
        }
        Ok((false, memory))
    }

    /// Runs an operation that waits for the link. Interrupts it when the next check for deleted
    /// segments is due.
    async fn on_link<T>(&self, memory: Held, operation: impl Future<Output = T>) -> (T, Held) {
        self.wait.begin(memory, now());
        let interrupt = async {
            sleep_until(self.check_at).await;
            loop {
                self.socket.interrupt_send();
                sleep(INTERRUPT_INTERVAL).await;
            }
        };
        (or(operation, interrupt).await, self.wait.end())
    }

    async fn open(&self, locating: Locating) -> Option<(Rc<Segment>, u64)> {
        let permit = self.storage.open_segments.try_acquire()?;
        let options = OpenOptions { direct: self.storage.direct_io, ..OpenOptions::default() };
        in_time(async move {
            let (path, position) = locating.await?;
            let file = File::open(&path, options).await.ok()?;
            Some((Rc::new(Segment { file, path, _permit: permit }), position))
        })
        .await
    }

    /// Moves the first `bytes` of `parts` to the spill file. Short pieces, such as the fields
    /// between records, stay in memory, and so do pieces that the file refuses.
    async fn push_spilled(&mut self, parts: &mut VecDeque<Bytes>, mut bytes: usize) {
        while bytes > 0 {
            let len = bytes.min(PIECE_BYTES);
            let mut piece = Piece::plain(Place::Memory(take(parts, len)), len);
            if len > OWN_BYTES_MAX {
                piece.spill(&self.storage.spill).await;
            }
            self.pieces.push_back(piece);
            bytes -= len;
        }
    }

    /// Moves pieces from memory to the spill file, until few enough are left or the file refuses
    /// one.
    async fn spill_memory(&mut self) {
        let mut bytes = self.bytes_to_count();
        for piece in self.pieces.iter_mut().filter(|piece| piece.is_in_memory()) {
            if bytes <= OWN_BYTES_MAX || !piece.spill(&self.storage.spill).await {
                return;
            }
            bytes -= piece.bytes;
        }
    }

    /// The bytes in memory that must count in a pool. Up to `OWN_BYTES_MAX` count as 0.
    fn bytes_to_count(&self) -> usize {
        let bytes = self.pieces.iter().filter(|it| it.is_in_memory()).map(|it| it.bytes).sum();
        if bytes > OWN_BYTES_MAX { bytes } else { 0 }
    }

    /// Moves the pieces of deleted segments to the spill file. Fails if the file refuses a piece,
    /// because the full disk then needs the segment's space.
    async fn leave_deleted_segments(&mut self) -> io::Result<()> {
        let mut live: Option<Rc<Segment>> = None;
        for piece in &mut self.pieces {
            let Place::Segment(Extent { segment, .. }) = &piece.place else { continue };
            if live.as_ref().is_some_and(|it| Rc::ptr_eq(it, segment))
                || !segment.is_deleted().await
            {
                live = Some(Rc::clone(segment));
                continue;
            }
            piece.place = Place::Memory(piece.read().await?);
            if !piece.spill(&self.storage.spill).await {
                return Err(io::Error::other("its segment was deleted, and the disk is full"));
            }
        }
        Ok(())
    }
}

impl Piece {
    const fn plain(place: Place, bytes: usize) -> Self {
        Self { place, bytes, sent: 0, is_encrypted: false }
    }

    fn encrypted(parts: &[Bytes]) -> Option<Self> {
        let bytes = length(parts);
        let place = Place::Memory(parts.concat().into());
        (bytes > 0).then_some(Self { place, bytes, sent: 0, is_encrypted: true })
    }

    const fn is_in_memory(&self) -> bool {
        matches!(self.place, Place::Memory(_))
    }

    /// Moves the piece from memory to the spill file. Returns `false` if the file refuses it.
    async fn spill(&mut self, spill: &Spill) -> bool {
        let Place::Memory(bytes) = &self.place else { return true };
        let mut spilled = Spilled::default();
        let is_taken = spill.append(&mut spilled, bytes.clone()).await;
        if is_taken {
            self.place = Place::Spill(spilled);
        }
        is_taken
    }

    async fn read(&self) -> io::Result<Bytes> {
        match &self.place {
            Place::Memory(bytes) => Ok(bytes.clone()),
            Place::Segment(extent) => extent.read(self.bytes).await,
            Place::Spill(spilled) => {
                let mut buffer = Buffer::for_read(self.bytes);
                spilled.read(&mut buffer).await.map(|()| buffer.freeze())
            }
        }
    }
}

impl Extent {
    /// Reads the bytes. Fails if the segment has other bytes there now, as it may after a
    /// truncation.
    async fn read(&self, bytes: usize) -> io::Result<Bytes> {
        let skip = self.position as usize % PAGE_BYTES;
        let buffer = Buffer::for_read(skip + bytes);
        let page = self.position - skip as u64;
        let (result, buffer) = self.segment.file.read_at(buffer, page).await;
        result?;
        if buffer.get(skip..skip + bytes).is_none_or(|it| crc32_iscsi(it) != self.checksum) {
            return Err(io::Error::other("its records were truncated from the log"));
        }
        Ok(buffer.freeze().slice(skip..skip + bytes))
    }
}

impl Segment {
    /// Whether the segment's path is gone, or names a file of another size. Compaction reuses the
    /// path for a new file.
    async fn is_deleted(&self) -> bool {
        let lengths = async {
            let named = File::open(&self.path, OpenOptions::default()).await?;
            io::Result::Ok([self.file.len().await?, named.len().await?, self.file.len().await?])
        };
        match lengths.await {
            // The open file may grow meanwhile, so the sizes are compared only if it has not grown.
            Ok([before, named, after]) => before == after && named != after,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

fn length(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

/// Removes the first `bytes` of `parts`, and returns a copy of them.
fn take(parts: &mut VecDeque<Bytes>, bytes: usize) -> Bytes {
    let mut taken = Vec::with_capacity(bytes);
    while taken.len() < bytes {
        let part = parts.front_mut().expect("the send has so many bytes");
        taken.extend_from_slice(&part.split_to(part.len().min(bytes - taken.len())));
        parts.pop_front_if(|part| part.is_empty());
    }
    taken.into()
}
