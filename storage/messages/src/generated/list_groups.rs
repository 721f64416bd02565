//! ListGroups. Written by `make messages`. Do not edit.

message! {
    message ListGroupsRequest = 16, versions 0..=5, flexible 3 {
        states_filter: Vec<StrBytes> [since(4)],
        types_filter: Vec<StrBytes> [since(5)],
    }
}

message! {
    message ListGroupsResponse = 16, versions 0..=5, flexible 3 {
        throttle_time_ms: i32 [since(1).ignorable()],
        error_code: i16,
        groups: Vec<ListedGroup>,
    }
    struct ListedGroup {
        group_id: GroupId,
        protocol_type: StrBytes,
        group_state: StrBytes [since(4).ignorable()],
        group_type: StrBytes [since(5).ignorable()],
    }
}
