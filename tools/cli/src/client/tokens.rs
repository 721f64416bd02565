//! The OAuth token with which the tool logs in.

use std::fs;
use std::io::{self, Write};
use std::time::Duration;

use flowstone_client::http::Response;
use flowstone_tls::oauth::{DOCUMENT_BYTES_MAX, Source, Token, TokenRequest};
use flowstone_types::Timestamp;

use super::connect;
use super::socket::{Socket, read_http};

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
    let (_, rest) = request.url.split_once("://").expect("it is a URL of HTTP");
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if authority.contains('@') {
        return Err(io::Error::other("a URL with a user name is not taken"));
    }
    let usual = if request.tls.is_some() { "443" } else { "80" };
    let with_port = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
    let (host, port) = with_port.unwrap_or((authority, usual));
    let stream = connect(&format!("{host}:{port}"), PATIENCE)?;
    let mut socket = match &request.tls {
        Some(tls) => {
            let session = tls.connect(host.trim_matches(['[', ']'])).map_err(io::Error::other)?;
            Socket::secured(stream, session)?
        }
        None => Socket::Plain(stream),
    };
    let headers = request.headers().map(|(name, value)| format!("{name}: {value}\r\n")).concat();
    let (body, length) = (&request.body, request.body.len());
    let text = format!(
        "POST /{path} HTTP/1.0\r\nHost: {authority}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    );
    socket.write_all(text.as_bytes())?;
    read_http(socket, DOCUMENT_BYTES_MAX)
}
