//! DeleteGroups. Written by `make messages`. Do not edit.

message! {
    message DeleteGroupsRequest = 42, versions 0..=3, flexible 2 {
        groups_names: Vec<GroupId>,
    }
}

message! {
    message DeleteGroupsResponse = 42, versions 0..=3, flexible 2 {
        throttle_time_ms: i32,
        results: Vec<DeletableGroupResult>,
    }
    struct DeletableGroupResult {
        group_id: GroupId,
        error_code: i16,
        error_message: Option<StrBytes> [since(3).ignorable()],
    }
}
