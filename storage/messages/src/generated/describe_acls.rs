//! DescribeAcls. Written by `make messages`. Do not edit.

message! {
    message DescribeAclsRequest = 29, versions 1..=3, flexible 2 {
        resource_type_filter: i8,
        resource_name_filter: Option<StrBytes> = Some(StrBytes::default()),
        pattern_type_filter: i8 = 3,
        principal_filter: Option<StrBytes> = Some(StrBytes::default()),
        host_filter: Option<StrBytes> = Some(StrBytes::default()),
        operation: i8,
        permission_type: i8,
    }
}

message! {
    message DescribeAclsResponse = 29, versions 1..=3, flexible 2 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        resources: Vec<DescribeAclsResource>,
    }
    struct DescribeAclsResource {
        resource_type: i8,
        resource_name: StrBytes,
        pattern_type: i8 = 3,
        acls: Vec<AclDescription>,
    }
    struct AclDescription {
        principal: StrBytes,
        host: StrBytes,
        operation: i8,
        permission_type: i8,
    }
}
