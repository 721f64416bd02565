//! SyncGroup. Written by `make messages`. Do not edit.

message! {
    message SyncGroupRequest = 14, versions 0..=5, flexible 4 {
        group_id: GroupId,
        generation_id: i32,
        member_id: StrBytes,
        group_instance_id: Option<StrBytes> [since(3)],
        protocol_type: Option<StrBytes> [since(5).ignorable()],
        protocol_name: Option<StrBytes> [since(5).ignorable()],
        assignments: Vec<SyncGroupRequestAssignment>,
    }
    struct SyncGroupRequestAssignment {
        member_id: StrBytes,
        assignment: Bytes,
    }
}

message! {
    message SyncGroupResponse = 14, versions 0..=5, flexible 4 {
        throttle_time_ms: i32 [since(1).ignorable()],
        error_code: i16,
        protocol_type: Option<StrBytes> [since(5).ignorable()],
        protocol_name: Option<StrBytes> [since(5).ignorable()],
        assignment: Bytes,
    }
}
