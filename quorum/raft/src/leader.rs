//! The state of a leader: the progress of the other replicas, the high watermark, the check-quorum timer, and
//! the change of voters in progress.
//!
//! Invariants:
//!
//! - The high watermark is what a majority of voters has flushed, including this node. It is set only once it
//!   is behind the first batch of the epoch (Raft, 5.4.2).
//! - It is always at the end of a batch, and never goes back.
//! - There is one change of voters at a time.

use crate::control::KraftVoter;
use crate::io::Token;
use crate::messages::AddRaftVoterRequest;
use crate::voters::{Quorum, ReplicaKey};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, NodeId, Now, Offset, Timestamp, Uuid};

/// Maximum number of uncommitted batches of a leader. A check-quorum timeout of three seconds allows for some
/// 5,000 batches a second.
pub const UNCOMMITTED_BATCHES_MAX: usize = 16_384;
/// Maximum number of waiting fetches: one for each node of a large cluster, and some tools.
pub const FETCHES_WAITING_MAX: usize = 4_096;
/// Maximum number of replicas in the leader's state: ten times the nodes of the largest clusters.
const REPLICAS_MAX: usize = 10_000;
/// How long DescribeQuorum lists an observer after its last fetch.
const OBSERVER_TOLD_WITHIN: Duration = Duration::from_mins(5);
/// How recently an observer must have fetched to count as caught up (AddRaftVoter).
const CAUGHT_UP_WITHIN: Duration = Duration::from_hours(1);

/// The state of a leader.
#[derive(Clone, Debug)]
pub struct Leader {
    /// The base offset of the epoch's first batch.
    pub epoch_start: Offset,
    /// The high watermark. `None` until a record of this epoch is committed.
    pub high_watermark: Option<Offset>,
    /// The ends of batches above the high watermark.
    pub batch_ends: VecDeque<Offset>,
    /// The progress of the other replicas.
    pub replicas: BTreeMap<ReplicaKey, Progress>,
    /// The voters that have fetched since the check-quorum timer was last restarted.
    pub fetched: BTreeSet<NodeId>,
    /// When this leader resigns, unless a majority fetches before.
    pub resign_at: Instant,
    /// Since when a majority without this node has flushed more than this node, which has flushed nothing meanwhile.
    pub outrun_since: Option<Instant>,
    /// When this node's oldest unflushed batch was appended, or its last flush ended if that was later.
    pub unflushed_since: Option<Instant>,
    /// When to notify a voter again that does not fetch.
    pub begin_at: BTreeMap<NodeId, Instant>,
    /// Fetches that wait for new records, or for a higher high watermark.
    pub waiting: Vec<WaitingFetch>,
    /// The change of voters in progress.
    pub change: Option<Change>,
    /// The voters' data from UpdateRaftVoter, at `kraft.version` 0.
    pub told: BTreeMap<NodeId, KraftVoter>,
}

/// The progress of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The replica has everything below this offset. If it may vote, all of that is flushed.
    pub end: Offset,
    /// When it last fetched.
    pub fetched: Now,
    /// When it last had all records of the leader.
    pub caught_up: Option<Now>,
    /// The leader's log end offset at its last fetch.
    then: Offset,
}

/// A Fetch that waits.
#[derive(Clone, Debug)]
pub struct WaitingFetch {
    /// The request.
    pub token: Token,
    /// The listener that received it.
    pub listener: String,
    /// The fetching replica. `None` for a consumer.
    pub replica: Option<ReplicaKey>,
    /// The fetch offset.
    pub from: Offset,
    /// The high watermark in the request. `None` if there is none.
    pub knows: Option<Offset>,
    /// Maximum number of bytes.
    pub bytes_max: u32,
    /// When it must be answered at the latest.
    pub deadline: Instant,
}

/// A change of voters.
#[derive(Clone, Debug)]
pub enum Change {
    /// The leader has asked the new voter which versions it supports.
    Asking {
        /// The request of the client.
        token: Token,
        /// Its content.
        request: AddRaftVoterRequest,
        /// When it must be answered at the latest.
        deadline: Instant,
    },
    /// The new set of voters is in the log.
    Appended {
        /// The request of the client.
        token: Token,
        /// The type of the request.
        kind: ChangeKind,
        /// The end of the batch with the new voters.
        end: Offset,
        /// When it must be answered at the latest.
        deadline: Instant,
    },
}

/// The RPC that changes the voters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// AddRaftVoter.
    Add,
    /// RemoveRaftVoter.
    Remove,
}

impl Change {
    /// When the request must be answered at the latest.
    pub const fn deadline(&self) -> Instant {
        match self {
            Self::Asking { deadline, .. } | Self::Appended { deadline, .. } => *deadline,
        }
    }
}

impl Leader {
    /// The state of a new leader, whose epoch starts at `epoch_start`.
    pub fn new(epoch_start: Offset, resign_at: Instant) -> Self {
        Self {
            epoch_start,
            high_watermark: None,
            batch_ends: VecDeque::new(),
            replicas: BTreeMap::new(),
            fetched: BTreeSet::new(),
            resign_at,
            outrun_since: None,
            unflushed_since: None,
            begin_at: BTreeMap::new(),
            waiting: Vec::new(),
            change: None,
            told: BTreeMap::new(),
        }
    }

