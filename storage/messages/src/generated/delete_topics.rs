//! DeleteTopics. Written by `make messages`. Do not edit.

message! {
    message DeleteTopicsRequest = 20, versions 1..=6, flexible 4 {
        topics: Vec<DeleteTopicState> [since(6)],
        topic_names: Vec<TopicName> [until(5).ignorable()],
        timeout_ms: i32,
    }
    struct DeleteTopicState {
        name: Option<TopicName>,
        topic_id: Uuid,
    }
}

message! {
    message DeleteTopicsResponse = 20, versions 1..=6, flexible 4 {
        throttle_time_ms: i32,
        responses: Vec<DeletableTopicResult>,
    }
    struct DeletableTopicResult {
        name: Option<TopicName> = Some(TopicName::default()),
        topic_id: Uuid [since(6).ignorable()],
        error_code: i16,
        error_message: Option<StrBytes> [since(5).ignorable()],
    }
}
