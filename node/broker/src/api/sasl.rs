//! SaslHandshake (key 17) and SaslAuthenticate (key 36) of clients that do not have to log in, or have done so.
//!
//! Logins are in `login/`.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_wire::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use flowstone_wire::{ErrorCode, string};
use std::iter::once;

const LATE: &str = "SaslAuthenticate request received after successful authentication";

impl Respond for SaslHandshakeRequest {
    /// Refuses to begin a login.
    async fn respond(_: Self, _: Call<'_>) -> SaslHandshakeResponse {
        SaslHandshakeResponse::default().with_error_code(ErrorCode::IllegalSaslState as i16)
    }
}

impl Handler for SaslHandshakeRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &SaslHandshakeResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

impl Respond for SaslAuthenticateRequest {
    /// Refuses a message of a login.
    async fn respond(_: Self, _: Call<'_>) -> SaslAuthenticateResponse {
        SaslAuthenticateResponse::default()
            .with_error_code(ErrorCode::IllegalSaslState as i16)
            .with_error_message(Some(string(LATE)))
    }
}

impl Handler for SaslAuthenticateRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &SaslAuthenticateResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}
