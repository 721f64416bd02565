//! The OAuth token with which the tool logs in.

use std::fs;
use std::io;
use std::time::Duration;

use flowstone_client::http::Response;
use flowstone_tls::oauth::{DOCUMENT_BYTES_MAX, Source, Token, TokenRequest};
use flowstone_types::Timestamp;

use super::http::{Call, Endpoint};

/// For the connection, and for each part of the answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Gets a token.
pub fn fetch(source: &Source, now: Timestamp) -> Result<Token, String> {
    match source {
        Source::Unsigned(claims, seconds) => Ok(Token::unsigned(claims, *seconds, now)),
        Source::File(path) => {
            let bytes = fs::read(path).map_err(|why| why.to_string());
            let token = bytes.and_then(|bytes| Token::of_file(&bytes, now));
            token.map_err(|why| format!("{path}: {why}"))
        }
        Source::Endpoint(request) => {
            let answer = post(request);
            let Response { status, body } =
                answer.map_err(|why| format!("sasl.oauthbearer.token.endpoint.url: {why}"))?;
            Token::of_response(status, &body, now)
        }
    }
}

fn post(request: &TokenRequest) -> io::Result<Response> {
    let endpoint = Endpoint::parse(&request.url).map_err(io::Error::other)?;
    let call = Call {
        method: "POST",
        target: &endpoint.path,
        headers: &request.headers(),
        body: request.body.as_bytes(),
        response_bytes_max: DOCUMENT_BYTES_MAX,
        timeout: PATIENCE,
    };
    endpoint.call(request.tls.as_ref(), &call)
}
