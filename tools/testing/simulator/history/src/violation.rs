//! The promises to clients, by how they are broken.

use crate::record::RecordId;
use alloc::string::String;

/// When a topic's configs let its records go. The default keeps everything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    /// `retention.ms`; `None` for no limit.
    pub ms: Option<i64>,
    /// `retention.bytes`; `None` for no limit.
    pub bytes: Option<u64>,
}

/// A promise that was broken.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Violation {
    /// One offset, two records.
    #[error("offset {offset} was {first} and is {second}")]
    TwoValues {
        /// Where.
        offset: i64,
        /// What was there, or was said to be.
        first: RecordId,
        /// What is there now.
        second: RecordId,
    },
    /// Bytes that nobody sent to this partition.
    #[error("offset {offset} holds {what} that nobody sent")]
    Phantom {
        /// Where.
        offset: i64,
        /// What it looks like.
        what: String,
    },
    /// A record with another key, other headers or another time than it was sent with.
    #[error("offset {offset}, {record}, has another {what} than it was sent with")]
    Changed {
        /// Where.
        offset: i64,
        /// The record, by its value.
        record: RecordId,
        /// What differs.
        what: &'static str,
    },
    /// Somebody who asked for the first record from a time on was led past it.
    #[error(
        "the first record at or after {time} is said to be at {found:?}, but offset {offset}, {record}, \
         has the time {its_time}"
    )]
    NotFirst {
        /// The time that was asked for.
        time: i64,
        /// The answer.
        found: Option<i64>,
        /// Where the first such record is; or, where the time does not fit, the one that was found.
        offset: i64,
        /// The record.
        record: RecordId,
        /// Its time.
        its_time: i64,
    },
    /// A record that was acknowledged, or that a consumer was given, is gone.
    #[error("offset {offset}, {record}, is gone: the log ends at {end}")]
    Lost {
        /// Where it was.
        offset: i64,
        /// The record.
        record: RecordId,
        /// End of the log.
        end: i64,
    },
    /// More copies than were asked for.
    #[error("{record} is there {copies} times, was sent {attempts} times")]
    Duplicated {
        /// The record.
        record: RecordId,
        /// How often it is in the log.
        copies: u32,
        /// How often it may be.
        attempts: u32,
    },
    /// An idempotent producer's records in another order than it sent them in.
    #[error("{second} (offset {offset}) is behind {first}")]
    Reordered {
        /// Where it shows.
        offset: i64,
        /// What comes first in the log.
        first: RecordId,
        /// What comes after it.
        second: RecordId,
    },
    /// A reader asked for one offset and was given another.
    #[error("expected offset {expected}, read {got}")]
    Skipped {
        /// The next offset.
        expected: i64,
        /// The one that came.
        got: i64,
    },
    /// The log's end, the high watermark or a committed offset went back.
    #[error("{what} was at least {before} and is {after}")]
    WentBack {
        /// Which.
        what: &'static str,
        /// The highest value that anybody was told before this was asked.
        before: i64,
        /// What was told now.
        after: i64,
    },
    /// The log starts behind a record that neither retention nor DeleteRecords may have deleted.
    #[error(
        "offset {offset}, {record}, was deleted too early: it is {age_ms} ms old, at most {left} bytes \
         are left behind it, and the limits are {retention:?}"
    )]
    TooEarly {
        /// Where it was.
        offset: i64,
        /// The record.
        record: RecordId,
        /// Time since its timestamp.
        age_ms: i64,
        /// Bytes of everything that can be behind it.
        left: u64,
        /// What the topic's configs say.
        retention: Retention,
    },
    /// An idempotent producer that sends one batch at a time was told that it is out of order.
    #[error("{record}: the broker forgot what it knew of the producer ({answer})")]
    Forgotten {
        /// The first record of the batch.
        record: RecordId,
        /// What the broker said.
        answer: String,
    },
}
