//! UpdateFeatures. Written by `make messages`. Do not edit.

message! {
    message UpdateFeaturesRequest = 57, versions 0..=2, flexible 0 {
        timeout_ms: i32 = 60_000,
        feature_updates: Vec<FeatureUpdateKey>,
        validate_only: bool [since(1)],
    }
    struct FeatureUpdateKey {
        feature: StrBytes,
        max_version_level: i16,
        allow_downgrade: bool [until(0)],
        upgrade_type: i8 [since(1)] = 1,
    }
}

message! {
    message UpdateFeaturesResponse = 57, versions 0..=2, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        results: Vec<UpdatableFeatureResult> [until(1).ignorable()],
    }
    struct UpdatableFeatureResult {
        feature: StrBytes,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
