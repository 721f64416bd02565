//! Passes each request and each response to the code that handles it.
//!
//! Separate because every RPC of the quorum has exactly one topic with one partition. This file unwraps, checks
//! and wraps them, so that the other files only handle epochs and replicas.
//!
//! Invariants:
//!
//! - A request for anything but `__cluster_metadata-0` gets INVALID_REQUEST, and DescribeQuorum gets
//!   UNKNOWN_TOPIC_OR_PARTITION. A request of another cluster gets INCONSISTENT_CLUSTER_ID. None of them changes the
//!   state.
//! - Every answer has the epoch and leader after the request was handled.

use crate::code::Code;
use crate::control::VoterEndpoint;
use crate::io::{Failure, Request, Response, Token};
use crate::links::{Asked, Peer};
use crate::messages::{
    BeginQuorumEpochResponse, BrokerId, EndQuorumEpochResponse, EpochPartition, EpochTopic,
    FetchEndpoint, NodeEndpoint, VoteResponse, VotedPartition, VotedTopic,
};
use crate::raft::Raft;
use crate::state::{Address, State};
use crate::voters::endpoint;
use alloc::vec;
use alloc::vec::Vec;
use flowstone_types::{CLUSTER_METADATA, LeaderEpoch, NodeId, Now};

/// The leader in a response.
pub(crate) struct Told {
    pub id: i32,
    pub epoch: i32,
    pub endpoint: Option<VoterEndpoint>,
}

impl Told {
    pub(crate) fn nodes(&self) -> Vec<NodeEndpoint> {
        let node = |at: &VoterEndpoint| NodeEndpoint {
            node_id: self.id,
            host: at.host.clone(),
            port: at.port,
            ..NodeEndpoint::default()
        };
        self.endpoint.iter().map(node).collect()
    }

    pub(crate) fn fetch_nodes(&self) -> Vec<FetchEndpoint> {
        let node = |at: &VoterEndpoint| {
            FetchEndpoint::default()
                .with_node_id(BrokerId(self.id))
                .with_host(at.host.clone().into())
                .with_port(at.port.into())
        };
        self.endpoint.iter().map(node).collect()
    }
}

/// The only partition of a request, if it is `__cluster_metadata-0`.
pub(crate) fn only<'a, T, P>(
    topics: &'a [T],
    is_ours: impl Fn(&T) -> bool,
    partitions: impl Fn(&'a T) -> &'a [P],
    index: impl Fn(&P) -> i32,
) -> Option<&'a P> {
    match topics {
        [topic] if is_ours(topic) => match partitions(topic) {
            [partition] if index(partition) == 0 => Some(partition),
            _ => None,
        },
        _ => None,
    }
}

impl Raft {
    /// The leader, with its endpoint for the listener that received the request. Without a known endpoint, no
    /// leader is named: a node of Apache Kafka that does not know the endpoint either would stop.
    pub(crate) fn told(&self, listener: &str) -> Told {
        let endpoint = match &self.state {
            State::Leader(_) | State::Resigned(_) => {
                endpoint(&self.myself.endpoints, listener).cloned()
            }
            State::Follower(state) => self.reached(state.leader, Some(&state.address), listener),
            State::Prospective(state) => {
                let leader = state.leader.as_ref();
                leader.and_then(|(leader, at)| self.reached(*leader, at.as_ref(), listener))
            }
            State::Unattached(state) => {
                state.leader.and_then(|leader| self.reached(leader, None, listener))
            }
            State::Candidate(_) => None,
        };
        let leader = self.leader().filter(|_| endpoint.is_some());
        Told { id: leader.unwrap_or(NodeId::NONE).0, epoch: self.epoch.0, endpoint }
    }

    /// The endpoint of another node for this listener. `address` is on the quorum's own one.
    fn reached(
        &self,
        id: NodeId,
        address: Option<&Address>,
        listener: &str,
    ) -> Option<VoterEndpoint> {
        let voter = self.quorum().with_id(id);
        let known = voter.and_then(|voter| endpoint(&voter.endpoints, listener)).cloned();
        let own = listener.eq_ignore_ascii_case(&self.settings.listener);
        known.or_else(|| address.filter(|_| own).map(|address| named(listener, address)))
    }

    pub(crate) fn request(&mut self, now: Now, token: Token, listener: &str, request: Request) {
        match request {
            Request::Vote(request) => self.on_vote(now, token, listener, &request),
            Request::BeginQuorumEpoch(request) => self.on_begin(now, token, listener, &request),
            Request::EndQuorumEpoch(request) => self.on_end(now, token, listener, &request),
            Request::Fetch(request) => self.on_fetch(now, token, listener, &request),
            Request::FetchSnapshot(request) => self.on_piece(now, token, listener, &request),
            Request::DescribeQuorum(request) => self.on_describe(now, token, &request),
            Request::AddRaftVoter(request) => self.on_add_voter(now, token, request),
            Request::RemoveRaftVoter(request) => self.on_remove_voter(now, token, &request),
            Request::UpdateRaftVoter(request) => {
                self.on_update_voter(now, token, listener, &request);
            }
            Request::ApiVersions => {
                let range = &self.myself.kraft_version_feature;
                let kraft_version =
                    Some((range.min_supported_version, range.max_supported_version));
                self.respond(token, Response::ApiVersions { error: Code::None, kraft_version });
            }
        }
    }

