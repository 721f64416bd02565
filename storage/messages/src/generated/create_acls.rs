//! CreateAcls. Written by `make messages`. Do not edit.

message! {
    message CreateAclsRequest = 30, versions 1..=3, flexible 2 {
        creations: Vec<AclCreation>,
    }
    struct AclCreation {
        resource_type: i8,
        resource_name: StrBytes,
        resource_pattern_type: i8 = 3,
        principal: StrBytes,
        host: StrBytes,
        operation: i8,
        permission_type: i8,
    }
}

message! {
    message CreateAclsResponse = 30, versions 1..=3, flexible 2 {
        throttle_time_ms: i32,
        results: Vec<AclCreationResult>,
    }
    struct AclCreationResult {
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
