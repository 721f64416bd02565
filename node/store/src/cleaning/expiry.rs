//! Finds the offset below which every replica has the tombstones and markers, so that they may be
//! removed.
//!
//! A replica that missed a tombstone or a marker would keep a deleted key, or never end a
//! transaction. A full ISR alone does not rule that out, because this broker's metadata may be
//! outdated: a follower may get the high watermark from a leader that has shrunk the ISR since.
//!
//! Invariant: an offset counts only if the ISR is full in metadata that was current after the log
//! was compacted up to that offset. All replicas had the committed records then, and a replica that
//! copies this log later gets no replaced records.

use flowstone_types::{Instant, Offset};

/// What a log knows of the other replicas.
#[derive(Default)]
pub(super) struct Expiry {
    /// All replicas are in the ISR, according to the latest metadata here.
    pub is_fully_replicated: bool,
    /// Every replica has the records below this offset.
    confirmed: Offset,
    /// A first dirty offset that waits for current metadata, and the time when the log reached it.
    /// The offset is not raised while it waits, so it gets confirmed in a busy log too.
    waiting: Option<(Offset, Instant)>,
}

impl Expiry {
    /// Tombstones and markers below this offset may be removed.
    pub const fn below(&self) -> Offset {
        if self.is_fully_replicated { self.confirmed } else { Offset::ZERO }
    }

    /// Notes that the log is compacted below `first_dirty`, and that the metadata is current as of `metadata_as_of`.
    pub fn advance(&mut self, first_dirty: Offset, metadata_as_of: Instant, now: Instant) {
        let is_confirmed =
            |(_, at): &mut (Offset, Instant)| self.is_fully_replicated && *at < metadata_as_of;
        if let Some((offset, _)) = self.waiting.take_if(is_confirmed) {
            self.confirmed = offset;
        }
        if self.confirmed < first_dirty {
            self.waiting.get_or_insert((first_dirty, now));
        }
    }

    /// Notes that the log is truncated to `to`.
    pub fn truncate(&mut self, to: Offset) {
        self.confirmed = self.confirmed.min(to);
        self.waiting.take_if(|(offset, _)| *offset > to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_counts_once_later_metadata_has_a_full_isr() {
        let mut expiry = Expiry { is_fully_replicated: true, ..Expiry::default() };
        // The log is compacted further at each step, and the metadata is always behind.
        for (now, metadata_as_of, below) in [(10, 5, 0), (20, 10, 0), (30, 15, 10), (40, 35, 30)] {
            expiry.advance(Offset(now as i64), Instant(metadata_as_of), Instant(now));
            assert_eq!(expiry.below(), Offset(below));
        }
        expiry.is_fully_replicated = false;
        expiry.advance(Offset(50), Instant(45), Instant(50));
        assert_eq!(expiry.below(), Offset::ZERO);
        expiry.is_fully_replicated = true;
        assert_eq!(expiry.below(), Offset(30));
        expiry.truncate(Offset(20));
        expiry.advance(Offset(20), Instant(55), Instant(60));
        assert_eq!(expiry.below(), Offset(20));
    }
}
