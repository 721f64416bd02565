//! The requests that concern several nodes: leaders and replicas, elections, reassignments, the quorum's voters.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use flowstone_client::{Error, check};
use flowstone_types::CLUSTER_METADATA;
use flowstone_wire::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use flowstone_wire::messages::describe_quorum_response::ReplicaState;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::metadata_response::MetadataResponsePartition;
use flowstone_wire::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use flowstone_wire::messages::{
    AddRaftVoterRequest, AlterPartitionReassignmentsRequest, BrokerId, DescribeQuorumRequest,
    ElectLeadersRequest, ListPartitionReassignmentsRequest, MetadataRequest,
    OffsetForLeaderEpochRequest, RemoveRaftVoterRequest, add_raft_voter_request,
    describe_quorum_request, elect_leaders_request,
};
use flowstone_wire::{ErrorCode, Uuid, string, topic_name};

use super::topics::{LATEST, list_offsets};
use super::{Client, code};

/// How long the controller may take over a change.
const TIMEOUT_MS: i32 = 10_000;

/// What a broker knows of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionState {
    pub leader: Option<i32>,
    /// The leader epoch.
    pub epoch: i32,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
}

/// The partitions of topics, in their order, by the topic's name.
pub type Partitions = BTreeMap<String, Vec<PartitionState>>;

/// The metadata quorum, as its leader describes it.
#[derive(Debug)]
pub struct Quorum {
    pub leader: i32,
    pub high_watermark: i64,
    pub voters: Vec<ReplicaState>,
    pub observers: Vec<ReplicaState>,
}

/// The partitions of these topics, or of all. An unknown topic has none.
pub fn partitions(client: &mut Client, topics: Option<&[&str]>) -> Result<Partitions, Error> {
    let topic = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default()
        .with_topics(topics.map(|names| names.iter().map(topic).collect()))
        .with_allow_auto_topic_creation(false);
    let ids = |ids: Vec<BrokerId>| ids.into_iter().map(|id| id.0).collect();
    let state = |told: MetadataResponsePartition| PartitionState {
        leader: Some(told.leader_id.0).filter(|id| *id >= 0),
        epoch: told.leader_epoch,
        replicas: ids(told.replica_nodes),
        isr: ids(told.isr_nodes),
    };
    let topics = client.ask(9, &request)?.topics.into_iter().map(|mut topic| {
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        let name = topic.name.unwrap_or_default().to_string();
        (name, topic.partitions.into_iter().map(state).collect())
    });
    Ok(topics.collect())
}

/// The brokers that are not fenced.
pub fn live_brokers(client: &mut Client) -> Result<Vec<i32>, Error> {
    let response = client.ask(9, &MetadataRequest::default().with_topics(Some(Vec::new())))?;
    Ok(response.brokers.iter().map(|broker| broker.node_id.0).collect())
}

/// Which partition of `__consumer_offsets` keeps a group: Java's hash of its name decides.
pub fn offsets_partition(group: &str, partitions: usize) -> usize {
    let step = |hash: i32, unit: u16| hash.wrapping_mul(31).wrapping_add(unit.into());
    group.encode_utf16().fold(0, step).checked_abs().unwrap_or(0) as usize % partitions
}

/// How many of these partitions the broker does not serve as their leader: it cannot tell their end.
pub fn not_served(client: &mut Client, all: &BTreeMap<&str, Vec<i32>>) -> anyhow::Result<usize> {
    let served = list_offsets(client, all, LATEST)?.into_iter().flatten().count();
    Ok(all.values().map(Vec::len).sum::<usize>() - served)
}

/// Where a leader epoch of partition 0 ends in the leader's log.
pub fn end_of_epoch(client: &mut Client, topic: &str, epoch: i32) -> anyhow::Result<i64> {
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic]);
    let response = client.ask(3, &request)?;
    let answer = response.topics.first().and_then(|topic| topic.partitions.first());
    let answer = answer.context("no answer of the partition")?;
    check(|| format!("end of epoch {epoch}"), answer.error_code, None)?;
    Ok(answer.end_offset)
}