    pub(crate) fn response(
        &mut self,
        now: Now,
        peer: Peer,
        asked: Asked,
        response: Result<Response, Failure>,
    ) {
        let done = match (asked, peer, response) {
            (Asked::Vote, Peer::Node(voter), Ok(Response::Vote(response))) => {
                self.voted(now, voter, &response)
            }
            (Asked::Vote, Peer::Node(_), Err(Failure::UnsupportedVersion)) => {
                self.pre_vote_unsupported(now)
            }
            (Asked::Vote, Peer::Node(voter), Err(Failure::Disconnected)) => {
                self.voter_unreachable(voter);
                false
            }
            (Asked::Begin, Peer::Node(_), Ok(Response::BeginQuorumEpoch(response))) => {
                let BeginQuorumEpochResponse { error_code, topics, node_endpoints, .. } = &response;
                self.epoch_told(now, *error_code, topics, node_endpoints)
            }
            (Asked::End, Peer::Node(voter), Ok(Response::EndQuorumEpoch(response))) => {
                let EndQuorumEpochResponse { error_code, topics, node_endpoints, .. } = &response;
                let done = self.epoch_told(now, *error_code, topics, node_endpoints);
                if done && let State::Resigned(state) = &mut self.state {
                    state.untold.remove(&voter);
                }
                done
            }
            (Asked::Fetch | Asked::Discover, _, Ok(Response::Fetch(response))) => {
                self.fetched(now, asked == Asked::Fetch, response)
            }
            (Asked::Piece, _, Ok(Response::FetchSnapshot(response))) => {
                self.piece_fetched(now, response)
            }
            (Asked::Update, _, Ok(Response::UpdateRaftVoter(response))) => {
                self.updated(now, &response)
            }
            (Asked::Update, _, Err(Failure::UnsupportedVersion)) => {
                self.told_leader(now);
                true
            }
            (Asked::Join, _, Ok(Response::AddRaftVoter(_) | Response::RemoveRaftVoter(_))) => true,
            (
                Asked::Versions,
                Peer::Node(voter),
                Ok(Response::ApiVersions { error, kraft_version }),
            ) => {
                self.new_voter_supports(now, voter, error, kraft_version);
                true
            }
            (Asked::Versions, ..) => {
                self.new_voter_failed();
                false
            }
            // A failure, or an unexpected response. In both cases, the peer gets no request for a while.
            _ => false,
        };
        if !done && self.links.is_ready(peer) {
            self.links.leave_alone(peer, now.clock, &self.settings.timers);
        }
    }

    /// Applies what a response says about the leader. Returns whether the response belongs to the current epoch
    /// and has not changed the state. Only then may the rest of it be used.
    pub(crate) fn told_by_response(
        &mut self,
        now: Now,
        leader: i32,
        epoch: i32,
        address: Option<Address>,
    ) -> bool {
        let before = (self.epoch, self.leader(), core::mem::discriminant(&self.state));
        let leader = (leader >= 0).then_some(NodeId(leader));
        self.learn(now, LeaderEpoch(epoch), leader, address);
        let same = before == (self.epoch, self.leader(), core::mem::discriminant(&self.state));
        same && epoch == self.epoch.0
    }

    fn epoch_told(
        &mut self,
        now: Now,
        error: i16,
        topics: &[EpochTopic],
        nodes: &[NodeEndpoint],
    ) -> bool {
        let ours = |topic: &EpochTopic| topic.topic_name == CLUSTER_METADATA;
        let partition = only(topics, ours, |topic| &topic.partitions[..], |p| p.partition_index);
        let Some(partition) = partition.filter(|_| error == 0) else { return false };
        let address = address_in(nodes, partition.leader_id);
        let leader = partition.leader_id;
        let epoch = partition.leader_epoch;
        self.told_by_response(now, leader, epoch, address) && partition.error_code == 0
    }

    /// Whether a request belongs to this cluster. A request without a cluster id is accepted.
    pub(crate) fn is_our_cluster(&self, cluster: Option<&str>) -> bool {
        cluster.is_none_or(|cluster| cluster == self.settings.cluster_id)
    }

    pub(crate) fn vote_response(&self, listener: &str, error: Code, granted: bool) -> VoteResponse {
        let told = self.told(listener);
        let partition = VotedPartition {
            error_code: error.number(),
            leader_id: told.id,
            leader_epoch: told.epoch,
            vote_granted: granted,
            ..VotedPartition::default()
        };
        let partitions = vec![partition];
        let topic =
            VotedTopic { topic_name: CLUSTER_METADATA.into(), partitions, ..VotedTopic::default() };
        VoteResponse {
            topics: vec![topic],
            node_endpoints: told.nodes(),
            ..VoteResponse::default()
        }
    }
}

pub(crate) fn epoch_topics(told: &Told, error: Code) -> Vec<EpochTopic> {
    let partition = EpochPartition {
        error_code: error.number(),
        leader_id: told.id,
        leader_epoch: told.epoch,
        ..EpochPartition::default()
    };
    let partitions = vec![partition];
    vec![EpochTopic { topic_name: CLUSTER_METADATA.into(), partitions, ..EpochTopic::default() }]
}

fn named(listener: &str, address: &Address) -> VoterEndpoint {
    let Address { host, port } = address.clone();
    VoterEndpoint { name: listener.into(), host, port, ..VoterEndpoint::default() }
}

/// The leader's address in a response.
pub(crate) fn address_in(nodes: &[NodeEndpoint], leader: i32) -> Option<Address> {
    let node = nodes.iter().find(|node| node.node_id == leader)?;
    Some(Address { host: node.host.clone(), port: node.port })
}
