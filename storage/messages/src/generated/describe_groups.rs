//! DescribeGroups. Written by `make messages`. Do not edit.

message! {
    message DescribeGroupsRequest = 15, versions 0..=6, flexible 5 {
        groups: Vec<GroupId>,
        include_authorized_operations: bool [since(3)],
    }
}

message! {
    message DescribeGroupsResponse = 15, versions 0..=6, flexible 5 {
        throttle_time_ms: i32 [since(1).ignorable()],
        groups: Vec<DescribedGroup>,
    }
    struct DescribedGroup {
        error_code: i16,
        error_message: Option<StrBytes> [since(6)],
        group_id: GroupId,
        group_state: StrBytes,
        protocol_type: StrBytes,
        protocol_data: StrBytes,
        members: Vec<DescribedGroupMember>,
        authorized_operations: i32 [since(3)] = i32::MIN,
    }
    struct DescribedGroupMember {
        member_id: StrBytes,
        group_instance_id: Option<StrBytes> [since(4).ignorable()],
        client_id: StrBytes,
        client_host: StrBytes,
        member_metadata: Bytes,
        member_assignment: Bytes,
    }
}
