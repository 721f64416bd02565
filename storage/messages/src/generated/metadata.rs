//! Metadata. Written by `make messages`. Do not edit.

message! {
    message MetadataRequest = 3, versions 0..=13, flexible 9 {
        topics: Option<Vec<MetadataRequestTopic>> = Some(Vec::default()),
        allow_auto_topic_creation: bool [since(4)] = true,
        include_cluster_authorized_operations: bool [since(8).until(10)],
        include_topic_authorized_operations: bool [since(8)],
    }
    struct MetadataRequestTopic {
        topic_id: Uuid [since(10).ignorable()],
        name: Option<TopicName> = Some(TopicName::default()),
    }
}

message! {
    message MetadataResponse = 3, versions 0..=13, flexible 9 {
        throttle_time_ms: i32 [since(3).ignorable()],
        brokers: Vec<MetadataResponseBroker>,
        cluster_id: Option<StrBytes> [since(2).ignorable()],
        controller_id: BrokerId [since(1).ignorable()] = BrokerId(-1),
        topics: Vec<MetadataResponseTopic>,
        cluster_authorized_operations: i32 [since(8).until(10)] = i32::MIN,
        error_code: i16 [since(13).ignorable()],
    }
    struct MetadataResponseBroker {
        node_id: BrokerId,
        host: StrBytes,
        port: i32,
        rack: Option<StrBytes> [since(1).ignorable()],
    }
    struct MetadataResponseTopic {
        error_code: i16,
        name: Option<TopicName> = Some(TopicName::default()),
        topic_id: Uuid [since(10).ignorable()],
        is_internal: bool [since(1).ignorable()],
        partitions: Vec<MetadataResponsePartition>,
        topic_authorized_operations: i32 [since(8)] = i32::MIN,
    }
    struct MetadataResponsePartition {
        error_code: i16,
        partition_index: i32,
        leader_id: BrokerId,
        leader_epoch: i32 [since(7).ignorable()] = -1,
        replica_nodes: Vec<BrokerId>,
        isr_nodes: Vec<BrokerId>,
        offline_replicas: Vec<BrokerId> [since(5).ignorable()],
    }
}
