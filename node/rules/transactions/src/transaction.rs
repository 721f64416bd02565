//! The state of one transactional id: the content of its newest record.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use flowstone_types::{ProducerId, Timestamp};

use crate::request::Version;

/// A transactional id, or the name of a topic.
pub type Text = Arc<str>;

/// Partition indexes by topic.
pub type Partitions = BTreeMap<Text, BTreeSet<i32>>;

/// A producer's id and epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Producer {
    /// Its id.
    pub id: ProducerId,
    /// Its epoch.
    pub epoch: i16,
}

impl Producer {
    /// The highest epoch that a client gets. The one above it is kept for the markers that fence this one.
    pub const EPOCH_MAX: i16 = i16::MAX - 1;

    /// Whether the next epoch needs a new producer id.
    pub(crate) const fn is_exhausted(self) -> bool {
        self.epoch >= Self::EPOCH_MAX
    }

    pub(crate) const fn bumped(self) -> Self {
        Self { id: self.id, epoch: self.epoch.saturating_add(1) }
    }
}

/// Where a transaction stands. The number is stored in its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// The producer has not begun a transaction.
    Empty = 0,
    /// Partitions were added.
    Ongoing = 1,
    /// The commit is decided, and its markers are being written.
    PrepareCommit = 2,
    /// The abort is decided, and its markers are being written.
    PrepareAbort = 3,
    /// All commit markers are written.
    CompleteCommit = 4,
    /// All abort markers are written.
    CompleteAbort = 5,
}

impl State {
    /// All states.
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Its name in DescribeTransactions and ListTransactions.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether the last transaction commits. `None` if no end is decided.
    pub(crate) const fn is_commit(self) -> Option<bool> {
        match self {
            Self::Empty | Self::Ongoing => None,
            Self::PrepareCommit | Self::CompleteCommit => Some(true),
            Self::PrepareAbort | Self::CompleteAbort => Some(false),
        }
    }

    pub(crate) const fn is_prepared(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }
}

/// One transactional id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    /// The current producer. While markers are written, this is the id and epoch in them.
    pub producer: Producer,
    /// The producer id of the record before this one.
    pub previous_id: ProducerId,
    /// The producer id that replaces an exhausted one once the markers are written.
    pub next_id: Option<ProducerId>,
    /// `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// Where the transaction stands.
    pub state: State,
    /// Its partitions, until it is complete.
    pub partitions: Partitions,
    /// When the record was written.
    pub updated: Timestamp,
    /// When the last transaction began. It is -1 in [`State::Empty`].
    pub started: Timestamp,
    /// The protocol of the last transaction.
    pub version: Version,
}

impl Transaction {
    /// The next record in `state`, without partitions.
    pub(crate) fn next(&self, state: State, now: Timestamp) -> Self {
        let previous_id = self.producer.id;
        let partitions = Partitions::new();
        Self { state, previous_id, next_id: None, partitions, updated: now, ..*self }
    }

    /// The id and epoch of the next transaction.
    pub(crate) fn next_producer(&self) -> Producer {
        self.next_id.map_or(self.producer, |id| Producer { id, epoch: 0 })
    }

    /// The id and epoch of the transaction that has ended, if its end has bumped the epoch.
    pub(crate) fn ended_producer(&self) -> Option<Producer> {
        if self.version == Version::V1 || self.state.is_commit().is_none() {
            return None;
        }
        Some(match self.producer.epoch {
            0 => Producer { id: self.previous_id, epoch: Producer::EPOCH_MAX },
            epoch => Producer { id: self.producer.id, epoch: epoch - 1 },
        })
    }

    pub(crate) fn has(&self, topic: &str, index: i32) -> bool {
        self.partitions.get(topic).is_some_and(|indexes| indexes.contains(&index))
    }
}
