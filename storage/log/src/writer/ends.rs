//! How far a log is appended, written, flushed, journaled and acknowledged.
//!
//! Invariant: while the log is open, no end moves back, unless the log is truncated.

use flowstone_types::Offset;

/// The end offsets of a log. All batches below each offset are in the state that its field names.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Ends {
    appended: Offset,
    written: Offset,
    flushed: Offset,
    journaled: Offset,
    submitted: Offset,
    durable: Offset,
    acknowledged: Offset,
}

impl Ends {
    /// The ends of a log that is on stable storage up to `end`.
    pub(crate) const fn at(end: Offset) -> Self {
        Self {
            appended: end,
            written: end,
            flushed: end,
            journaled: end,
            submitted: end,
            durable: end,
            acknowledged: end,
        }
    }

    /// The offset after the last appended batch.
    pub const fn appended(&self) -> Offset {
        self.appended
    }

    /// Batches below this offset are written to their segments.
    pub const fn written(&self) -> Offset {
        self.written
    }

    /// Batches below this offset are flushed in their segments. This is the recovery point.
    pub const fn flushed(&self) -> Offset {
        self.flushed
    }

    /// The offset after the last batch that is on stable storage in the journal.
    pub const fn journaled(&self) -> Offset {
        self.journaled
    }

    /// Batches below this offset are on stable storage, in their segments or in the journal.
    pub fn stable(&self) -> Offset {
        self.flushed.max(self.journaled)
    }

    /// Batches below this offset are on stable storage, or in a running write to the journal.
    pub(crate) fn submitted(&self) -> Offset {
        self.submitted.max(self.flushed)
    }

    /// Batches below this offset meet the log's durability mode.
    pub const fn durable(&self) -> Offset {
        self.durable
    }

    /// Whether a batch is written and not flushed.
    pub fn is_flush_needed(&self) -> bool {
        self.flushed < self.written
    }

    pub(super) const fn set_appended(&mut self, end: Offset) {
        self.appended = end;
    }

    pub(crate) fn set_written(&mut self, end: Offset) {
        assert!(end >= self.written, "writes go forward");
        self.written = end;
    }

    /// A flush that ends after a later one changes nothing.
    pub(crate) fn set_flushed(&mut self, end: Offset) {
        assert!(end <= self.written, "only written batches are flushed");
        self.flushed = self.flushed.max(end);
    }

    pub(crate) fn submit(&mut self, end: Offset) {
        self.submitted = self.submitted.max(end);
    }

    /// Notes that all running writes to the journal have failed.
    pub(crate) const fn withdraw(&mut self) {
        self.submitted = self.journaled;
    }

    /// Notes that the journal has the batches from `first` to `end`.
    pub(crate) fn set_journaled(&mut self, first: Offset, end: Offset) {
        assert!(first <= self.stable(), "nothing below a journaled run is missing");
        assert!(end >= self.journaled, "the journal goes forward");
        self.journaled = end;
    }

    /// A weaker durability mode may have passed `end` before.
    pub(super) fn raise_durable(&mut self, end: Offset) {
        self.durable = self.durable.max(end);
    }

    pub(super) fn lower_durable(&mut self, end: Offset) {
        self.durable = self.durable.min(end);
    }

    /// The durable end, if it was not acknowledged yet.
    pub(super) fn acknowledge(&mut self) -> Option<Offset> {
        let has_risen = self.durable > self.acknowledged;
        self.acknowledged = self.acknowledged.max(self.durable);
        has_risen.then_some(self.durable)
    }

    /// Notes that the log ends at `end`, and is flushed.
    pub(crate) fn truncate(&mut self, end: Offset) {
        *self = Self { acknowledged: self.acknowledged.min(end), ..Self::at(end) };
    }

    pub(super) fn assert_invariants(&self) {
        assert!(self.written <= self.appended, "only appended batches are written");
        assert!(self.submitted <= self.appended, "only appended batches are submitted");
        assert!(self.durable <= self.appended, "only appended batches are durable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rise_of_the_durable_end_is_acknowledged_once() {
        let mut ends = Ends::at(Offset(3));
        assert_eq!(ends.acknowledge(), None);
        ends.set_written(Offset(9));
        ends.set_flushed(Offset(7));
        ends.set_flushed(Offset(5));
        assert_eq!((ends.stable(), ends.is_flush_needed()), (Offset(7), true));
        ends.raise_durable(ends.stable());
        assert_eq!((ends.acknowledge(), ends.acknowledge()), (Some(Offset(7)), None));
        ends.lower_durable(Offset(4));
        assert_eq!((ends.durable(), ends.acknowledge()), (Offset(4), None));
    }

    #[test]
    #[should_panic(expected = "only written batches are flushed")]
    fn what_is_not_written_cannot_be_flushed() {
        Ends::at(Offset(3)).set_flushed(Offset(4));
    }
}
