//! DescribeDelegationToken. Written by `make messages`. Do not edit.

message! {
    message DescribeDelegationTokenRequest = 41, versions 1..=3, flexible 2 {
        owners: Option<Vec<DescribeDelegationTokenOwner>> = Some(Vec::default()),
    }
    struct DescribeDelegationTokenOwner {
        principal_type: StrBytes,
        principal_name: StrBytes,
    }
}

message! {
    message DescribeDelegationTokenResponse = 41, versions 1..=3, flexible 2 {
        error_code: i16,
        tokens: Vec<DescribedDelegationToken>,
        throttle_time_ms: i32,
    }
    struct DescribedDelegationToken {
        principal_type: StrBytes,
        principal_name: StrBytes,
        token_requester_principal_type: StrBytes [since(3)],
        token_requester_principal_name: StrBytes [since(3)],
        issue_timestamp: i64,
        expiry_timestamp: i64,
        max_timestamp: i64,
        token_id: StrBytes,
        hmac: Bytes,
        renewers: Vec<DescribedDelegationTokenRenewer>,
    }
    struct DescribedDelegationTokenRenewer {
        principal_type: StrBytes,
        principal_name: StrBytes,
    }
}
