//! A client for scenarios and tests, and its requests. It has the daemon's own link, and the caller chooses each request's version.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_links::{Address, CallError, Link, Security};
use flowstone_metadata::ResourceKind;
use flowstone_runtime::wall_clock;
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource, Offset, Uuid};
use flowstone_wire::client::Request;
use flowstone_wire::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use flowstone_wire::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use flowstone_wire::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use flowstone_wire::messages::create_acls_request::AclCreation;
use flowstone_wire::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use flowstone_wire::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;
use flowstone_wire::messages::elect_leaders_request::TopicPartitions;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use flowstone_wire::messages::offset_fetch_request::OffsetFetchRequestTopic;
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use flowstone_wire::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use flowstone_wire::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AlterPartitionReassignmentsRequest,
    AlterReplicaLogDirsRequest, BrokerId, CreateAclsRequest, CreateTopicsRequest,
    DeleteRecordsRequest, DeleteTopicsRequest, ElectLeadersRequest, EndTxnRequest, FetchRequest,
    FindCoordinatorRequest, GroupId, IncrementalAlterConfigsRequest, InitProducerIdRequest,
    ListOffsetsRequest, MetadataRequest, MetadataResponse, OffsetCommitRequest, OffsetFetchRequest,
    ProduceRequest, ProduceResponse, ProducerId, TransactionalId, TxnOffsetCommitRequest,
    WriteTxnMarkersRequest,
};
use flowstone_wire::{string, topic_name};

/// The usual `client.id`.
pub const CLIENT_ID: &str = "simulator";
/// The timeout in each request that has one.
const TIMEOUT_MS: i32 = 3_000;

/// A connection to a broker.
pub struct Client {
    link: Link,
    time_limit: Duration,
}

impl Client {
    /// Connects; `time_limit` is for that, and for each request.
    pub async fn connect(address: SocketAddr, time_limit: Duration) -> Result<Self, CallError> {
        Self::connect_as(CLIENT_ID, address, time_limit).await
    }

    /// The same with this `client.id`.
    pub async fn connect_as(
        id: &'static str,
        address: SocketAddr,
        time_limit: Duration,
    ) -> Result<Self, CallError> {
        let link = link_to(address, id);
        link.connect(time_limit).await?;
        Ok(Self { link, time_limit })
    }

    /// Sends `request` and waits for its response. After an error, the request may or may not have been carried out.
    pub async fn ask<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, CallError> {
        match self.link.call_in(version..=version, request, self.time_limit).await {
            Err(error @ CallError::Unsupported { .. }) => panic!("a wrong request: {error}"),
            response => response,
        }
    }
}

/// The address that a response gives for a broker.
pub fn address_of(host: &str, port: i32) -> SocketAddr {
    SocketAddr::new(
        host.parse().expect("simulated machines are known by their addresses"),
        port as u16,
    )
}

/// The leader epoch of a partition of the first topic, and its leader if it has one.
pub fn leader_in(told: &MetadataResponse, index: i32) -> Option<(i32, Option<SocketAddr>)> {
    let found = told.topics.first()?.partitions.iter().find(|it| it.partition_index == index)?;
    let leader = told.brokers.iter().find(|it| it.node_id == found.leader_id);
    Some((found.leader_epoch, leader.map(|it| address_of(&it.host, it.port))))
}

/// The error of the first partition.
pub fn produce_error(response: &ProduceResponse) -> i16 {
    response.responses[0].partition_responses[0].error_code
}

/// A link with this `client.id`, which connects with its first request. Its requests may overlap.
pub fn link_to(address: SocketAddr, id: &'static str) -> Link {
    let to = Address { host: address.ip().to_string(), port: address.port() };
    Link::new(to, id, &Security::default())
}

/// A batch with one record that has no key.
pub fn one_record(value: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    batch.push(wall_clock(), None, Some(value), &[]);
    batch.build()
}

/// Writes one batch with `acks=all`.
pub fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(topic_name(topic));
    let topics = vec![topic.with_partition_data(vec![data])];
    ProduceRequest::default().with_acks(-1).with_timeout_ms(TIMEOUT_MS).with_topic_data(topics)
}

/// Reads up to 1 MiB of one partition, without a session and without waiting.
pub fn fetch_request(topic: &str, partition: i32, offset: i64) -> FetchRequest {
    let wanted = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(topic_name(topic));
    FetchRequest::default().with_topics(vec![topic.with_partitions(vec![wanted])])
}

