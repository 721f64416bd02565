//! One partition as one share group consumes it, on the partition's leader.
//!
//! A change counts in memory at once, and gets a [`Version`]. The shell sends one update at a time to the share
//! coordinator, with all changes so far. It confirms an acknowledgement once that version is stored. If an update is refused
//! for good, the shell drops the share partition and loads it again. Locks are never stored.
//!
//! Invariants: a record has at most one holder. The start offset passes only records that are done or deleted.

use crate::records::StateBatch;
use crate::spans::{Span, Spans, State};
use crate::state::{Update, combine};
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::Instant;

/// Kafka's numbers of the stored states.
const AVAILABLE: i8 = 0;
const ACKNOWLEDGED: i8 = 2;
const ARCHIVING: i8 = 3;
const ARCHIVED: i8 = 4;

/// The share session that has locked a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Holder(pub u64);

/// Counts the changes that must be stored.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version(u64);

/// The configs of a group.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `share.record.lock.duration.ms`.
    pub lock: Duration,
    /// `share.delivery.count.limit`.
    pub deliveries_max: i16,
    /// `share.partition.max.record.locks`.
    pub in_flight_max: i64,
    /// `share.renew.acknowledge.enable`.
    pub may_renew: bool,
    /// Whether `errors.deadletterqueue.topic.name` is set and in effect.
    pub has_dead_letter_topic: bool,
}

/// Records that were given up because they reached `share.delivery.count.limit`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exhausted {
    /// Their number.
    pub records: i64,
    /// The lowest of their offsets.
    pub first_offset: i64,
    /// The highest of their offsets.
    pub last_offset: i64,
}

/// The records of a partition that a group has in flight.
#[derive(Debug)]
pub struct SharePartition {
    pub(crate) spans: Spans,
    pub(crate) exhausted: Option<Exhausted>,
    version: Version,
    /// The version of the last update.
    sent: Version,
}

impl SharePartition {
    /// A share partition that begins at `start`, which is not stored yet.
    pub fn begin(start: i64) -> Self {
        Self { spans: Spans::new(start), version: Version(1), sent: Version(0), exhausted: None }
    }

    /// A share partition with stored state.
    pub fn load(start: i64, batches: &[StateBatch]) -> Self {
        let mut spans = Spans::new(start);
        for batch in combine(batches, start) {
            let range = batch.first_offset..batch.last_offset + 1;
            spans.extend_to(range.end);
            for span in spans.cut(range) {
                span.deliveries = batch.delivery_count.max(0);
                span.state = match batch.delivery_state {
                    ACKNOWLEDGED => State::Acknowledged,
                    ARCHIVING => State::Archiving { is_rejected: false },
                    ARCHIVED => State::Archived,
                    _ => State::Available,
                };
            }
        }
        spans.tidy();
        Self { spans, version: Version(0), sent: Version(0), exhausted: None }
    }

    /// All records below this offset are done.
    pub fn start_offset(&self) -> i64 {
        self.spans.start()
    }

    /// The number of offsets between the start offset and the last record that was handed out.
    pub fn in_flight(&self) -> i64 {
        self.spans.end() - self.spans.start()
    }

    /// The number of ranges in which those offsets are kept.
    pub fn range_count(&self) -> usize {
        self.spans.iter().len()
    }

    /// The version that has all changes so far.
    pub fn version(&self) -> Version {
        self.version
    }

    /// When the next lock expires.
    pub fn next_expiry(&self) -> Instant {
        let ends = self.spans.iter().filter_map(|span| match span.state {
            State::Acquired { until, .. } => Some(until),
            State::Available | State::Acknowledged | State::Archiving { .. } | State::Archived => {
                None
            }
        });
        ends.min().unwrap_or(Instant::NEVER)
    }

    /// Releases the records whose lock has expired. Returns their number.
    pub fn expire(&mut self, now: Instant, limits: &Limits) -> i64 {
        self.release_where(
            |state| matches!(state, State::Acquired { until, .. } if until <= now),
            limits,
        )
    }