    /// The progress of a voter. At `kraft.version` 0, its directory id is unknown; the replica with this node
    /// id that fetched last counts.
    pub fn progress(&self, voter: ReplicaKey) -> Option<&Progress> {
        let of = |directory| ReplicaKey { id: voter.id, directory };
        let all = self.replicas.range(of(Uuid::ZERO)..=of(Uuid(u128::MAX)));
        let of_voter = all.filter(|(replica, _)| replica.may_be(voter));
        of_voter.map(|(_, progress)| progress).max_by_key(|progress| progress.fetched.clock)
    }

    /// Notes a fetch. The replica has everything below `end`. `log_end` is the end of the leader's log.
    pub fn note_fetch(
        &mut self,
        replica: ReplicaKey,
        quorum: &Quorum,
        end: Offset,
        log_end: Offset,
        now: Now,
    ) {
        let before = self.replicas.get(&replica);
        if before.is_none() && self.replicas.len() >= REPLICAS_MAX && !quorum.has(replica) {
            return; // This observer is still served, but DescribeQuorum does not list it.
        }
        let caught_up = if end >= log_end {
            Some(now)
        } else {
            // It has all records that existed at its previous fetch, so it was caught up at that time
            // (KIP-836).
            before.and_then(|old| if end >= old.then { Some(old.fetched) } else { old.caught_up })
        };
        self.replicas.insert(replica, Progress { end, fetched: now, caught_up, then: log_end });
    }

    /// Notes that a voter has fetched. Once a majority has, the check-quorum timer restarts.
    pub fn note_follows(
        &mut self,
        voter: NodeId,
        quorum: &Quorum,
        me: ReplicaKey,
        resign_at: Instant,
    ) {
        self.fetched.insert(voter);
        let count = quorum.keys().filter(|key| self.fetched.contains(&key.id)).count();
        if count + usize::from(quorum.has(me)) >= quorum.majority() {
            self.fetched.clear();
            self.resign_at = resign_at;
        }
    }

    /// Raises the high watermark to what a majority has flushed. Returns it if it has changed.
    pub fn advance(&mut self, quorum: &Quorum, me: ReplicaKey, flushed: Offset) -> Option<Offset> {
        let end = |voter: ReplicaKey| {
            if voter.may_be(me) {
                return flushed;
            }
            self.progress(voter).map_or(Offset::ZERO, |progress| progress.end)
        };
        let mut ends: Vec<Offset> = quorum.keys().map(end).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let held = *ends.get(quorum.majority() - 1)?;
        let ended = self.batch_ends.iter().take_while(|end| **end <= held).count();
        let reached = self.batch_ends.drain(..ended).next_back()?;
        assert!(reached > self.epoch_start, "this epoch's batches lie behind its start");
        assert!(Some(reached) > self.high_watermark, "the high watermark never goes back");
        self.high_watermark = Some(reached);
        Some(reached)
    }

    /// Whether a replica may become a voter: it fetches, and is not far behind.
    pub fn is_caught_up(&self, replica: ReplicaKey, now: Now) -> bool {
        self.replicas.get(&replica).is_some_and(|progress| {
            let recent = now.clock.since(progress.fetched.clock) < CAUGHT_UP_WITHIN;
            recent && progress.caught_up.is_some()
        })
    }

    /// The observers that have fetched recently.
    pub fn observers(
        &self,
        quorum: &Quorum,
        now: Now,
    ) -> impl Iterator<Item = (ReplicaKey, &Progress)> {
        let recent = move |progress: &Progress| {
            now.clock.since(progress.fetched.clock) < OBSERVER_TOLD_WITHIN
        };
        let all = self.replicas.iter().map(|(replica, progress)| (*replica, progress));
        all.filter(move |(replica, progress)| !quorum.has(*replica) && recent(progress))
    }

    /// Removes observers that have not fetched for a long time.
    pub fn forget_observers(&mut self, quorum: &Quorum, now: Now) {
        self.replicas.retain(|replica, progress| {
            quorum.has(*replica) || now.clock.since(progress.fetched.clock) < CAUGHT_UP_WITHIN
        });
    }

    /// The voters other than `me`, sorted by log end offset, highest first. They should lead next, in this
    /// order.
    pub fn successors(&self, quorum: &Quorum, me: ReplicaKey) -> Vec<ReplicaKey> {
        let mut others: Vec<_> = quorum.keys().filter(|voter| !voter.may_be(me)).collect();
        let end = |voter: &ReplicaKey| self.progress(*voter).map_or(Offset(-1), |p| p.end);
        others.sort_by_key(|voter| core::cmp::Reverse(end(voter)));
        others
    }

    /// The next time at which this leader must act.
    pub fn next_deadline(&self) -> Option<Instant> {
        let fetches = self.waiting.iter().map(|fetch| fetch.deadline);
        let change = self.change.as_ref().map(Change::deadline);
        fetches.chain(change).min()
    }

    /// The wall clock time for operators. -1 for never.
    pub fn wall(time: Option<Now>) -> Timestamp {
        time.map_or(Timestamp::NONE, |time| time.wall)
    }
}
