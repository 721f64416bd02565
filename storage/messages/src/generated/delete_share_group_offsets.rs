//! DeleteShareGroupOffsets. Written by `make messages`. Do not edit.

message! {
    message DeleteShareGroupOffsetsRequest = 92, versions 0..=0, flexible 0 {
        group_id: GroupId,
        topics: Vec<DeleteShareGroupOffsetsRequestTopic>,
    }
    struct DeleteShareGroupOffsetsRequestTopic {
        topic_name: TopicName,
    }
}

message! {
    message DeleteShareGroupOffsetsResponse = 92, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        responses: Vec<DeleteShareGroupOffsetsResponseTopic>,
    }
    struct DeleteShareGroupOffsetsResponseTopic {
        topic_name: TopicName,
        topic_id: Uuid,
        error_code: i16,
        error_message: Option<StrBytes>,
    }
}
