//! The HTTP server of the console and of the metrics of a mirror: one GET or HEAD for each connection.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use flowstone_tls::ServerTls;

use crate::client::Socket;

/// The size of a request's head. Browsers also send the cookies of other servers on the same host.
const REQUEST_BYTES_MAX: usize = 32 << 10;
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
    loop {
        filled += match socket.read(&mut bytes[filled..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => read,
        };
        if let Some(parsed) =
            flowstone_http::Request::parse(&bytes[..filled], bytes.len()).transpose()
        {
            return Ok(parsed.map(|head| Request {
                query: form_urlencoded::parse(head.query.as_bytes()).into_owned().collect(),
                login: login(&head.login),
                path: head.path,
                is_head: head.is_head,
            }));
        }
    }
}

fn login(bytes: &[u8]) -> Option<(String, String)> {
    let (user, password) = str::from_utf8(bytes).ok()?.split_once(':')?;
    // NUL separates the fields of a PLAIN message.
    (!user.is_empty() && !bytes.contains(&0)).then(|| (user.to_owned(), password.to_owned()))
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
