//! The response of one of our servers.

use http::StatusCode;

/// The interim response to `Expect: 100-continue`.
pub const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";

/// A response to send.
pub struct Answer {
    /// Its status.
    pub status: StatusCode,
    /// Its body.
    pub body: Vec<u8>,
    /// They are constants, so no input can add a line to the head.
    headers: Vec<(&'static str, &'static str)>,
}

impl Answer {
    /// A body of this media type.
    pub fn new(status: StatusCode, content_type: &'static str, body: impl Into<Vec<u8>>) -> Self {
        let headers = vec![("Content-Type", content_type), ("X-Content-Type-Options", "nosniff")];
        Self { status, body: body.into(), headers }
    }

    /// One line of plain text.
    pub fn text(status: StatusCode, line: &str) -> Self {
        Self::new(status, "text/plain; charset=utf-8", format!("{line}\n"))
    }

    /// Adds a header.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.push((name, value));
        self
    }

    /// The status line and the headers.
    pub fn head(&self, keeps_connection: bool) -> String {
        let length = self.body.len().to_string();
        let connection = if keeps_connection { "keep-alive" } else { "close" };
        let framing = [("Content-Length", &*length), ("Connection", connection)];
        let mut head = format!("HTTP/1.1 {}\r\n", self.status);
        for (name, value) in self.headers.iter().copied().chain(framing) {
            head.extend([name, ": ", value, "\r\n"]);
        }
        head + "\r\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_head_has_the_length_and_the_added_headers() {
        assert_eq!(
            Answer::text(StatusCode::NOT_FOUND, "no").with("A", "b").head(false),
            "HTTP/1.1 404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\n\
             A: b\r\nContent-Length: 3\r\nConnection: close\r\n\r\n"
        );
    }
}
