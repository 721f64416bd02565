//! SaslAuthenticate. Written by `make messages`. Do not edit.

message! {
    message SaslAuthenticateRequest = 36, versions 0..=2, flexible 2 {
        auth_bytes: Bytes,
    }
}

message! {
    message SaslAuthenticateResponse = 36, versions 0..=2, flexible 2 {
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [since(1).ignorable()],
    }
}
