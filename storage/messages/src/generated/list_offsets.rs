//! ListOffsets. Written by `make messages`. Do not edit.

message! {
    message ListOffsetsRequest = 2, versions 1..=11, flexible 6 {
        replica_id: BrokerId,
        isolation_level: i8 [since(2)],
        topics: Vec<ListOffsetsTopic>,
        timeout_ms: i32 [since(10).ignorable()],
    }
    struct ListOffsetsTopic {
        name: TopicName,
        partitions: Vec<ListOffsetsPartition>,
    }
    struct ListOffsetsPartition {
        partition_index: i32,
        current_leader_epoch: i32 [since(4).ignorable()] = -1,
        timestamp: i64,
    }
}

message! {
    message ListOffsetsResponse = 2, versions 1..=11, flexible 6 {
        throttle_time_ms: i32 [since(2).ignorable()],
        topics: Vec<ListOffsetsTopicResponse>,
    }
    struct ListOffsetsTopicResponse {
        name: TopicName,
        partitions: Vec<ListOffsetsPartitionResponse>,
    }
    struct ListOffsetsPartitionResponse {
        partition_index: i32,
        error_code: i16,
        timestamp: i64 = -1,
        offset: i64 = -1,
        leader_epoch: i32 [since(4)] = -1,
    }
}