/// Asks for the first offset of a partition from a time on.
pub fn list_offsets_request(topic: &str, partition: i32, time: i64) -> ListOffsetsRequest {
    let wanted = ListOffsetsPartition::default().with_partition_index(partition);
    let topic = ListOffsetsTopic::default().with_name(topic_name(topic));
    let topics = vec![topic.with_partitions(vec![wanted.with_timestamp(time)])];
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics)
}

/// Asks for one topic, which the broker may create.
pub fn metadata_request(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    MetadataRequest::default().with_topics(Some(vec![topic]))
}

/// Creates a topic.
pub fn create_request(
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> CreateTopicsRequest {
    let config = |&(key, value): &(&str, &str)| {
        CreatableTopicConfig::default().with_name(string(key)).with_value(Some(string(value)))
    };
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.iter().map(config).collect());
    CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS)
}

/// Creates a topic whose partitions all have these replicas.
pub fn create_on_request(
    name: &str,
    partitions: i32,
    brokers: &[i32],
    configs: &[(&str, &str)],
) -> CreateTopicsRequest {
    let assigned = |index| {
        let brokers = brokers.iter().copied().map(BrokerId).collect();
        CreatableReplicaAssignment::default().with_partition_index(index).with_broker_ids(brokers)
    };
    let mut request = create_request(name, -1, -1, configs).with_timeout_ms(60_000);
    request.topics[0].assignments = (0..partitions).map(assigned).collect();
    request
}

/// Deletes a topic, up to version 5.
pub fn delete_request(name: &str) -> DeleteTopicsRequest {
    let request = DeleteTopicsRequest::default().with_timeout_ms(TIMEOUT_MS);
    request.with_topic_names(vec![topic_name(name)])
}

/// Deletes a topic, from version 6 on. A late request does not meet the next topic of that name.
pub fn delete_by_id_request(id: Uuid) -> DeleteTopicsRequest {
    let topics = vec![DeleteTopicState::default().with_name(None).with_topic_id(id)];
    DeleteTopicsRequest::default().with_topics(topics).with_timeout_ms(TIMEOUT_MS)
}

/// Deletes the records of a partition below an offset.
pub fn delete_records_request(topic: &str, partition: i32, offset: i64) -> DeleteRecordsRequest {
    let wanted = DeleteRecordsPartition::default().with_partition_index(partition);
    let topic = DeleteRecordsTopic::default().with_name(topic_name(topic));
    let topics = vec![topic.with_partitions(vec![wanted.with_offset(offset)])];
    DeleteRecordsRequest::default().with_topics(topics).with_timeout_ms(TIMEOUT_MS)
}

/// Elects the preferred replica of a partition.
pub fn elect_request(topic: &str, partition: i32) -> ElectLeadersRequest {
    let topic = TopicPartitions::default().with_topic(topic_name(topic));
    let topics = vec![topic.with_partitions(vec![partition])];
    ElectLeadersRequest::default().with_topic_partitions(Some(topics)).with_timeout_ms(TIMEOUT_MS)
}

/// Asks for the coordinator of a group. That creates `__consumer_offsets`.
pub fn find_coordinator_request(key: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest::default().with_key(string(key))
}

/// Commits the offset of a partition, from outside the group.
pub fn commit_request(
    group: &str,
    topic: &str,
    partition: i32,
    offset: i64,
) -> OffsetCommitRequest {
    let wanted = OffsetCommitRequestPartition::default().with_partition_index(partition);
    let topic = OffsetCommitRequestTopic::default().with_name(topic_name(topic));
    let topics = vec![topic.with_partitions(vec![wanted.with_committed_offset(offset)])];
    OffsetCommitRequest::default().with_group_id(GroupId(string(group))).with_topics(topics)
}

/// Asks for the committed offset of a partition.
pub fn offset_fetch_request(group: &str, topic: &str, partition: i32) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default().with_name(topic_name(topic));
    let topics = Some(vec![topic.with_partition_indexes(vec![partition])]);
    OffsetFetchRequest::default().with_group_id(GroupId(string(group))).with_topics(topics)
}

/// Asks for a new producer id, or for the next epoch of a transactional id.
pub fn init_request(transaction: Option<&str>, timeout_ms: i32) -> InitProducerIdRequest {
    let request = InitProducerIdRequest::default().with_transaction_timeout_ms(timeout_ms);
    request.with_transactional_id(transaction.map(transactional_id))
}

/// A transactional id.
pub fn transactional_id(name: &str) -> TransactionalId {
    TransactionalId(string(name))
}

