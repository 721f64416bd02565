//! OffsetDelete. Written by `make messages`. Do not edit.

message! {
    message OffsetDeleteRequest = 47, versions 0..=0, flexible never {
        group_id: GroupId,
        topics: Vec<OffsetDeleteRequestTopic>,
    }
    struct OffsetDeleteRequestTopic {
        name: TopicName,
        partitions: Vec<OffsetDeleteRequestPartition>,
    }
    struct OffsetDeleteRequestPartition {
        partition_index: i32,
    }
}

message! {
    message OffsetDeleteResponse = 47, versions 0..=0, flexible never {
        error_code: i16,
        throttle_time_ms: i32,
        topics: Vec<OffsetDeleteResponseTopic>,
    }
    struct OffsetDeleteResponseTopic {
        name: TopicName,
        partitions: Vec<OffsetDeleteResponsePartition>,
    }
    struct OffsetDeleteResponsePartition {
        partition_index: i32,
        error_code: i16,
    }
}
