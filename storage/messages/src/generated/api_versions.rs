//! ApiVersions. Written by `make messages`. Do not edit.

message! {
    message ApiVersionsRequest = 18, versions 0..=5, flexible 3 {
        client_software_name: StrBytes [since(3).ignorable()],
        client_software_version: StrBytes [since(3).ignorable()],
        cluster_id: Option<StrBytes> [since(5).ignorable()],
        node_id: i32 [since(5).ignorable()] = -1,
    }
}

message! {
    message ApiVersionsResponse = 18, versions 0..=5, flexible 3 {
        error_code: i16,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 [since(1).ignorable()],
        supported_features: Vec<SupportedFeatureKey> [since(3).tag(0).ignorable()],
        finalized_features_epoch: i64 [since(3).tag(1).ignorable()] = -1,
        finalized_features: Vec<FinalizedFeatureKey> [since(3).tag(2).ignorable()],
        zk_migration_ready: bool [since(3).tag(3).ignorable()],
    }
    struct ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }
    struct SupportedFeatureKey {
        name: StrBytes,
        min_version: i16,
        max_version: i16,
    }
    struct FinalizedFeatureKey {
        name: StrBytes,
        max_version_level: i16,
        min_version_level: i16,
    }
}