/// A transactional id, with the producer id and the epoch that it has.
#[derive(Clone, Copy)]
pub struct Transactor<'a>(pub &'a str, pub i64, pub i16);

impl Transactor<'_> {
    /// Adds one partition of each topic to its transaction, up to version 3.
    pub fn add(self, topics: &[&str], partition: i32) -> AddPartitionsToTxnRequest {
        let topic = AddPartitionsToTxnTopic::default().with_partitions(vec![partition]);
        let topics = topics.iter().map(|name| topic.clone().with_name(topic_name(name)));
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(transactional_id(self.0))
            .with_v3_and_below_producer_id(ProducerId(self.1))
            .with_v3_and_below_producer_epoch(self.2)
            .with_v3_and_below_topics(topics.collect())
    }

    /// Commits the offset of partition 0 in its transaction.
    pub fn commit_offset(self, group: &str, topic: &str, offset: i64) -> TxnOffsetCommitRequest {
        let offset = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(topic_name(topic));
        TxnOffsetCommitRequest::default()
            .with_transactional_id(transactional_id(self.0))
            .with_producer_id(ProducerId(self.1))
            .with_producer_epoch(self.2)
            .with_group_id(GroupId(string(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic.with_partitions(vec![offset])])
    }

    /// Commits or aborts its transaction.
    pub fn end(self, is_commit: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(transactional_id(self.0))
            .with_producer_id(ProducerId(self.1))
            .with_producer_epoch(self.2)
            .with_committed(is_commit)
    }

    /// The marker with which a coordinator ends its transaction in one partition.
    pub fn marker(self, topic: &str, partition: i32, is_commit: bool) -> WriteTxnMarkersRequest {
        let topic = WritableTxnMarkerTopic::default().with_name(topic_name(topic));
        let marker = WritableTxnMarker::default()
            .with_producer_id(ProducerId(self.1))
            .with_producer_epoch(self.2)
            .with_transaction_result(is_commit)
            .with_topics(vec![topic.with_partition_indexes(vec![partition])]);
        WriteTxnMarkersRequest::default().with_markers(vec![marker])
    }
}

/// The error of [`Transactor::add`]. A topic that has no error of its own gets `OPERATION_NOT_ATTEMPTED`, which is higher.
pub fn add_error(response: &AddPartitionsToTxnResponse) -> i16 {
    let topics = response.results_by_topic_v3_and_below.iter();
    topics.map(|it| it.results_by_partition[0].partition_error_code).min().unwrap_or(0)
}

/// Moves the replicas of these partitions to a log directory.
pub fn move_request(topic: &str, partitions: Vec<i32>, dir: &str) -> AlterReplicaLogDirsRequest {
    let topic = AlterReplicaLogDirTopic::default().with_name(topic_name(topic));
    let dir = AlterReplicaLogDir::default().with_path(string(dir));
    let dir = dir.with_topics(vec![topic.with_partitions(partitions)]);
    AlterReplicaLogDirsRequest::default().with_dirs(vec![dir])
}

/// Creates an ACL for a user and a topic.
pub fn acl_request(
    user: &str,
    permission: AclPermission,
    operation: AclOperation,
    topic: &str,
) -> CreateAclsRequest {
    let acl = AclCreation::default()
        .with_principal(string(format!("User:{user}")))
        .with_host(string("*"))
        .with_resource_name(string(topic))
        .with_resource_type(AclResource::Topic.number())
        .with_resource_pattern_type(AclPattern::Literal.number())
        .with_operation(operation.number())
        .with_permission_type(permission.number());
    CreateAclsRequest::default().with_creations(vec![acl])
}

/// Sets a config, or deletes it.
pub fn alteration(
    (kind, name): (ResourceKind, &str),
    key: &str,
    value: Option<&str>,
) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(string(key))
        .with_config_operation(i8::from(value.is_none()))
        .with_value(value.map(string));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind.number())
        .with_resource_name(string(name))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// Assigns a partition to `brokers`. `None` cancels its reassignment.
pub fn reassignment(
    topic: &str,
    index: i32,
    brokers: Option<Vec<i32>>,
) -> AlterPartitionReassignmentsRequest {
    let partition = ReassignablePartition::default()
        .with_partition_index(index)
        .with_replicas(brokers.map(|ids| ids.into_iter().map(BrokerId).collect()));
    let topic = ReassignableTopic::default().with_name(topic_name(topic));
    AlterPartitionReassignmentsRequest::default()
        .with_topics(vec![topic.with_partitions(vec![partition])])
}
