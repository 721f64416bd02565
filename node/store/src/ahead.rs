//! Reads a segment ahead of a reader that continues where it stopped.
//!
//! The segment is read in pieces (`read_cache.rs`), several at once. A batch may span pieces. Anything unusual, such as
//! damage, ends the read-ahead; `read.rs` then reads that place again and reports what it finds.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use flowstone_batch::HEADER_LEN;
use flowstone_log::{Cut, CutEnd, OnDisk, Wanted, cut, cut_first};
use flowstone_runtime::{PAGE_BYTES, give_way, now};
use flowstone_types::{Instant, Offset};

use crate::log::OpenLog;
use crate::read::{READ_BYTES_MIN, ReadOut};
use crate::read_cache::{Need, Piece, UNUSED_MAX, Window};
use crate::store::Shard;

/// The size of one read. A response keeps its first and its last piece in memory completely.
const PIECE_BYTES: usize = 512 << 10;
/// The most that is read ahead for one reader: 8 pieces keep a drive busy.
const AHEAD_BYTES_MAX: usize = 4 << 20;
/// The most readers of a shard whose positions are remembered. Other readers find their position
/// through the index.
pub(crate) const CURSORS_MAX: usize = 4096;

/// Where readers continue in a segment.
#[derive(Clone)]
pub(crate) struct Cursor {
    /// The base offset of the segment.
    base: Offset,
    /// The position of the readers' next batch.
    pub position: u64,
    /// The bytes that the readers have read sequentially so far.
    served: usize,
    readers: usize,
    used: Instant,
}

/// The pieces that one read holds.
struct Ahead {
    /// The position of the first byte of `ready`.
    position: u64,
    ready: VecDeque<Window>,
    /// The pieces after `ready`, each with the position from which it is wanted.
    coming: VecDeque<(u64, Rc<Piece>)>,
    /// The position after the last piece.
    end: u64,
}

impl Ahead {
    /// The next batches that are ready. These are the whole batches of the first window, or the
    /// single batch that begins there and spans windows.
    fn cut(&mut self, wanted: Wanted, segment: &OnDisk) -> Cut {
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
        let Some((from, piece)) = self.coming.pop_front() else { return false };
        let window = piece.bytes_from(from).await.and_then(Result::ok);
        window.map(|window| self.ready.push_back(window)).is_some()
    }
}

impl OpenLog {
    /// The batches that follow an earlier read up to `wanted.from`. Returns `None` if there was no such read.
    pub(crate) async fn read_ahead(self: &Rc<Self>, wanted: Wanted) -> Option<ReadOut> {
        let Cursor { base, position, served, .. } = self.shard.take_cursor(self.id, wanted.from)?;
        let ready = VecDeque::new();
        let coming = VecDeque::new();
        let mut ahead = Ahead { position, ready, coming, end: position };
        let mut out = ReadOut::nothing(wanted.from);
        let mut is_counted = false;
        let is_enough = loop {
            let bytes_max = wanted.bytes_max.saturating_sub(out.bytes);
            let is_first = out.bytes == 0;
            if !is_first && (bytes_max < HEADER_LEN || out.next >= wanted.below) {
                break true;
            }
            let at_least_one = wanted.at_least_one && is_first;
            // A batch that begins earlier would overlap the last batch that the reader has
            // received.
            let offsets = out.next..self.written_end(base);
            let segment =
                OnDisk { offsets, bytes: self.limit(base).saturating_sub(ahead.position) };
            let found =
                ahead.cut(Wanted { from: out.next, bytes_max, at_least_one, ..wanted }, &segment);
            match found.end {
                _ if found.range.start > 0 => break false,
                _ if found.range.end > 0 => {
                    ahead.serve(found.range.end, &mut out, &mut is_counted);
                    out.next = found.next;
                    out.has_empty_batch |= found.has_empty_batch;
                    give_way().await; // The checksums of one response may take milliseconds.
                }
                CutEnd::Enough => {
                    out.left_out = if is_first { found.left_out } else { 0 };
                    break ahead.position + out.left_out as u64 <= self.limit(base);
                }
                CutEnd::NoBatch => break false,
                CutEnd::Window(needed) => {
                    let limit = self.limit(base);
                    if ahead.position + needed as u64 > limit {
                        break false;
                    }
                    let bytes = needed.max(bytes_max.min(AHEAD_BYTES_MAX));
                    self.read_pieces(&mut ahead, base, bytes, Need::Now);
                    if !ahead.receive().await {
                        break false;
                    }
                }
            }
        };
        let served = served.saturating_add(out.bytes);
        let bytes = served.min(self.shard.ahead_share());
        if is_enough && bytes >= READ_BYTES_MIN && out.bytes > 0 {
            self.read_pieces(&mut ahead, base, bytes, Need::Later);
        }
        self.has_served(base, &(position..ahead.position), is_enough.then_some(out.next), served);
        (is_enough || out.bytes > 0).then_some(out)
    }

    /// Requests the pieces up to `bytes` past the reader's position.
    fn read_pieces(self: &Rc<Self>, ahead: &mut Ahead, base: Offset, bytes: usize, need: Need) {
        let missing_min = match need {
            Need::Now => 1,
            Need::Later => PIECE_BYTES.min(bytes / 2) as u64,
        };
        let upto = ahead.position + bytes as u64;
        let limit = self.limit(base);
        while ahead.end + missing_min <= upto && ahead.end < limit {
            let from = ahead.end;
            let size = ((upto - from) as usize).next_multiple_of(PAGE_BYTES);
            let page = from - from % PAGE_BYTES as u64;
            let end = limit.min(page + size.clamp(READ_BYTES_MIN, PIECE_BYTES) as u64);
            let piece = self.piece(base, from..end, need);
            ahead.end = piece.end;
            ahead.coming.push_back((from, piece));
        }
    }

    /// Notes that a reader has received the bytes at `positions`, and has read `served` bytes
    /// sequentially. The reader may continue at the offset `next`.
    pub(crate) fn has_served(
        &self,
        base: Offset,
        positions: &Range<u64>,
        next: Option<Offset>,
        served: usize,
    ) {
        self.shard.reads.borrow_mut().passed(self.id, base, positions);
        let Some(next) = next.filter(|_| positions.end < self.limit(base)) else { return };
        let mut cursors = self.shard.cursors.borrow_mut();
        let used = now();
        while cursors.remove_oldest_if(|oldest| oldest.used.after(UNUSED_MAX) < used) {}
        let readers = 1 + cursors.remove((self.id, next)).map_or(0, |others| others.readers);
        cursors.put(
            (self.id, next),
            Cursor { base, position: positions.end, served, readers, used },
            1,
        );
        while cursors.excess().is_some() {}
    }
}

impl Shard {
    fn take_cursor(&self, log: u64, from: Offset) -> Option<Cursor> {
        let mut cursors = self.cursors.borrow_mut();
        let cursor = cursors.get((log, from))?;
        cursor.readers -= 1;
        if cursor.readers > 0 { Some(cursor.clone()) } else { cursors.remove((log, from)) }
    }

    /// How many bytes may be read ahead for one more reader. More bytes would be evicted before
    /// they are used, because each reader also needs the piece that it has begun.
    fn ahead_share(&self) -> usize {
        (self.reads.borrow().room / (self.cursors.borrow().weight() + 1) / 2).min(AHEAD_BYTES_MAX)
    }
}
