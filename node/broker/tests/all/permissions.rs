//! Each API of the table is tried without, with less and with the right permission, against the built daemon.
//!
//! The administrator and the user are both `User:ANONYMOUS`. Their ACLs differ by host: all of 127.0.0.0/8 is this one.

use crate::daemon::opa::{self, OPA, decision};
use crate::daemon::{Daemon, PATIENCE, PATIENCE_MS, ask, fresh_dir};
use bytes::{Buf, Bytes};
use flowstone_audit::constant;
use flowstone_types::{
    AclOperation as Op, AclPattern, AclPermission, AclResource as Resource, Uuid,
};
use flowstone_wire::messages::share::{
    AcknowledgedPartition, AcknowledgedTopic, AskedGroup, AskedTopic,
};
use flowstone_wire::messages::{self as m, GroupId};
use flowstone_wire::{
    Api, Need, On, Request, RequestBody as Body, RequestHeader, ResponseBody, StrBytes, string,
    topic_name,
};
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
use rustix::process::Signal;
use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::sync::{Arc, Mutex};

const ADMIN: Ipv4Addr = Ipv4Addr::LOCALHOST;
const USER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 9);
const AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// For the first ACLs. After them, each resource has one.
const OPEN: &str = "allow.everyone.if.no.acl.found=true";
const ONE_COORDINATOR: &str = "transaction.state.log.num.partitions=1";
const ONE_SHARE_COORDINATOR: &str = "share.coordinator.state.topic.num.partitions=1";

/// A connection from one host.
struct Connection(TcpStream);

impl Connection {
    fn new(from: Ipv4Addr, to: SocketAddr) -> Self {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&socket, &SocketAddrV4::new(from, 0)).unwrap();
        connect(&socket, &to).unwrap();
        let stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(stream)
    }

    /// The response, as text.
    fn ask(&mut self, body: Body) -> String {
        let api = body.api();
        let version = version(&body);
        let client_id = Some(StrBytes::from_static_str("test"));
        let header = RequestHeader { api, version, correlation_id: 1, client_id };
        let frame = Request { header, body }.encode().unwrap();
        let length = (frame.len() as u32).to_be_bytes();
        self.0.write_all(&[&length[..], &frame].concat()).unwrap();
        let mut length = [0; 4];
        self.0.read_exact(&mut length).unwrap_or_else(|why| panic!("{api:?}: {why}"));
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut response).unwrap();
        let mut response = Bytes::from(response);
        response.advance(4 + usize::from(api.response_header_version(version) > 0));
        format!(
            "{:?}",
            ResponseBody::decode(api, version, &mut flowstone_schema::Reader::new(&response))
                .unwrap()
        )
    }

    fn add_acl(&mut self, operation: Op, resource: Resource, name: &str, host: Ipv4Addr) {
        let acl = acl(operation, resource, name, host);
        let request = m::CreateAclsRequest::default().with_creations(vec![acl]);
        let response = self.ask(Body::CreateAcls(request));
        assert!(response.contains("error_code: 0"), "{response}");
    }

    /// Removes all ACLs of the user.
    fn remove_acls(&mut self) {
        let response = self.ask(delete_acls("User:ANONYMOUS", &USER.to_string()));
        assert!(response.contains("error_code: 0"), "{response}");
    }
}

fn acl(
    operation: Op,
    resource: Resource,
    name: &str,
    host: Ipv4Addr,
) -> m::create_acls_request::AclCreation {
    m::create_acls_request::AclCreation::default()
        .with_resource_type(resource.number())
        .with_resource_name(string(name))
        .with_resource_pattern_type(AclPattern::Literal.number())
        .with_principal(string("User:ANONYMOUS"))
        .with_host(string(host.to_string()))
        .with_operation(operation.number())
        .with_permission_type(AclPermission::Allow.number())
}

fn delete_acls(principal: &str, host: &str) -> Body {
    const ANY: i8 = 1;
    let filter = m::delete_acls_request::DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(Some(string(principal)))
        .with_host_filter(Some(string(host)))
        .with_operation(ANY)
        .with_permission_type(ANY);
    Body::DeleteAcls(m::DeleteAclsRequest::default().with_filters(vec![filter]))
}

/// The newest version, unless that has topic ids instead of names, or no decoder for its response.
fn version(body: &Body) -> i16 {
    let api = body.api();
    match api {
        _ if matches!(body, Body::AddPartitionsToTxn(it) if it.transactions.is_empty()) => 3,
        Api::Produce | Api::Fetch => 12,
        Api::OffsetCommit | Api::OffsetFetch => 9,
        Api::DescribeLogDirs => 4,
        Api::TxnOffsetCommit => 5,
        _ => api.row().highest,
    }
}

/// A daemon with an authorizer, and its administrator.
fn start(test: &str) -> (std::path::PathBuf, Daemon, Connection) {
    let dir = fresh_dir(test);
    let daemon = Daemon::dev(
        &dir,
        &[
            AUTHORIZER,
            OPEN,
            "offsets.topic.num.partitions=1",
            ONE_COORDINATOR,
            ONE_SHARE_COORDINATOR,
        ],
    );
    let mut admin = Connection::new(ADMIN, daemon.clients);
    let everything = [
        (Resource::Topic, "*"),
        (Resource::Group, "*"),
        (Resource::TransactionalId, "*"),
        (Resource::Cluster, CLUSTER),
    ];
    let acls = everything.map(|(resource, name)| acl(Op::All, resource, name, ADMIN)).to_vec();
    let request = m::CreateAclsRequest::default().with_creations(acls);
    let response = admin.ask(Body::CreateAcls(request));
    assert_eq!(response.matches("error_code: 0").count(), 4, "{response}");
    (dir, daemon, admin)
}

