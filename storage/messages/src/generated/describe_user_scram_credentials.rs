//! DescribeUserScramCredentials. Written by `make messages`. Do not edit.

message! {
    message DescribeUserScramCredentialsRequest = 50, versions 0..=0, flexible 0 {
        users: Option<Vec<UserName>> = Some(Vec::default()),
    }
    struct UserName {
        name: StrBytes,
    }
}

message! {
    message DescribeUserScramCredentialsResponse = 50, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        results: Vec<DescribeUserScramCredentialsResult>,
    }
    struct DescribeUserScramCredentialsResult {
        user: StrBytes,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        credential_infos: Vec<CredentialInfo>,
    }
    struct CredentialInfo {
        mechanism: i8,
        iterations: i32,
    }
}
