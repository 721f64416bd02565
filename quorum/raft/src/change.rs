//! State changes (the transitions of KIP-595), and how they are stored and announced.
//!
//! Separate because every RPC can cause one.
//!
//! Invariants:
//!
//! - A new epoch starts without a vote. Epochs never go back.
//! - `quorum-state` has the new state before the node sends anything in it.
//! - An epoch has one leader. A replica that hears of two reports a fault.
//! - A node that has led an epoch does not vote in it again, even if its disk has forgotten that.

use crate::io::{Effect, Fault};
use crate::quorum_state::QuorumState;
use crate::raft::Raft;
use crate::state::{Address, Candidate, Follower, Prospective, State, Unattached};
use flowstone_types::{LeaderEpoch, NodeId, Now, Uuid};

impl Raft {
    /// Enters another state of the current epoch.
    pub(crate) fn enter(&mut self, state: State) {
        let old = core::mem::replace(&mut self.state, state);
        self.links.forget();
        self.persist();
        self.announce();
        if let State::Leader(leader) = old {
            self.abandon(leader);
        }
    }

    /// Enters `epoch`, without a vote in it.
    pub(crate) fn enter_epoch(&mut self, epoch: LeaderEpoch) {
        assert!(epoch >= self.epoch, "epochs never go back");
        if epoch > self.epoch {
            self.epoch = epoch;
            self.vote = None;
        }
    }

    /// Waits for a leader of `epoch`. A running election timer continues: a message with a new epoch must not
    /// delay this voter's election.
    pub(crate) fn become_unattached(
        &mut self,
        now: Now,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
    ) {
        let election_deadline = match &self.state {
            State::Unattached(state) => state.election_deadline,
            State::Follower(Follower { fetch_deadline, .. }) => *fetch_deadline,
            State::Prospective(Prospective { deadline, .. })
            | State::Candidate(Candidate { deadline, .. }) => *deadline,
            State::Resigned(state) => state.election_deadline,
            State::Leader(_) => self.election_deadline(now),
        };
        self.enter_epoch(epoch);
        self.enter(State::Unattached(Unattached { leader, election_deadline }));
    }

    /// Starts to follow the leader of `epoch`.
    pub(crate) fn become_follower(
        &mut self,
        now: Now,
        epoch: LeaderEpoch,
        leader: NodeId,
        address: Address,
    ) {
        assert!(leader != self.me.id, "nobody follows itself");
        self.enter_epoch(epoch);
        // A hand-over has ended. If this leader is lost too, any voter may follow it.
        self.successor = None;
        let follower = self.follower(leader, address, now);
        self.enter(State::Follower(follower));
    }

    /// Applies what a message says about an epoch and its leader.
    pub(crate) fn learn(
        &mut self,
        now: Now,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
        address: Option<Address>,
    ) {
        if epoch < self.epoch {
            return;
        }
        if leader == Some(self.me.id) {
            return self.learn_own_leadership(now, epoch);
        }
        let address = address.or_else(|| self.address_of(leader?));
        if epoch > self.epoch {
            match (leader, address) {
                (Some(leader), Some(address)) => self.become_follower(now, epoch, leader, address),
                (leader, _) => self.become_unattached(now, epoch, leader),
            }
            return;
        }
        let Some(told) = leader else { return };
        match self.leader() {
            Some(known) if known != told => {
                self.out.push(Effect::Fault(Fault::TwoLeaders { epoch, known, told }));
            }
            Some(_) => {
                if let (State::Unattached(_), Some(address)) = (&self.state, address) {
                    self.become_follower(now, epoch, told, address);
                }
            }
            None => match address {
                Some(address) => self.become_follower(now, epoch, told, address),
                None => self.become_unattached(now, epoch, leader),
            },
        }
    }

    /// A peer names this node as the leader of `epoch`. If its disk does not know that, the disk is an older copy,
    /// or a new one. The vote of this node in that epoch was given, and must not be given again.
    fn learn_own_leadership(&mut self, now: Now, epoch: LeaderEpoch) {
        let known = self.epoch;
        let me = self.me.id;
        if epoch == known
            && let Some(leader) = self.leader()
        {
            if leader != me {
                self.out.push(Effect::Fault(Fault::TwoLeaders { epoch, known: leader, told: me }));
            }
            return;
        }
        if self.is_voter() {
            self.out.push(Effect::Fault(Fault::ForgottenEpoch { epoch, known }));
        } else {
            self.become_unattached(now, epoch, Some(me));
        }
    }

    /// Writes `quorum-state` if it has changed. A pre-vote does not change it.
    pub(crate) fn persist(&mut self) {
        let leads = matches!(self.state, State::Leader(_) | State::Resigned(_));
        let vote = self.vote.filter(|_| !leads);
        let state = QuorumState {
            epoch: self.epoch,
            leader: self.leader().unwrap_or(NodeId::NONE),
            voted: vote.map_or(NodeId::NONE, |vote| vote.id),
            voted_directory: vote.map_or(Uuid::ZERO, |vote| vote.directory),
        };
        if self.saved.as_ref() != Some(&state) {
            self.saved = Some(state.clone());
            self.out.push(Effect::SaveState(state));
        }
    }

    pub(crate) fn announce(&mut self) {
        let leads = matches!(self.state, State::Leader(_));
        let leader = self.leader().filter(|leader| leads || *leader != self.me.id);
        let now = Some((self.epoch, leader));
        if self.told != now {
            self.told = now;
            self.out.push(Effect::LeaderChanged { epoch: self.epoch, leader });
        }
    }
}
