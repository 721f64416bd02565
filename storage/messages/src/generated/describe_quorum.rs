//! DescribeQuorum. Written by `make messages`. Do not edit.

message! {
    message DescribeQuorumRequest = 55, versions 0..=2, flexible 0 {
        topics: Vec<TopicData>,
    }
    struct TopicData {
        topic_name: TopicName,
        partitions: Vec<PartitionData>,
    }
    struct PartitionData {
        partition_index: i32,
    }
}

message! {
    message DescribeQuorumResponse = 55, versions 0..=2, flexible 0 {
        error_code: i16,
        error_message: Option<StrBytes> [since(2).ignorable()] = Some(StrBytes::default()),
        topics: Vec<TopicData>,
        nodes: Vec<Node> [since(2)],
    }
    struct TopicData {
        topic_name: TopicName,
        partitions: Vec<PartitionData>,
    }
    struct PartitionData {
        partition_index: i32,
        error_code: i16,
        error_message: Option<StrBytes> [since(2).ignorable()] = Some(StrBytes::default()),
        leader_id: BrokerId,
        leader_epoch: i32,
        high_watermark: i64,
        current_voters: Vec<ReplicaState>,
        observers: Vec<ReplicaState>,
    }
    struct Node {
        node_id: BrokerId,
        listeners: Vec<Listener>,
    }
    struct Listener {
        name: StrBytes,
        host: StrBytes,
        port: u16,
    }
    struct ReplicaState {
        replica_id: BrokerId,
        replica_directory_id: Uuid [since(2)],
        log_end_offset: i64,
        last_fetch_timestamp: i64 [since(1).ignorable()] = -1,
        last_caught_up_timestamp: i64 [since(1).ignorable()] = -1,
    }
}
