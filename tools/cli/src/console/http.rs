//! HTTP/1.1, as far as the console needs it: one GET or HEAD for each connection.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flowstone_tls::ServerTls;

use crate::client::Socket;

/// The size of a request's head. Browsers also send the cookies of other servers on the same host.
const REQUEST_BYTES_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 64;
/// The time for the handshake and the request, and again for the response.
const PEER_TIME_MAX: Duration = Duration::from_secs(10);

/// No script, no frame, and nothing from another host. The URL has the token, so it is never sent on.
const HEADERS: &str = "\
Content-Security-Policy: default-src 'none'; style-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'\r\n\
Referrer-Policy: no-referrer\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\nConnection: close\r\n";
const UNAUTHORIZED: &str = "401 Unauthorized";

/// A GET or HEAD request.
#[derive(Default)]
pub struct Request {
    /// The path, without the query.
    pub path: String,
    /// The decoded query.
    pub query: BTreeMap<String, String>,
    /// The user and password of basic authentication (RFC 7617).
    pub login: Option<(String, String)>,
    is_head: bool,
}

/// A response.
pub struct Response {
    /// Such as `200 OK`.
    pub status: &'static str,
    /// The media type.
    pub kind: &'static str,
    /// The body.
    pub body: String,
}

impl Response {
    /// Plain text.
    pub fn text(status: &'static str, text: &str) -> Self {
        Self { status, kind: "text/plain", body: format!("{text}\n") }
    }

    /// Makes the browser ask for a user and a password.
    pub fn unauthorized() -> Self {
        Self::text(UNAUTHORIZED, "Log in with your Kafka user and password.")
    }
}

/// Reads one request and sends its response. A peer that fails or is too slow gets none.
pub fn exchange(
    stream: &TcpStream,
    tls: Option<&ServerTls>,
    respond: impl FnOnce(&Request) -> Response,
) {
    let received = in_time(stream, || {
        let mut socket = match tls {
            Some(tls) => Socket::secured(stream.try_clone()?, tls.accept())?,
            None => Socket::Plain(stream.try_clone()?),
        };
        Ok((read(&mut socket)?, socket))
    });
    let Ok((request, mut socket)) = received else { return };
    let is_head = request.as_ref().is_ok_and(|request| request.is_head);
    let Response { status, kind, body } =
        request.map_or_else(|status| Response::text(status, status), |request| respond(&request));
    let asks = if status == UNAUTHORIZED {
        "WWW-Authenticate: Basic realm=\"Kafka\", charset=\"UTF-8\"\r\n"
    } else {
        ""
    };
    let (length, body) = (body.len(), if is_head { "" } else { &body });
    let text = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}; charset=utf-8\r\nContent-Length: {length}\r\n{asks}{HEADERS}\r\n{body}"
    );
    let _ = in_time(stream, || socket.write_all(text.as_bytes())); // Nobody is left to tell.
}

/// Shuts the connection down if `work` takes too long. A timeout of the socket would let a peer send byte by byte.
fn in_time<T>(stream: &TcpStream, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let (working, ended) = channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            if ended.recv_timeout(PEER_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
                let _ = stream.shutdown(Shutdown::Both); // The peer may have closed it.
            }
        });
        let result = work();
        drop(working);
        result
    })
}

/// The request, or the status that refuses it.
fn read(socket: &mut impl Read) -> io::Result<Result<Request, &'static str>> {
    let (mut bytes, mut filled) = (vec![0; REQUEST_BYTES_MAX], 0);
    while filled < bytes.len() {
        filled += match socket.read(&mut bytes[filled..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => read,
        };
        if let Some(parsed) = parse(&bytes[..filled]).transpose() {
            return Ok(parsed);
        }
    }
    Ok(Err("431 Request Header Fields Too Large"))
}

/// `None` while the head is incomplete.
fn parse(bytes: &[u8]) -> Result<Option<Request>, &'static str> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    if head.parse(bytes).map_err(|_| "400 Bad Request")?.is_partial() {
        return Ok(None);
    }
    if !matches!(head.method, Some("GET" | "HEAD")) {
        return Err("405 Method Not Allowed");
    }
    let target = head.path.unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let authorization =
        head.headers.iter().find(|it| it.name.eq_ignore_ascii_case("authorization"));
    Ok(Some(Request {
        path: path.to_owned(),
        query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
        login: authorization.and_then(|header| login(header.value)),
        is_head: head.method == Some("HEAD"),
    }))
}

fn login(header: &[u8]) -> Option<(String, String)> {
    let (scheme, encoded) = str::from_utf8(header).ok()?.split_once(' ')?;
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    // NUL separates the fields of a PLAIN message.
    let is_valid = scheme.eq_ignore_ascii_case("basic") && !user.is_empty() && !text.contains('\0');
    is_valid.then(|| (user.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &str) -> Result<Request, &'static str> {
        read(&mut text.as_bytes()).unwrap()
    }

    #[test]
    fn a_request_has_its_query_and_login() {
        let text = "GET /t/group?name=a+%3Cb%3E&page=2 HTTP/1.1\r\nauthorization: Basic YW5uYTpwOnc=\r\n\r\n";
        let Request { path, query, login, .. } = request(text).unwrap();
        assert_eq!((&*path, &*query["name"], &*query["page"]), ("/t/group", "a <b>", "2"));
        assert_eq!(login, Some(("anna".to_owned(), "p:w".to_owned())));
    }

    #[test]
    fn other_requests_are_refused() {
        let long = format!("GET / HTTP/1.1\r\na: {}", "b".repeat(REQUEST_BYTES_MAX));
        for (text, status) in
            [("POST / HTTP/1.1\r\n\r\n", "405"), ("\x16\x03\x01\r\n\r\n", "400"), (&long, "431")]
        {
            assert!(request(text).err().unwrap().starts_with(status), "{status}");
        }
        assert!(read(&mut &b"GET / HTTP/1.1\r\n"[..]).is_err());
    }
}
