//! The server's side of a connection. All HTTP ports use it: the schema registry, the metrics, a pod's probes and the console.
//!
//! The owner of a port accepts its connections, performs the TLS handshake, and limits the time of each call.

use bytes::Bytes;
use flowstone_http::{Answer, CONTINUE, HttpError, Request, RequestHead, StatusCode};
use flowstone_runtime::{Buffer, PAGE_BYTES};
use flowstone_transport::Stream;

/// The most bytes of one receive of a body.
const RECEIVE_BYTES: usize = 16 << 10;

/// Why a request was not read to its end. No further request can be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unread {
    /// The connection has ended.
    Closed,
    /// The request is invalid or too large. The answer has this status.
    Refused(StatusCode),
}

/// A connection from a client. Its requests are read and answered one after the other.
pub struct Accepted {
    stream: Stream,
    /// What has arrived and is not read yet.
    received: Vec<u8>,
    /// Whether the current request is a HEAD, whose answer has no body.
    is_head: bool,
}

impl Accepted {
    /// `received` has the bytes that the caller has taken from the stream.
    pub const fn new(stream: Stream, received: Vec<u8>) -> Self {
        Self { stream, received, is_head: false }
    }

    /// Reads the head of the next request.
    pub async fn head(&mut self, bytes_max: usize) -> Result<RequestHead, Unread> {
        self.is_head = false;
        loop {
            let parsed = RequestHead::parse(&self.received, bytes_max);
            if let Some(head) = parsed.map_err(Unread::Refused)? {
                self.received.drain(..head.bytes);
                self.is_head = head.method == "HEAD";
                return Ok(head);
            }
            let more = self.receive(PAGE_BYTES.min(bytes_max - self.received.len())).await?;
            self.received.extend_from_slice(&more);
        }
    }

    /// Reads the body of that request. After each receive, `reserve` gets the size so far, and may wait for memory.
    pub async fn body(
        &mut self,
        head: &RequestHead,
        bytes_max: usize,
        mut reserve: impl AsyncFnMut(usize),
    ) -> Result<Vec<u8>, Unread> {
        let refused = |why| match why {
            HttpError::TooLarge(_) => Unread::Refused(StatusCode::PAYLOAD_TOO_LARGE),
            _ => Unread::Refused(StatusCode::BAD_REQUEST),
        };
        let mut parser = head.body(bytes_max).map_err(Unread::Refused)?;
        parser.feed(&self.received).map_err(refused)?;
        if head.expects_continue() && !parser.is_complete() {
            self.stream.send(vec![CONTINUE.into()]).await.map_err(|_| Unread::Closed)?;
        }
        while !parser.is_complete() {
            parser.feed(&self.receive(RECEIVE_BYTES).await?).map_err(refused)?;
            reserve(parser.body().len()).await;
        }
        let body;
        (body, self.received) = parser.into_body();
        Ok(body)
    }

    /// Reads a GET or a HEAD. After anything else, it sends the refusal and ends the connection.
    pub async fn get(&mut self, bytes_max: usize) -> Option<Request> {
        let head = self.head(bytes_max).await;
        match head.and_then(|head| Request::of(&head).map_err(Unread::Refused)) {
            Ok(request) => return Some(request),
            Err(Unread::Refused(status)) => {
                self.send_last(Answer::text(status, &status.to_string())).await;
            }
            Err(Unread::Closed) => {}
        }
        None
    }

    /// Answers the current request. Returns false if the client is gone.
    pub async fn send(&self, answer: Answer, keeps_connection: bool) -> bool {
        let mut parts = vec![Bytes::from(answer.head(keeps_connection))];
        if !self.is_head && !answer.body.is_empty() {
            parts.push(answer.body.into());
        }
        self.stream.send(parts).await.is_ok()
    }

    /// Answers the current request, and ends the connection.
    pub async fn send_last(&self, answer: Answer) {
        if self.send(answer, false).await {
            self.stream.close().await;
        }
    }

    /// Drops what the client sends, until the connection ends.
    pub async fn discard_rest(&self) {
        while self.receive(RECEIVE_BYTES).await.is_ok() {}
    }

    async fn receive(&self, bytes_max: usize) -> Result<Buffer, Unread> {
        match self.stream.recv_upto(Buffer::with_capacity(bytes_max), bytes_max).await {
            (Ok(1..), buffer) => Ok(buffer),
            _ => Err(Unread::Closed),
        }
    }
}
