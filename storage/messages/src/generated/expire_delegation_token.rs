//! ExpireDelegationToken. Written by `make messages`. Do not edit.

message! {
    message ExpireDelegationTokenRequest = 40, versions 1..=2, flexible 2 {
        hmac: Bytes,
        expiry_time_period_ms: i64,
    }
}

message! {
    message ExpireDelegationTokenResponse = 40, versions 1..=2, flexible 2 {
        error_code: i16,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }
}
