//! BeginQuorumEpoch and EndQuorumEpoch (KIP-595), and the tasks of a leader.
//!
//! Invariants:
//!
//! - A leader resigns if no majority has fetched from it for 1.5 x `fetch.timeout` (KAFKA-15489).
//! - A leader resigns if its own log flushes nothing for that long, while the other voters commit without it. If their disks hang
//!   too, or if they are no majority, no other leader would do better.
//! - A leader that has resigned does not vote in that epoch.
//! - The successor with the longest log stands for election first.

use crate::code::Code;
use crate::io::{Request, Response, Token};
use crate::links::{Asked, Peer};
use crate::messages::{
    BeginPartition, BeginQuorumEpochRequest, BeginQuorumEpochResponse, BeginTopic,
    Candidate as Successor, EndPartition, EndQuorumEpochRequest, EndQuorumEpochResponse, EndTopic,
};
use crate::raft::Raft;
use crate::rpc::{epoch_topics, only};
use crate::state::{Address, State};
use crate::voters::{ReplicaKey, endpoint};
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{CLUSTER_METADATA, Instant, LeaderEpoch, NodeId, Now, Offset};

impl Raft {
    pub(crate) fn on_begin(
        &mut self,
        now: Now,
        token: Token,
        listener: &str,
        request: &BeginQuorumEpochRequest,
    ) {
        let ours = |topic: &BeginTopic| topic.topic_name == CLUSTER_METADATA;
        let partition =
            only(&request.topics, ours, |topic| &topic.partitions[..], |p| p.partition_index);
        let mut response = BeginQuorumEpochResponse::default();
        match partition {
            _ if !self.is_our_cluster(request.cluster_id.as_deref()) => {
                response.error_code = Code::InconsistentClusterId.number();
            }
            None => response.error_code = Code::InvalidRequest.number(),
            Some(partition) => {
                let error = self.begin(now, request, partition);
                let told = self.told(listener);
                response.topics = epoch_topics(&told, error);
                response.node_endpoints = told.nodes();
            }
        }
        self.respond(token, Response::BeginQuorumEpoch(response));
    }

    fn begin(
        &mut self,
        now: Now,
        request: &BeginQuorumEpochRequest,
        partition: &BeginPartition,
    ) -> Code {
        if let Err(error) = self.check_leader(partition.leader_id, partition.leader_epoch) {
            return error;
        }
        let leader = NodeId(partition.leader_id);
        let epoch = LeaderEpoch(partition.leader_epoch);
        let address = self.address_among(&request.leader_endpoints);
        self.learn(now, epoch, Some(leader), address.clone());
        if let State::Prospective(_) = &self.state
            && let Some(address) = address.or_else(|| self.address_of(leader))
            && self.leader() == Some(leader)
        {
            // The leader that could not be reached is back.
            self.become_follower(now, epoch, leader, address);
        }
        let deadline = self.fetch_deadline(now);
        if let State::Follower(state) = &mut self.state {
            state.fetch_deadline = deadline;
        }
        if self.is_addressed(request.voter_id, partition.voter_directory_id) {
            Code::None
        } else {
            Code::InvalidVoterKey
        }
    }

    /// Whether the leader named in a message may have sent it.
    fn check_leader(&self, leader: i32, epoch: i32) -> Result<(), Code> {
        if epoch < self.epoch.0 {
            return Err(Code::FencedLeaderEpoch);
        }
        if leader < 0 || leader == self.me.id.0 {
            return Err(Code::InvalidRequest);
        }
        Ok(())
    }

    fn address_among(&self, endpoints: &[crate::control::VoterEndpoint]) -> Option<Address> {
        let at = endpoint(endpoints, &self.settings.listener)?;
        Some(Address { host: at.host.clone(), port: at.port })
    }

    pub(crate) fn on_end(
        &mut self,
        now: Now,
        token: Token,
        listener: &str,
        request: &EndQuorumEpochRequest,
    ) {
        let ours = |topic: &EndTopic| topic.topic_name == CLUSTER_METADATA;
        let partition =
            only(&request.topics, ours, |topic| &topic.partitions[..], |p| p.partition_index);
        let mut response = EndQuorumEpochResponse::default();
        match partition {
            _ if !self.is_our_cluster(request.cluster_id.as_deref()) => {
                response.error_code = Code::InconsistentClusterId.number();
            }
            None => response.error_code = Code::InvalidRequest.number(),
            Some(partition) => {
                let error = self.end(now, request, partition);
                let told = self.told(listener);
                response.topics = epoch_topics(&told, error);
                response.node_endpoints = told.nodes();
            }
        }
        self.respond(token, Response::EndQuorumEpoch(response));
    }

