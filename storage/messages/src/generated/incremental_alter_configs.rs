//! IncrementalAlterConfigs. Written by `make messages`. Do not edit.

message! {
    message IncrementalAlterConfigsRequest = 44, versions 0..=1, flexible 1 {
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
        config_operation: i8,
        value: Option<StrBytes> = Some(StrBytes::default()),
    }
}

message! {
    message IncrementalAlterConfigsResponse = 44, versions 0..=1, flexible 1 {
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
