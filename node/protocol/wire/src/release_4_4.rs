//! What Kafka 4.4 adds, and kafka-protocol lacks: UnregisterController, and the newest versions of ApiVersions,
//! DeleteGroups and TxnOffsetCommit.
//!
//! Those three keep the message types of kafka-protocol. A new field is kept in a tag that cannot occur on the wire.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use flowstone_schema::{Message, schema};
use flowstone_types::Uuid;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    ApiVersionsRequest, DeleteGroupsResponse, GroupId, ProducerId, TransactionalId,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use crate::declared::declared;
use crate::newest::{self, CommitPartitionById, CommitTopicById};
use crate::transactions::PartitionError;
use crate::{Api, string};

/// The tag that stands for the TopicId of a topic, or for the ClusterId of ApiVersions.
const ID: i32 = -1;
/// The tag that stands for the NodeId of ApiVersions.
const NODE_ID: i32 = -2;

type Tags = BTreeMap<i32, Bytes>;

schema! {
    /// Removes the registration of a controller (KIP-1312).
    message UnregisterControllerRequest = 94, versions 0..=0, flexible 0 {
        /// The controller's node id.
        controller_id: i32,
    }

    /// The response to [`UnregisterControllerRequest`].
    message UnregisterControllerResponse = 94, versions 0..=0, flexible 0 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// What is wrong.
        error_message: Option<String>,
    }

    /// ApiVersions with the node that the client expects (KIP-1242).
    message VersionsOfNode = 18, versions 5..=5, flexible 3 {
        /// The client's library.
        software_name: String,
        /// Its version.
        software_version: String,
        /// The expected cluster.
        cluster_id: Option<String>,
        /// The expected node, or -1.
        node_id: i32,
    }

    /// The response to DeleteGroups, with error messages.
    message DeletedGroups = 42, versions 3..=3, flexible 2 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// By group.
        results: Vec<DeletedGroup>,
    }

    /// The result of one group.
    struct DeletedGroup {
        /// The group.
        group_id: String,
        /// The error.
        error_code: i16,
        /// What is wrong, if the error does not say it.
        error_message: Option<String>,
    }

    /// TxnOffsetCommit by topic id (KIP-1319).
    message TxnCommitById = 28, versions 6..=6, flexible 3 {
        /// The `transactional.id`.
        transactional_id: String,
        /// The group.
        group_id: String,
        /// The producer's id.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// The group's generation, or the member's epoch.
        generation: i32,
        /// The member.
        member_id: String,
        /// Its `group.instance.id`.
        group_instance_id: Option<String>,
        /// What to commit.
        topics: Vec<CommitTopicById>,
    }

    /// The response to [`TxnCommitById`].
    message TxnCommittedById = 28, versions 6..=6, flexible 3 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// By topic.
        topics: Vec<TopicErrorsById>,
    }

    /// The results of one topic.
    struct TopicErrorsById {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<PartitionError>,
    }
}

declared!(UnregisterControllerRequest => UnregisterControllerResponse);

/// The cluster id and the node id that the client expects. Both are `None` before version 5.
pub fn expected_node(request: &ApiVersionsRequest) -> (Option<&[u8]>, Option<i32>) {
    let tag = |tag| request.unknown_tagged_fields.get(&tag).map(|value| &**value);
    (tag(ID), tag(NODE_ID).and_then(|id| id.try_into().ok()).map(i32::from_be_bytes))
}

/// The id of a topic in TxnOffsetCommit. It is zero before version 6.
pub fn topic_id(topic: &TxnOffsetCommitRequestTopic) -> Uuid {
    id_in(&topic.unknown_tagged_fields)
}

/// The response for the topic of a request, which has the same name or id.
pub fn response_topic(topic: &TxnOffsetCommitRequestTopic) -> TxnOffsetCommitResponseTopic {
    TxnOffsetCommitResponseTopic::default()
        .with_name(topic.name.clone())
        .with_unknown_tagged_fields(with_id(topic_id(topic)))
}

fn id_in(tags: &Tags) -> Uuid {
    Uuid(tags.get(&ID).and_then(|id| (**id).try_into().ok()).map_or(0, u128::from_be_bytes))
}

fn with_id(id: Uuid) -> Tags {
    (!id.is_zero()).then(|| (ID, Bytes::copy_from_slice(&id.0.to_be_bytes()))).into_iter().collect()
}

pub(crate) fn api_versions(version: i16, body: &mut Bytes) -> Result<ApiVersionsRequest, String> {
    let read: VersionsOfNode = newest::read(Api::ApiVersions, version, body)?;
    let node = (read.node_id != -1).then(|| Bytes::copy_from_slice(&read.node_id.to_be_bytes()));
    let tags = [(ID, read.cluster_id.map(Bytes::from)), (NODE_ID, node)];
    Ok(ApiVersionsRequest::default()
        .with_client_software_name(string(read.software_name))
        .with_client_software_version(string(read.software_version))
        .with_unknown_tagged_fields(
            tags.into_iter().filter_map(|(tag, value)| Some((tag, value?))).collect(),
        ))
}

pub(crate) fn put_api_versions(
    request: &ApiVersionsRequest,
    version: i16,
    buffer: &mut BytesMut,
) -> Result<(), String> {
    let (cluster_id, node_id) = expected_node(request);
    let message = VersionsOfNode {
        software_name: request.client_software_name.to_string(),
        software_version: request.client_software_version.to_string(),
        cluster_id: cluster_id.map(|id| String::from_utf8_lossy(id).into_owned()),
        node_id: node_id.unwrap_or(-1),
        ..VersionsOfNode::default()
    };
    newest::put(&message, version, buffer)
}