const CLUSTER: &str = "kafka-cluster";

fn create_topic(name: &str, validate_only: bool) -> Body {
    let topic = m::create_topics_request::CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = m::CreateTopicsRequest::default().with_topics(vec![topic]);
    Body::CreateTopics(request.with_timeout_ms(PATIENCE_MS).with_validate_only(validate_only))
}

const UNKNOWN_PRODUCER: m::ProducerId = m::ProducerId(999_999);

fn transactional_id() -> m::TransactionalId {
    m::TransactionalId(string("x"))
}

fn add_partition(producer: m::ProducerId) -> Body {
    let topic = m::add_partitions_to_txn_request::AddPartitionsToTxnTopic::default();
    let request = m::AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(transactional_id())
        .with_v3_and_below_producer_id(producer)
        .with_v3_and_below_topics(vec![topic.with_name(topic_name("t")).with_partitions(vec![0])]);
    Body::AddPartitionsToTxn(request)
}

/// Opens a transaction of "x" in "t". The first producer of a cluster gets id 0.
fn open_transaction(admin: &mut Connection) {
    let Body::InitProducerId(init) = request(Api::InitProducerId, "a transactional producer", "")
    else {
        unreachable!("it was asked for")
    };
    let init = Body::InitProducerId(init.with_transaction_timeout_ms(900_000));
    while !admin.ask(init.clone()).contains("error_code: 0") {
        admin.ask(request(Api::FindCoordinator, "a transactional id", ""));
    }
    let response = admin.ask(add_partition(m::ProducerId(0)));
    assert!(response.contains("partition_error_code: 0"), "{response}");
}

/// A join with one internal topic. Only a valid join creates a group, which has the name of the topic.
fn join_streams_group(topic: &str, is_valid: bool) -> Body {
    use flowstone_wire::messages::streams::{
        StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
    };
    let input = TopicInfo { name: topic.into(), partitions: 1, ..TopicInfo::default() };
    let only = Subtopology { repartition_source_topics: vec![input], ..Subtopology::default() };
    Body::StreamsGroupHeartbeat(StreamsGroupHeartbeatRequest {
        group_id: if is_valid { topic } else { "g" }.into(),
        member_id: if is_valid { "m" } else { "" }.into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { subtopologies: vec![only], ..Topology::default() }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..StreamsGroupHeartbeatRequest::default()
    })
}

/// Group "g" has committed offsets, so it cannot be a share group.
const SHARE_GROUP: &str = "share";

thread_local! {
    /// The id of topic "t".
    static TOPIC_ID: Cell<Uuid> = const { Cell::new(Uuid::ZERO) };
}

fn shared_topics() -> Vec<AcknowledgedTopic> {
    let partitions = vec![AcknowledgedPartition { index: 7, ..Default::default() }];
    vec![AcknowledgedTopic { topic_id: TOPIC_ID.get(), partitions, ..Default::default() }]
}

/// A request to a share coordinator for one partition, with zeros in all fields.
fn share_state_request(api: Api) -> Body {
    let partition_bytes = match api {
        Api::InitializeShareGroupState => 16,
        Api::WriteShareGroupState => 24,
        Api::DeleteShareGroupState => 4,
        _ => 8,
    };
    let batches = &[1][..usize::from(api == Api::WriteShareGroupState)];
    let header = [0, api as u8, 0, api.row().highest as u8, 0, 0, 0, 0, 0, 0, 0];
    let frame =
        [&header[..], b"\x02g\x02", &[0; 16], &[2], &vec![0; partition_bytes], batches, &[0; 3]];
    flowstone_wire::decode(frame.concat().into()).unwrap().body
}

