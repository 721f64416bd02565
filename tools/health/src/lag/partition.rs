//! Where a group stands in one partition.

use super::Amount;

/// A member that has left a record waiting for this long does not keep up. Kafka Connect commits once a minute.
const OVERDUE_SECONDS: i64 = 120;

/// The offsets of a partition's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Log {
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The last stable offset, if the leader was asked for it.
    pub stable_end: Option<i64>,
}

/// The first record that a group has yet to read in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Next {
    /// It was not read.
    #[default]
    Unknown,
    /// There is none. Transaction markers and the gaps of compaction have offsets too.
    Nothing,
    /// It was read.
    Record {
        /// Its offset.
        offset: i64,
        /// The age of its timestamp. It is a lower bound if earlier records are in tiered storage.
        seconds: Amount,
    },
}

/// What the brokers have said about one partition of a group.
#[derive(Clone, Default, Debug)]
pub struct Progress {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub index: i32,
    /// The committed offset, or the start offset of a share group.
    pub committed: Option<i64>,
    /// For how long the group has kept that offset. Only Flowstone tells it.
    pub unchanged_seconds: Option<i64>,
    /// The records that a share group has not finished. It may have finished some after its start offset.
    pub unfinished: Option<i64>,
    /// The place of its reader among the group's members.
    pub reader: Option<usize>,
    /// `None` if the leader has not told its offsets.
    pub log: Option<Log>,
    /// The record at which the group stands.
    pub next: Next,
}

impl Progress {
    /// Such as `orders-3`.
    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.index)
    }

    /// The first offset of the log that the group has not passed. Without a commit, that is the log start offset.
    fn position(&self) -> Option<i64> {
        let start = self.log?.start;
        Some(self.committed.map_or(start, |committed| committed.max(start)))
    }

    /// The lag in records. As in Kafka, it counts offsets.
    pub fn records(&self) -> Amount {
        match self.log.zip(self.position()) {
            Some((log, position)) if position <= log.end => {
                Amount::Exactly((log.end - position).min(self.unfinished.unwrap_or(i64::MAX)))
            }
            _ => Amount::Unknown,
        }
    }

    /// The offset from which on the next record is looked for. The finished records of a share group count as its oldest ones,
    /// because Apache Kafka may still report the first of them as the start offset.
    pub fn next_offset(&self) -> Option<i64> {
        Some(self.log?.end - self.records().value()?)
    }

    /// The age of the next record.
    pub fn seconds(&self) -> Amount {
        match (self.records(), self.next) {
            (Amount::Unknown, _) => Amount::Unknown,
            (Amount::Exactly(0), _) | (_, Next::Nothing) => Amount::Exactly(0),
            (_, Next::Unknown) => Amount::Unknown,
            (_, Next::Record { seconds, .. }) => seconds,
        }
    }

    /// The offsets after the commit that retention or a trim has deleted.
    pub fn deleted_unread(&self) -> i64 {
        self.log.zip(self.committed).map_or(0, |(log, committed)| (log.start - committed).max(0))
    }

    /// By how many offsets the commit is beyond the end of the log.
    pub fn beyond_end(&self) -> i64 {
        self.log.zip(self.committed).map_or(0, |(log, committed)| (committed - log.end).max(0))
    }

    /// Whether a record may wait for the group.
    pub fn has_waiting(&self) -> bool {
        self.records().value() > Some(0) && self.next != Next::Nothing
    }

    /// Whether a `read_committed` consumer cannot get the next record, because a transaction is open.
    pub(super) fn is_at_open_transaction(&self) -> bool {
        let Some(Log { stable_end: Some(stable), end, .. }) = self.log else { return false };
        let Some(position) = self.position() else { return false };
        let next = if let Next::Record { offset, .. } = self.next { offset } else { position };
        self.has_waiting() && stable < end && (position..=next).contains(&stable)
    }

    /// Whether its reader has left the next record waiting for long. A reader that advances through old records has not.
    pub(super) fn is_overdue(&self) -> bool {
        self.reader.is_some()
            && self.seconds().value() >= Some(OVERDUE_SECONDS)
            && self.unchanged_seconds.is_none_or(|seconds| seconds >= OVERDUE_SECONDS)
    }
}
