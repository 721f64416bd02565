//! The voters, the level of `kraft.version`, and the offsets at which they changed (KIP-853).
//!
//! Invariants:
//!
//! - A new set of voters counts as soon as its batch is in the log, even if it is not committed.
//! - Truncating the log restores the previous set.
//! - Two sets in a row differ by one voter. Only a snapshot or the upgrade from `kraft.version` 0 can change
//!   more.

use crate::control::{ControlRecord, KraftVoter, KraftVoters, VoterEndpoint};
use alloc::vec::Vec;
use flowstone_types::{NodeId, Offset, Uuid};

/// Identifies a replica of the metadata log. After its disk was replaced, a node is a different replica
/// (KIP-853).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReplicaKey {
    /// Its node id.
    pub id: NodeId,
    /// The id of its metadata log directory. Zero if it is unknown, as at `kraft.version` 0.
    pub directory: Uuid,
}

impl ReplicaKey {
    /// Whether `other` may be this replica. An unknown directory matches any.
    pub const fn may_be(self, other: Self) -> bool {
        let same_directory = self.directory.0 == other.directory.0;
        self.id.0 == other.id.0
            && (same_directory || self.directory.is_zero() || other.directory.is_zero())
    }
}

/// A level of `kraft.version`, and the voters.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Quorum {
    /// 1 if the voters are in the log, 0 if they are configured.
    pub kraft_version: i16,
    /// The voters. Without voters, the node is an observer and asks its bootstrap servers for the leader.
    pub voters: KraftVoters,
}

impl Quorum {
    /// The keys of the voters.
    pub fn keys(&self) -> impl Iterator<Item = ReplicaKey> {
        self.voters.voters.iter().map(key)
    }

    /// Whether a replica is a voter.
    pub fn has(&self, replica: ReplicaKey) -> bool {
        self.voter(replica).is_some()
    }

    /// The voter entry of a replica.
    pub fn voter(&self, replica: ReplicaKey) -> Option<&KraftVoter> {
        self.voters.voters.iter().find(|voter| key(voter).may_be(replica))
    }

    /// The voter with this node id.
    pub fn with_id(&self, id: NodeId) -> Option<&KraftVoter> {
        self.voters.voters.iter().find(|voter| voter.voter_id == id.0)
    }

    /// The number of voters that are a majority.
    pub const fn majority(&self) -> usize {
        self.voters.voters.len() / 2 + 1
    }

    /// The number of voters.
    pub const fn len(&self) -> usize {
        self.voters.voters.len()
    }

    /// Whether there are no voters.
    pub const fn is_empty(&self) -> bool {
        self.voters.voters.is_empty()
    }

    /// Whether this replica is the only voter.
    pub fn is_only(&self, replica: ReplicaKey) -> bool {
        self.len() == 1 && self.has(replica)
    }
}

/// The key of a voter.
pub const fn key(voter: &KraftVoter) -> ReplicaKey {
    ReplicaKey { id: NodeId(voter.voter_id), directory: voter.voter_directory_id }
}

/// Whether two entries say the same about a voter. The order of the endpoints has no meaning: Apache Kafka keeps
/// them in a map.
pub fn is_same(a: &KraftVoter, b: &KraftVoter) -> bool {
    let all_in = |some: &KraftVoter, other: &KraftVoter| {
        some.endpoints.iter().all(|one| {
            let same = endpoint(&other.endpoints, &one.name);
            same.is_some_and(|same| (&same.host, same.port) == (&one.host, one.port))
        })
    };
    key(a) == key(b)
        && a.kraft_version_feature == b.kraft_version_feature
        && all_in(a, b)
        && all_in(b, a)
}

/// The endpoint for this listener.
pub fn endpoint<'a>(endpoints: &'a [VoterEndpoint], listener: &str) -> Option<&'a VoterEndpoint> {
    endpoints.iter().find(|endpoint| endpoint.name.eq_ignore_ascii_case(listener))
}

/// All sets of voters in the log, from its start to its end.
#[derive(Clone, PartialEq, Debug)]
pub struct QuorumHistory {
    /// The set before the first entry. It is configured, or from the snapshot at the log's start.
    base: Quorum,
    /// Whether `base` is in a snapshot of the log other than 0-0. If not, the first leader writes it to the
    /// log.
    base_in_log: bool,
    /// Sorted by the base offset of their batch.
    entries: Vec<(Offset, Quorum)>,
}

impl QuorumHistory {
    /// Starts with the configured voters, or with those in the 0-0 snapshot of a formatted node.
    pub const fn configured(base: Quorum) -> Self {
        Self { base, base_in_log: false, entries: Vec::new() }
    }

    /// Starts with the voters in a snapshot.
    pub const fn of_snapshot(base: Quorum) -> Self {
        Self { base, base_in_log: true, entries: Vec::new() }
    }

    /// The current set of voters.
    pub fn last(&self) -> &Quorum {
        self.entries.last().map_or(&self.base, |(_, quorum)| quorum)
    }

    /// The offset of the last set in the log. `None` if it comes from a snapshot or the configuration.
    pub fn last_offset(&self) -> Option<Offset> {
        self.entries.last().map(|(offset, _)| *offset)
    }

    /// The set of voters at `end`, for a snapshot that ends there.
    pub fn at(&self, end: Offset) -> &Quorum {
        let told = self.entries.iter().rev().find(|(offset, _)| *offset < end);
        told.map_or(&self.base, |(_, quorum)| quorum)
    }

    /// All sets that may still count, if everything below `committed` is committed: the set at that offset, and
    /// all later ones.
    pub fn since(&self, committed: Offset) -> impl Iterator<Item = &Quorum> {
        let later = self.entries.iter().filter(move |(offset, _)| *offset >= committed);
        core::iter::once(self.at(committed)).chain(later.map(|(_, quorum)| quorum))
    }

    /// Whether the log or one of its snapshots has the voters.
    pub fn in_log(&self) -> bool {
        self.base_in_log || !self.entries.is_empty()
    }

    /// Applies the control records of a batch.
    pub fn append(&mut self, base_offset: Offset, records: &[ControlRecord]) {
        let mut quorum = None;
        for record in records {
            match record {
                ControlRecord::KraftVersion(record) => {
                    quorum.get_or_insert_with(|| self.last().clone()).kraft_version =
                        record.kraft_version;
                }
                ControlRecord::KraftVoters(record) => {
                    quorum.get_or_insert_with(|| self.last().clone()).voters = record.clone();
                }
                ControlRecord::LeaderChange(_)
                | ControlRecord::SnapshotHeader(_)
                | ControlRecord::SnapshotFooter(_)
                | ControlRecord::Other => {}
            }
        }
        self.entries.extend(quorum.map(|quorum| (base_offset, quorum)));
    }

    /// Removes the sets at `end` and after it.
    pub fn truncate(&mut self, end: Offset) {
        self.entries.retain(|(offset, _)| *offset < end);
    }

    /// Removes the sets before `start`, because a snapshot now replaces them.
    pub fn drop_before(&mut self, start: Offset) {
        let base = self.at(start).clone();
        let in_log = self.in_log();
        self.entries.retain(|(offset, _)| *offset >= start);
        self.base = base;
        self.base_in_log = in_log;
    }
}