/// A request that needs the permission with this `when`. `topic_of_round` is a new name in each round.
fn request(api: Api, when: &str, topic_of_round: &str) -> Body {
    let name = topic_name("t");
    let group = GroupId(string("g"));
    let t = || string("t");
    let resource = |kind: &str| match kind {
        "topics" => (2, "t"),
        "groups" => (32, "g"),
        _ => (4, ""),
    };
    match api {
        Api::Produce => {
            let partition = m::produce_request::PartitionProduceData::default();
            let topic = m::produce_request::TopicProduceData::default()
                .with_name(name)
                .with_partition_data(vec![partition.with_records(Some(Bytes::new()))]);
            let transaction = (!when.is_empty()).then(|| m::TransactionalId(string("x")));
            let request = m::ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
            Body::Produce(request.with_transactional_id(transaction))
        }
        Api::Fetch => {
            let partition =
                m::fetch_request::FetchPartition::default().with_partition_max_bytes(100);
            let topic = m::fetch_request::FetchTopic::default()
                .with_topic(name)
                .with_partitions(vec![partition]);
            let replica = if when == "a follower" { 99 } else { -1 };
            let request = m::FetchRequest::default().with_replica_id(m::BrokerId(replica));
            Body::Fetch(request.with_session_epoch(-1).with_topics(vec![topic]))
        }
        Api::ListOffsets => {
            let partition = m::list_offsets_request::ListOffsetsPartition::default();
            let topic = m::list_offsets_request::ListOffsetsTopic::default()
                .with_name(name)
                .with_partitions(vec![partition.with_timestamp(-1)]);
            let request = m::ListOffsetsRequest::default().with_replica_id(m::BrokerId(-1));
            Body::ListOffsets(request.with_topics(vec![topic]))
        }
        Api::Metadata => {
            let name = if when.is_empty() { name } else { topic_name(topic_of_round) };
            let topic = m::metadata_request::MetadataRequestTopic::default().with_name(Some(name));
            let request = m::MetadataRequest::default().with_topics(Some(vec![topic]));
            Body::Metadata(request.with_allow_auto_topic_creation(!when.is_empty()))
        }
        Api::OffsetCommit => {
            let partition = m::offset_commit_request::OffsetCommitRequestPartition::default();
            let topic = m::offset_commit_request::OffsetCommitRequestTopic::default()
                .with_name(name)
                .with_partitions(vec![partition]);
            let request = m::OffsetCommitRequest::default().with_group_id(group);
            let request = request.with_generation_id_or_member_epoch(-1);
            Body::OffsetCommit(request.with_topics(vec![topic]))
        }
        Api::OffsetFetch => {
            let topic = m::offset_fetch_request::OffsetFetchRequestTopics::default()
                .with_name(name)
                .with_partition_indexes(vec![0]);
            let group = m::offset_fetch_request::OffsetFetchRequestGroup::default()
                .with_group_id(group)
                .with_topics(Some(vec![topic]));
            Body::OffsetFetch(m::OffsetFetchRequest::default().with_groups(vec![group]))
        }
        Api::FindCoordinator => {
            let (kind, key) = match when {
                "a group" => (0, "g"),
                "a transactional id" => (1, "x"),
                _ => (2, "g:AAAAAAAAAAAAAAAAAAAAAQ:0"),
            };
            let request = m::FindCoordinatorRequest::default().with_key_type(kind);
            Body::FindCoordinator(request.with_coordinator_keys(vec![string(key)]))
        }
        Api::JoinGroup => {
            let request = m::JoinGroupRequest::default().with_group_id(group);
            Body::JoinGroup(request.with_session_timeout_ms(10_000))
        }
        Api::Heartbeat => Body::Heartbeat(m::HeartbeatRequest::default().with_group_id(group)),
        Api::LeaveGroup => Body::LeaveGroup(m::LeaveGroupRequest::default().with_group_id(group)),
        Api::SyncGroup => {
            let request = m::SyncGroupRequest::default().with_group_id(group);
            let request = request.with_protocol_type(Some(string("consumer")));
            Body::SyncGroup(request.with_protocol_name(Some(string("range"))))
        }
        Api::DescribeGroups => {
            Body::DescribeGroups(m::DescribeGroupsRequest::default().with_groups(vec![group]))
        }
        Api::ConsumerGroupHeartbeat => {
            let request = m::ConsumerGroupHeartbeatRequest::default().with_group_id(group);
            Body::ConsumerGroupHeartbeat(request.with_subscribed_topic_names(Some(vec![name])))
        }
        Api::ConsumerGroupDescribe => {
            let request = m::ConsumerGroupDescribeRequest::default();
            Body::ConsumerGroupDescribe(request.with_group_ids(vec![group]))
        }
        Api::StreamsGroupHeartbeat => join_streams_group(topic_of_round, !when.is_empty()),
        Api::StreamsGroupDescribe => {
            let mut request = m::StreamsGroupDescribeRequest::default();
            request.group_ids.push("g".into());
            Body::StreamsGroupDescribe(request)
        }
        Api::UnregisterController => {
            Body::UnregisterController(m::UnregisterControllerRequest::default())
        }
        Api::ShareGroupHeartbeat => {
            let request =
                m::ShareGroupHeartbeatRequest::default().with_group_id(group).with_member_epoch(1);
            let request = request.with_member_id(string("m"));
            Body::ShareGroupHeartbeat(request.with_subscribed_topic_names(Some(vec![name])))
        }
        Api::ShareGroupDescribe => Body::ShareGroupDescribe(
            m::ShareGroupDescribeRequest::default().with_group_ids(vec![group]),
        ),
        Api::ShareFetch => Body::ShareFetch(m::ShareFetchRequest {
            group_id: Some("g".into()),
            member_id: Some("m".into()),
            topics: shared_topics(),
            ..Default::default()
        }),
        Api::ShareAcknowledge => Body::ShareAcknowledge(m::ShareAcknowledgeRequest {
            group_id: Some("g".into()),
            member_id: Some("m".into()),
            session_epoch: 1,
            topics: shared_topics(),
            ..Default::default()
        }),
        Api::InitializeShareGroupState
        | Api::ReadShareGroupState
        | Api::WriteShareGroupState
        | Api::DeleteShareGroupState
        | Api::ReadShareGroupStateSummary => share_state_request(api),
        Api::DescribeShareGroupOffsets => {
            let topics = Some(vec![AskedTopic {
                name: "t".into(),
                partitions: vec![7],
                ..Default::default()
            }]);
            let groups = vec![AskedGroup { group_id: "g".into(), topics, ..Default::default() }];
            Body::DescribeShareGroupOffsets(m::DescribeShareGroupOffsetsRequest {
                groups,
                ..Default::default()
            })
        }
        Api::AlterShareGroupOffsets => {
            let partition = m::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestPartition::default();
            let topic =
                m::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic::default()
                    .with_topic_name(name)
                    .with_partitions(vec![partition.with_partition_index(7)]);
            let request = m::AlterShareGroupOffsetsRequest::default()
                .with_group_id(GroupId(string(SHARE_GROUP)));
            Body::AlterShareGroupOffsets(request.with_topics(vec![topic]))
        }
        Api::DeleteShareGroupOffsets => {
            let topic =
                m::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic::default(
                );
            let request = m::DeleteShareGroupOffsetsRequest::default()
                .with_group_id(GroupId(string(SHARE_GROUP)));
            Body::DeleteShareGroupOffsets(request.with_topics(vec![topic.with_topic_name(name)]))
        }
        Api::ListGroups => Body::ListGroups(m::ListGroupsRequest::default()),
        Api::CreateTopics => create_topic(topic_of_round, true),
        Api::DeleteTopics => {
            let topic = m::delete_topics_request::DeleteTopicState::default();
            let topic = topic.with_name(Some(topic_name(topic_of_round)));
            let request = m::DeleteTopicsRequest::default().with_topics(vec![topic]);
            Body::DeleteTopics(request.with_timeout_ms(PATIENCE_MS))
        }
        Api::DeleteRecords => {
            let partition = m::delete_records_request::DeleteRecordsPartition::default();
            let topic = m::delete_records_request::DeleteRecordsTopic::default()
                .with_name(name)
                .with_partitions(vec![partition]);
            Body::DeleteRecords(m::DeleteRecordsRequest::default().with_topics(vec![topic]))
        }
        Api::InitProducerId => {
            let is_transactional = when == "a transactional producer";
            let id = is_transactional.then(|| m::TransactionalId(string("x")));
            let request = m::InitProducerIdRequest::default().with_transactional_id(id);
            let request = request.with_producer_id(m::ProducerId(-1)).with_producer_epoch(-1);
            Body::InitProducerId(request)
        }
        Api::AddPartitionsToTxn if when == "a broker" => {
            let transaction =
                m::add_partitions_to_txn_request::AddPartitionsToTxnTransaction::default();
            let transactions = vec![transaction.with_transactional_id(transactional_id())];
            Body::AddPartitionsToTxn(
                m::AddPartitionsToTxnRequest::default().with_transactions(transactions),
            )
        }
        Api::AddPartitionsToTxn => add_partition(UNKNOWN_PRODUCER),
        Api::AddOffsetsToTxn => {
            let request = m::AddOffsetsToTxnRequest::default().with_producer_id(UNKNOWN_PRODUCER);
            Body::AddOffsetsToTxn(
                request.with_transactional_id(transactional_id()).with_group_id(group),
            )
        }
        Api::EndTxn => {
            let request = m::EndTxnRequest::default().with_producer_id(UNKNOWN_PRODUCER);
            Body::EndTxn(request.with_transactional_id(transactional_id()))
        }
        Api::WriteTxnMarkers => {
            let topic = m::write_txn_markers_request::WritableTxnMarkerTopic::default();
            let marker = m::write_txn_markers_request::WritableTxnMarker::default()
                .with_producer_id(UNKNOWN_PRODUCER)
                .with_topics(vec![topic.with_name(name).with_partition_indexes(vec![7])]);
            Body::WriteTxnMarkers(m::WriteTxnMarkersRequest::default().with_markers(vec![marker]))
        }
        Api::TxnOffsetCommit => {
            let partition =
                m::txn_offset_commit_request::TxnOffsetCommitRequestPartition::default();
            let topic = m::txn_offset_commit_request::TxnOffsetCommitRequestTopic::default();
            let request = m::TxnOffsetCommitRequest::default()
                .with_transactional_id(transactional_id())
                .with_producer_id(UNKNOWN_PRODUCER)
                .with_topics(vec![topic.with_name(name).with_partitions(vec![partition])]);
            Body::TxnOffsetCommit(request.with_group_id(group))
        }
        Api::DescribeTransactions => {
            let request = m::DescribeTransactionsRequest::default();
            Body::DescribeTransactions(request.with_transactional_ids(vec![transactional_id()]))
        }
        Api::ListTransactions => Body::ListTransactions(m::ListTransactionsRequest::default()),
        Api::OffsetForLeaderEpoch => {
            let partition = m::offset_for_leader_epoch_request::OffsetForLeaderPartition::default();
            let topic = m::offset_for_leader_epoch_request::OffsetForLeaderTopic::default()
                .with_topic(name)
                .with_partitions(vec![partition]);
            let request = m::OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
            Body::OffsetForLeaderEpoch(request.with_replica_id(m::BrokerId(-1)))
        }
        Api::DescribeAcls => {
            let request = m::DescribeAclsRequest::default()
                .with_resource_type_filter(1)
                .with_pattern_type_filter(1)
                .with_operation(1)
                .with_permission_type(1);
            Body::DescribeAcls(request)
        }
        Api::CreateAcls => {
            let acl = acl(Op::Read, Resource::Topic, "nobody's", Ipv4Addr::new(127, 0, 0, 99));
            Body::CreateAcls(m::CreateAclsRequest::default().with_creations(vec![acl]))
        }
        Api::DeleteAcls => delete_acls("User:nobody", "*"),
        Api::DescribeConfigs => {
            let (kind, name) = resource(when);
            let resource = m::describe_configs_request::DescribeConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(string(name));
            let request = m::DescribeConfigsRequest::default();
            Body::DescribeConfigs(request.with_resources(vec![resource]))
        }
        Api::AlterConfigs => {
            let (kind, name) = resource(when);
            let resource = m::alter_configs_request::AlterConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(string(name));
            let request = m::AlterConfigsRequest::default().with_validate_only(true);
            Body::AlterConfigs(request.with_resources(vec![resource]))
        }
        Api::IncrementalAlterConfigs => {
            let (kind, name) = resource(when);
            let resource = m::incremental_alter_configs_request::AlterConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(string(name));
            let request = m::IncrementalAlterConfigsRequest::default().with_validate_only(true);
            Body::IncrementalAlterConfigs(request.with_resources(vec![resource]))
        }
        Api::AlterReplicaLogDirs => {
            let topic = m::alter_replica_log_dirs_request::AlterReplicaLogDirTopic::default();
            let dir = m::alter_replica_log_dirs_request::AlterReplicaLogDir::default()
                .with_topics(vec![topic.with_name(name).with_partitions(vec![0])]);
            Body::AlterReplicaLogDirs(m::AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]))
        }
        Api::DescribeLogDirs => Body::DescribeLogDirs(m::DescribeLogDirsRequest::default()),
        Api::CreatePartitions => {
            let topic = m::create_partitions_request::CreatePartitionsTopic::default();
            let topic = topic.with_name(name).with_count(1).with_assignments(None);
            Body::CreatePartitions(m::CreatePartitionsRequest::default().with_topics(vec![topic]))
        }
        Api::DeleteGroups => {
            let groups = vec![group];
            Body::DeleteGroups(m::DeleteGroupsRequest::default().with_groups_names(groups))
        }
        Api::ElectLeaders => {
            let topic = m::elect_leaders_request::TopicPartitions::default()
                .with_topic(name)
                .with_partitions(vec![0]);
            let request = m::ElectLeadersRequest::default();
            Body::ElectLeaders(request.with_topic_partitions(Some(vec![topic])))
        }
        Api::AlterPartitionReassignments => {
            let request = m::AlterPartitionReassignmentsRequest::default();
            Body::AlterPartitionReassignments(request)
        }
        Api::ListPartitionReassignments => {
            Body::ListPartitionReassignments(m::ListPartitionReassignmentsRequest::default())
        }
        Api::OffsetDelete => {
            let partition = m::offset_delete_request::OffsetDeleteRequestPartition::default();
            let topic = m::offset_delete_request::OffsetDeleteRequestTopic::default()
                .with_name(name)
                .with_partitions(vec![partition.with_partition_index(7)]);
            let request = m::OffsetDeleteRequest::default().with_group_id(group);
            Body::OffsetDelete(request.with_topics(vec![topic]))
        }
        Api::DescribeQuorum => Body::DescribeQuorum(m::DescribeQuorumRequest::default()),
        Api::UpdateFeatures => {
            Body::UpdateFeatures(m::UpdateFeaturesRequest::default().with_validate_only(true))
        }
        Api::DescribeCluster => {
            let request = m::DescribeClusterRequest::default();
            let kind = if when == "controllers" { 2 } else { 1 };
            let request = request.with_include_cluster_authorized_operations(true);
            Body::DescribeCluster(request.with_endpoint_type(kind))
        }
        Api::DescribeProducers => {
            let topic = m::describe_producers_request::TopicRequest::default()
                .with_name(name)
                .with_partition_indexes(vec![0]);
            Body::DescribeProducers(m::DescribeProducersRequest::default().with_topics(vec![topic]))
        }
        Api::UnregisterBroker => {
            let request = m::UnregisterBrokerRequest::default();
            Body::UnregisterBroker(request.with_broker_id(m::BrokerId(99)))
        }
        Api::ListConfigResources => {
            Body::ListConfigResources(m::ListConfigResourcesRequest::default())
        }
        Api::DescribeTopicPartitions => {
            let topic = m::describe_topic_partitions_request::TopicRequest::default();
            let request = m::DescribeTopicPartitionsRequest::default();
            let request = request.with_response_partition_limit(9).with_cursor(None);
            Body::DescribeTopicPartitions(
                request.with_topics(vec![topic.with_name(topic_name(&t()))]),
            )
        }
        Api::AddRaftVoter => {
            Body::AddRaftVoter(m::AddRaftVoterRequest::default().with_voter_id(99))
        }
        Api::RemoveRaftVoter => {
            Body::RemoveRaftVoter(m::RemoveRaftVoterRequest::default().with_voter_id(99))
        }
        Api::DescribeClientQuotas => {
            Body::DescribeClientQuotas(m::DescribeClientQuotasRequest::default())
        }
        Api::AlterClientQuotas => {
            // Without an entity that it could be about, a response has no error.
            let entity = m::alter_client_quotas_request::EntityData::default();
            let entry = m::alter_client_quotas_request::EntryData::default();
            let entry = entry.with_entity(vec![entity.with_entity_type(string("user"))]);
            let request = m::AlterClientQuotasRequest::default().with_entries(vec![entry]);
            Body::AlterClientQuotas(request.with_validate_only(true))
        }
        Api::DescribeUserScramCredentials => {
            let request = m::DescribeUserScramCredentialsRequest::default();
            Body::DescribeUserScramCredentials(request)
        }
        Api::AlterUserScramCredentials => {
            let unknown =
                m::alter_user_scram_credentials_request::ScramCredentialDeletion::default()
                    .with_name(string("nobody"))
                    .with_mechanism(1);
            let request = m::AlterUserScramCredentialsRequest::default();
            Body::AlterUserScramCredentials(request.with_deletions(vec![unknown]))
        }
        Api::CreateDelegationToken => Body::CreateDelegationToken(
            m::CreateDelegationTokenRequest::default()
                .with_owner_principal_type(Some(string("User")))
                .with_owner_principal_name(Some(string("owner"))),
        ),
        Api::DescribeDelegationToken => Body::DescribeDelegationToken(
            m::DescribeDelegationTokenRequest::default().with_owners(None),
        ),
        Api::RenewDelegationToken
        | Api::ExpireDelegationToken
        | Api::ApiVersions
        | Api::SaslHandshake
        | Api::SaslAuthenticate => {
            unreachable!("it needs nothing")
        }
    }
}