    fn end(&mut self, now: Now, request: &EndQuorumEpochRequest, partition: &EndPartition) -> Code {
        if let Err(error) = self.check_leader(partition.leader_id, partition.leader_epoch) {
            return error;
        }
        let leader = NodeId(partition.leader_id);
        let epoch = LeaderEpoch(partition.leader_epoch);
        self.learn(now, epoch, Some(leader), self.address_among(&request.leader_endpoints));
        let candidates = &partition.preferred_candidates;
        let (place, count) = if candidates.is_empty() {
            let successors = &partition.preferred_successors;
            (successors.iter().position(|id| *id == self.me.id.0), successors.len())
        } else {
            let is_me = |candidate: &Successor| {
                let id = candidate.candidate_id;
                let directory = candidate.candidate_directory_id;
                self.me.may_be(ReplicaKey { id: NodeId(id), directory })
            };
            (candidates.iter().position(is_me), candidates.len())
        };
        let stand_at = now.clock.after(self.successor_backoff(place, count));
        if let State::Follower(state) = &mut self.state
            && state.leader == leader
        {
            state.fetch_deadline = stand_at;
            state.has_fetched = false; // The leader itself asks for an election.
        }
        Code::None
    }

    /// The pause before a voter stands for election. The first successor has none. For each further one, it doubles,
    /// up to `election.backoff.max`. A voter that is not among the successors waits for this maximum. If a leader names
    /// no successors, because it has restarted, nobody waits.
    fn successor_backoff(&self, place: Option<usize>, count: usize) -> Duration {
        let most = self.settings.timers.election_backoff_max;
        let doublings = match place {
            Some(0) => return Duration::ZERO,
            None if count == 0 => return Duration::ZERO,
            None => return most,
            Some(place) => place - 1,
        };
        let first = most / (1 << (count - 1).min(16));
        first.saturating_mul(1 << doublings.min(16)).min(most)
    }

    /// 1.5 x `fetch.timeout` from now.
    pub(crate) fn resign_deadline(&self, now: Now) -> Instant {
        let timeout = self.settings.timers.fetch_timeout;
        now.clock.after(timeout + timeout / 2)
    }

    /// Starts to lead. All voters must be notified. At `kraft.version` 0, this node's own data for an upgrade
    /// is known.
    pub(crate) fn lead_from(&mut self, now: Now) {
        let others: Vec<_> = self.others().map(|voter| voter.id).collect();
        let id = self.me.id;
        let myself = self.myself.clone();
        let State::Leader(leader) = &mut self.state else { panic!("it was just elected") };
        leader.begin_at = others.into_iter().map(|voter| (voter, now.clock)).collect();
        leader.told.insert(id, myself);
    }

    /// Continues as the leader. Returns whether it has resigned.
    pub(crate) fn lead_on(&mut self, now: Now) -> bool {
        let removed = !self.is_voter()
            && self
                .quorums
                .last_offset()
                .is_none_or(|told| Some(told) < self.leader_high_watermark());
        let alone = self.leads_alone();
        // A candidate may win after this node has begun to stop.
        let ends = removed || self.is_stopping || self.is_outrun(now);
        let State::Leader(leader) = &mut self.state else { return false };
        if ends || (!alone && leader.resign_at <= now.clock) {
            self.resign(now);
            return true;
        }
        self.change_overdue(now);
        self.answer_waiting(now);
        self.tell_begin(now);
        false
    }

    /// Whether a majority without this leader has been ahead of its disk for so long that it must resign. The fetches of that
    /// majority drive this check, so it needs no timer.
    fn is_outrun(&mut self, now: Now) -> bool {
        let flushed = self.log.flushed();
        let timeout = self.settings.timers.fetch_timeout;
        let is_outrun = self.voters_with(flushed.plus(1), now).count() >= self.quorum().majority();
        let State::Leader(leader) = &mut self.state else { return false };
        leader.outrun_since = is_outrun.then(|| leader.outrun_since.unwrap_or(now.clock));
        leader.outrun_since.is_some_and(|since| now.clock.since(since) >= timeout + timeout / 2)
    }

