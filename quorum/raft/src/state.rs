//! The states of a replica: those of KIP-595, and the pre-vote state of KIP-996.
//!
//! Each state has only the data that is valid in it. The vote is stored outside, because it is valid for the
//! whole epoch. The "voted" state of KIP-595 is [`Unattached`] in an epoch with a vote.

use crate::leader::Leader;
use crate::snapshot::SnapshotId;
use crate::voters::{Quorum, ReplicaKey};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_types::{Instant, NodeId};

/// The state of a replica in its epoch.
#[derive(Clone, Debug)]
pub enum State {
    /// No leader can be reached. A voter waits for one, or until it may stand for election.
    Unattached(Unattached),
    /// It fetches from a leader.
    Follower(Follower),
    /// It asks the others whether they would vote for it. The epoch does not change.
    Prospective(Prospective),
    /// It has voted for itself in a new epoch, and asks the others for their votes.
    Candidate(Candidate),
    /// It is the leader.
    Leader(Leader),
    /// It was the leader of this epoch and has resigned. It does not vote in this epoch.
    Resigned(Resigned),
}

/// See [`State::Unattached`].
#[derive(Clone, Debug)]
pub struct Unattached {
    /// The leader of the epoch, if its id is known but not its address. It is this node if it has led the epoch and
    /// is no voter any more.
    pub leader: Option<NodeId>,
    /// When a voter stands for election.
    pub election_deadline: Instant,
}

/// The address of a node, on the quorum's own listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// Host.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// See [`State::Follower`].
#[derive(Clone, Debug)]
pub struct Follower {
    /// The leader.
    pub leader: NodeId,
    /// The address of the leader.
    pub address: Address,
    /// When a voter stands for election, unless it can fetch before.
    pub fetch_deadline: Instant,
    /// Whether it has ever fetched from this leader. It then rejects pre-votes (KIP-996).
    pub has_fetched: bool,
    /// When to send the leader an update about this voter, or ask it to add this controller.
    pub update_deadline: Instant,
    /// Whether this leader has the data of this voter (UpdateRaftVoter at `kraft.version` 0).
    pub is_known: bool,
    /// The snapshot that it gets instead of the log.
    pub taking: Option<Taking>,
}

/// The transfer of a snapshot from the leader.
#[derive(Clone, Copy, Debug)]
pub struct Taking {
    /// The snapshot.
    pub id: SnapshotId,
    /// The number of bytes received.
    pub position: u64,
    /// The size of the file, once it is known.
    pub size: Option<u64>,
    /// Whether the last piece is being written to the file.
    pub writing: bool,
}

/// See [`State::Prospective`].
#[derive(Clone, Debug)]
pub struct Prospective {
    /// The leader that could not be reached, if there was one. If the others would not vote for this node, it
    /// follows that leader again.
    pub leader: Option<(NodeId, Option<Address>)>,
    /// The answers to the pre-votes.
    pub votes: Votes,
    /// When it asks again.
    pub deadline: Instant,
    /// The number of elections that it has lost in a row.
    pub losses: u32,
}

/// See [`State::Candidate`].
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The answers of the voters.
    pub votes: Votes,
    /// When the election counts as lost. After a loss, when it asks again.
    pub deadline: Instant,
    /// The number of elections that it has lost in a row.
    pub losses: u32,
    /// Whether this election is lost.
    pub is_backing_off: bool,
}

/// See [`State::Resigned`].
#[derive(Clone, Debug)]
pub struct Resigned {
    /// When it may stand for election again, in another epoch.
    pub election_deadline: Instant,
    /// The voters that have not been notified.
    pub untold: BTreeSet<NodeId>,
    /// The voters that should lead next, the best first.
    pub successors: Vec<ReplicaKey>,
}

/// The votes of an election.
#[derive(Clone, Debug)]
pub struct Votes {
    voters: Vec<ReplicaKey>,
    granted: BTreeSet<NodeId>,
    rejected: BTreeSet<NodeId>,
    /// Voters that could not be reached. They are asked again, and may still vote.
    unreachable: BTreeSet<NodeId>,
}

impl Votes {
    /// An election among the voters of `quorum`. If `me` is a voter, its vote is counted.
    pub fn new(quorum: &Quorum, me: ReplicaKey) -> Self {
        let granted = quorum.voter(me).map(|_| me.id).into_iter().collect();
        let rejected = BTreeSet::new();
        let unreachable = BTreeSet::new();
        Self { voters: quorum.keys().collect(), granted, rejected, unreachable }
    }

    /// Counts an answer. Only the first answer of each voter counts.
    pub fn count(&mut self, voter: NodeId, granted: bool) {
        let votes = self.voters.iter().any(|known| known.id == voter);
        if votes && !self.granted.contains(&voter) && !self.rejected.contains(&voter) {
            if granted { &mut self.granted } else { &mut self.rejected }.insert(voter);
            self.unreachable.remove(&voter);
        }
    }

    /// Notes that a voter could not be reached.
    pub fn unreachable(&mut self, voter: NodeId) {
        if self.open().any(|open| open.id == voter) {
            self.unreachable.insert(voter);
        }
    }

    /// Whether a voter could not be reached, and has not answered since.
    pub fn is_unreachable(&self, voter: NodeId) -> bool {
        self.unreachable.contains(&voter)
    }

    /// Whether a majority has voted for this node.
    pub fn is_won(&self) -> bool {
        self.granted.len() > self.voters.len() / 2
    }

    /// Whether a majority is no longer possible. After a rejection, this election does not wait for voters that cannot be
    /// reached: the next one is decided sooner. Without a rejection, the others may just be starting.
    pub fn is_lost(&self) -> bool {
        let without = if self.rejected.is_empty() { 0 } else { self.unreachable.len() };
        self.voters.len() - self.rejected.len() - without <= self.voters.len() / 2
    }

    /// The voters that have not answered.
    pub fn open(&self) -> impl Iterator<Item = ReplicaKey> {
        let answered = |id: NodeId| self.granted.contains(&id) || self.rejected.contains(&id);
        self.voters.iter().copied().filter(move |voter| !answered(voter.id))
    }

    /// The voters, and those that voted for this node.
    pub fn result(&self) -> (&[ReplicaKey], impl Iterator<Item = ReplicaKey>) {
        let granted = |voter: &&ReplicaKey| self.granted.contains(&voter.id);
        (&self.voters, self.voters.iter().filter(granted).copied())
    }
}
