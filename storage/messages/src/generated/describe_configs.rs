//! DescribeConfigs. Written by `make messages`. Do not edit.

message! {
    message DescribeConfigsRequest = 32, versions 1..=4, flexible 4 {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool,
        include_documentation: bool [since(3)],
    }
    struct DescribeConfigsResource {
        resource_type: i8,
        resource_name: StrBytes,
        configuration_keys: Option<Vec<StrBytes>> = Some(Vec::default()),
    }
}

message! {
    message DescribeConfigsResponse = 32, versions 1..=4, flexible 4 {
        throttle_time_ms: i32,
        results: Vec<DescribeConfigsResult>,
    }
    struct DescribeConfigsResult {
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        resource_type: i8,
        resource_name: StrBytes,
        configs: Vec<DescribeConfigsResourceResult>,
    }
    struct DescribeConfigsResourceResult {
        name: StrBytes,
        value: Option<StrBytes> = Some(StrBytes::default()),
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
        synonyms: Vec<DescribeConfigsSynonym>,
        config_type: i8 [since(3).ignorable()],
        documentation: Option<StrBytes> [since(3).ignorable()] = Some(StrBytes::default()),
    }
    struct DescribeConfigsSynonym {
        name: StrBytes,
        value: Option<StrBytes> = Some(StrBytes::default()),
        source: i8,
    }
}
