//! LeaveGroup. Written by `make messages`. Do not edit.

message! {
    message LeaveGroupRequest = 13, versions 0..=5, flexible 4 {
        group_id: GroupId,
        member_id: StrBytes [until(2)],
        members: Vec<MemberIdentity> [since(3)],
    }
    struct MemberIdentity {
        member_id: StrBytes,
        group_instance_id: Option<StrBytes>,
        reason: Option<StrBytes> [since(5).ignorable()],
    }
}

message! {
    message LeaveGroupResponse = 13, versions 0..=5, flexible 4 {
        throttle_time_ms: i32 [since(1).ignorable()],
        error_code: i16,
        members: Vec<MemberResponse> [since(3)],
    }
    struct MemberResponse {
        member_id: StrBytes,
        group_instance_id: Option<StrBytes> = Some(StrBytes::default()),
        error_code: i16,
    }
}
