//! CreatePartitions. Written by `make messages`. Do not edit.

message! {
    message CreatePartitionsRequest = 37, versions 0..=3, flexible 2 {
        topics: Vec<CreatePartitionsTopic>,
        timeout_ms: i32,
        validate_only: bool,
    }
    struct CreatePartitionsTopic {
        name: TopicName,
        count: i32,
        assignments: Option<Vec<CreatePartitionsAssignment>> = Some(Vec::default()),
    }
    struct CreatePartitionsAssignment {
        broker_ids: Vec<BrokerId>,
    }
}

message! {
    message CreatePartitionsResponse = 37, versions 0..=3, flexible 2 {
        throttle_time_ms: i32,
        results: Vec<CreatePartitionsTopicResult>,
    }
    struct CreatePartitionsTopicResult {
        name: TopicName,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
}
