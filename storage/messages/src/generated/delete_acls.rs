//! DeleteAcls. Written by `make messages`. Do not edit.

message! {
    message DeleteAclsRequest = 31, versions 1..=3, flexible 2 {
        filters: Vec<DeleteAclsFilter>,
    }
    struct DeleteAclsFilter {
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
    message DeleteAclsResponse = 31, versions 1..=3, flexible 2 {
        throttle_time_ms: i32,
        filter_results: Vec<DeleteAclsFilterResult>,
    }
    struct DeleteAclsFilterResult {
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        matching_acls: Vec<DeleteAclsMatchingAcl>,
    }
    struct DeleteAclsMatchingAcl {
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        resource_type: i8,
        resource_name: StrBytes,
        pattern_type: i8 = 3,
        principal: StrBytes,
        host: StrBytes,
        operation: i8,
        permission_type: i8,
    }
}