/// Whether a response says that a permission is missing.
fn is_denied(api: Api, when: &str, response: &str) -> bool {
    match (api, when) {
        (Api::ListGroups, _) => !response.contains("\"g\""),
        (Api::ListTransactions, _) => !response.contains("\"x\""),
        (Api::DescribeTransactions, "its topics") => !response.contains("\"t\""),
        (_, "a missing internal topic") => response.contains("Unauthorized to CREATE"),
        (Api::DescribeDelegationToken, _) => !response.contains("token_id"),
        (Api::DescribeCluster, "authorized operations") => {
            response.contains("cluster_authorized_operations: 0,")
        }
        _ => [29, 30, 31, 53, 65]
            .iter()
            .any(|code| response.contains(&format!("error_code: {code}"))),
    }
}

/// What an ACL for this permission names.
fn named(api: Api, on: On, topic: &str) -> (Resource, &str) {
    match on {
        On::Cluster => (Resource::Cluster, CLUSTER),
        On::Topic | On::AnyTopic => (Resource::Topic, topic),
        On::Group if topic != "t" => (Resource::Group, topic),
        On::Group if matches!(api, Api::AlterShareGroupOffsets | Api::DeleteShareGroupOffsets) => {
            (Resource::Group, SHARE_GROUP)
        }
        On::Group => (Resource::Group, "g"),
        On::TransactionalId => (Resource::TransactionalId, "x"),
        On::DelegationToken => (Resource::DelegationToken, "*"),
        On::User => (Resource::User, "User:owner"),
    }
}

