//! JoinGroup. Written by `make messages`. Do not edit.

message! {
    message JoinGroupRequest = 11, versions 0..=9, flexible 6 {
        group_id: GroupId,
        session_timeout_ms: i32,
        rebalance_timeout_ms: i32 [since(1).ignorable()] = -1,
        member_id: StrBytes,
        group_instance_id: Option<StrBytes> [since(5)],
        protocol_type: StrBytes,
        protocols: Vec<JoinGroupRequestProtocol>,
        reason: Option<StrBytes> [since(8).ignorable()],
    }
    struct JoinGroupRequestProtocol {
        name: StrBytes,
        metadata: Bytes,
    }
}

message! {
    message JoinGroupResponse = 11, versions 0..=9, flexible 6 {
        throttle_time_ms: i32 [since(2).ignorable()],
        error_code: i16,
        generation_id: i32 = -1,
        protocol_type: Option<StrBytes> [since(7).ignorable()],
        protocol_name: Option<StrBytes> = Some(StrBytes::default()),
        leader: StrBytes,
        skip_assignment: bool [since(9)],
        member_id: StrBytes,
        members: Vec<JoinGroupResponseMember>,
    }
    struct JoinGroupResponseMember {
        member_id: StrBytes,
        group_instance_id: Option<StrBytes> [since(5).ignorable()],
        metadata: Bytes,
    }
}
