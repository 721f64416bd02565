//! CreateDelegationToken. Written by `make messages`. Do not edit.

message! {
    message CreateDelegationTokenRequest = 38, versions 1..=3, flexible 2 {
        owner_principal_type: Option<StrBytes> [since(3)] = Some(StrBytes::default()),
        owner_principal_name: Option<StrBytes> [since(3)] = Some(StrBytes::default()),
        renewers: Vec<CreatableRenewers>,
        max_lifetime_ms: i64,
    }
    struct CreatableRenewers {
        principal_type: StrBytes,
        principal_name: StrBytes,
    }
}

message! {
    message CreateDelegationTokenResponse = 38, versions 1..=3, flexible 2 {
        error_code: i16,
        principal_type: StrBytes,
        principal_name: StrBytes,
        token_requester_principal_type: StrBytes [since(3)],
        token_requester_principal_name: StrBytes [since(3)],
        issue_timestamp_ms: i64,
        expiry_timestamp_ms: i64,
        max_timestamp_ms: i64,
        token_id: StrBytes,
        hmac: Bytes,
        throttle_time_ms: i32,
    }
}
