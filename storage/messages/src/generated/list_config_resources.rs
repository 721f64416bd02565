//! ListConfigResources. Written by `make messages`. Do not edit.

message! {
    message ListConfigResourcesRequest = 74, versions 0..=1, flexible 0 {
        resource_types: Vec<i8> [since(1)],
    }
}

message! {
    message ListConfigResourcesResponse = 74, versions 0..=1, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        config_resources: Vec<ConfigResource>,
    }
    struct ConfigResource {
        resource_name: StrBytes,
        resource_type: i8 [since(1).ignorable()] = 16,
    }
}
