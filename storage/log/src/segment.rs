//! One segment: the description of a sealed one, and the active one with its indexes.
//!
//! Appends and recovery add batches with the same function, so indexes that are rebuilt after a crash equal
//! the original ones (unless those were thinned to save memory).

use flowstone_batch::BatchHeader;
use flowstone_types::{Offset, Timestamp};

use crate::config::LogConfig;
use crate::index::{OffsetIndex, TimeIndex, TimestampOffset};
use crate::transactions::TransactionIndex;

/// Thinning leaves at most this many bytes between two index entries of an active segment, however
/// short memory is. So a lookup skips at most this many bytes. The indexes of a 1 GiB segment then
/// take 120 KB.
const INDEX_GAP_BYTES: u32 = 512 << 10;

/// A segment that takes no more batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// The offset in the file's name. No batch of the segment starts before it.
    pub base: Offset,
    /// Bytes of batches.
    pub bytes: u64,
    /// The largest timestamp. It is `None` until the time index was read, and `Some(None)` if no
    /// batch has a timestamp.
    pub largest: Option<Option<TimestampOffset>>,
    /// When the file was last written. This time is used if no batch has a timestamp.
    pub modified: Timestamp,
    /// Its first batch had arrived by this time of the broker's clock.
    pub created: Timestamp,
    /// Whether the segment has a [`TransactionIndex`] with entries.
    pub has_aborted: bool,
}

impl Segment {
    /// The timestamp that retention by time uses, like Kafka's `largestTimestamp`.
    pub fn age_by(&self) -> Option<Timestamp> {
        self.largest.map(|largest| largest.map_or(self.modified, |l| l.timestamp))
    }
}

/// The segment that is written to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Active {
    /// As [`Segment::base`].
    pub base: Offset,
    /// Bytes of batches, including those that are not written yet.
    pub bytes: u64,
    /// Positions of batches by offset.
    pub index: OffsetIndex,
    /// Largest timestamps by offset.
    pub times: TimeIndex,
    /// Transactions that were aborted in it.
    pub aborted: TransactionIndex,
    /// The largest timestamp so far.
    pub largest: Option<TimestampOffset>,
    /// The first batch's largest timestamp: the segment's age counts from here.
    pub first_timestamp: Option<Timestamp>,
    /// When the segment got its first batch, or was created. Its age counts from this time if the
    /// batches have no timestamp.
    pub created: Timestamp,
    /// Position of the batch that was indexed last.
    last_indexed: u64,
}

impl Active {
    /// An empty segment.
    pub const fn new(base: Offset, created: Timestamp) -> Self {
        Self {
            base,
            bytes: 0,
            index: OffsetIndex::new(base),
            times: TimeIndex::new(base),
            aborted: TransactionIndex::new(),
            largest: None,
            first_timestamp: None,
            created,
            last_indexed: 0,
        }
    }

    /// Reopens a segment that was closed cleanly, from its stored indexes. `bytes` is set to the
    /// position of the last indexed batch. The caller adds the batches from there on with
    /// [`Active::push`], which indexes no batch twice.
    pub fn reopened(
        index: OffsetIndex,
        times: TimeIndex,
        first: Timestamp,
        created: Timestamp,
    ) -> Self {
        let position = u64::from(index.last_position());
        let mut active = Self::new(times.base(), created);
        active.bytes = position;
        active.last_indexed = position;
        active.largest = times.last();
        active.first_timestamp = Some(first);
        active.index = index;
        active.times = times;
        active
    }

    /// Reopens a segment from the entries of its indexes below `end`. `first` is the largest
    /// timestamp of the first batch. The caller adds the remaining batches, as with
    /// [`Active::reopened`].
    pub fn truncated(
        (mut index, mut times): (OffsetIndex, TimeIndex),
        mut aborted: TransactionIndex,
        first: Timestamp,
        created: Timestamp,
        end: Offset,
    ) -> Self {
        index.truncate(end);
        times.truncate(end);
        aborted.split_off(end);
        Self { aborted, ..Self::reopened(index, times, first, created) }
    }

