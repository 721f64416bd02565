//! The states of the records in flight, as ranges of offsets.
//!
//! The ranges do not depend on the batches of the log, which compaction and a new leader may cut differently.
//!
//! Invariant: the spans are adjacent, and the first one begins at the start offset.

use crate::partition::Holder;
use alloc::collections::VecDeque;
use core::ops::Range;
use flowstone_types::Instant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Available,
    Acquired {
        holder: Holder,
        until: Instant,
    },
    Acknowledged,
    /// Its dead letter is not committed yet. The cause is not stored, so `is_rejected` is false after a load.
    Archiving {
        is_rejected: bool,
    },
    /// Rejected, delivered too often, or not for consumers.
    Archived,
}

impl State {
    pub fn is_done(self) -> bool {
        matches!(self, Self::Acknowledged | Self::Archived)
    }

    pub fn is_archiving(self) -> bool {
        matches!(self, Self::Archiving { .. })
    }

    pub fn is_held_by(self, holder: Holder) -> bool {
        matches!(self, Self::Acquired { holder: other, .. } if other == holder)
    }
}

/// Adjacent records in one state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub first: i64,
    /// The offset after the last record.
    pub end: i64,
    pub state: State,
    pub deliveries: i16,
    /// Whether the next update must have these records.
    pub is_dirty: bool,
}

impl Span {
    pub fn len(&self) -> i64 {
        self.end - self.first
    }
}

#[derive(Debug)]
pub(crate) struct Spans {
    start: i64,
    list: VecDeque<Span>,
    /// Whether a span was archiving at the last [`Spans::tidy`], which ends each change of states.
    has_archiving: bool,
}

impl Spans {
    pub fn new(start: i64) -> Self {
        Self { start, list: VecDeque::new(), has_archiving: false }
    }

    pub fn start(&self) -> i64 {
        self.start
    }

    /// The first offset that is not in flight.
    pub fn end(&self) -> i64 {
        self.list.back().map_or(self.start, |span| span.end)
    }

    pub fn has_archiving(&self) -> bool {
        self.has_archiving
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Span> {
        self.list.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Span> {
        self.list.iter_mut()
    }

    /// The spans that have an offset of `range`.
    pub fn overlapping(&self, range: Range<i64>) -> impl Iterator<Item = &Span> {
        let after = self.list.range(self.list.partition_point(|span| span.end <= range.start)..);
        after.take_while(move |span| span.first.max(range.start) < range.end)
    }

    /// The spans of exactly the offsets of `range` that are in flight.
    pub fn cut(&mut self, range: Range<i64>) -> impl Iterator<Item = &mut Span> {
        let first = self.split_at(range.start);
        let end = self.split_at(range.end.max(range.start));
        self.list.range_mut(first..end)
    }

    /// Returns the index of the first span from `offset` on.
    fn split_at(&mut self, offset: i64) -> usize {
        let at = self.list.partition_point(|span| span.end <= offset);
        match self.list.get_mut(at) {
            Some(span) if span.first < offset => {
                let rest = Span { first: offset, ..*span };
                span.end = offset;
                self.list.insert(at + 1, rest);
                at + 1
            }
            Some(_) | None => at,
        }
    }

    /// Puts the offsets below `end` in flight. New ones are available, and were never delivered.
    pub fn extend_to(&mut self, end: i64) {
        let first = self.end();
        if first < end {
            let state = State::Available;
            self.list.push_back(Span { first, end, state, deliveries: 0, is_dirty: false });
        }
    }

    /// Forgets the offsets below `start`.
    pub fn raise_start(&mut self, start: i64) {
        let below = self.split_at(start);
        self.list.drain(..below);
        self.start = self.start.max(start);
    }

    /// Moves the start offset past the records that are done.
    pub fn advance(&mut self) {
        while let Some(done) = self.list.pop_front_if(|span| span.state.is_done()) {
            self.start = done.end;
        }
    }

    /// Advances, and merges neighbours in the same state.
    pub fn tidy(&mut self) {
        self.advance();
        self.has_archiving = self.list.front().is_some_and(|span| span.state.is_archiving());
        let mut kept = 0;
        for at in 1..self.list.len() {
            let span = self.list[at];
            let last = &mut self.list[kept];
            if (last.state, last.deliveries) == (span.state, span.deliveries) {
                last.end = span.end;
                last.is_dirty |= span.is_dirty;
            } else {
                kept += 1;
                self.has_archiving |= span.state.is_archiving();
                self.list[kept] = span;
            }
        }
        self.list.truncate(kept + 1);
    }
}