    /// The other voters that fetch from this leader, and have flushed its log below `end`.
    fn voters_with(&self, end: Offset, now: Now) -> impl Iterator<Item = NodeId> {
        let has_it = move |voter: &ReplicaKey| {
            let State::Leader(leader) = &self.state else { return false };
            leader.progress(*voter).is_some_and(|it| {
                it.end >= end
                    && now.clock.since(it.fetched.clock) < self.settings.timers.fetch_timeout
            })
        };
        self.others().filter(has_it).map(|voter| voter.id)
    }

    /// The other voters that have this leader's whole log. Each would win the election after [`Input::HandOver`](crate::Input).
    pub fn successors(&self, now: Now) -> Vec<NodeId> {
        self.voters_with(self.log.end(), now).collect()
    }

    /// Resigns, and names only `voter` as the successor.
    pub(crate) fn hand_over(&mut self, now: Now, voter: NodeId) {
        if self.leading().is_none() {
            return;
        }
        self.resign(now);
        if let State::Resigned(state) = &mut self.state {
            state.successors.retain(|successor| successor.id == voter);
        }
        // By then, this node has stood for election again if the successor has failed.
        self.successor = Some((voter, now.clock.after(6 * self.settings.timers.election_timeout)));
    }

    pub(crate) fn leader_high_watermark(&self) -> Option<Offset> {
        match &self.state {
            State::Leader(leader) => leader.high_watermark,
            _ => None,
        }
    }

    /// Notifies voters that do not fetch that this node leads.
    fn tell_begin(&mut self, now: Now) {
        let others: Vec<_> = self.others().collect();
        let every = self.settings.timers.fetch_timeout / 2;
        let State::Leader(leader) = &mut self.state else { return };
        leader.begin_at.retain(|id, _| others.iter().any(|voter| voter.id == *id));
        for voter in others {
            let State::Leader(leader) = &mut self.state else { return };
            let due = leader.begin_at.entry(voter.id).or_insert(now.clock);
            if *due > now.clock || !self.links.is_ready(Peer::Node(voter.id)) {
                continue;
            }
            *due = now.clock.after(every);
            let Some(address) = self.address_of(voter.id) else { continue };
            let partition = BeginPartition {
                voter_directory_id: voter.directory,
                leader_id: self.me.id.0,
                leader_epoch: self.epoch.0,
                ..BeginPartition::default()
            };
            let partitions = vec![partition];
            let topic = BeginTopic {
                topic_name: CLUSTER_METADATA.into(),
                partitions,
                ..BeginTopic::default()
            };
            let request = BeginQuorumEpochRequest {
                cluster_id: Some(self.settings.cluster_id.clone()),
                voter_id: voter.id.0,
                topics: vec![topic],
                leader_endpoints: self.myself.endpoints.clone(),
                ..BeginQuorumEpochRequest::default()
            };
            self.ask(now, voter.id, &address, Asked::Begin, Request::BeginQuorumEpoch(request));
        }
    }

    /// Notifies the voters that this node no longer leads.
    pub(crate) fn tell_end(&mut self, now: Now) {
        let State::Resigned(state) = &self.state else { return };
        let untold = state.untold.clone();
        let successors = state.successors.clone();
        let candidate = |key: &ReplicaKey| Successor {
            candidate_id: key.id.0,
            candidate_directory_id: key.directory,
            ..Successor::default()
        };
        for id in untold {
            let Some(address) = self.address_of(id) else { continue };
            let partition = EndPartition {
                leader_id: self.me.id.0,
                leader_epoch: self.epoch.0,
                preferred_successors: successors.iter().map(|key| key.id.0).collect(),
                preferred_candidates: successors.iter().map(candidate).collect(),
                ..EndPartition::default()
            };
            let partitions = vec![partition];
            let topic =
                EndTopic { topic_name: CLUSTER_METADATA.into(), partitions, ..EndTopic::default() };
            let request = EndQuorumEpochRequest {
                cluster_id: Some(self.settings.cluster_id.clone()),
                topics: vec![topic],
                leader_endpoints: self.myself.endpoints.clone(),
                ..EndQuorumEpochRequest::default()
            };
            self.ask(now, id, &address, Asked::End, Request::EndQuorumEpoch(request));
        }
    }
}
