//! Starts a replica from `quorum-state`, the log and the snapshots.
//!
//! Separate because only this file uses data from before the start.
//!
//! Invariants: the replica keeps its vote and epoch after a crash. A node that was the leader never continues
//! to lead the same epoch.

use crate::control::KraftVoter;
use crate::io::Effect;
use crate::links::Links;
use crate::log::Log;
use crate::quorum_state::QuorumState;
use crate::raft::{Outbox, Raft};
use crate::random::Random;
use crate::settings::{Role, Settings, StartError, Stored};
use crate::snapshot::SnapshotId;
use crate::snapshots::Snapshots;
use crate::state::{Candidate, Resigned, State, Unattached, Votes};
use crate::voters::{ReplicaKey, endpoint};
use alloc::vec::Vec;
use flowstone_types::{LeaderEpoch, NodeId, Now, Offset, Uuid};

impl Raft {
    /// Starts a replica with the data on disk. `endpoints` has the endpoints and supported versions of this
    /// node. `seed` is for its random numbers, and must differ between nodes and between starts.
    ///
    /// A former leader does not know what it had promised, so it never continues in its epoch. If this node is
    /// the only voter, it leads a new epoch as soon as that is on disk.
    pub fn start(
        settings: Settings,
        me: ReplicaKey,
        endpoints: KraftVoter,
        stored: Stored,
        seed: u64,
        now: Now,
        effects: &mut Vec<Effect>,
    ) -> Result<Self, StartError> {
        if me.directory.is_zero() {
            return Err(StartError::NoDirectory);
        }
        if stored.quorum.last().is_empty() && settings.bootstrap_servers == 0 {
            return Err(StartError::NoVoters);
        }
        if settings.role == Role::Controller
            && endpoint(&endpoints.endpoints, &settings.listener).is_none()
        {
            return Err(StartError::NoEndpoint(settings.listener));
        }
        let Stored { state, epochs, log_start, log_end, quorum, mut snapshots, .. } = stored;
        let oldest = snapshots.iter().map(|file| file.id).find(|id| id.end >= log_start);
        let oldest = oldest.filter(|_| log_start > Offset::ZERO);
        let newest = snapshots.last().map_or(SnapshotId::BOOTSTRAP, |file| file.id);
        if oldest.is_none() && log_start > Offset::ZERO {
            return Err(StartError::Gap { log_start, log_end, snapshot: newest.end });
        }
        // If no snapshot ends at the log's start, a crash has interrupted the deletion of an old snapshot and
        // its part of the log. The rest is deleted now.
        let unknown = SnapshotId { end: log_start, epoch: LeaderEpoch(0) };
        let exact = oldest.filter(|id| id.end == log_start);
        let mut log = Log::new(exact.unwrap_or(unknown), epochs, log_end);
        let mut out = Outbox::default();
        if let Some(oldest) = oldest
            && (exact.is_none() || snapshots[0].id < oldest)
        {
            log.drop_before(oldest);
            snapshots.retain(|file| file.id >= oldest);
            out.push(Effect::DropBefore(oldest));
        }
        let last_epoch = log.last_epoch();
        if newest.replaces_log(last_epoch, log_end) {
            return Err(StartError::NotReplaced { snapshot: newest, epoch: last_epoch, log_end });
        }
        // A `quorum-state` with a lower epoch than the log is outdated.
        let election = state.clone().filter(|state| state.epoch >= last_epoch);
        let snapshots = Snapshots::new(
            settings.retention,
            snapshots,
            stored.log_bytes,
            stored.log_bytes_behind_snapshot,
            now.clock,
        );
        let unattached = Unattached { leader: None, election_deadline: now.clock };
        let mut raft = Self {
            settings,
            me,
            myself: endpoints,
            random: Random(seed),
            epoch: election.as_ref().map_or(last_epoch, |state| state.epoch),
            vote: election.as_ref().and_then(voted),
            state: State::Unattached(unattached),
            log,
            quorums: quorum,
            // A snapshot contains only committed records.
            high_watermark: (newest.end > Offset::ZERO).then_some(newest.end),
            was_current: false,
            snapshots,
            links: Links::default(),
            out,
            saved: Some(state.unwrap_or(NEVER_SAVED)),
            told: None,
            is_stopping: false,
            successor: None,
        };
        if raft.epoch.0 == i32::MAX {
            return Err(StartError::NoEpochsLeft);
        }
        let leader = election.map(|state| state.leader).filter(|leader| *leader != NodeId::NONE);
        raft.state = raft.first_state(leader, now);
        // If this is the only voter, the file is written only once, with the new epoch.
        if !raft.leads_alone() {
            raft.persist();
            raft.announce();
        }
        raft.poll(now);
        raft.out.release(effects);
        Ok(raft)
    }

    fn first_state(&mut self, leader: Option<NodeId>, now: Now) -> State {
        let election_deadline =
            if self.leads_alone() { now.clock } else { self.election_deadline(now) };
        if leader == Some(self.me.id) {
            if self.leads_alone() || !self.may_be_needed() {
                return State::Unattached(Unattached { leader, election_deadline });
            }
            let untold = self.others().map(|voter| voter.id).collect();
            return State::Resigned(Resigned { election_deadline, untold, successors: Vec::new() });
        }
        if let Some(leader) = leader
            && let Some(address) = self.address_of(leader)
        {
            return State::Follower(self.follower(leader, address, now));
        }
        // At `kraft.version` 0, the file has no directory id.
        if self.vote.is_some_and(|vote| vote.may_be(self.me)) && self.may_stand() {
            let votes = Votes::new(self.quorum(), self.me);
            let deadline = election_deadline;
            let losses = 0;
            return State::Candidate(Candidate { votes, deadline, losses, is_backing_off: false });
        }
        State::Unattached(Unattached { leader, election_deadline })
    }
}

/// The state of a node without a `quorum-state` file.
const NEVER_SAVED: QuorumState = QuorumState {
    epoch: LeaderEpoch(0),
    leader: NodeId::NONE,
    voted: NodeId::NONE,
    voted_directory: Uuid::ZERO,
};

/// The vote in a `quorum-state`.
fn voted(state: &QuorumState) -> Option<ReplicaKey> {
    (state.voted != NodeId::NONE)
        .then_some(ReplicaKey { id: state.voted, directory: state.voted_directory })
}