    /// Adds the batch with this header, whose offsets are final, at the segment's end.
    /// `interval` is `index.interval.bytes`.
    pub fn push(&mut self, header: &BatchHeader, interval: u32) {
        let last = header.last_offset();
        assert!(self.fits(last), "an offset that the indexes cannot hold");
        if self.bytes == 0 {
            self.first_timestamp = Some(header.max_timestamp);
        }
        if header.max_timestamp > self.largest.map_or(Timestamp::NONE, |l| l.timestamp) {
            self.largest = Some(TimestampOffset { timestamp: header.max_timestamp, offset: last });
        }
        // Up to 4.0.0, Kafka's followers wrote one entry for all batches of an append. That entry
        // has the last offset of the last batch, and the position of the first batch. The batches
        // that it covers need no other entry.
        let is_covered = self.index.last_offset().is_some_and(|covered| last <= covered);
        if !is_covered && self.bytes - self.last_indexed > u64::from(interval) {
            self.index.push(last, self.bytes as u32);
            if let Some(largest) = self.largest {
                self.times.push(largest);
            }
            self.last_indexed = self.bytes;
        }
        self.bytes += header.total_len() as u64;
    }

    /// Memory of its indexes.
    pub fn index_memory(&self) -> usize {
        self.index.memory() + self.times.memory()
    }

    /// Drops about half of the index entries that are close to each other. Lookups then start to
    /// read earlier in the segment, and have the same results.
    pub fn thin_indexes(&mut self) {
        self.index.thin(INDEX_GAP_BYTES);
        self.times.thin(&self.index);
    }

    /// Whether a batch that ends with `last` can be in this segment. The indexes hold relative
    /// offsets as i32.
    pub fn fits(&self, last: Offset) -> bool {
        (0..=i64::from(i32::MAX)).contains(&(last.0 - self.base.0))
    }

    /// The age that counts for `segment.ms` when a batch with `max_timestamp` arrives. An empty
    /// segment has no age.
    pub fn age_ms(&self, now: Timestamp, max_timestamp: Timestamp) -> Option<i64> {
        (self.bytes > 0).then(|| match self.first_timestamp {
            Some(first) if first >= Timestamp(0) => max_timestamp.0.saturating_sub(first.0),
            _ => now.0.saturating_sub(self.created.0),
        })
    }

    /// Whether the segment or one of its indexes is too full for a batch of `bytes` that ends with `last`.
    pub fn lacks_room(&self, config: &LogConfig, bytes: usize, last: Offset) -> bool {
        if self.bytes == 0 {
            return !self.fits(last);
        }
        let index_bytes_max = config.segment_index_bytes as usize;
        self.bytes + bytes as u64 > u64::from(config.segment_bytes)
            || self.index.len() >= index_bytes_max / OffsetIndex::ENTRY_BYTES
            // One entry of the time index is kept for the seal.
            || self.times.len() + 1 >= index_bytes_max / TimeIndex::ENTRY_BYTES
            || !self.fits(last)
    }

    /// Ends the segment. Returns its description, and the indexes to store.
    pub fn seal(mut self, now: Timestamp) -> (Segment, OffsetIndex, TimeIndex) {
        if let Some(largest) = self.largest {
            self.times.push(largest);
        }
        let segment = self.describe(now);
        (segment, self.index, self.times)
    }

