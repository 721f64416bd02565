//! ShareGroupDescribe. Written by `make messages`. Do not edit.

message! {
    message ShareGroupDescribeRequest = 77, versions 1..=1, flexible 0 {
        group_ids: Vec<GroupId>,
        include_authorized_operations: bool,
    }
}

message! {
    message ShareGroupDescribeResponse = 77, versions 1..=1, flexible 0 {
        throttle_time_ms: i32,
        groups: Vec<DescribedGroup>,
    }
    struct DescribedGroup {
        error_code: i16,
        error_message: Option<StrBytes>,
        group_id: GroupId,
        group_state: StrBytes,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: StrBytes,
        members: Vec<Member>,
        authorized_operations: i32 = i32::MIN,
    }
    struct Member {
        member_id: StrBytes,
        rack_id: Option<StrBytes>,
        member_epoch: i32,
        client_id: StrBytes,
        client_host: StrBytes,
        subscribed_topic_names: Vec<TopicName>,
        assignment: Assignment,
    }
    struct TopicPartitions {
        topic_id: Uuid,
        topic_name: TopicName,
        partitions: Vec<i32>,
    }
    struct Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }
}
