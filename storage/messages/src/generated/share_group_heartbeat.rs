//! ShareGroupHeartbeat. Written by `make messages`. Do not edit.

message! {
    message ShareGroupHeartbeatRequest = 76, versions 1..=1, flexible 0 {
        group_id: GroupId,
        member_id: StrBytes,
        member_epoch: i32,
        rack_id: Option<StrBytes>,
        subscribed_topic_names: Option<Vec<TopicName>>,
    }
}

message! {
    message ShareGroupHeartbeatResponse = 76, versions 1..=1, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        member_id: Option<StrBytes>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment>,
    }
    struct Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }
    struct TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }
}
