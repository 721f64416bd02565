//! AlterConfigs. Written by `make messages`. Do not edit.

message! {
    message AlterConfigsRequest = 33, versions 0..=2, flexible 2 {
        resources: Vec<AlterConfigsResource>,
        validate_only: bool,
    }
    struct AlterConfigsResource {
        resource_type: i8,
        resource_name: StrBytes,
        configs: Vec<AlterableConfig>,
    }
    struct AlterableConfig {
        name: StrBytes,
        value: Option<StrBytes> = Some(StrBytes::default()),
    }
}

message! {
    message AlterConfigsResponse = 33, versions 0..=2, flexible 2 {
        throttle_time_ms: i32,
        responses: Vec<AlterConfigsResourceResponse>,
    }
    struct AlterConfigsResourceResponse {
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        resource_type: i8,
        resource_name: StrBytes,
    }
}
