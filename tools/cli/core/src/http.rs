//! The HTTP server of the console and of the metrics of a mirror: one GET or HEAD for each connection.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::time::Duration;

use flowstone_runtime::{Buffer, Connection, block_on};
use flowstone_tls::ServerTls;
use flowstone_transport::{Stream, Turns};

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

/// The request, or the status that refuses it.
type Parsed = Result<Request, &'static str>;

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
    accepted: TcpStream,
    tls: Option<&ServerTls>,
    respond: impl FnOnce(&Request) -> Response,
) {
    let Ok((stream, request)) = block_on(receive(accepted, tls)) else { return };
    let is_head = request.as_ref().is_ok_and(|request| request.is_head);
    let Response { status, kind, body } =
        request.map_or_else(|status| Response::text(status, status), |request| respond(&request));
    let asks = if status == UNAUTHORIZED {
        "WWW-Authenticate: Basic realm=\"Kafka\", charset=\"UTF-8\"\r\n"
    } else {
        ""
    };
    let length = body.len();
    let body = if is_head { "" } else { &body };
    let text = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}; charset=utf-8\r\nContent-Length: {length}\r\n{asks}{HEADERS}\r\n{body}"
    );
    let send = async {
        // After an error, nobody is left to tell.
        if stream.send(vec![text.into()]).await.is_ok() {
            stream.close().await;
        }
    };
    block_on(stream.within(PEER_TIME_MAX, send));
}

/// Performs the TLS handshake, and reads the request.
async fn receive(accepted: TcpStream, tls: Option<&ServerTls>) -> io::Result<(Stream, Parsed)> {
    let socket = Connection::adopt(accepted)?;
    let stream = match tls {
        Some(tls) => Stream::secured(socket, tls.accept()),
        None => Stream::plain(socket),
    };
    let (request, _) = stream.within(PEER_TIME_MAX, read(&stream)).await;
    Ok((stream, request?))
}

async fn read(stream: &Stream) -> io::Result<Parsed> {
    stream.handshake(&Turns::default()).await.map_err(io::Error::other)?;
    let mut buffer = Buffer::with_capacity(REQUEST_BYTES_MAX);
    loop {
        let received;
        (received, buffer) = stream.recv_upto(buffer, REQUEST_BYTES_MAX).await;
        if received? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(parsed) = parse(&buffer) {
            return Ok(parsed);
        }
    }
}

/// `None` while the request is incomplete.
fn parse(bytes: &[u8]) -> Option<Parsed> {
    let parsed = flowstone_http::Request::parse(bytes, REQUEST_BYTES_MAX).transpose()?;
    Some(parsed.map(|head| Request {
        query: form_urlencoded::parse(head.query.as_bytes()).into_owned().collect(),
        login: login(&head.login),
        path: head.path,
        is_head: head.is_head,
    }))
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
        parse(text.as_bytes()).unwrap()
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
        assert!(parse(b"GET / HTTP/1.1\r\n").is_none());
    }
}
