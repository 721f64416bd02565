//! ConsumerGroupHeartbeat. Written by `make messages`. Do not edit.

message! {
    message ConsumerGroupHeartbeatRequest = 68, versions 0..=1, flexible 0 {
        group_id: GroupId,
        member_id: StrBytes,
        member_epoch: i32,
        instance_id: Option<StrBytes>,
        rack_id: Option<StrBytes>,
        rebalance_timeout_ms: i32 = -1,
        subscribed_topic_names: Option<Vec<TopicName>>,
        subscribed_topic_regex: Option<StrBytes> [since(1).long_text()],
        server_assignor: Option<StrBytes>,
        topic_partitions: Option<Vec<TopicPartitions>>,
    }
    struct TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }
}

message! {
    message ConsumerGroupHeartbeatResponse = 68, versions 0..=1, flexible 0 {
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