/// An operation on the resource that neither is nor implies one of these.
fn another(resource: Resource, than: &[(Op, On)]) -> Op {
    let helps = |operation: Op| {
        than.iter().any(|(wanted, _)| match wanted {
            Op::Describe => {
                matches!(operation, Op::Describe | Op::Read | Op::Write | Op::Delete | Op::Alter)
            }
            Op::DescribeConfigs => matches!(operation, Op::DescribeConfigs | Op::AlterConfigs),
            wanted => operation == *wanted,
        })
    };
    let mut others = resource.operations().iter().filter(|operation| !helps(**operation));
    *others.next().expect("there are others")
}

#[test]
fn each_api_asks_for_the_permissions_of_its_row() {
    let (_dir, daemon, admin) = start("permissions");
    try_each_api(&daemon, admin, &Rights::Acls);
}

/// A handler is denied what `Handler::questions` has not foreseen.
#[test]
fn each_api_asks_a_policy_for_the_permissions_of_its_row() {
    let granted = Granted::default();
    let known = Arc::clone(&granted);
    let url = opa::serve(move |input| {
        let asked = &input["action"]["operation"];
        let pattern = &input["action"]["resourcePattern"];
        let allows = |(operation, resource, name): &(Op, Resource, String)| {
            let describes = matches!(operation, Op::Read | Op::Write | Op::Delete | Op::Alter);
            (*operation == Op::All
                || *asked == constant(*operation)
                || describes && asked == "DESCRIBE")
                && pattern["resourceType"] == constant(*resource)
                && (pattern["name"] == *name || pattern["patternType"] == "PREFIXED")
        };
        let is_admin = input["requestContext"]["clientAddress"] == format!("/{ADMIN}");
        Some(decision(is_admin || known.lock().unwrap().iter().any(allows)))
    });
    let keys = [
        OPA,
        &url,
        "opa.authorizer.cache.maximum.size=0",
        "offsets.topic.num.partitions=1",
        ONE_COORDINATOR,
        ONE_SHARE_COORDINATOR,
    ];
    let daemon = Daemon::dev(&fresh_dir("permissions-by-policy"), &keys);
    try_each_api(&daemon, Connection::new(ADMIN, daemon.clients), &Rights::Policy(granted));
}

