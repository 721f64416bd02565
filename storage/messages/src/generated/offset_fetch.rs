//! OffsetFetch. Written by `make messages`. Do not edit.

message! {
    message OffsetFetchRequest = 9, versions 1..=10, flexible 6 {
        group_id: GroupId [until(7)],
        topics: Option<Vec<OffsetFetchRequestTopic>> [until(7)] = Some(Vec::default()),
        groups: Vec<OffsetFetchRequestGroup> [since(8)],
        require_stable: bool [since(7)],
    }
    struct OffsetFetchRequestTopic {
        name: TopicName,
        partition_indexes: Vec<i32>,
    }
    struct OffsetFetchRequestGroup {
        group_id: GroupId,
        member_id: Option<StrBytes> [since(9).ignorable()],
        member_epoch: i32 [since(9).ignorable()] = -1,
        topics: Option<Vec<OffsetFetchRequestTopics>> = Some(Vec::default()),
    }
    struct OffsetFetchRequestTopics {
        name: TopicName [until(9).ignorable()],
        topic_id: Uuid [since(10).ignorable()],
        partition_indexes: Vec<i32>,
    }
}

message! {
    message OffsetFetchResponse = 9, versions 1..=10, flexible 6 {
        throttle_time_ms: i32 [since(3).ignorable()],
        topics: Vec<OffsetFetchResponseTopic> [until(7)],
        error_code: i16 [since(2).until(7).ignorable()],
        groups: Vec<OffsetFetchResponseGroup> [since(8)],
    }
    struct OffsetFetchResponseTopic {
        name: TopicName,
        partitions: Vec<OffsetFetchResponsePartition>,
    }
    struct OffsetFetchResponsePartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [since(5).ignorable()] = -1,
        metadata: Option<StrBytes> = Some(StrBytes::default()),
        error_code: i16,
    }
    struct OffsetFetchResponseGroup {
        group_id: GroupId,
        topics: Vec<OffsetFetchResponseTopics>,
        error_code: i16,
    }
    struct OffsetFetchResponseTopics {
        name: TopicName [until(9).ignorable()],
        topic_id: Uuid [since(10).ignorable()],
        partitions: Vec<OffsetFetchResponsePartitions>,
    }
    struct OffsetFetchResponsePartitions {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 = -1,
        metadata: Option<StrBytes> = Some(StrBytes::default()),
        error_code: i16,
    }
}
