//! Streams a large object to a bucket: in parts, or with one request.
//!
//! No part is kept in memory. A part that fails is read from its source again.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_runtime::{now, spawn};
use flowstone_s3::{
    Action, Credentials, Exchange, Framing, Next, ObjectError, Outcome, Retries, list_of_parts,
    part_bytes,
};
use flowstone_types::Instant;
use tracing::warn;

use crate::bucket::Bucket;

/// A server that has not taken a trailing checksum, or an upload in parts, is tested again after this time. The cause may have
/// been an outage.
const TEST_AGAIN: Duration = Duration::from_mins(10);
/// How often a part is sent. One part that fails for good wastes all earlier ones, so it gets more attempts than other calls.
const PART_ATTEMPTS: u32 = 10;

/// What uploads have shown about a server.
#[derive(Default)]
pub struct Abilities {
    /// Whether it takes trailing checksums, and until when that counts.
    takes_trailers: Cell<(bool, Instant)>,
    /// Until then, each object is sent with one request.
    lacks_parts_until: Cell<Instant>,
}

/// A position in the source of an object.
#[derive(Clone)]
struct Cursor<P> {
    position: P,
    /// Bytes that the source has returned, and that belong to the next part.
    rest: Bytes,
}

/// One object on its way.
struct Upload<'a, P, F> {
    bucket: &'a Rc<Bucket>,
    key: &'a str,
    next: F,
    /// Behind the bytes that were sent last.
    cursor: Cursor<P>,
    has_trailers: bool,
}

impl Bucket {
    pub async fn put_stream<P: Clone, E: From<ObjectError>>(
        self: &Rc<Self>,
        key: &str,
        length: u64,
        position: P,
        next: impl AsyncFnMut(&mut P) -> Result<Bytes, E>,
    ) -> Result<(), E> {
        let has_trailers = Box::pin(self.test_trailers(key)).await?;
        let start = Cursor { position, rest: Bytes::new() };
        let mut upload = Upload { bucket: self, key, next, cursor: start.clone(), has_trailers };
        let mut refusal = None;
        if length > self.limits.part_bytes && now() >= self.abilities.lacks_parts_until.get() {
            let Err(why) = Box::pin(upload.in_parts(length)).await? else { return Ok(()) };
            refusal = Some(why);
            upload.cursor = start;
        }
        let action = if has_trailers { Action::Framed(length) } else { Action::Stream };
        Box::pin(upload.send(action, 1, length)).await??;
        assert!(upload.cursor.rest.is_empty(), "the pieces have the announced length");
        if let Some(why) = refusal
            && self.abilities.lacks_parts_until.replace(now().after(TEST_AGAIN))
                == Instant::default()
        {
            warn!(
                "the store takes no uploads in parts, so each object is sent with one request: {why}"
            );
        }
        Ok(())
    }

    /// Whether the server takes a trailing checksum. Older servers refuse it with all kinds of errors, or store the framing as
    /// a part of the object. So a temporary object beside `key` is written and read.
    async fn test_trailers(&self, key: &str) -> Result<bool, ObjectError> {
        let (takes, until) = self.abilities.takes_trailers.get();
        if now() < until {
            return Ok(takes);
        }
        let key = format!("{key}.test.tmp");
        let content = Bytes::from_static(b"test");
        // A failure of all writes says nothing about checksums.
        self.put(&key, Bytes::from_static(b"-"), true).await?;
        let length = content.len() as u64;
        let body = Framing::new(length).frame(content.clone()).concat();
        let written = self.try_framed(&key, length, body.into()).await;
        let read = self.perform(&key, Action::Get(None), Bytes::new()).await;
        drop(self.perform(&key, Action::Delete, Bytes::new()).await);
        let written = written?;
        let takes = read? == Outcome::Object(content);
        if !takes && until == Instant::default() {
            let why = written
                .map_or_else(|why| why.to_string(), |_| "it has stored other bytes".to_owned());
            warn!(
                target: "flowstone_objects::bucket",
                "{} does not take trailing checksums, so only HTTPS protects uploads from damage in transit: {why}",
                self.host()
            );
        }
        let until = if takes { Instant::NEVER } else { now().after(TEST_AGAIN) };
        self.abilities.takes_trailers.set((takes, until));
        Ok(takes)
    }
}

