//! ListPartitionReassignments. Written by `make messages`. Do not edit.

message! {
    message ListPartitionReassignmentsRequest = 46, versions 0..=0, flexible 0 {
        timeout_ms: i32 = 60_000,
        topics: Option<Vec<ListPartitionReassignmentsTopics>>,
    }
    struct ListPartitionReassignmentsTopics {
        name: TopicName,
        partition_indexes: Vec<i32>,
    }
}

message! {
    message ListPartitionReassignmentsResponse = 46, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        topics: Vec<OngoingTopicReassignment>,
    }
    struct OngoingTopicReassignment {
        name: TopicName,
        partitions: Vec<OngoingPartitionReassignment>,
    }
    struct OngoingPartitionReassignment {
        partition_index: i32,
        replicas: Vec<BrokerId>,
        adding_replicas: Vec<BrokerId>,
        removing_replicas: Vec<BrokerId>,
    }
}
