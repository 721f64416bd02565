//! A replica of the metadata log. It takes inputs and returns effects.
//!
//! This file handles inputs. `start` has the start of a replica, and `change` the changes of its state. Each
//! RPC has its own file: `election` (Vote), `epochs` (BeginQuorumEpoch, EndQuorumEpoch), `follow` (sending
//! Fetch), `serve` (answering Fetch), `membership` (changes of voters).
//!
//! Invariants:
//!
//! - Epochs never go back.
//! - A vote is valid for its whole epoch.
//! - Nothing is sent or done in an epoch before the epoch is on disk. The outbox ensures this.
//! - The high watermark never goes back.

use crate::control::{ControlRecord, KraftVoter, control_batch, read_control_batch};
use crate::io::{Destination, Effect, Fault, Input, Request, Response};
use crate::leader::{Leader, UNCOMMITTED_BATCHES_MAX};
use crate::links::{Asked, Links, Peer};
use crate::log::Log;
use crate::quorum_state::QuorumState;
use crate::random::Random;
use crate::settings::{Role, Settings};
use crate::snapshot::SnapshotId;
use crate::snapshots::Snapshots;
use crate::state::{Address, Follower, Resigned, State};
use crate::voters::{Quorum, QuorumHistory, ReplicaKey, endpoint};
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Now, Offset};

/// A replica of the metadata log.
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) settings: Settings,
    pub(crate) me: ReplicaKey,
    /// The endpoints and supported versions of this node, for the others.
    pub(crate) myself: KraftVoter,
    pub(crate) random: Random,
    pub(crate) epoch: LeaderEpoch,
    /// The vote of this replica in the current epoch.
    pub(crate) vote: Option<ReplicaKey>,
    pub(crate) state: State,
    pub(crate) log: Log,
    pub(crate) quorums: QuorumHistory,
    /// The highest offset that is known to be committed.
    pub(crate) high_watermark: Option<Offset>,
    /// Whether this replica has had all that the quorum had committed, at some time since its start.
    pub(crate) was_current: bool,
    pub(crate) snapshots: Snapshots,
    pub(crate) links: Links,
    pub(crate) out: Outbox,
    /// The content of `quorum-state` after all effects in the outbox are done.
    pub(crate) saved: Option<QuorumState>,
    pub(crate) told: Option<(LeaderEpoch, Option<NodeId>)>,
    pub(crate) is_stopping: bool,
    /// The voter for which this node has resigned, and until when only that one gets its pre-vote.
    pub(crate) successor: Option<(NodeId, Instant)>,
}

/// Effects for the shell. Those after an [`Effect::SaveState`] wait here until the state is on disk. The number
/// of effects is limited by their causes: a waiting request, one request to each peer, a batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    queue: VecDeque<Effect>,
    is_saving: bool,
}

impl Outbox {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.queue.push_back(effect);
    }

    pub(crate) fn release(&mut self, effects: &mut Vec<Effect>) {
        while !self.is_saving
            && let Some(effect) = self.queue.pop_front()
        {
            self.is_saving = matches!(effect, Effect::SaveState(_));
            effects.push(effect);
        }
    }
}