type Granted = Arc<Mutex<Vec<(Op, Resource, String)>>>;

/// Where the permissions of the user are kept.
enum Rights {
    Acls,
    Policy(Granted),
}

impl Rights {
    fn add(&self, admin: &mut Connection, operation: Op, resource: Resource, name: &str) {
        match self {
            Self::Acls => admin.add_acl(operation, resource, name, USER),
            Self::Policy(all) => all.lock().unwrap().push((operation, resource, name.to_owned())),
        }
    }

    fn remove_all(&self, admin: &mut Connection) {
        match self {
            Self::Acls => admin.remove_acls(),
            Self::Policy(all) => all.lock().unwrap().clear(),
        }
    }
}

fn try_each_api(daemon: &Daemon, mut admin: Connection, rights: &Rights) {
    let created = admin.ask(create_topic("t", false));
    assert!(created.contains("error_code: 0"));
    let id = &created.split_once("topic_id: ").unwrap().1[..22];
    TOPIC_ID.set(id.parse().unwrap());
    // Creates the group, and __consumer_offsets before it.
    while !admin.ask(request(Api::OffsetCommit, "", "")).contains("error_code: 0") {
        admin.ask(request(Api::FindCoordinator, "a group", ""));
    }
    open_transaction(&mut admin);
    let mut user = Connection::new(USER, daemon.clients);
    let mut to_controller = Connection::new(USER, daemon.controllers);
    let mut round = 0;
    for api in Api::ALL.iter().filter(|api| !OF_TOKENS.contains(api)) {
        let needs = api.row().needs;
        for need in needs {
            for right in need.any_of {
                round += 1;
                // Kafka creates a topic only if the client may describe it, too.
                let topic = &format!("new-{round}");
                let creates = matches!(api, Api::CreateTopics | Api::DeleteTopics)
                    || need.when.starts_with("a missing");
                let topic = if creates { topic.as_str() } else { "t" };
                if *api == Api::DeleteTopics {
                    assert!(admin.ask(create_topic(topic, false)).contains("error_code: 0"));
                }
                let what = format!("{api:?} {} {right:?}", need.when);
                let mut ask = || {
                    let asks = request(*api, need.when, topic);
                    let is_for_controller =
                        (*api, need.when) == (Api::DescribeCluster, "controllers");
                    let connection = if is_for_controller { &mut to_controller } else { &mut user };
                    if matches!(rights, Rights::Policy(_)) {
                        // A connection remembers the answers of a policy for a second.
                        *connection = Connection::new(USER, connection.0.peer_addr().unwrap());
                    }
                    if *api == Api::ShareAcknowledge {
                        connection.ask(request(Api::ShareFetch, "", topic)); // Opens the session.
                    }
                    let response = connection.ask(asks);
                    (is_denied(*api, need.when, &response), response)
                };
                rights.remove_all(&mut admin);
                // DeleteGroups has deleted the group.
                admin.ask(request(Api::OffsetCommit, "", ""));
                // Most needs with a condition are for other requests.
                let is_other = |other: &&Need| {
                    let is_of_same_request = other.when.is_empty()
                        || other.when == need.when
                        || *api == Api::CreateTopics;
                    is_of_same_request && !std::ptr::eq(*other, need)
                };
                for other in needs.iter().filter(is_other) {
                    let (operation, on) = other.any_of[0];
                    let (resource, name) = named(*api, on, topic);
                    rights.add(&mut admin, operation, resource, name);
                }
                let (is_denied, response) = ask();
                assert!(is_denied, "{what}, without: {response}");
                let (resource, name) = named(*api, right.1, topic);
                rights.add(&mut admin, another(resource, need.any_of), resource, name);
                let (is_denied, response) = ask();
                assert!(is_denied, "{what}, with less: {response}");
                // Kafka has no ACL for DELETE on the cluster.
                let all = (resource, right.0) == (Resource::Cluster, Op::Delete);
                rights.add(&mut admin, if all { Op::All } else { right.0 }, resource, name);
                let (is_denied, response) = ask();
                assert!(!is_denied, "{what}, with it: {response}");
            }
        }
    }
    assert!(round > 60, "{round}");
}

