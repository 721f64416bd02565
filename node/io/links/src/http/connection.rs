//! Sends and receives on one connection. Each step is a task of its own, so that the caller may give up at any time.

use bytes::Bytes;
use flowstone_http::{Head, HttpError, Parser};
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{Buffer, PAGE_BYTES, deadline, give_way, local, now, spawn};
use flowstone_transport::Stream;
use std::io;
use std::pin::pin;
use std::time::Duration;

/// The kernel copies received bytes in the shard's thread. If all responses of a replay came at once, producers would wait for 32 MiB.
/// So only so many receives from one server are large at a time.
pub const LARGE_RECEIVES_MAX: usize = 2;
const LARGE_RECEIVE_BYTES: usize = 256 << 10;
const SMALL_RECEIVE_BYTES: usize = 16 << 10;
/// A large receive counts for at most this long. With very short TLS records, it may have to wait for the server.
const TURN_MAX: Duration = Duration::from_millis(2);

/// A connection. Dropping it ends what still waits on it.
pub struct Open {
    pub stream: Stream,
    /// A step fails if no byte moves for this long.
    pub silence: Duration,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.stream.shutdown();
    }
}

impl Open {
    pub async fn send(&self, parts: Vec<Bytes>) -> Result<(), HttpError> {
        let stream = self.stream.clone();
        self.step(async move { stream.send_records(parts).await.map(drop) }).await
    }

    /// Receives little beyond the head, because those bytes are copied.
    pub async fn head(&self, parser: &mut Parser) -> Result<Head, HttpError> {
        loop {
            if let Some(head) = parser.head() {
                return Ok(head.clone());
            }
            self.receive(parser, PAGE_BYTES).await?;
        }
    }

    /// Receives once, for the parser.
    pub async fn receive(&self, parser: &mut Parser, bytes_max: usize) -> Result<(), HttpError> {
        let stream = self.stream.clone();
        let receive = async move {
            let (received, buffer) = stream.recv(Buffer::with_capacity(bytes_max)).await;
            received.map(|_| buffer)
        };
        let buffer = self.step(receive).await?;
        if buffer.is_empty() {
            *parser.body() = parser.end()?.body;
            return Ok(());
        }
        parser.feed(&buffer)
    }

    /// Receives until the buffer has `bytes` in all. A large receive needs one of the `turns`, and takes only bytes that have arrived.
    pub async fn fill(
        &self,
        mut buffer: Buffer,
        bytes: usize,
        turns: &Semaphore,
    ) -> Result<Buffer, HttpError> {
        let stream = self.stream.clone();
        let turns = turns.clone();
        let receive = async move {
            while buffer.len() < bytes {
                // The last TLS record may be incomplete.
                let arrived = stream.arrived_bytes().saturating_sub(SMALL_RECEIVE_BYTES);
                let step = arrived.clamp(SMALL_RECEIVE_BYTES, LARGE_RECEIVE_BYTES);
                let upto = bytes.min(buffer.len() + step);
                let mut receiving = pin!(stream.recv_exact(buffer, upto));
                let mut in_turn = None;
                if step > SMALL_RECEIVE_BYTES {
                    let _turn = turns.acquire().await;
                    in_turn = deadline(now().after(TURN_MAX), &mut receiving).await;
                }
                let received;
                (received, buffer) = match in_turn {
                    Some(done) => done,
                    None => receiving.await,
                };
                received?;
                give_way().await;
            }
            Ok(buffer)
        };
        self.step(receive).await
    }

    async fn step<T: 'static>(
        &self,
        task: impl Future<Output = io::Result<T>> + 'static,
    ) -> Result<T, HttpError> {
        let mut task = pin!(apart(task));
        let mut left = self.silence;
        while !left.is_zero() {
            if let Some(outcome) = deadline(now().after(left), &mut task).await {
                return outcome.map_err(|error| HttpError::Lost(error.to_string()));
            }
            let traffic = self.stream.traffic();
            left = self.silence.saturating_sub(traffic.received.min(traffic.sent));
        }
        Err(HttpError::TimedOut(self.silence))
    }
}

/// Does I/O in a task of its own.
pub async fn apart<T: 'static>(task: impl Future<Output = T> + 'static) -> T {
    let (done, outcome) = local::oneshot();
    spawn(async move { drop(done.send(task.await)) });
    outcome.await.expect("a task is never cancelled")
}
