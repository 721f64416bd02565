//! DescribeQuorum (key 55): the leader, voters and observers of the metadata quorum.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_base::refusal::Refusal;
use flowstone_quorum::MetadataQuorum;
use flowstone_raft::{QuorumDescription, ReplicaState as Replica};
use flowstone_types::CLUSTER_METADATA;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use flowstone_wire::messages::{BrokerId, DescribeQuorumRequest, DescribeQuorumResponse};
use std::iter::once;
use std::rc::Rc;

/// From this version on, the answer has fetch times (KIP-836).
const TIMES_SINCE: i16 = 1;
/// From this version on, the answer has directories, nodes and messages (KIP-853).
const NODES_SINCE: i16 = 2;

impl Respond for DescribeQuorumRequest {
    /// Answers for `__cluster_metadata-0`, the only partition with a Raft quorum.
    async fn respond(
        request: Self,
        Call { broker, client, .. }: Call<'_>,
    ) -> DescribeQuorumResponse {
        let ask = |broker: &Rc<Broker>| {
            let described = broker.quorum().replica().and_then(MetadataQuorum::describe);
            std::future::ready(described)
        };
        let described = broker.call(CONTROLLER_SHARD, ask).await;
        let mut response = DescribeQuorumResponse::default();
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let data = PartitionData::default().with_partition_index(index);
                let known = &**topic.topic_name == CLUSTER_METADATA && index == 0;
                match &described {
                    Some(described) if known => tell(data, described, client.version),
                    Some(_) => data.with_error_code(ErrorCode::UnknownTopicOrPartition as i16),
                    None => data.with_error_code(ErrorCode::NotLeaderOrFollower as i16),
                }
            });
            let partitions = partitions.collect();
            TopicData::default()
                .with_topic_name(topic.topic_name.clone())
                .with_partitions(partitions)
        });
        response.topics = topics.collect();
        if client.version >= NODES_SINCE {
            response.nodes = described.iter().flat_map(nodes).collect();
        }
        response
    }
}

impl Handler for DescribeQuorumRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &DescribeQuorumResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        once(response.error_code).chain(partitions.map(|partition| partition.error_code))
    }
}

fn tell(data: PartitionData, quorum: &QuorumDescription, version: i16) -> PartitionData {
    let states = |replicas: &[Replica]| replicas.iter().map(|r| state(r, version)).collect();
    data.with_leader_id(BrokerId(quorum.leader.0))
        .with_leader_epoch(quorum.epoch.0)
        .with_high_watermark(quorum.high_watermark)
        .with_current_voters(states(&quorum.voters))
        .with_observers(states(&quorum.observers))
}

fn state(replica: &Replica, version: i16) -> ReplicaState {
    let mut state = ReplicaState::default()
        .with_replica_id(BrokerId(replica.replica.id.0))
        .with_log_end_offset(replica.log_end.0);
    if version >= TIMES_SINCE {
        state.last_fetch_timestamp = replica.last_fetch.0;
        state.last_caught_up_timestamp = replica.last_caught_up.0;
    }
    if version >= NODES_SINCE {
        state.replica_directory_id = replica.replica.directory;
    }
    state
}

fn nodes(quorum: &QuorumDescription) -> Vec<Node> {
    let nodes = quorum.endpoints.iter().map(|voter| {
        let listeners = voter.endpoints.iter().cloned().map(Listener::from);
        Node::default().with_node_id(BrokerId(voter.voter_id)).with_listeners(listeners.collect())
    });
    nodes.collect()
}

fn refused(_: &DescribeQuorumRequest, _: i16, refusal: &Refusal) -> DescribeQuorumResponse {
    DescribeQuorumResponse::default().with_error_code(refusal.code as i16)
}
