//! Reads ahead of a consumer that continues where it stopped: many blocks at once, also those of later segments.
//!
//! An error only ends the read-ahead. The consumer's own read reports it.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{now, spawn};
use flowstone_store::Lru;
use flowstone_types::{Instant, Offset};

use super::batches::Bookmark;
use super::cache::GETS_AHEAD_MAX;
use super::source::{BLOCK_BYTES_MAX, Item, Source};
use super::{ReaderKey, at_once};

/// The positions that a shard remembers. Other consumers find theirs by the index.
const CURSORS_MAX: usize = 8192;
/// A consumer that continues counts as so many that have read once, for that limit and for the shares of the cache.
const CONTINUING_WEIGHT: usize = 8;
/// A consumer that pauses for longer leaves its share to the others. It may have gone.
const CURSOR_KEPT: Duration = Duration::from_secs(2);
/// The read-ahead grows by this multiple of the bytes that a consumer takes in a row.
const GROWTH: u64 = 8;
/// The most that is read ahead in one partition. Blocks arrive out of order, so it is more than the GETs bring at once.
const AHEAD_BYTES_MAX: u64 = 2 * GETS_AHEAD_MAX as u64 * BLOCK_BYTES_MAX;
/// The most bytes of one GET. A GET of 1 MiB costs SeaweedFS nearly twice as much for each byte, and Amazon charges for each GET.
const GET_BYTES_MAX: u64 = 4 << 20;
/// GETs grow only while the read-ahead has room for so many.
const GETS_AT_ONCE_MIN: u64 = 6;

/// Where the consumers of a shard continue.
pub struct Cursors(RefCell<Lru<ReaderKey, Cursor>>);

struct Cursor {
    /// Where its last read began. A share group may continue inside of that read.
    from: Offset,
    end: Bookmark,
    /// The bytes that it has taken in a row, after its first read.
    served: u64,
    used: Instant,
    is_reading_ahead: Rc<Cell<bool>>,
}

impl Cursors {
    pub fn new() -> Self {
        Self(RefCell::new(Lru::new(CURSORS_MAX)))
    }

    pub fn bookmark(&self, reader: ReaderKey) -> Option<Bookmark> {
        self.0.borrow_mut().get(reader).map(|cursor| cursor.end)
    }

    /// Notes that a consumer has got the batches from `position` to `end`, as the first of the `wanted` offsets.
    pub fn served(
        &self,
        reader: ReaderKey,
        source: &Source,
        wanted: Range<Offset>,
        (position, end): (u64, Bookmark),
        needs_aborts: bool,
    ) {
        let cache = &source.log.tier.reads.cache;
        let from = wanted.start;
        let used = now();
        let begun = source.blocks(end.position..u64::MAX).next();
        for item in source.blocks(position..end.position).filter(|item| Some(*item) != begun) {
            cache.passed((source.key, item));
        }
        let mut all = self.0.borrow_mut();
        let last = all.remove(reader).filter(|last| (last.from..=last.end.next).contains(&from));
        let served = last.as_ref().map_or(0, |last| last.served + end.position - position);
        let is_reading_ahead = last.map_or_default(|last| last.is_reading_ahead);
        all.put(
            reader,
            Cursor { from, end, served, used, is_reading_ahead: Rc::clone(&is_reading_ahead) },
            if served > 0 { CONTINUING_WEIGHT } else { 1 },
        );
        while all.remove_oldest_if(|oldest| oldest.used.after(CURSOR_KEPT) < used) {}
        while all.excess().is_some() {}
        // Each consumer also needs the block that it has begun.
        let share = (cache.limit() * CONTINUING_WEIGHT as u64 / all.weight() as u64)
            .saturating_sub(2 * source.block_bytes);
        let bytes = served.saturating_mul(GROWTH).min(share).min(AHEAD_BYTES_MAX);
        if bytes > 0 && !is_reading_ahead.replace(true) {
            let source = source.clone();
            spawn(async move {
                read_ahead(source, end.position..end.position + bytes, wanted.end, needs_aborts)
                    .await;
                is_reading_ahead.set(false);
            });
        }
    }
}

/// `positions` count on into the following segments.
async fn read_ahead(source: Source, positions: Range<u64>, below: Offset, needs_aborts: bool) {
    let mut segment = source.segment;
    let mut bytes = positions.end;
    let get_bytes = (positions.end - positions.start) / GETS_AT_ONCE_MIN;
    let mut has_room = begin(&source, positions, get_bytes, needs_aborts);
    for _ in 0..GETS_AHEAD_MAX {
        bytes = bytes.saturating_sub(segment.bytes);
        if !has_room || bytes == 0 || segment.end >= below {
            return;
        }
        let log = Rc::clone(&source.log);
        // Only its index tells where the consumer enters an overlapping segment.
        segment = match Box::pin(log.segment_at(segment.end)).await {
            Ok(next) if next.base >= segment.end => next,
            _ => return,
        };
        if Source::is_opening(&log, &segment) {
            continue;
        }
        let mut next = Box::pin(async move {
            Source::open(&log, segment)
                .await
                .is_ok_and(|it| begin(&it, 0..bytes, get_bytes, needs_aborts))
        });
        match at_once(next.as_mut()) {
            Some(has_begun) => has_room = has_begun,
            None => spawn(async { _ = next.await }),
        }
    }
}

/// Begins to get the blocks with these positions, with GETs of about `get_bytes`. Returns whether the cache had room for all.
pub fn begin(source: &Source, positions: Range<u64>, get_bytes: u64, needs_aborts: bool) -> bool {
    let cache = &source.log.tier.reads.cache;
    let mut indexes = [Item::Aborted, Item::Producers].into_iter().filter(|_| needs_aborts);
    let segment_bytes = source.manifest.chunks.segment_bytes();
    let mut gets = gets(positions, get_bytes, source.block_bytes, segment_bytes);
    indexes.all(|item| cache.read_ahead(source, &[item]))
        && gets.all(|get| cache.read_ahead(source, &source.blocks(get).collect::<Vec<_>>()))
}

/// Cuts the positions of a segment into GETs. Those begin at multiples of their size, as a store's own chunks do. The last one
/// waits until the positions reach its last block, or a read-ahead that advances by one block would get each block alone.
fn gets(
    positions: Range<u64>,
    get_bytes: u64,
    block_bytes: u64,
    segment_bytes: u64,
) -> impl Iterator<Item = Range<u64>> {
    let size = block_bytes << (get_bytes.min(GET_BYTES_MAX) / block_bytes).max(1).ilog2();
    let end = positions.end.next_multiple_of(block_bytes);
    let starts = (positions.start / size * size..segment_bytes).step_by(size as usize);
    let all = starts.map(move |at| at.max(positions.start)..segment_bytes.min(at + size));
    all.take_while(move |get| get.end <= end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The GETs in MiB, for a segment of 22 blocks.
    fn check(positions: Range<u64>, get_mib: u64, want: &[(u64, u64)]) {
        let got =
            gets(positions.start << 20..positions.end << 20, get_mib << 20, 1 << 20, 22 << 20);
        assert_eq!(got.map(|it| (it.start >> 20, it.end >> 20)).collect::<Vec<_>>(), want);
    }

    #[test]
    fn a_long_read_ahead_makes_large_gets() {
        check(1..4, 0, &[(1, 2), (2, 3), (3, 4)]);
        check(1..7, 3, &[(1, 2), (2, 4), (4, 6)]);
        check(3..15, 10, &[(3, 4), (4, 8), (8, 12)]);
        check(15..80, 10, &[(15, 16), (16, 20), (20, 22)]);
    }
}