/// The messages are dropped: the error codes of this broker need none.
pub(crate) fn deleted_groups(
    version: i16,
    body: &mut Bytes,
) -> Result<DeleteGroupsResponse, String> {
    let read: DeletedGroups = read_response(version, body)?;
    let result = |one: DeletedGroup| {
        DeletableGroupResult::default()
            .with_group_id(GroupId(string(one.group_id)))
            .with_error_code(one.error_code)
    };
    Ok(DeleteGroupsResponse::default()
        .with_throttle_time_ms(read.throttle_time_ms)
        .with_results(read.results.into_iter().map(result).collect()))
}

pub(crate) fn put_deleted_groups(
    response: &DeleteGroupsResponse,
    version: i16,
    buffer: &mut BytesMut,
) -> Result<(), String> {
    let result = |one: &DeletableGroupResult| DeletedGroup {
        group_id: one.group_id.to_string(),
        error_code: one.error_code,
        ..DeletedGroup::default()
    };
    let message = DeletedGroups {
        throttle_time_ms: response.throttle_time_ms,
        results: response.results.iter().map(result).collect(),
        ..DeletedGroups::default()
    };
    newest::put(&message, version, buffer)
}

pub(crate) fn txn_commit(version: i16, body: &mut Bytes) -> Result<TxnOffsetCommitRequest, String> {
    let read: TxnCommitById = newest::read(Api::TxnOffsetCommit, version, body)?;
    let partition = |one: CommitPartitionById| {
        TxnOffsetCommitRequestPartition::default()
            .with_partition_index(one.index)
            .with_committed_offset(one.offset)
            .with_committed_leader_epoch(one.leader_epoch)
            .with_committed_metadata(one.metadata.map(string))
    };
    let topic = |topic: CommitTopicById| {
        TxnOffsetCommitRequestTopic::default()
            .with_unknown_tagged_fields(with_id(topic.topic_id))
            .with_partitions(topic.partitions.into_iter().map(partition).collect())
    };
    Ok(TxnOffsetCommitRequest::default()
        .with_transactional_id(TransactionalId(string(read.transactional_id)))
        .with_group_id(GroupId(string(read.group_id)))
        .with_producer_id(ProducerId(read.producer_id))
        .with_producer_epoch(read.producer_epoch)
        .with_generation_id(read.generation)
        .with_member_id(string(read.member_id))
        .with_group_instance_id(read.group_instance_id.map(string))
        .with_topics(read.topics.into_iter().map(topic).collect()))
}

pub(crate) fn put_txn_commit(
    request: &TxnOffsetCommitRequest,
    version: i16,
    buffer: &mut BytesMut,
) -> Result<(), String> {
    let partition = |one: &TxnOffsetCommitRequestPartition| CommitPartitionById {
        index: one.partition_index,
        offset: one.committed_offset,
        leader_epoch: one.committed_leader_epoch,
        metadata: one.committed_metadata.as_deref().map(str::to_owned),
        ..CommitPartitionById::default()
    };
    let topic = |topic: &TxnOffsetCommitRequestTopic| CommitTopicById {
        topic_id: topic_id(topic),
        partitions: topic.partitions.iter().map(partition).collect(),
        ..CommitTopicById::default()
    };
    let message = TxnCommitById {
        transactional_id: request.transactional_id.to_string(),
        group_id: request.group_id.to_string(),
        producer_id: request.producer_id.0,
        producer_epoch: request.producer_epoch,
        generation: request.generation_id,
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.as_deref().map(str::to_owned),
        topics: request.topics.iter().map(topic).collect(),
        ..TxnCommitById::default()
    };
    newest::put(&message, version, buffer)
}

pub(crate) fn txn_committed(
    version: i16,
    body: &mut Bytes,
) -> Result<TxnOffsetCommitResponse, String> {
    let read: TxnCommittedById = read_response(version, body)?;
    let partition = |one: PartitionError| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(one.index)
            .with_error_code(one.error_code)
    };
    let topic = |topic: TopicErrorsById| {
        TxnOffsetCommitResponseTopic::default()
            .with_unknown_tagged_fields(with_id(topic.topic_id))
            .with_partitions(topic.partitions.into_iter().map(partition).collect())
    };
    Ok(TxnOffsetCommitResponse::default()
        .with_throttle_time_ms(read.throttle_time_ms)
        .with_topics(read.topics.into_iter().map(topic).collect()))
}

pub(crate) fn put_txn_committed(
    response: &TxnOffsetCommitResponse,
    version: i16,
    buffer: &mut BytesMut,
) -> Result<(), String> {
    let partition = |one: &TxnOffsetCommitResponsePartition| PartitionError {
        index: one.partition_index,
        error_code: one.error_code,
        ..PartitionError::default()
    };
    let topic = |topic: &TxnOffsetCommitResponseTopic| TopicErrorsById {
        topic_id: id_in(&topic.unknown_tagged_fields),
        partitions: topic.partitions.iter().map(partition).collect(),
        ..TopicErrorsById::default()
    };
    let message = TxnCommittedById {
        throttle_time_ms: response.throttle_time_ms,
        topics: response.topics.iter().map(topic).collect(),
        ..TxnCommittedById::default()
    };
    newest::put(&message, version, buffer)
}

fn read_response<M: Message>(version: i16, body: &mut Bytes) -> Result<M, String> {
    crate::declared::read(body, version).map_err(|error| error.to_string())
}
