//! AlterPartitionReassignments. Written by `make messages`. Do not edit.

message! {
    message AlterPartitionReassignmentsRequest = 45, versions 0..=1, flexible 0 {
        timeout_ms: i32 = 60_000,
        allow_replication_factor_change: bool [since(1)] = true,
        topics: Vec<ReassignableTopic>,
    }
    struct ReassignableTopic {
        name: TopicName,
        partitions: Vec<ReassignablePartition>,
    }
    struct ReassignablePartition {
        partition_index: i32,
        replicas: Option<Vec<BrokerId>>,
    }
}

message! {
    message AlterPartitionReassignmentsResponse = 45, versions 0..=1, flexible 0 {
        throttle_time_ms: i32,
        allow_replication_factor_change: bool [since(1).ignorable()] = true,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        responses: Vec<ReassignableTopicResponse>,
    }
    struct ReassignableTopicResponse {
        name: TopicName,
        partitions: Vec<ReassignablePartitionResponse>,
    }
    struct ReassignablePartitionResponse {
        partition_index: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
