//! Ends the active segment before the batches that wait for their write.
//!
//! On a full disk, these batches wait for space. A segment that ends after them cannot be deleted
//! before they are written.

use flowstone_batch::BatchHeader;
use flowstone_types::Timestamp;

use super::{Log, Sealed};
use crate::index::TimestampOffset;
use crate::segment::Active;

impl Log {
    /// Ends the active segment before `last`, its last batches, which become the first batches of the next segment. Returns
    /// `None`, and changes nothing, if there is no earlier batch in the segment or if `last` has the promotion of a mirror topic.
    ///
    /// Use this only for a segment that is deleted next: its largest timestamp may come from a
    /// batch of `last`.
    pub fn roll_before(&mut self, last: &[BatchHeader], now: Timestamp) -> Option<Sealed> {
        let next = last.first()?.base_offset;
        let moved: u64 = last.iter().map(|header| header.total_len() as u64).sum();
        let is_promotion =
            |it: &BatchHeader| it.attributes.is_control() && !it.attributes.is_transactional();
        if moved >= self.active.bytes || last.iter().any(is_promotion) {
            return None;
        }
        let mut ended = core::mem::replace(&mut self.active, Active::new(next, now));
        for header in last {
            self.active.push(header, self.config.index_interval_bytes);
        }
        ended.bytes -= moved;
        ended.index.truncate(next);
        ended.times.truncate(next);
        ended.largest = ended.largest.map(|largest| TimestampOffset {
            offset: largest.offset.min(next.plus(-1)),
            ..largest
        });
        self.active.aborted = ended.aborted.split_off(next);
        let aborted = ended.aborted.clone();
        let (segment, index, times) = ended.seal(now);
        self.sealed.push(segment);
        let markers = self.ended.iter().filter(|ended| ended.marker >= next);
        let producers = self.producers.before(next, markers.filter_map(|ended| ended.transaction));
        let snapshot = producers.snapshot();
        let epochs = self.epochs.take_dirty();
        Some(Sealed { segment, index, times, aborted, next, snapshot, epochs })
    }
}
