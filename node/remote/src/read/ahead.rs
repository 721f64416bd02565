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
        let (cache, from, used) = (&source.log.tier.reads.cache, wanted.start, now());
        let begun = source.blocks(end.position..u64::MAX).next();
        for item in source.blocks(position..end.position).filter(|item| Some(*item) != begun) {
            cache.passed((source.key, item));
        }
        let mut all = self.0.borrow_mut();
        let last = all.remove(reader).filter(|last| (last.from..=last.end.next).contains(&from));
        let served = last.as_ref().map_or(0, |last| last.served + end.position - position);
        let is_reading_ahead = last.map(|last| last.is_reading_ahead).unwrap_or_default();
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
    let (mut segment, mut bytes) = (source.segment, positions.end);
    let mut has_room = begin(&source, positions, needs_aborts);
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
            Source::open(&log, segment).await.is_ok_and(|it| begin(&it, 0..bytes, needs_aborts))
        });
        match at_once(next.as_mut()) {
            Some(has_begun) => has_room = has_begun,
            None => spawn(async { _ = next.await }),
        }
    }
}

/// Begins to get the blocks with these positions. Returns whether the cache had room for all.
pub fn begin(source: &Source, positions: Range<u64>, needs_aborts: bool) -> bool {
    let indexes = [Item::Aborted, Item::Producers].into_iter().filter(|_| needs_aborts);
    indexes
        .chain(source.blocks(positions))
        .all(|item| source.log.tier.reads.cache.read_ahead(source, item))
}
