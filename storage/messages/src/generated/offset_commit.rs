//! OffsetCommit. Written by `make messages`. Do not edit.

message! {
    message OffsetCommitRequest = 8, versions 2..=10, flexible 8 {
        group_id: GroupId,
        generation_id_or_member_epoch: i32 = -1,
        member_id: StrBytes,
        group_instance_id: Option<StrBytes> [since(7)],
        retention_time_ms: i64 [until(4).ignorable()] = -1,
        topics: Vec<OffsetCommitRequestTopic>,
    }
    struct OffsetCommitRequestTopic {
        name: TopicName [until(9).ignorable()],
        topic_id: Uuid [since(10).ignorable()],
        partitions: Vec<OffsetCommitRequestPartition>,
    }
    struct OffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [since(6).ignorable()] = -1,
        committed_metadata: Option<StrBytes> = Some(StrBytes::default()),
    }
}

message! {
    message OffsetCommitResponse = 8, versions 2..=10, flexible 8 {
        throttle_time_ms: i32 [since(3).ignorable()],
        topics: Vec<OffsetCommitResponseTopic>,
    }
    struct OffsetCommitResponseTopic {
        name: TopicName [until(9).ignorable()],
        topic_id: Uuid [since(10).ignorable()],
        partitions: Vec<OffsetCommitResponsePartition>,
    }
    struct OffsetCommitResponsePartition {
        partition_index: i32,
        error_code: i16,
    }
}