/// Moves a partition to these replicas; `None` cancels a move.
pub fn reassign(
    client: &mut Client,
    topic: &str,
    partition: i32,
    replicas: Option<&[i32]>,
) -> Result<ErrorCode, Error> {
    let partition = ReassignablePartition::default()
        .with_partition_index(partition)
        .with_replicas(replicas.map(|ids| ids.iter().map(|id| (*id).into()).collect()));
    let topic =
        ReassignableTopic::default().with_name(topic_name(topic)).with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(vec![topic]);
    let response = client.ask(0, &request)?;
    let answer = response.responses.first().and_then(|topic| topic.partitions.first());
    Ok(code(answer.map_or(response.error_code, |answer| answer.error_code)))
}

/// How many partitions are being moved.
pub fn reassignments(client: &mut Client) -> anyhow::Result<usize> {
    let request =
        ListPartitionReassignmentsRequest::default().with_timeout_ms(TIMEOUT_MS).with_topics(None);
    let response = client.ask(0, &request)?;
    check(|| "reassignments".to_owned(), response.error_code, None)?;
    Ok(response.topics.iter().map(|topic| topic.partitions.len()).sum())
}

/// Asks that the first replica of partition 0 leads it.
pub fn elect_preferred(client: &mut Client, topic: &str) -> Result<ErrorCode, Error> {
    let topic = elect_leaders_request::TopicPartitions::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![0]);
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![topic]))
        .with_timeout_ms(TIMEOUT_MS);
    let response = client.ask(2, &request)?;
    let answer = response.replica_election_results.first();
    let answer = answer.and_then(|topic| topic.partition_result.first());
    Ok(code(answer.map_or(response.error_code, |answer| answer.error_code)))
}

/// An error from a controller that does not lead.
pub fn quorum(client: &mut Client) -> anyhow::Result<Quorum> {
    let topic = describe_quorum_request::TopicData::default()
        .with_topic_name(topic_name(CLUSTER_METADATA))
        .with_partitions(vec![describe_quorum_request::PartitionData::default()]);
    let mut response = client.ask(2, &DescribeQuorumRequest::default().with_topics(vec![topic]))?;
    check(|| "quorum".to_owned(), response.error_code, None)?;
    let told = response.topics.pop().and_then(|mut topic| topic.partitions.pop());
    let told = told.context("no answer of the quorum")?;
    check(|| "quorum".to_owned(), told.error_code, None)?;
    Ok(Quorum {
        leader: told.leader_id.0,
        high_watermark: told.high_watermark,
        voters: told.current_voters,
        observers: told.observers,
    })
}

/// A controller with its disk.
#[derive(Clone, Copy)]
pub struct Voter {
    pub id: i32,
    pub directory: Uuid,
}

/// Makes an observer a voter.
pub fn add_voter(
    client: &mut Client,
    cluster_id: &'static str,
    voter: Voter,
    address: SocketAddr,
) -> anyhow::Result<()> {
    let listener = add_raft_voter_request::Listener::default()
        .with_name(string("CONTROLLER"))
        .with_host(string(address.ip().to_string()))
        .with_port(address.port());
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(Some(string(cluster_id)))
        .with_timeout_ms(TIMEOUT_MS)
        .with_voter_id(voter.id)
        .with_voter_directory_id(voter.directory)
        .with_listeners(vec![listener]);
    let answer = code(client.ask(0, &request)?.error_code);
    ensure!(matches!(answer, ErrorCode::None | ErrorCode::DuplicateVoter), "{answer}");
    Ok(())
}

/// Takes a voter out of the quorum.
pub fn remove_voter(
    client: &mut Client,
    cluster_id: &'static str,
    voter: Voter,
) -> anyhow::Result<()> {
    let request = RemoveRaftVoterRequest::default()
        .with_cluster_id(Some(string(cluster_id)))
        .with_voter_id(voter.id)
        .with_voter_directory_id(voter.directory);
    let answer = code(client.ask(0, &request)?.error_code);
    ensure!(matches!(answer, ErrorCode::None | ErrorCode::VoterNotFound), "{answer}");
    Ok(())
}
