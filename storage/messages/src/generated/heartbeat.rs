//! Heartbeat. Written by `make messages`. Do not edit.

message! {
    message HeartbeatRequest = 12, versions 0..=4, flexible 4 {
        group_id: GroupId,
        generation_id: i32,
        member_id: StrBytes,
        group_instance_id: Option<StrBytes> [since(3)],
    }
}

message! {
    message HeartbeatResponse = 12, versions 0..=4, flexible 4 {
        throttle_time_ms: i32 [since(1).ignorable()],
        error_code: i16,
    }
}