    /// The description that this segment would have if it were sealed now.
    pub fn describe(&self, modified: Timestamp) -> Segment {
        let base = self.base;
        let bytes = self.bytes;
        let largest = Some(self.largest);
        Segment {
            base,
            bytes,
            largest,
            modified,
            created: self.created.min(modified),
            has_aborted: !self.aborted.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::{LeaderEpoch, ProducerId};

    /// Three records each; timestamps go up and down.
    fn headers() -> impl Iterator<Item = BatchHeader> {
        (0..200_i64).map(|number| {
            let mut batch = BatchBuilder::new(Offset(100 + 3 * number));
            batch = batch.leader_epoch(LeaderEpoch(1));
            for _ in 0..3 {
                batch.push(Timestamp(1_000 + number * 37 % 101), None, Some(b"value"), &[]);
            }
            BatchHeader::parse(&batch.build()).unwrap()
        })
    }

    fn filled(headers: impl Iterator<Item = BatchHeader>) -> Active {
        let mut segment = Active::new(Offset(100), Timestamp(7));
        headers.for_each(|header| segment.push(&header, 500));
        segment
    }

    #[test]
    fn a_truncated_segment_is_as_if_the_rest_had_never_been() {
        let whole = filled(headers());
        for end in [100, 101, 102, 103, 150, 399, 400, 401, 699, 700] {
            let left = |header: &BatchHeader| header.last_offset() < Offset(end);
            let indexes = (whole.index.clone(), whole.times.clone());
            let first = whole.first_timestamp.unwrap();
            let created = whole.created;
            let aborted = TransactionIndex::new();
            let mut cut = Active::truncated(indexes, aborted, first, created, Offset(end));
            let mut position = 0;
            for header in headers().take_while(left) {
                if position >= cut.bytes {
                    cut.push(&header, 500);
                }
                position += header.total_len() as u64;
            }
            let right = filled(headers().take_while(left));
            assert_eq!((cut.bytes, &cut.index), (right.bytes, &right.index), "{end}");
            assert_eq!((cut.largest, &cut.times), (right.largest, &right.times), "{end}");
        }
    }

    /// As a follower of Kafka 3.9 wrote them, which appended batches 1 to 49 at once, and stopped.
    #[test]
    fn an_index_with_one_entry_for_many_batches_goes_on() {
        let all: Vec<BatchHeader> = headers().collect();
        let starts = all.iter().scan(0, |end, header| {
            let start = *end;
            *end += header.total_len() as u64;
            Some(start)
        });
        let starts: Vec<u64> = starts.collect();
        let mut index = OffsetIndex::new(Offset(100));
        let mut times = TimeIndex::new(Offset(100));
        index.push(all[49].last_offset(), starts[1] as u32);
        times.push(filled(all[..50].iter().copied()).largest.unwrap());
        let first = all[0].max_timestamp;
        let created = Timestamp(7);
        let reopened = Active::reopened(index.clone(), times.clone(), first, created);
        let mut grown = vec![(reopened, all.len())];
        for count in [1, 5, 49, 50, 51, 120] {
            let indexes = (index.clone(), times.clone());
            let aborted = TransactionIndex::new();
            let end = all[count].base_offset;
            grown.push((Active::truncated(indexes, aborted, first, created, end), count));
        }
        for (mut segment, count) in grown {
            let left = || all.iter().zip(&starts).take(count);
            for (header, start) in left() {
                if *start >= segment.bytes {
                    segment.push(header, 500);
                }
            }
            let right = filled(all[..count].iter().copied());
            assert_eq!((segment.bytes, segment.largest), (right.bytes, right.largest), "{count}");
            for (header, start) in left() {
                let found = u64::from(segment.index.floor(header.base_offset));
                assert!(found <= *start, "{count}: {header:?} is in front of {found}");
                let is_near = *start - found < 700;
                assert!(is_near || header.base_offset <= all[50].last_offset(), "{count}");
            }
        }
    }

    #[test]
    fn transactions_with_their_marker_behind_the_end_go() {
        let mut aborted = TransactionIndex::new();
        for last in [120, 140, 160] {
            let producer = ProducerId(1);
            let first = Offset(last - 10);
            let (last, last_stable) = (Offset(last), Offset(last + 1));
            aborted.push(crate::AbortedTransaction { producer, first, last, last_stable });
        }
        let indexes = (OffsetIndex::new(Offset(100)), TimeIndex::new(Offset(100)));
        let cut = Active::truncated(indexes, aborted, Timestamp(0), Timestamp(0), Offset(140));
        assert_eq!(cut.aborted.entries().len(), 1);
    }
}
