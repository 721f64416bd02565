//! Reads an HTTP response as its bytes arrive (RFC 9112), such as that of an OAuth token endpoint. `httparse` reads the
//! head and the sizes of chunks.

use httparse::Status;
use std::mem;
use std::time::Duration;

/// The most bytes of a head, of the line before a chunk, and of a trailer line.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The most headers of a response.
const HEADERS_MAX: usize = 128;

/// A response, with any status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body, without the framing of chunks.
    pub body: Vec<u8>,
}

/// The status and the headers of a response.
#[derive(Clone, Default)]
pub struct Head {
    /// The status code.
    pub status: u16,
    /// The name and the value of each header.
    pub headers: Vec<(String, String)>,
}

impl Head {
    /// The value of a header.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(it, _)| it.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
    }
}

/// Why a call got no response.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HttpError {
    /// The host is unknown, nobody listens, or the TLS handshake failed.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The connection ended before the response was complete.
    #[error("the connection was lost: {0}")]
    Lost(String),
    /// The call took longer than its limit.
    #[error("no answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The body is longer than its limit.
    #[error("the response has more than {0} bytes")]
    TooLarge(usize),
    /// The response is not HTTP/1.1.
    #[error("the response is not valid HTTP: {0}")]
    Malformed(String),
    /// The value of a request header has a control character.
    #[error("the header {0} has a line end or another control character")]
    Header(String),
}

/// Reads one response, or the body of a request.
pub struct Parser {
    body_bytes_max: usize,
    /// What has arrived and is not read yet.
    unread: Vec<u8>,
    next: Next,
    head: Head,
    body: Vec<u8>,
    has_begun: bool,
    closes: bool,
}

/// What is expected next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Head,
    /// So many bytes of the body.
    Body(usize),
    /// The body, until the connection ends.
    BodyToEnd,
    ChunkSize,
    /// So many bytes of a chunk, and its line end.
    Chunk(usize),
    Trailer,
    Nothing,
}

impl Parser {
    /// A parser that refuses a longer body.
    pub fn new(body_bytes_max: usize) -> Self {
        Self {
            body_bytes_max,
            unread: Vec::new(),
            next: Next::Head,
            head: Head::default(),
            body: Vec::new(),
            has_begun: false,
            closes: false,
        }
    }

    /// A parser of a body with this length, or with chunks if there is none.
    pub(crate) fn of_body(length: Option<usize>, body_bytes_max: usize) -> Self {
        Self { next: length.map_or(Next::ChunkSize, Next::Body), ..Self::new(body_bytes_max) }
    }

    /// The body, and the bytes that have arrived after it.
    pub fn into_body(self) -> (Vec<u8>, Vec<u8>) {
        (self.body, self.unread)
    }

    /// Whether any byte has arrived.
    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Whether another request may follow the complete response.
    pub fn may_keep_connection(&self) -> bool {
        self.next == Next::Nothing && !self.closes && self.unread.is_empty()
    }

