//! AlterUserScramCredentials. Written by `make messages`. Do not edit.

message! {
    message AlterUserScramCredentialsRequest = 51, versions 0..=0, flexible 0 {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }
    struct ScramCredentialDeletion {
        name: StrBytes,
        mechanism: i8,
    }
    struct ScramCredentialUpsertion {
        name: StrBytes,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Bytes,
    }
}

message! {
    message AlterUserScramCredentialsResponse = 51, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        results: Vec<AlterUserScramCredentialsResult>,
    }
    struct AlterUserScramCredentialsResult {
        user: StrBytes,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
