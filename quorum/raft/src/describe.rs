//! The answer to DescribeQuorum (KIP-836, KIP-853): the state of the quorum, as its leader sees it.

use crate::code::Code;
use crate::control::KraftVoter;
use crate::io::{Response, Token};
use crate::leader::{Leader, Progress};
use crate::messages::{
    BrokerId, DescribePartition, DescribeQuorumRequest, DescribeQuorumResponse, DescribeTopic,
    DescribedPartition, DescribedTopic, QuorumNode, QuorumReplica, metadata_topic,
};
use crate::raft::Raft;
use crate::rpc::only;
use crate::state::State;
use crate::voters::ReplicaKey;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{LeaderEpoch, NodeId, Now, Offset, Timestamp};

/// The leader counts as caught up, as in Kafka, unless a flush of its log has been running for this long.
const FLUSH_LATE: Duration = Duration::from_millis(500);

/// The content of the DescribeQuorum response.
#[derive(Clone, PartialEq, Debug)]
pub struct QuorumDescription {
    /// The leader.
    pub leader: NodeId,
    /// Its epoch.
    pub epoch: LeaderEpoch,
    /// The high watermark. -1 if it is not known yet.
    pub high_watermark: i64,
    /// The voters, including the leader.
    pub voters: Vec<ReplicaState>,
    /// Nodes that follow the log without a vote and have fetched in the last 300 s.
    pub observers: Vec<ReplicaState>,
    /// The endpoints of the voters.
    pub endpoints: Vec<KraftVoter>,
}

/// The state of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaState {
    /// The replica.
    pub replica: ReplicaKey,
    /// Its log end offset. -1 if it has not fetched in this epoch.
    pub log_end: Offset,
    /// When it last fetched. -1 for never. For the leader, the current time.
    pub last_fetch: Timestamp,
    /// When it last had all records. -1 for never. For the leader, the current time, or the start of a flush that is late.
    pub last_caught_up: Timestamp,
}

impl Raft {
    /// The answer to DescribeQuorum. `None` if this node is not the leader (NOT_LEADER_OR_FOLLOWER).
    pub fn describe(&self, now: Now) -> Option<QuorumDescription> {
        let State::Leader(leader) = &self.state else { return None };
        let quorum = self.quorum();
        let voters = quorum.keys().map(|voter| {
            if voter.may_be(self.me) {
                let flush = leader.unflushed_since.map(|since| now.clock.since(since));
                let late = flush.filter(|running| *running >= FLUSH_LATE).unwrap_or_default();
                let last_caught_up = Timestamp(now.wall.0 - late.as_millis() as i64);
                let last_fetch = now.wall;
                let log_end = self.log.end();
                return ReplicaState { replica: voter, log_end, last_fetch, last_caught_up };
            }
            state(voter, leader.progress(voter))
        });
        let observers = leader.observers(quorum, now);
        Some(QuorumDescription {
            leader: self.me.id,
            epoch: self.epoch,
            high_watermark: leader.high_watermark.map_or(-1, |offset| offset.0),
            voters: voters.collect(),
            observers: observers
                .map(|(replica, progress)| state(replica, Some(progress)))
                .collect(),
            endpoints: quorum.voters.voters.clone(),
        })
    }

    pub(crate) fn on_describe(&mut self, now: Now, token: Token, request: &DescribeQuorumRequest) {
        let ours = |topic: &DescribeTopic| topic.topic_name == metadata_topic();
        let asked: Option<&DescribePartition> =
            only(&request.topics, ours, |topic| &topic.partitions[..], |p| p.partition_index);
        let mut response = DescribeQuorumResponse::default();
        if asked.is_none() {
            response.topics = request.topics.iter().map(unknown).collect();
        } else {
            let described = self.describe(now);
            response.nodes = described.iter().flat_map(nodes).collect();
            let partition = match described {
                Some(described) => partition(&described),
                None => DescribedPartition::default()
                    .with_error_code(Code::NotLeaderOrFollower.number())
                    .with_leader_id(BrokerId(self.leader().unwrap_or(NodeId::NONE).0))
                    .with_leader_epoch(self.epoch.0)
                    .with_high_watermark(-1),
            };
            let partitions = vec![partition];
            let topic = DescribedTopic::default()
                .with_topic_name(metadata_topic())
                .with_partitions(partitions);
            response.topics = vec![topic];
        }
        self.respond(token, Response::DescribeQuorum(response));
    }
}

/// The answer for a topic that is not the metadata log.
fn unknown(topic: &DescribeTopic) -> DescribedTopic {
    let partition = |asked: &DescribePartition| {
        DescribedPartition::default()
            .with_partition_index(asked.partition_index)
            .with_error_code(Code::UnknownTopicOrPartition.number())
    };
    DescribedTopic::default()
        .with_topic_name(topic.topic_name.clone())
        .with_partitions(topic.partitions.iter().map(partition).collect())
}

fn state(replica: ReplicaKey, progress: Option<&Progress>) -> ReplicaState {
    ReplicaState {
        replica,
        log_end: progress.map_or(Offset(-1), |progress| progress.end),
        last_fetch: Leader::wall(progress.map(|progress| progress.fetched)),
        last_caught_up: Leader::wall(progress.and_then(|progress| progress.caught_up)),
    }
}

fn partition(described: &QuorumDescription) -> DescribedPartition {
    let replicas = |states: &[ReplicaState]| {
        let replica = |state: &ReplicaState| {
            QuorumReplica::default()
                .with_replica_id(BrokerId(state.replica.id.0))
                .with_replica_directory_id(state.replica.directory)
                .with_log_end_offset(state.log_end.0)
                .with_last_fetch_timestamp(state.last_fetch.0)
                .with_last_caught_up_timestamp(state.last_caught_up.0)
        };
        states.iter().map(replica).collect()
    };
    DescribedPartition::default()
        .with_leader_id(BrokerId(described.leader.0))
        .with_leader_epoch(described.epoch.0)
        .with_high_watermark(described.high_watermark)
        .with_current_voters(replicas(&described.voters))
        .with_observers(replicas(&described.observers))
}

fn nodes(described: &QuorumDescription) -> impl Iterator<Item = QuorumNode> {
    described.endpoints.iter().map(|voter| {
        QuorumNode::default()
            .with_node_id(BrokerId(voter.voter_id))
            .with_listeners(voter.endpoints.iter().cloned().map(Into::into).collect())
    })
}