/// These need a login, besides their permissions.
const OF_TOKENS: [Api; 2] = [Api::CreateDelegationToken, Api::DescribeDelegationToken];

#[test]
fn the_apis_of_delegation_tokens_ask_for_the_permissions_of_their_rows() {
    let keys = [
        AUTHORIZER,
        "super.users=User:admin",
        "delegation.token.secret.key=key",
        "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms=PLAIN",
        "sasl.mechanism.inter.broker.protocol=PLAIN",
        "listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
         required user_admin=\"p\" user_ANONYMOUS=\"p\";",
    ];
    let daemon = Daemon::dev(&fresh_dir("token-permissions"), &keys);
    let [mut admin, mut user] = [(ADMIN, "admin"), (USER, "ANONYMOUS")].map(|(host, name)| {
        let mut connection = Connection::new(host, daemon.clients);
        connection.ask(Body::SaslHandshake(
            m::SaslHandshakeRequest::default().with_mechanism(string("PLAIN")),
        ));
        let message =
            m::SaslAuthenticateRequest::default().with_auth_bytes(format!("\0{name}\0p").into());
        assert!(connection.ask(Body::SaslAuthenticate(message)).contains("error_code: 0"));
        connection
    });
    assert!(admin.ask(request(Api::CreateDelegationToken, "", "")).contains("error_code: 0"));
    // The user would see the tokens that it has created.
    for api in OF_TOKENS.into_iter().rev() {
        for (operation, on) in api.row().needs.iter().flat_map(|need| need.any_of) {
            let mut is_refused = || is_denied(api, "", &user.ask(request(api, "", "")));
            admin.remove_acls();
            assert!(is_refused(), "{api:?} {on:?}, without");
            admin.add_acl(
                another(Resource::User, api.row().needs[0].any_of),
                Resource::User,
                "User:owner",
                USER,
            );
            assert!(is_refused(), "{api:?} {on:?}, with less");
            let (resource, name) = named(api, *on, "");
            admin.add_acl(*operation, resource, name, USER);
            assert!(!is_refused(), "{api:?} {on:?}, with it");
        }
    }
}

