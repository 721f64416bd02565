//! DescribeTopicPartitions. Written by `make messages`. Do not edit.

message! {
    message DescribeTopicPartitionsRequest = 75, versions 0..=0, flexible 0 {
        topics: Vec<TopicRequest>,
        response_partition_limit: i32 = 2_000,
        cursor: Option<Cursor>,
    }
    struct TopicRequest {
        name: TopicName,
    }
    struct Cursor {
        topic_name: TopicName,
        partition_index: i32,
    }
}

message! {
    message DescribeTopicPartitionsResponse = 75, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        topics: Vec<DescribeTopicPartitionsResponseTopic>,
        next_cursor: Option<Cursor>,
    }
    struct DescribeTopicPartitionsResponseTopic {
        error_code: i16,
        name: Option<TopicName> = Some(TopicName::default()),
        topic_id: Uuid,
        is_internal: bool,
        partitions: Vec<DescribeTopicPartitionsResponsePartition>,
        topic_authorized_operations: i32 = i32::MIN,
    }
    struct DescribeTopicPartitionsResponsePartition {
        error_code: i16,
        partition_index: i32,
        leader_id: BrokerId,
        leader_epoch: i32 = -1,
        replica_nodes: Vec<BrokerId>,
        isr_nodes: Vec<BrokerId>,
        eligible_leader_replicas: Option<Vec<BrokerId>>,
        last_known_elr: Option<Vec<BrokerId>>,
        offline_replicas: Vec<BrokerId>,
    }
    struct Cursor {
        topic_name: TopicName,
        partition_index: i32,
    }
}
