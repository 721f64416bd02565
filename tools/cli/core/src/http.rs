//! The HTTP ports of the command: the console, the metrics of a mirror, and the probes of a pod. A connection has one GET or HEAD.

use std::collections::BTreeMap;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

pub use flowstone_http::{Answer, StatusCode};
use flowstone_links::http::Accepted;
use flowstone_runtime::{Connection, block_on};
use flowstone_tls::ServerTls;
use flowstone_transport::{Stream, Turns};

/// The size of a request's head. Browsers also send the cookies of other servers on the same host.
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// The time for the handshake and the request, and again for the response.
const PEER_TIME_MAX: Duration = Duration::from_secs(10);
/// The pause after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// No script, no frame, and nothing from another host.
const CONTENT_POLICY: &str = "default-src 'none'; style-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// A GET or HEAD request.
#[derive(Default)]
pub struct Request {
    /// The path, without the query.
    pub path: String,
    /// The decoded query.
    pub query: BTreeMap<String, String>,
    /// The user and password of basic authentication (RFC 7617).
    pub login: Option<(String, String)>,
}

impl From<flowstone_http::Request> for Request {
    fn from(request: flowstone_http::Request) -> Self {
        Self {
            query: form_urlencoded::parse(request.query.as_bytes()).into_owned().collect(),
            login: login(&request.login),
            path: request.path,
        }
    }
}

/// Serves a port without TLS, until the process ends. Each of the `threads` serves one connection at a time.
pub fn serve(
    listener: &TcpListener,
    threads: usize,
    respond: impl Fn(&Request) -> Answer + Clone + Send + 'static,
) -> io::Result<()> {
    for _ in 0..threads {
        let listener = listener.try_clone()?;
        let respond = respond.clone();
        thread::Builder::new().spawn(move || {
            for socket in listener.incoming() {
                match socket {
                    Ok(socket) => exchange(socket, None, &respond),
                    Err(_) => thread::sleep(ACCEPT_RETRY),
                }
            }
        })?;
    }
    Ok(())
}

/// Reads one request and sends its answer. A peer that fails or is too slow gets none.
pub fn exchange(
    socket: TcpStream,
    tls: Option<&ServerTls>,
    respond: impl FnOnce(&Request) -> Answer,
) {
    let Some((stream, accepted, request)) = block_on(receive(socket, tls)) else { return };
    let answer = respond(&request)
        .with("Content-Security-Policy", CONTENT_POLICY)
        // The console's URL has its token, so the URL is never sent on.
        .with("Referrer-Policy", "no-referrer")
        .with("Cache-Control", "no-store");
    block_on(stream.within(PEER_TIME_MAX, accepted.send_last(answer)));
}

/// Performs the TLS handshake, and reads the request.
async fn receive(
    socket: TcpStream,
    tls: Option<&ServerTls>,
) -> Option<(Stream, Accepted, Request)> {
    let socket = Connection::adopt(socket).ok()?;
    let stream = match tls {
        Some(tls) => Stream::secured(socket, tls.accept()),
        None => Stream::plain(socket),
    };
    let mut accepted = Accepted::new(stream.clone(), Vec::new());
    let read = async {
        stream.handshake(&Turns::default()).await.ok()?;
        accepted.get(REQUEST_BYTES_MAX).await
    };
    let (request, _) = stream.within(PEER_TIME_MAX, read).await;
    Some((stream, accepted, request?.into()))
}

fn login(bytes: &[u8]) -> Option<(String, String)> {
    let (user, password) = str::from_utf8(bytes).ok()?.split_once(':')?;
    // NUL separates the fields of a PLAIN message.
    (!user.is_empty() && !bytes.contains(&0)).then(|| (user.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    /// The response of a server that shows the request.
    fn response(request: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let show = |Request { path, query, login }: &Request| {
            Answer::text(StatusCode::OK, &format!("{path} {query:?} {login:?}"))
        };
        serve(&listener, 1, show).unwrap();
        let mut socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn a_request_has_its_query_and_login() {
        let text = "GET /t/group?name=a+%3Cb%3E&page=2 HTTP/1.1\r\nauthorization: Basic YW5uYTpwOnc=\r\n\r\n";
        let response = response(text);
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert_eq!(body.trim(), r#"/t/group {"name": "a <b>", "page": "2"} Some(("anna", "p:w"))"#);
        assert!(head.contains(CONTENT_POLICY), "{head}");
    }

    #[test]
    fn the_answer_to_a_head_has_no_body() {
        assert!(response("HEAD / HTTP/1.1\r\n\r\n").ends_with("\r\n\r\n"));
    }

    #[test]
    fn other_requests_are_refused() {
        // The server reads all of it. Unread bytes would reset the connection.
        let long = format!("{:b<REQUEST_BYTES_MAX$}", "GET / HTTP/1.1\r\na: ");
        for (text, status) in
            [("POST / HTTP/1.1\r\n\r\n", "405"), ("\x16\x03\x01\r\n\r\n", "400"), (&long, "431")]
        {
            assert!(response(text).starts_with(&format!("HTTP/1.1 {status}")), "{status}");
        }
    }
}