    /// Releases the records of a session that has ended. The delivery counts, so that a record which crashes its consumer
    /// is not delivered for ever.
    pub fn release(&mut self, holder: Holder, limits: &Limits) {
        self.release_where(|state| state.is_held_by(holder), limits);
    }

    fn release_where(&mut self, is_released: impl Fn(State) -> bool, limits: &Limits) -> i64 {
        let mut count = 0;
        for span in self.spans.iter_mut().filter(|span| is_released(span.state)) {
            span.release(limits, &mut self.exhausted);
            count += span.len();
        }
        if count > 0 {
            self.changed();
        }
        count
    }

    /// Notes the log start offset. The records below it are deleted, whatever their state, but still get their dead letters.
    pub fn follow_log_start(&mut self, log_start: i64) {
        let deleted = self.spans.start()..log_start;
        if self.spans.overlapping(deleted.clone()).any(|span| span.state.is_archiving()) {
            if self.archive(deleted) {
                self.changed();
            }
        } else if !deleted.is_empty() {
            self.spans.raise_start(log_start);
            self.changed();
        }
    }

    /// Asks for an update although nothing has changed. Returns its version.
    pub fn store_again(&mut self) -> Version {
        self.changed();
        self.version
    }

    pub(crate) fn changed(&mut self) {
        self.spans.tidy();
        self.version.0 += 1;
    }

    /// The records that have reached the delivery limit since the last call.
    pub fn take_exhausted(&mut self) -> Option<Exhausted> {
        self.exhausted.take()
    }

    /// The changes since the last update. `None` if there are none.
    pub fn take_update(&mut self) -> Option<(Version, Update)> {
        if self.sent == self.version {
            return None;
        }
        self.sent = self.version;
        let mut batches = Vec::new();
        let mut complete = 0_i64;
        for span in self.spans.iter_mut() {
            if span.state.is_done() {
                complete += span.len();
            }
            if core::mem::take(&mut span.is_dirty) {
                batches.push(span.stored());
            }
        }
        let complete_count = i32::try_from(complete).unwrap_or(i32::MAX);
        Some((self.sent, Update { start_offset: self.spans.start(), complete_count, batches }))
    }
}

impl StateBatch {
    /// Whether its records are not delivered any more.
    pub(crate) const fn is_done(&self) -> bool {
        matches!(self.delivery_state, ACKNOWLEDGED | ARCHIVING | ARCHIVED)
    }
}

impl Span {
    pub(crate) fn set(&mut self, state: State) {
        self.state = state;
        self.is_dirty = true;
    }

    /// Ends the delivery of records that were not processed.
    pub(crate) fn give_up(&mut self, limits: &Limits, is_rejected: bool) {
        self.set(if limits.has_dead_letter_topic {
            State::Archiving { is_rejected }
        } else {
            State::Archived
        });
    }

    pub(crate) fn release(&mut self, limits: &Limits, exhausted: &mut Option<Exhausted>) {
        let is_last = self.deliveries >= limits.deliveries_max;
        if is_last {
            self.give_up(limits, false);
            let first_offset = self.first;
            let last_offset = self.end - 1;
            let all = exhausted.get_or_insert(Exhausted { records: 0, first_offset, last_offset });
            all.records += self.len();
            all.first_offset = all.first_offset.min(first_offset);
            all.last_offset = all.last_offset.max(last_offset);
        } else {
            self.set(State::Available);
        }
    }

    fn stored(&self) -> StateBatch {
        let (delivery_state, delivery_count) = match self.state {
            State::Available => (AVAILABLE, self.deliveries),
            // A delivery is stored when it has ended.
            State::Acquired { .. } => (AVAILABLE, self.deliveries - 1),
            State::Acknowledged => (ACKNOWLEDGED, self.deliveries),
            State::Archiving { .. } => (ARCHIVING, self.deliveries),
            State::Archived => (ARCHIVED, self.deliveries),
        };
        StateBatch {
            first_offset: self.first,
            last_offset: self.end - 1,
            delivery_state,
            delivery_count,
            ..StateBatch::default()
        }
    }
}
