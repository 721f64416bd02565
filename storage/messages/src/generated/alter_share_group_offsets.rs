//! AlterShareGroupOffsets. Written by `make messages`. Do not edit.

message! {
    message AlterShareGroupOffsetsRequest = 91, versions 0..=0, flexible 0 {
        group_id: GroupId,
        topics: Vec<AlterShareGroupOffsetsRequestTopic>,
    }
    struct AlterShareGroupOffsetsRequestTopic {
        topic_name: TopicName,
        partitions: Vec<AlterShareGroupOffsetsRequestPartition>,
    }
    struct AlterShareGroupOffsetsRequestPartition {
        partition_index: i32,
        start_offset: i64,
    }
}

message! {
    message AlterShareGroupOffsetsResponse = 91, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        responses: Vec<AlterShareGroupOffsetsResponseTopic>,
    }
    struct AlterShareGroupOffsetsResponseTopic {
        topic_name: TopicName,
        topic_id: Uuid,
        partitions: Vec<AlterShareGroupOffsetsResponsePartition>,
    }
    struct AlterShareGroupOffsetsResponsePartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
}
