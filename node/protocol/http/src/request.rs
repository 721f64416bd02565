//! Reads an HTTP/1.1 request (RFC 9112).
//!
//! [`RequestHead`] is any request, and gives a parser for its body. [`Request`] is for the servers that only show things: the
//! metrics, the probes of a pod, and the console. They serve GET and HEAD, and read no body.

use crate::response::Parser;
use base64::prelude::{BASE64_STANDARD, Engine};
use http::StatusCode;

/// Maximum number of header lines.
const HEADERS_MAX: usize = 64;

/// The request line and the headers of a request.
pub struct RequestHead {
    /// The method.
    pub method: String,
    /// The path with its query, not decoded.
    pub target: String,
    /// How many bytes the head has.
    pub bytes: usize,
    is_version_1_0: bool,
    headers: Vec<(String, String)>,
}

impl RequestHead {
    /// Reads the bytes that have arrived. Returns `None` while the head is incomplete and shorter than `bytes_max`. An error
    /// is the status that refuses the request.
    pub fn parse(bytes: &[u8], bytes_max: usize) -> Result<Option<Self>, StatusCode> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut headers);
        let bytes = match head.parse(bytes) {
            Ok(httparse::Status::Complete(bytes)) => bytes,
            Ok(httparse::Status::Partial) if bytes.len() < bytes_max => return Ok(None),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                return Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
            }
            Err(_) => return Err(StatusCode::BAD_REQUEST),
        };
        let header = |it: &httparse::Header<'_>| {
            (it.name.to_owned(), String::from_utf8_lossy(it.value).into_owned())
        };
        Ok(Some(Self {
            method: head.method.unwrap_or_default().to_owned(),
            target: head.path.unwrap_or_default().to_owned(),
            bytes,
            is_version_1_0: head.version == Some(0),
            headers: head.headers.iter().map(header).collect(),
        }))
    }

    /// The value of the first header with this name.
    pub fn value<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.values(name).next()
    }

    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let named = self.headers.iter().filter(move |(it, _)| it.eq_ignore_ascii_case(name));
        named.map(|(_, value)| value.trim())
    }

    fn lists(&self, name: &str, word: &str) -> bool {
        let mut words = self.values(name).flat_map(|value| value.split(','));
        words.any(|it| it.trim().eq_ignore_ascii_case(word))
    }

    /// Whether the client wants to send further requests on its connection.
    pub fn keeps_connection(&self) -> bool {
        let is_default = !self.is_version_1_0 && !self.lists("connection", "close");
        is_default || (self.is_version_1_0 && self.lists("connection", "keep-alive"))
    }

    /// Whether the client waits for `100 Continue` before it sends the body.
    pub fn expects_continue(&self) -> bool {
        !self.is_version_1_0 && self.lists("expect", "100-continue")
    }

    /// The credentials in the header `Authorization`, if it has this scheme.
    pub fn credentials(&self, scheme: &str) -> Option<&str> {
        let (named, credentials) = self.value("authorization")?.split_once(' ')?;
        named.eq_ignore_ascii_case(scheme).then(|| credentials.trim())
    }

    /// `user:password` of basic authentication (RFC 7617).
    pub fn basic_login(&self) -> Option<Vec<u8>> {
        BASE64_STANDARD.decode(self.credentials("basic")?).ok()
    }

    /// A parser for the body, which may be empty. An error is the status that refuses the request. Two lengths are refused,
    /// because a proxy may have used the other one.
    pub fn body(&self, bytes_max: usize) -> Result<Parser, StatusCode> {
        let mut codings = self.values("transfer-encoding");
        let mut lengths = self.values("content-length");
        let length = match (codings.next(), lengths.next(), codings.next().or(lengths.next())) {
            (None, None, _) => Some(0),
            (Some(coding), None, None) if coding.eq_ignore_ascii_case("chunked") => None,
            (None, Some(text), None) if text.starts_with(|it: char| it.is_ascii_digit()) => {
                Some(text.parse().map_err(|_| StatusCode::BAD_REQUEST)?)
            }
            _ => return Err(StatusCode::BAD_REQUEST),
        };
        if length.is_some_and(|length| length > bytes_max) {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        Ok(Parser::of_body(length, bytes_max))
    }
}

