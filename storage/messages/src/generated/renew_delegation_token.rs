//! RenewDelegationToken. Written by `make messages`. Do not edit.

message! {
    message RenewDelegationTokenRequest = 39, versions 1..=2, flexible 2 {
        hmac: Bytes,
        renew_period_ms: i64,
    }
}

message! {
    message RenewDelegationTokenResponse = 39, versions 1..=2, flexible 2 {
        error_code: i16,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }
}
