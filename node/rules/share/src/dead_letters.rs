//! Dead-letter topics (KIP-1191): which records get a dead letter, which topic may take it, and when a leader gives up.
//!
//! A record is first stored as archiving. Then its dead letter is written, and then it is stored as archived. A new leader
//! repeats the last two steps, so a record may get several dead letters.

use crate::partition::{Limits, SharePartition};
use crate::spans::State;
use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;
use flowstone_types::{Instant, valid_topic_name};

/// Kafka gives up after five attempts. With timeouts of 30 s, they take almost three minutes.
const ATTEMPTS_MIN: u32 = 5;
const RETRY_TIME: Duration = Duration::from_mins(3);
/// The first pause after a failure. It doubles up to the longest.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Why a group has given up a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A consumer has rejected it.
    Rejected,
    /// It has reached `share.delivery.count.limit`.
    DeliveryLimit,
}

/// Adjacent records that wait for their dead letters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeadLetters {
    /// Their offsets.
    pub offsets: Range<i64>,
    /// How often they were delivered.
    pub deliveries: i16,
    /// Why they are not delivered again.
    pub cause: Cause,
}

impl SharePartition {
    /// The records that wait, in the order of their offsets. Their dead letters may be written once [`Self::version`] is stored.
    pub fn dead_letters(&self, limits: &Limits) -> Vec<DeadLetters> {
        if !self.has_dead_letters() {
            return Vec::new();
        }
        let waiting = self.spans.iter().filter_map(|span| {
            let State::Archiving { is_rejected } = span.state else { return None };
            let is_at_limit = !is_rejected && span.deliveries >= limits.deliveries_max;
            let cause = if is_at_limit { Cause::DeliveryLimit } else { Cause::Rejected };
            Some(DeadLetters { offsets: span.first..span.end, deliveries: span.deliveries, cause })
        });
        waiting.collect()
    }

    /// Whether a record waits for its dead letter.
    pub fn has_dead_letters(&self) -> bool {
        self.spans.has_archiving()
    }

    /// Archives the records of `waiting` below `end`, and removes them from that list. Returns their number.
    pub fn archive_dead_letters(&mut self, waiting: &mut Vec<DeadLetters>, end: i64) -> i64 {
        let mut count = 0;
        waiting.retain_mut(|DeadLetters { offsets, .. }| {
            for span in self.spans.cut(offsets.start..offsets.end.min(end)) {
                assert!(span.state.is_archiving(), "nothing else ends this state");
                span.set(State::Archived);
                count += span.len();
            }
            offsets.start = offsets.start.max(end);
            offsets.start < offsets.end
        });
        self.changed();
        count
    }
}

/// The broker's configs for dead-letter topics.
#[derive(Clone, Copy, Debug)]
pub struct DeadLetterTopicRules<'a> {
    /// `errors.deadletterqueue.topic.name.prefix`.
    pub prefix: &'a str,
    /// `errors.deadletterqueue.auto.create.topics.enable`.
    pub may_create: bool,
}

/// Why a topic takes no dead letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DeadLetterTopicError {
    /// The name is empty, invalid or reserved.
    #[error(
        "errors.deadletterqueue.topic.name of the group must be a valid topic name that does not start with __"
    )]
    Name,
    /// The name lacks the prefix.
    #[error(
        "the name of the dead-letter topic must start with errors.deadletterqueue.topic.name.prefix"
    )]
    Prefix,
    /// The topic has not allowed it.
    #[error("the dead-letter topic needs the config errors.deadletterqueue.group.enable=true")]
    NotEnabled,
    /// The topic does not exist.
    #[error(
        "the dead-letter topic does not exist. Create it, or set errors.deadletterqueue.auto.create.topics.enable=true"
    )]
    Missing,
}

impl DeadLetterTopicRules<'_> {
    /// `is_enabled` is the topic's `errors.deadletterqueue.group.enable`, or `None` if there is no such topic.
    pub fn check(self, name: &str, is_enabled: Option<bool>) -> Result<(), DeadLetterTopicError> {
        match is_enabled {
            _ if name.starts_with("__") || !valid_topic_name(name) => {
                Err(DeadLetterTopicError::Name)
            }
            _ if !name.starts_with(self.prefix) => Err(DeadLetterTopicError::Prefix),
            Some(false) => Err(DeadLetterTopicError::NotEnabled),
            None if !self.may_create => Err(DeadLetterTopicError::Missing),
            Some(true) | None => Ok(()),
        }
    }
}

/// The failed attempts since dead letters were last written.
#[derive(Default, Debug)]
pub struct DeadLetterRetries {
    failures: u32,
    since: Option<Instant>,
}

impl DeadLetterRetries {
    /// Notes a failure that may pass. Returns the pause before the next attempt, or `None` to give up.
    pub fn failed(&mut self, now: Instant) -> Option<Duration> {
        let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(self.failures)).min(PAUSE_MAX);
        self.failures += 1;
        let has_time = now.since(*self.since.get_or_insert(now)) < RETRY_TIME;
        (has_time || self.failures < ATTEMPTS_MIN).then_some(pause)
    }

    /// Whether records that cannot be read are still waited for. Later, their dead letters have only headers.
    pub fn awaits_originals(&self, now: Instant) -> bool {
        self.since.is_none_or(|since| now.since(since) < RETRY_TIME / 2)
    }
}