/// A GET or HEAD request.
pub struct Request {
    /// The path, without the query.
    pub path: String,
    /// The query, not decoded.
    pub query: String,
    /// `user:password` of basic authentication (RFC 7617). Empty if there is none.
    pub login: Vec<u8>,
}

impl Request {
    /// Refuses other methods.
    pub fn of(head: &RequestHead) -> Result<Self, StatusCode> {
        if !matches!(&*head.method, "GET" | "HEAD") {
            return Err(StatusCode::METHOD_NOT_ALLOWED);
        }
        let (path, query) = head.target.split_once('?').unwrap_or((&head.target, ""));
        Ok(Self {
            path: path.to_owned(),
            query: query.to_owned(),
            login: head.basic_login().unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_read_as_far_as_we_need_them() {
        let path = |text: &str| {
            let head = RequestHead::parse(text.as_bytes(), 1000)?;
            head.map(|head| Ok(Request::of(&head)?.path)).transpose()
        };
        assert_eq!(path("GET /metrics HTTP/1.1\r\n"), Ok(None));
        assert_eq!(
            path("GET /metrics?a=b HTTP/1.1\r\nHost: x\r\n\r\n"),
            Ok(Some("/metrics".into()))
        );
        assert_eq!(path("\x16\x03\x01\x02\r\n\r\n"), Err(StatusCode::BAD_REQUEST));
        assert_eq!(path("POST / HTTP/1.1\r\n\r\n"), Err(StatusCode::METHOD_NOT_ALLOWED));
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(HEADERS_MAX + 1));
        assert_eq!(path(&many), Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE));
        assert_eq!(
            path(&format!("GET /{}", "a".repeat(995))),
            Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)
        );
    }

    fn head(lines: &str) -> RequestHead {
        let text = format!("POST /subjects HTTP/{lines}\r\n\r\n");
        RequestHead::parse(text.as_bytes(), 1000).unwrap().unwrap()
    }

    #[test]
    fn a_body_ends_where_its_head_says() {
        let read = |lines: &str, bytes: &str| {
            let mut parser = head(lines).body(5)?;
            parser.feed(bytes.as_bytes()).map_err(|_| BAD_CHUNKS)?;
            assert!(parser.is_complete());
            let (body, rest) = parser.into_body();
            Ok::<_, StatusCode>(format!("{}|{}", body.escape_ascii(), rest.escape_ascii()))
        };
        const BAD_CHUNKS: StatusCode = StatusCode::UNPROCESSABLE_ENTITY;
        const CHUNKED: &str = "1.1\r\nTransfer-Encoding: Chunked";
        assert_eq!(read("1.1", "GET").unwrap(), "|GET");
        assert_eq!(read("1.1\r\nContent-Length: 2", "{}GET").unwrap(), "{}|GET");
        assert_eq!(read(CHUNKED, "1\r\n{\r\n1;a\r\n}\r\n0\r\nb: c\r\n\r\nGET").unwrap(), "{}|GET");
        assert_eq!(read(CHUNKED, "3\r\nabc\r\n3\r\n"), Err(BAD_CHUNKS));
        assert_eq!(read("1.1\r\nContent-Length: 6", ""), Err(StatusCode::PAYLOAD_TOO_LARGE));
        for lines in [
            "Content-Length: +2",
            "Content-Length: 1\r\nContent-Length: 2",
            "Content-Length: 1\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: gzip",
        ] {
            assert_eq!(
                read(&format!("1.1\r\n{lines}"), ""),
                Err(StatusCode::BAD_REQUEST),
                "{lines}"
            );
        }
    }

    #[test]
    fn only_http_1_1_keeps_its_connection_by_default() {
        let lines = ["1.1", "1.1\r\nConnection: TE, Close", "1.0", "1.0\r\nConnection: Keep-Alive"];
        assert_eq!(lines.map(|it| head(it).keeps_connection()), [true, false, false, true]);
    }
}
