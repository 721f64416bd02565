//! OffsetForLeaderEpoch. Written by `make messages`. Do not edit.

message! {
    message OffsetForLeaderEpochRequest = 23, versions 2..=4, flexible 4 {
        replica_id: BrokerId [since(3).ignorable()] = BrokerId(-2),
        topics: Vec<OffsetForLeaderTopic>,
    }
    struct OffsetForLeaderTopic {
        topic: TopicName,
        partitions: Vec<OffsetForLeaderPartition>,
    }
    struct OffsetForLeaderPartition {
        partition: i32,
        current_leader_epoch: i32 = -1,
        leader_epoch: i32,
    }
}

message! {
    message OffsetForLeaderEpochResponse = 23, versions 2..=4, flexible 4 {
        throttle_time_ms: i32,
        topics: Vec<OffsetForLeaderTopicResult>,
    }
    struct OffsetForLeaderTopicResult {
        topic: TopicName,
        partitions: Vec<EpochEndOffset>,
    }
    struct EpochEndOffset {
        error_code: i16,
        partition: i32,
        leader_epoch: i32 = -1,
        end_offset: i64 = -1,
    }
}
