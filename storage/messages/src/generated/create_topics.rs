//! CreateTopics. Written by `make messages`. Do not edit.

message! {
    message CreateTopicsRequest = 19, versions 2..=7, flexible 5 {
        topics: Vec<CreatableTopic>,
        timeout_ms: i32 = 60_000,
        validate_only: bool,
    }
    struct CreatableTopic {
        name: TopicName,
        num_partitions: i32,
        replication_factor: i16,
        assignments: Vec<CreatableReplicaAssignment>,
        configs: Vec<CreatableTopicConfig>,
    }
    struct CreatableReplicaAssignment {
        partition_index: i32,
        broker_ids: Vec<BrokerId>,
    }
    struct CreatableTopicConfig {
        name: StrBytes,
        value: Option<StrBytes> = Some(StrBytes::default()),
    }
}

message! {
    message CreateTopicsResponse = 19, versions 2..=7, flexible 5 {
        throttle_time_ms: i32,
        topics: Vec<CreatableTopicResult>,
    }
    struct CreatableTopicResult {
        name: TopicName,
        topic_id: Uuid [since(7).ignorable()],
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        topic_config_error_code: i16 [since(5).tag(0).ignorable()],
        num_partitions: i32 [since(5).ignorable()] = -1,
        replication_factor: i16 [since(5).ignorable()] = -1,
        configs: Option<Vec<CreatableTopicConfigs>> [since(5).ignorable()] = Some(Vec::default()),
    }
    struct CreatableTopicConfigs {
        name: StrBytes,
        value: Option<StrBytes> = Some(StrBytes::default()),
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
    }
}