impl<P: Clone, E: From<ObjectError>, F: AsyncFnMut(&mut P) -> Result<Bytes, E>> Upload<'_, P, F> {
    /// The inner error says why the server may take only a single request.
    async fn in_parts(&mut self, length: u64) -> Result<Result<(), ObjectError>, E> {
        let begin = Action::BeginUpload { has_checksums: self.has_trailers };
        let id = match self.bucket.perform(self.key, begin, Bytes::new()).await {
            Ok(Outcome::Upload(id)) => id,
            Ok(_) => unreachable!("an upload begins with its id"),
            // A proxy that knows no POST may fail in any way.
            Err(why) => return Ok(Err(why)),
        };
        let ended = self.send_parts(&id, length).await;
        if !matches!(ended, Ok(Ok(()))) {
            // The server would keep the parts, and no listing shows them. The caller does not wait for a store that hangs.
            let bucket = Rc::clone(self.bucket);
            let key = self.key.to_owned();
            spawn(async move {
                drop(bucket.perform(&key, Action::AbortUpload(&id), Bytes::new()).await);
            });
        }
        match ended? {
            Err(why) if !matches!(why, ObjectError::Refused(_)) => Err(why.into()),
            ended => Ok(ended),
        }
    }

    /// The outer error is the source's, and the inner one is the server's.
    async fn send_parts(
        &mut self,
        upload: &str,
        length: u64,
    ) -> Result<Result<(), ObjectError>, E> {
        let size = part_bytes(length, self.bucket.limits.part_bytes);
        let mut parts = Vec::new();
        for (at, number) in (0..length).step_by(size as usize).zip(1..) {
            let bytes = size.min(length - at);
            let framed = self.has_trailers.then_some(bytes);
            let action = Action::Part { upload, number, framed };
            match self.send(action, PART_ATTEMPTS, bytes).await? {
                Ok((Outcome::Part(etag), checksum)) => parts.push((etag, checksum)),
                Ok(_) => unreachable!("a part ends with its ETag"),
                Err(why) => return Ok(Err(why)),
            }
        }
        assert!(self.cursor.rest.is_empty(), "the pieces have the announced length");
        Ok(self.bucket.complete(self.key, upload, list_of_parts(&parts).into(), length).await)
    }

    /// Sends the next `length` bytes, and also returns their checksum. The outer error is the source's, and the inner one is the
    /// server's.
    async fn send(
        &mut self,
        action: Action<'_>,
        attempts: u32,
        length: u64,
    ) -> Result<Result<(Outcome, Option<String>), ObjectError>, E> {
        let bucket = self.bucket;
        let start = self.cursor.clone();
        let mut framing = None;
        let retries = Retries { attempts, ..bucket.limits.retries };
        let mut exchange = bucket.exchange(self.key, action, retries);
        let attempt = async |exchange: &mut Exchange<'_>, credentials: &Credentials| {
            self.cursor = start.clone();
            framing = self.has_trailers.then(|| Framing::new(length));
            self.attempt(exchange, credentials, length, framing.as_mut()).await
        };
        let outcome = bucket.repeat(&mut exchange, attempt).await?;
        Ok(outcome.map(|outcome| (outcome, framing.as_ref().map(Framing::checksum))))
    }

    async fn attempt(
        &mut self,
        exchange: &mut Exchange<'_>,
        credentials: &Credentials,
        length: u64,
        mut framing: Option<&mut Framing>,
    ) -> Result<Next, E> {
        let bucket = self.bucket;
        let cursor = &mut self.cursor;
        let body_bytes = framing.as_ref().map_or(length, |framing| framing.body_bytes());
        let mut begun = bucket.begin(exchange, credentials, body_bytes).await;
        let mut left = length;
        while left > 0
            && let Ok(call) = &mut begun
        {
            if cursor.rest.is_empty() {
                cursor.rest = (self.next)(&mut cursor.position).await?;
            }
            let piece = cursor.rest.split_to(left.min(cursor.rest.len() as u64) as usize);
            left -= piece.len() as u64;
            let parts = match &mut framing {
                Some(framing) => framing.frame(piece),
                None => vec![piece],
            };
            match bucket.in_time(call.send(parts)).await {
                Some(true) => {}
                Some(false) => break,
                None => return Ok(Next::End(Err(bucket.late(exchange)))),
            }
        }
        Ok(bucket.await_stored(exchange, credentials, begun, length).await)
    }
}