impl Raft {
    /// Handles one input. Afterwards, nothing is due at `now` any more.
    pub fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Tick => {}
            Input::Request { token, listener, request } => {
                self.request(now, token, &listener, request);
            }
            Input::Response { id, response } => {
                if let Some((peer, asked)) = self.links.answered(id) {
                    self.response(now, peer, asked, response);
                }
            }
            Input::StateSaved => {
                assert!(self.out.is_saving, "quorum-state was saved that nobody asked for");
                self.out.is_saving = false;
            }
            Input::Flushed { end } => {
                self.log.flush(end);
                if let State::Leader(leader) = &mut self.state {
                    leader.unflushed_since = (end < self.log.end()).then_some(now.clock);
                    leader.outrun_since = None;
                }
                self.advance_high_watermark(now);
            }
            Input::Truncated => self.log.truncated(),
            Input::SnapshotTaken(file) => self.snapshots.taken(file, now.clock),
            Input::SnapshotNotTaken(id) => self.snapshots.not_taken(id),
            Input::PieceWritten { id, end } => self.piece_written(id, end),
            Input::SnapshotInstalled { file, quorum } => self.installed(now, file, quorum),
            Input::SnapshotRefused(id) => self.log.replace_failed(id),
            Input::Dropped { log_bytes } => self.snapshots.dropped(log_bytes),
            Input::Resign(epoch) => {
                if epoch == self.epoch {
                    self.resign(now);
                }
            }
            Input::HandOver(voter) => self.hand_over(now, voter),
            Input::LogFull => {
                if !self.leads_alone() {
                    self.resign(now);
                }
            }
            Input::Shutdown => {
                self.is_stopping = true;
                self.resign(now);
            }
        }
        self.poll(now);
        self.out.release(effects);
    }

    /// When the next [`Tick`](Input::Tick) is due. `None` if there is no timeout.
    pub fn next_deadline(&self) -> Option<Instant> {
        let state = match &self.state {
            State::Unattached(state) => self.may_stand().then_some(state.election_deadline),
            State::Follower(state) => {
                let fetch = self.may_stand().then_some(state.fetch_deadline);
                fetch.into_iter().chain(self.update_deadline(state)).min()
            }
            State::Prospective(state) => self.may_stand().then_some(state.deadline),
            State::Candidate(state) => self.may_stand().then_some(state.deadline),
            State::Leader(leader) => {
                let resign = (!self.leads_alone()).then_some(leader.resign_at);
                // A voter with a busy link is notified after the link's own timeout.
                let ready = |id: &NodeId| self.links.is_ready(Peer::Node(*id));
                let begin = leader.begin_at.iter().filter(|(id, _)| ready(id));
                let begin = begin.map(|(_, at)| *at).min();
                [leader.next_deadline(), resign, begin].into_iter().flatten().min()
            }
            State::Resigned(state) => Some(state.election_deadline),
        };
        let snapshot = self.snapshot_end().and_then(|end| self.snapshots.next_deadline(end));
        [state, snapshot, self.links.next_deadline()].into_iter().flatten().min()
    }

    /// Appends a batch of the controller, whose offset and epoch are set. `epoch` must be the one in which the
    /// controller made its decision. Returns the log end offset after the batch. The batch is committed once
    /// [`Effect::Committed`] reaches that offset.
    pub fn append(
        &mut self,
        now: Now,
        epoch: LeaderEpoch,
        batch: Bytes,
        effects: &mut Vec<Effect>,
    ) -> Result<Offset, AppendError> {
        let State::Leader(leader) = &self.state else { return Err(AppendError::NotLeader) };
        if epoch != self.epoch {
            return Err(AppendError::NotLeader);
        }
        if leader.batch_ends.len() >= UNCOMMITTED_BATCHES_MAX {
            return Err(AppendError::TooManyUncommitted);
        }
        let header = BatchHeader::parse(&batch).expect("the controller builds its batches");
        assert!(header.base_offset == self.log.end(), "a batch starts at the log's end");
        assert!(header.leader_epoch == epoch, "a batch is of its leader's epoch");
        assert!(header.total_len() == batch.len(), "one batch at a time");
        assert!(!header.attributes.is_control(), "control records are Raft's own");
        let end = self.append_own(now, &header, batch);
        self.poll(now);
        self.out.release(effects);
        Ok(end)
    }

    /// The epoch that this node leads, and its start offset in the log.
    pub const fn leading(&self) -> Option<(LeaderEpoch, Offset)> {
        match &self.state {
            State::Leader(leader) => Some((self.epoch, leader.epoch_start)),
            _ => None,
        }
    }

    /// The current epoch.
    pub const fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The leader of the epoch, if it is known.
    pub const fn leader(&self) -> Option<NodeId> {
        match &self.state {
            State::Unattached(state) => state.leader,
            State::Follower(state) => Some(state.leader),
            State::Prospective(state) => match &state.leader {
                Some((leader, _)) => Some(*leader),
                None => None,
            },
            State::Candidate(_) => None,
            State::Leader(_) | State::Resigned(_) => Some(self.me.id),
        }
    }

    /// The leader's address on the quorum's own listener, if it is known.
    pub fn leader_address(&self) -> Option<(String, u16)> {
        let address = match &self.state {
            State::Follower(state) => Some(state.address.clone()),
            _ => self.leader().and_then(|leader| self.address_of(leader)),
        };
        address.map(|Address { host, port }| (host, port))
    }

    /// The same for a voter.
    pub fn voter_address(&self, id: NodeId) -> Option<(String, u16)> {
        self.address_of(id).map(|Address { host, port }| (host, port))
    }

    /// The replica that has the vote of this one in the current epoch. Who leads or stands has its own.
    pub fn vote(&self) -> Option<ReplicaKey> {
        match &self.state {
            State::Leader(_) | State::Candidate(_) => Some(self.me),
            _ => self.vote,
        }
    }

    /// The epoch of the last batch in the log.
    pub fn log_end_epoch(&self) -> LeaderEpoch {
        self.log.last_epoch()
    }

    /// The state for metrics. A follower counts as unattached until it has fetched from its leader: without a quorum, it
    /// returns to its last leader after each election that fails.
    pub fn reported_state(&self) -> &'static str {
        match &self.state {
            State::Follower(Follower { has_fetched: false, .. }) if self.is_voter() => "unattached",
            State::Follower(Follower { has_fetched: false, .. }) => "unattached-observer",
            _ => self.state_name(),
        }
    }

    /// Kafka's name of the state.
    pub fn state_name(&self) -> &'static str {
        match &self.state {
            State::Unattached(_) if !self.is_voter() => "unattached-observer",
            State::Unattached(_) if self.vote.is_some() => "unattached-voted",
            State::Unattached(_) => "unattached",
            State::Follower(_) if !self.is_voter() => "observer",
            State::Follower(_) => "follower",
            State::Prospective(_) => "prospective",
            State::Candidate(_) => "candidate",
            State::Leader(_) => "leader",
            State::Resigned(_) => "resigned",
        }
    }

    /// Everything below this offset is committed. `None` if nothing is known to be committed.
    pub const fn high_watermark(&self) -> Option<Offset> {
        self.high_watermark
    }

    /// The same, once this replica has had all that the quorum had committed, at some time since its start. What is on disk
    /// may lack the latest.
    pub const fn current_high_watermark(&self) -> Option<Offset> {
        if self.was_current { self.high_watermark } else { None }
    }

    /// The log end offset, including records that are not flushed.
    pub const fn log_end(&self) -> Offset {
        self.log.end()
    }

    /// The log start offset.
    pub const fn log_start(&self) -> Offset {
        self.log.start()
    }

    /// The current voters, even if they are not committed yet.
    pub fn quorum(&self) -> &Quorum {
        self.quorums.last()
    }

    /// The voters at `end`, for a snapshot that ends there.
    pub fn quorum_at(&self, end: Offset) -> &Quorum {
        self.quorums.at(end)
    }

    /// Whether this replica is a voter.
    pub fn is_voter(&self) -> bool {
        self.settings.role == Role::Controller && self.quorum().has(self.me)
    }

    /// Whether this replica may have to lead. It is a voter, or it was one in an earlier set, and the later set
    /// may not be committed yet. Its log may then be longer than those of all current voters, so that no other
    /// node can be elected. In that case, it leads without a vote until the new set is committed (Raft thesis,
    /// 4.2.2). In Apache Kafka, an operator has to solve this.
    pub(crate) fn may_be_needed(&self) -> bool {
        let committed = self.high_watermark.unwrap_or(Offset::ZERO);
        let mut quorums = self.quorums.since(committed);
        self.settings.role == Role::Controller && quorums.any(|quorum| quorum.has(self.me))
    }

    /// Whether this replica may stand for election. Its whole log must be flushed. Otherwise a crash could
    /// shorten the log, and the replica would lead the same epoch without the records for which it got votes.
    pub(crate) fn may_stand(&self) -> bool {
        self.may_be_needed() && !self.is_stopping && self.log.is_settled()
    }

    /// Whether this replica is the only voter.
    pub(crate) fn leads_alone(&self) -> bool {
        self.quorum().is_only(self.me)
    }

    pub(crate) fn follower(&mut self, leader: NodeId, address: Address, now: Now) -> Follower {
        let fetch_deadline = self.fetch_deadline(now);
        Follower {
            leader,
            address,
            fetch_deadline,
            has_fetched: false,
            update_deadline: now.clock.after(self.settings.timers.fetch_timeout),
            is_known: false,
            taking: None,
        }
    }

    /// Does everything that is due. This ends, because no state acts twice at the same time.
    pub(crate) fn poll(&mut self, now: Now) {
        while let Some(given_up) = self.links.expire(now.clock, &self.settings.timers) {
            if given_up == Asked::Versions {
                self.new_voter_failed();
            }
        }
        while self.step(now) {}
        self.snapshot_if_due(now);
    }

    /// Does one thing that is due. Returns whether the state has changed.
    fn step(&mut self, now: Now) -> bool {
        match &self.state {
            State::Unattached(state) => {
                if self.may_stand() && state.election_deadline <= now.clock {
                    self.stand(now, 0);
                    return true;
                }
                self.discover(now);
                false
            }
            State::Follower(state) => {
                if self.may_stand() && state.fetch_deadline <= now.clock {
                    self.stand(now, 0);
                    return true;
                }
                self.follow_on(now);
                false
            }
            State::Prospective(_) | State::Candidate(_) => self.campaign(now),
            State::Leader(_) => self.lead_on(now),
            State::Resigned(state) => {
                if state.election_deadline <= now.clock {
                    let Some(next) = self.next_epoch() else { return false };
                    self.become_unattached(now, next, None);
                    return true;
                }
                self.tell_end(now);
                false
            }
        }
    }

    /// Raises the high watermark.
    pub(crate) fn raise_high_watermark(&mut self, high_watermark: Offset) {
        if Some(high_watermark) > self.high_watermark {
            assert!(high_watermark <= self.log.end(), "what is committed is in the log");
            self.high_watermark = Some(high_watermark);
            self.snapshots.committed(high_watermark);
            self.out.push(Effect::Committed(high_watermark));
        }
    }

    /// Appends a batch of this leader to the log.
    pub(crate) fn append_own(&mut self, now: Now, header: &BatchHeader, batch: Bytes) -> Offset {
        let end = header.last_offset().plus(1);
        self.log.append(self.epoch, end);
        self.snapshots.appended(end, batch.len() as u64, now.wall);
        let State::Leader(leader) = &mut self.state else { panic!("only a leader appends") };
        leader.batch_ends.push_back(end);
        leader.unflushed_since.get_or_insert(now.clock);
        self.out.push(Effect::Append { batches: batch, end });
        self.answer_waiting(now);
        end
    }

    /// Appends control records. New voters count from here on (KIP-853).
    pub(crate) fn append_control(&mut self, now: Now, records: &[ControlRecord]) -> Offset {
        let base = self.log.end();
        let batch = control_batch(base, self.epoch, now.wall, records);
        self.quorums.append(base, records);
        let header = BatchHeader::parse(&batch).expect("we built it");
        self.append_own(now, &header, batch)
    }

    /// Appends a batch from the leader, if it follows the end of the log.
    pub(crate) fn append_fetched(&mut self, header: &BatchHeader, batch: &Bytes) -> bool {
        let belongs = header.base_offset == self.log.end()
            && header.last_offset() >= header.base_offset
            && header.leader_epoch <= self.epoch
            && header.leader_epoch >= self.log.last_epoch()
            && flowstone_batch::crc_ok(batch);
        if !belongs {
            return false;
        }
        if header.attributes.is_control() {
            let Ok(records) = read_control_batch(batch) else { return false };
            self.quorums.append(header.base_offset, &records);
        }
        let end = header.last_offset().plus(1);
        self.log.append(header.leader_epoch, end);
        self.snapshots.appended(end, batch.len() as u64, header.max_timestamp);
        true
    }

    /// Where a snapshot would end: at the high watermark, once this replica's own log is flushed up to there.
    fn snapshot_end(&self) -> Option<Offset> {
        let flushed = |end: &Offset| *end <= self.log.flushed() && !self.log.is_being_replaced();
        self.high_watermark.filter(flushed)
    }

    fn snapshot_if_due(&mut self, now: Now) {
        let Some(end) = self.snapshot_end() else { return };
        if let Some(last_timestamp) = self.snapshots.due(end, now.clock) {
            let id = SnapshotId { end, epoch: self.log.epoch_before(end) };
            self.snapshots.take(id);
            self.out.push(Effect::TakeSnapshot { id, last_timestamp });
        }
        if let Some(id) = self.snapshots.drop_due(now) {
            self.log.drop_before(id);
            self.quorums.drop_before(id.end);
            self.out.push(Effect::DropBefore(id));
        }
    }

    pub(crate) fn next_epoch(&mut self) -> Option<LeaderEpoch> {
        let next = self.epoch.0.checked_add(1).map(LeaderEpoch);
        if next.is_none() {
            self.out.push(Effect::Fault(Fault::NoEpochsLeft));
        }
        next
    }

    /// The voters other than this node.
    pub(crate) fn others(&self) -> impl Iterator<Item = ReplicaKey> {
        self.quorum().keys().filter(|voter| !voter.may_be(self.me))
    }

    /// The address of a voter, on the quorum's own listener.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<Address> {
        let voter = self.quorum().with_id(id)?;
        let at = endpoint(&voter.endpoints, &self.settings.listener)?;
        Some(Address { host: at.host.clone(), port: at.port })
    }

    /// A random time between `election_timeout` and 2 x `election_timeout` from now.
    pub(crate) fn election_deadline(&mut self, now: Now) -> Instant {
        let least = self.settings.timers.election_timeout;
        now.clock.after(least + self.random.below(least))
    }

    /// A random time between `fetch_timeout` and 9/8 of it from now. Without the random part, all followers of a lost
    /// leader would stand for election at the same time, and split the votes.
    pub(crate) fn fetch_deadline(&mut self, now: Now) -> Instant {
        let least = self.settings.timers.fetch_timeout;
        now.clock.after(least + self.random.below(least / 8))
    }

    pub(crate) const fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// Sends a request to a node, unless one is in flight already.
    pub(crate) fn ask(
        &mut self,
        now: Now,
        id: NodeId,
        at: &Address,
        asked: Asked,
        request: Request,
    ) {
        let (host, port) = (at.host.clone(), at.port);
        self.send(now, Peer::Node(id), Destination::Node { id, host, port }, asked, request);
    }

    pub(crate) fn send(
        &mut self,
        now: Now,
        peer: Peer,
        to: Destination,
        asked: Asked,
        request: Request,
    ) {
        if self.links.is_ready(peer) {
            let id = self.links.ask(peer, asked, now.clock, &self.settings.timers);
            self.out.push(Effect::Send { id, to, request });
        }
    }

    pub(crate) fn respond(&mut self, token: crate::io::Token, response: Response) {
        self.out.push(Effect::Respond { token, response });
    }

    /// Stops leading, if this node leads.
    pub(crate) fn resign(&mut self, now: Now) {
        let State::Leader(leader) = &self.state else { return };
        let successors = Leader::successors(leader, self.quorum(), self.me);
        let untold = successors.iter().map(|voter| voter.id).collect();
        let election_deadline = self.election_deadline(now);
        self.enter(State::Resigned(Resigned { election_deadline, untold, successors }));
    }
}

/// Why a batch was not appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AppendError {
    /// This node does not lead that epoch.
    #[error("this node is not the leader of that epoch")]
    NotLeader,
    /// Too many batches are uncommitted, because a majority does not follow.
    #[error("{UNCOMMITTED_BATCHES_MAX} batches wait to be committed")]
    TooManyUncommitted,
}