/// A denial of Describe protects a topic from those who may delete all topics and give its name.
#[test]
fn a_topic_is_deleted_by_name_only_if_it_may_be_described() {
    let (_dir, daemon, mut admin) = start("protected");
    assert!(admin.ask(create_topic("secret", false)).contains("error_code: 0"));
    admin.add_acl(Op::All, Resource::Topic, "*", USER);
    let denial = acl(Op::Describe, Resource::Topic, "secret", USER)
        .with_permission_type(AclPermission::Deny.number());
    let denial = m::CreateAclsRequest::default().with_creations(vec![denial]);
    assert!(admin.ask(Body::CreateAcls(denial)).contains("error_code: 0"));
    let mut user = Connection::new(USER, daemon.clients);
    let mut delete = || user.ask(request(Api::DeleteTopics, "", "secret"));
    assert!(delete().contains("error_code: 29"));
    admin.remove_acls();
    admin.add_acl(Op::All, Resource::Topic, "*", USER);
    assert!(delete().contains("error_code: 0"), "it is still there");
}

/// The description names the topics of the topology.
#[test]
fn a_streams_group_is_described_only_if_its_topics_may_be_described() {
    let (_dir, daemon, mut admin) = start("topology");
    while !admin.ask(join_streams_group("secret", true)).contains("error_code: 0") {
        admin.ask(request(Api::FindCoordinator, "a group", ""));
    }
    admin.add_acl(Op::Describe, Resource::Group, "secret", USER);
    let mut user = Connection::new(USER, daemon.clients);
    let mut describe = m::StreamsGroupDescribeRequest::default();
    describe.group_ids.push("secret".into());
    let describe = Body::StreamsGroupDescribe(describe);
    let refused = user.ask(describe.clone());
    assert!(refused.contains("error_code: 29") && refused.contains("topology: None"), "{refused}");
    admin.add_acl(Op::Describe, Resource::Topic, "secret", USER);
    let described = user.ask(describe);
    assert!(described.contains("name: \"secret\""), "{described}");
}

/// Only brokers may speak for others.
#[test]
fn an_envelope_needs_cluster_action() {
    const ENVELOPE: i16 = 58;
    let (_dir, daemon, mut admin) = start("envelope");
    let mut user = Connection::new(USER, daemon.controllers);
    // No tags; an empty request; no principal; an empty address; no tags.
    let mut code = || {
        let response = ask(&mut user.0, ENVELOPE, 0, &[0, 1, 0, 1, 0]).unwrap();
        i16::from_be_bytes([response[2], response[3]])
    };
    assert_eq!(code(), 31, "CLUSTER_AUTHORIZATION_FAILED");
    admin.add_acl(Op::ClusterAction, Resource::Cluster, CLUSTER, USER);
    assert_eq!(code(), 97, "PRINCIPAL_DESERIALIZATION_FAILURE");
}

/// No answer tells whether a topic exists that the client may not describe.
#[test]
fn topics_that_a_client_may_not_describe_are_not_revealed() {
    let (dir, daemon, mut admin) = start("revealed");
    assert!(admin.ask(create_topic("t", false)).contains("error_code: 0"));
    let mut user = Connection::new(USER, daemon.clients);
    let all = || Body::Metadata(m::MetadataRequest::default().with_topics(None));
    assert!(admin.ask(all()).contains("\"t\"") && !user.ask(all()).contains("\"t\""));
    let asks = [
        Api::Produce,
        Api::Fetch,
        Api::ListOffsets,
        Api::Metadata,
        Api::DeleteRecords,
        Api::OffsetForLeaderEpoch,
        Api::CreatePartitions,
        Api::DescribeProducers,
        Api::DescribeTopicPartitions,
    ];
    let answers = |user: &mut Connection, daemon: &Daemon| {
        let port = daemon.clients.port().to_string();
        asks.map(|api| user.ask(request(api, "", "")).replace(&port, "PORT"))
    };
    let of_existing = answers(&mut user, &daemon);
    let delete = m::delete_topics_request::DeleteTopicState::default();
    let delete = m::DeleteTopicsRequest::default()
        .with_topics(vec![delete.with_name(Some(topic_name("t")))])
        .with_timeout_ms(PATIENCE_MS);
    assert!(user.ask(Body::DeleteTopics(delete.clone())).contains("error_code: 29"));
    assert!(admin.ask(Body::DeleteTopics(delete)).contains("error_code: 0"));
    assert_eq!(answers(&mut user, &daemon), of_existing);

    // The ACLs are enforced from the first request after a restart.
    drop((user, admin));
    assert!(daemon.end_by(Signal::TERM).success());
    let daemon = Daemon::dev(&dir, &[AUTHORIZER, OPEN]);
    assert_eq!(answers(&mut Connection::new(USER, daemon.clients), &daemon), of_existing);
}
