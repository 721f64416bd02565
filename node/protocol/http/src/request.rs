//! Reads the head of an HTTP/1.1 request (RFC 9112), for the metrics of a node, the metrics of a mirror, and the console.
//!
//! These servers only show things, so they serve GET and HEAD, and read no body.

use base64::prelude::{BASE64_STANDARD, Engine};

/// Maximum number of header lines.
const HEADERS_MAX: usize = 64;
const TOO_LARGE: &str = "431 Request Header Fields Too Large";

/// A GET or HEAD request.
pub struct Request {
    /// Whether the response must not have a body.
    pub is_head: bool,
    /// The path, without the query.
    pub path: String,
    /// The query, not decoded.
    pub query: String,
    /// `user:password` of basic authentication (RFC 7617). Empty if there is none.
    pub login: Vec<u8>,
}

impl Request {
    /// Reads the bytes that have arrived. Returns `None` while the head is incomplete and shorter than `bytes_max`. An error
    /// is the status that refuses the request.
    pub fn parse(bytes: &[u8], bytes_max: usize) -> Result<Option<Self>, &'static str> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut headers);
        match head.parse(bytes) {
            Ok(httparse::Status::Complete(_)) => {}
            Ok(httparse::Status::Partial) if bytes.len() < bytes_max => return Ok(None),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                return Err(TOO_LARGE);
            }
            Err(_) => return Err("400 Bad Request"),
        }
        if !matches!(head.method, Some("GET" | "HEAD")) {
            return Err("405 Method Not Allowed");
        }
        let target = head.path.unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Ok(Some(Self {
            is_head: head.method == Some("HEAD"),
            path: path.to_owned(),
            query: query.to_owned(),
            login: head.headers.iter().find_map(basic_login).unwrap_or_default(),
        }))
    }
}

/// The `user:password` in a header, if it is the one for that.
fn basic_login(header: &httparse::Header<'_>) -> Option<Vec<u8>> {
    let (scheme, encoded) = str::from_utf8(header.value).ok()?.split_once(' ')?;
    let is_it =
        header.name.eq_ignore_ascii_case("authorization") && scheme.eq_ignore_ascii_case("basic");
    is_it.then(|| BASE64_STANDARD.decode(encoded.trim()).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_read_as_far_as_we_need_them() {
        let path =
            |text: &str| Request::parse(text.as_bytes(), 1000).map(|it| it.map(|it| it.path));
        assert_eq!(path("GET /metrics HTTP/1.1\r\n"), Ok(None));
        assert_eq!(
            path("GET /metrics?a=b HTTP/1.1\r\nHost: x\r\n\r\n"),
            Ok(Some("/metrics".into()))
        );
        assert_eq!(path("\x16\x03\x01\x02\r\n\r\n"), Err("400 Bad Request"));
        assert_eq!(path("POST / HTTP/1.1\r\n\r\n"), Err("405 Method Not Allowed"));
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(HEADERS_MAX + 1));
        assert_eq!(path(&many), Err(TOO_LARGE));
        assert_eq!(path(&format!("GET /{}", "a".repeat(995))), Err(TOO_LARGE));
    }
}
