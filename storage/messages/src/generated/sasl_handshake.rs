//! SaslHandshake. Written by `make messages`. Do not edit.

message! {
    message SaslHandshakeRequest = 17, versions 0..=1, flexible never {
        mechanism: StrBytes,
    }
}

message! {
    message SaslHandshakeResponse = 17, versions 0..=1, flexible never {
        error_code: i16,
        mechanisms: Vec<StrBytes>,
    }
}