    /// Takes bytes that have arrived. Returns the response once it is complete.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<Response>, HttpError> {
        self.feed(bytes)?;
        Ok(self.is_complete().then(|| self.response()))
    }

    /// Takes bytes that have arrived, for a caller that reads the head and the body as they come.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), HttpError> {
        self.has_begun = true;
        let mut unread = mem::take(&mut self.unread);
        unread.extend_from_slice(bytes);
        let mut read = 0;
        while let Some(step) = self.step(&unread[read..])? {
            read += step;
        }
        unread.drain(..read);
        self.unread = unread;
        if self.unread.len() > HEAD_BYTES_MAX {
            return Err(malformed(format!("its head has more than {HEAD_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    /// Whether the whole response has arrived.
    pub fn is_complete(&self) -> bool {
        self.next == Next::Nothing
    }

    /// The head, once it has arrived.
    pub fn head(&self) -> Option<&Head> {
        (self.next != Next::Head).then_some(&self.head)
    }

    /// The body so far. The caller may remove bytes.
    pub fn body(&mut self) -> &mut Vec<u8> {
        &mut self.body
    }

    /// How many bytes of a body with a `Content-Length` are still to come. The caller may receive them elsewhere.
    pub fn bytes_left(&self) -> usize {
        if let Next::Body(left) = self.next { left } else { 0 }
    }

    /// So many of [`Self::bytes_left`] were received elsewhere.
    pub fn pass_over(&mut self, bytes: usize) {
        let left = self.bytes_left().checked_sub(bytes).expect("so many are left");
        self.next = if left == 0 { Next::Nothing } else { Next::Body(left) };
    }

    /// The connection has ended.
    pub fn end(&mut self) -> Result<Response, HttpError> {
        if self.next == Next::BodyToEnd {
            self.next = Next::Nothing;
            self.closes = true;
            return Ok(self.response());
        }
        Err(HttpError::Lost("the server closed it before the end of its response".to_owned()))
    }

    fn response(&mut self) -> Response {
        Response { status: self.head.status, body: mem::take(&mut self.body) }
    }

    /// Reads one part. Returns its length, or `None` if it needs more bytes.
    fn step(&mut self, bytes: &[u8]) -> Result<Option<usize>, HttpError> {
        let (read, next) = match self.next {
            Next::Body(0) => (0, Next::Nothing),
            Next::Nothing => return Ok(None),
            _ if bytes.is_empty() => return Ok(None),
            Next::Head => return self.read_head(bytes),
            Next::Body(left) => {
                let read = self.append(bytes, left)?;
                (read, Next::Body(left - read))
            }
            Next::BodyToEnd => (self.append(bytes, usize::MAX)?, Next::BodyToEnd),
            Next::ChunkSize => match httparse::parse_chunk_size(bytes).map_err(malformed)? {
                Status::Partial => return Ok(None),
                Status::Complete((read, 0)) => (read, Next::Trailer),
                Status::Complete((read, size)) => (read, Next::Chunk(self.fitting(size)?)),
            },
            Next::Chunk(0) => match bytes {
                [b'\r'] => return Ok(None),
                [b'\r', b'\n', ..] => (2, Next::ChunkSize),
                _ => return Err(malformed("a chunk is longer than its size")),
            },
            Next::Chunk(left) => {
                let read = self.append(bytes, left)?;
                (read, Next::Chunk(left - read))
            }
            Next::Trailer => match bytes.iter().position(|byte| *byte == b'\n') {
                None => return Ok(None),
                Some(end) if bytes[..end].trim_ascii().is_empty() => (end + 1, Next::Nothing),
                Some(end) => (end + 1, Next::Trailer),
            },
        };
        self.next = next;
        Ok(Some(read))
    }

    fn read_head(&mut self, bytes: &[u8]) -> Result<Option<usize>, HttpError> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let Status::Complete(read) = head.parse(bytes).map_err(malformed)? else { return Ok(None) };
        let headers = head
            .headers
            .iter()
            .map(|it| (it.name.to_owned(), String::from_utf8_lossy(it.value).into_owned()));
        self.head = Head { status: head.code.unwrap_or_default(), headers: headers.collect() };
        let value = |name: &str| self.head.value(name).map(str::to_ascii_lowercase);
        self.closes =
            head.version == Some(0) || value("connection").is_some_and(|it| it.contains("close"));
        self.next = match (self.head.status, value("transfer-encoding"), value("content-length")) {
            (100..200, ..) => Next::Head,
            (204 | 304, ..) => Next::Nothing,
            (_, Some(coding), _) if coding == "chunked" => Next::ChunkSize,
            (_, Some(_), _) => return Err(malformed("its Transfer-Encoding is not chunked")),
            (_, None, Some(length)) => {
                let length = length.parse().map_err(|_| malformed("a bad Content-Length"))?;
                Next::Body(self.fitting(length)?)
            }
            (_, None, None) => Next::BodyToEnd,
        };
        Ok(Some(read))
    }

    /// Refuses so many more bytes if the body has no room for them.
    fn fitting(&self, more: u64) -> Result<usize, HttpError> {
        let room = self.body_bytes_max - self.body.len();
        let more = usize::try_from(more).ok().filter(|more| *more <= room);
        more.ok_or(HttpError::TooLarge(self.body_bytes_max))
    }

    fn append(&mut self, bytes: &[u8], most: usize) -> Result<usize, HttpError> {
        let read = self.fitting(bytes.len().min(most) as u64)?;
        self.body.extend_from_slice(&bytes[..read]);
        Ok(read)
    }
}

fn malformed(why: impl std::fmt::Display) -> HttpError {
    HttpError::Malformed(why.to_string())
}
