//! ElectLeaders. Written by `make messages`. Do not edit.

message! {
    message ElectLeadersRequest = 43, versions 0..=2, flexible 2 {
        election_type: i8 [since(1)],
        topic_partitions: Option<Vec<TopicPartitions>> = Some(Vec::default()),
        timeout_ms: i32 = 60_000,
    }
    struct TopicPartitions {
        topic: TopicName,
        partitions: Vec<i32>,
    }
}

message! {
    message ElectLeadersResponse = 43, versions 0..=2, flexible 2 {
        throttle_time_ms: i32,
        error_code: i16 [since(1)],
        replica_election_results: Vec<ReplicaElectionResult>,
    }
    struct ReplicaElectionResult {
        topic: TopicName,
        partition_result: Vec<PartitionResult>,
    }
    struct PartitionResult {
        partition_id: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
