//! How far a log is written, flushed and journaled, and how much of it its watcher knows to be durable.
//!
//! Invariants, asserted where they could break: only what is written is flushed. While the log is online, no end moves
//! back, unless the log is truncated.

use flowstone_types::Offset;

/// Offsets. Everything below each of them is what its name says.
#[derive(Clone, Debug)]
pub struct Ends {
    written: Offset,
    flushed: Offset,
    journaled: Offset,
    submitted: Offset,
    durable: Offset,
    reported: Offset,
}

impl Ends {
    /// A log that was just opened: everything below `end` is on stable storage.
    pub const fn at(end: Offset) -> Self {
        Self {
            written: end,
            flushed: end,
            journaled: end,
            submitted: end,
            durable: end,
            reported: end,
        }
    }

    /// Written to its segment.
    pub const fn written(&self) -> Offset {
        self.written
    }

    /// Flushed in its segment: the recovery point.
    pub const fn flushed(&self) -> Offset {
        self.flushed
    }

    /// On stable storage in the journal.
    pub const fn journaled(&self) -> Offset {
        self.journaled
    }

    /// On stable storage, in its segment or in the journal.
    pub fn stable(&self) -> Offset {
        self.flushed.max(self.journaled)
    }

    /// On stable storage, or in an append to the journal that is in flight.
    pub fn submitted(&self) -> Offset {
        self.submitted.max(self.flushed)
    }

    /// An append to the journal with batches up to `end` begins.
    pub fn submit(&mut self, end: Offset) {
        self.submitted = self.submitted.max(end);
    }

    /// The appends in flight have failed.
    pub const fn withdraw(&mut self) {
        self.submitted = self.journaled;
    }

    /// Meets the log's durability mode.
    pub const fn durable(&self) -> Offset {
        self.durable
    }

    /// Whether something is written and not flushed.
    pub fn is_flush_needed(&self) -> bool {
        self.flushed < self.written
    }

    /// Everything below `end` is written.
    pub fn set_written(&mut self, end: Offset) {
        assert!(end >= self.written, "writes go forward");
        self.written = end;
    }

    /// Everything below `end` is flushed. A flush that ends late changes nothing.
    pub fn set_flushed(&mut self, end: Offset) {
        assert!(end <= self.written, "only what is written is flushed");
        self.flushed = self.flushed.max(end);
    }

    /// The journal has a run from `first` to `end`.
    pub fn set_journaled(&mut self, first: Offset, end: Offset) {
        assert!(first <= self.stable(), "nothing below a journaled run is missing");
        assert!(end >= self.journaled, "the journal goes forward");
        self.journaled = end;
    }

    /// Everything below `end` meets the log's mode. A weaker mode may have met it before.
    pub fn raise_durable(&mut self, end: Offset) {
        self.durable = self.durable.max(end);
    }

    /// The durable end, if the watcher does not know it yet.
    pub fn report(&mut self) -> Option<Offset> {
        let is_news = self.durable > self.reported;
        self.reported = self.reported.max(self.durable);
        is_news.then_some(self.durable)
    }

    /// The log was truncated: it is flushed, and ends at `end`.
    pub fn truncate(&mut self, end: Offset) {
        self.written = end;
        self.flushed = end;
        self.journaled = end;
        self.durable = end;
        self.submitted = end;
        self.reported = self.reported.min(end);
    }

    /// The log failed: nothing from `end` on is durable any more.
    pub fn fail(&mut self, end: Offset) {
        self.durable = self.durable.min(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watcher_hears_of_each_move_once() {
        let mut ends = Ends::at(Offset(3));
        assert_eq!(ends.report(), None);
        ends.set_written(Offset(9));
        ends.set_flushed(Offset(7));
        ends.set_flushed(Offset(5));
        assert_eq!((ends.stable(), ends.is_flush_needed()), (Offset(7), true));
        ends.raise_durable(ends.stable());
        assert_eq!((ends.report(), ends.report()), (Some(Offset(7)), None));
        ends.fail(Offset(4));
        assert_eq!((ends.durable(), ends.report()), (Offset(4), None));
    }

    #[test]
    #[should_panic(expected = "only what is written is flushed")]
    fn what_is_not_written_cannot_be_flushed() {
        Ends::at(Offset(3)).set_flushed(Offset(4));
    }
}
