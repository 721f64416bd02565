//! Sends the requests that `flowstone_s3` makes.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_links::http::{Call, Head, HttpError, Request, Server};
use flowstone_runtime::{deadline, now, offload, random_u64, sleep, wall_clock};
use flowstone_s3::{
    Action, Credentials, Exchange, Framing, Learned, Next, ObjectError, Outcome, Retries, Signed,
    Wanted,
};
use flowstone_types::Instant;
use tracing::warn;

use crate::credentials::Renewed;
use crate::location::{BucketAccess, Limits};

/// The most connections that are kept for later calls.
const IDLE_MAX: usize = 64;
/// The longest listing or error: 1,000 keys of 1,024 bytes, escaped.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;
/// A longer body is hashed beside the shard.
const HASHED_HERE_BYTES_MAX: usize = 32 << 10;
/// A server that has not taken a trailing checksum is tested again after this time. The cause may have been an outage.
const TEST_AGAIN: Duration = Duration::from_mins(10);

pub struct Bucket {
    access: Arc<BucketAccess>,
    limits: Limits,
    server: Server,
    credentials: Rc<Renewed>,
    pub learned: Learned,
    /// Whether the server takes trailing checksums, and until when that counts.
    takes_trailers: Cell<(bool, Instant)>,
}

impl Bucket {
    pub fn new(access: Arc<BucketAccess>, limits: Limits) -> Self {
        let server = Server::new(
            access.url.clone(),
            access.tls.clone(),
            access.proxy.clone(),
            limits.silence,
            IDLE_MAX,
        );
        let credentials = Renewed::new(access.credentials.clone());
        Self {
            access,
            limits,
            server,
            credentials,
            learned: Learned::default(),
            takes_trailers: Cell::default(),
        }
    }

    /// Returns whether the object was written.
    pub async fn put(&self, key: &str, body: Bytes, replaces: bool) -> Result<bool, ObjectError> {
        let hashed = body.clone();
        let hash = move || flowstone_tls::sha256(&hashed);
        let sha256 = if body.len() > HASHED_HERE_BYTES_MAX { offload(hash).await } else { hash() };
        let action = if replaces { Action::Put(sha256) } else { Action::Create(sha256) };
        Ok(self.perform(key, action, body).await? == Outcome::Done)
    }

    pub async fn perform(
        &self,
        key: &str,
        action: Action<'_>,
        body: Bytes,
    ) -> Result<Outcome, ObjectError> {
        let mut exchange = self.exchange(key, action, self.limits.retries);
        let attempts = async {
            loop {
                let next = match self.credentials.current().await {
                    Ok(credentials) => self.attempt(&mut exchange, &credentials, &body).await,
                    Err(why) => exchange.lost(&why),
                };
                match next {
                    Next::End(outcome) => return outcome,
                    Next::Request(pause) => {
                        sleep(pause * u32::from(random_u64() as u8) / 255).await;
                    }
                    Next::Renew(_) => {}
                }
            }
        };
        let outcome = self.in_time(Box::pin(attempts)).await;
        outcome.ok_or_else(|| self.late(&exchange))?
    }

    pub async fn put_stream<E: From<ObjectError>>(
        &self,
        key: &str,
        length: u64,
        mut next: impl AsyncFnMut() -> Result<Bytes, E>,
    ) -> Result<(), E> {
        let mut framing = Box::pin(self.test_trailers(key)).await?.then(|| Framing::new(length));
        let (action, body_bytes) = match &framing {
            Some(framing) => (Action::Framed(length), framing.body_bytes()),
            None => (Action::Stream, length),
        };
        let mut exchange =
            self.exchange(key, action, Retries { attempts: 1, ..self.limits.retries });
        let credentials = self.credentials.current().await;
        let credentials =
            credentials.map_err(|why| ObjectError::Unavailable(exchange.describe(&why)))?;
        let Signed { method, target, headers } = exchange.request(&credentials, wall_clock());
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        let mut begun = self
            .server
            .begin(&Request { method, target: &target, headers: &headers }, body_bytes)
            .await;
        let mut left = length;
        while left > 0
            && let Ok(call) = &mut begun
        {
            let piece = next().await?;
            left =
                left.checked_sub(piece.len() as u64).expect("the pieces have the announced length");
            let parts = match &mut framing {
                Some(framing) => framing.frame(piece),
                None => vec![piece],
            };
            if !self.in_time(call.send(parts)).await.ok_or_else(|| self.late(&exchange))? {
                break;
            }
        }
        let end = async {
            let response = match begun {
                Ok(mut call) => call.head().await.map(|head| (head, call)),
                Err(why) => Err(why),
            };
            self.take(&mut exchange, &credentials, response).await
        };
        let end = self.in_time(end).await;
        match end.ok_or_else(|| self.late(&exchange))? {
            Next::End(Ok(_)) => Ok(()),
            Next::End(Err(error)) | Next::Renew(error) => Err(error.into()),
            Next::Request(_) => unreachable!("a stream has one request"),
        }
    }

    /// Whether the server takes a trailing checksum. Older servers refuse it with all kinds of errors, or store the framing as
    /// a part of the object. So a temporary object beside `key` is written and read.
    async fn test_trailers(&self, key: &str) -> Result<bool, ObjectError> {
        let (takes, until) = self.takes_trailers.get();
        if now() < until {
            return Ok(takes);
        }
        let (key, content) = (format!("{key}.test.tmp"), Bytes::from_static(b"test"));
        // A failure of all writes says nothing about checksums.
        self.put(&key, Bytes::from_static(b"-"), true).await?;
        let length = content.len() as u64;
        let body = Framing::new(length).frame(content.clone()).concat();
        let written = self.perform(&key, Action::Framed(length), body.into()).await;
        let read = self.perform(&key, Action::Get(None), Bytes::new()).await;
        drop(self.perform(&key, Action::Delete, Bytes::new()).await);
        let takes = read? == Outcome::Object(content);
        if !takes && until == Instant::default() {
            let why = written
                .map_or_else(|why| why.to_string(), |_| "it has stored other bytes".to_owned());
            warn!(
                "{} does not take trailing checksums, so only HTTPS protects uploads from damage in transit: {why}",
                self.access.bucket.host
            );
        }
        self.takes_trailers
            .set((takes, if takes { Instant::NEVER } else { now().after(TEST_AGAIN) }));
        Ok(takes)
    }

    fn exchange<'a>(&'a self, key: &'a str, action: Action<'a>, retries: Retries) -> Exchange<'a> {
        Exchange::new(&self.access.bucket, &self.learned, retries, key, action)
    }

    async fn attempt(
        &self,
        exchange: &mut Exchange<'_>,
        credentials: &Credentials,
        body: &Bytes,
    ) -> Next {
        let Signed { method, target, headers } = exchange.request(credentials, wall_clock());
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        let request = Request { method, target: &target, headers: &headers };
        let response = self.server.send(&request, (method == "PUT").then(|| body.clone())).await;
        self.take(exchange, credentials, response).await
    }

    /// Reads the body of a response. [`Next::Renew`] means that the credentials have been renewed.
    async fn take(
        &self,
        exchange: &mut Exchange<'_>,
        credentials: &Credentials,
        response: Result<(Head, Call<'_>), HttpError>,
    ) -> Next {
        let (head, call) = match response {
            Ok(response) => response,
            Err(why) => return self.lost(exchange, &why),
        };
        let body = match exchange.wanted(&head) {
            Wanted::Object => match call.body(self.limits.object_bytes).await {
                Err(why @ HttpError::TooLarge(_)) => {
                    return Next::End(Err(ObjectError::Damaged(
                        exchange.describe(&why.to_string()),
                    )));
                }
                body => body.map(Bytes::from),
            },
            Wanted::Document => call.body(DOCUMENT_BYTES_MAX).await.map(Bytes::from),
            Wanted::Part(range) => call.part(range).await,
            Wanted::Nothing => Ok(Bytes::new()),
        };
        let (Learned { ignores_ranges, skew_ms, .. }, host) =
            (&self.learned, &self.access.bucket.host);
        let before = (ignores_ranges.get(), skew_ms.get());
        let next = match body {
            Ok(body) => exchange.take(&head, body, wall_clock()),
            Err(why) => self.lost(exchange, &why),
        };
        if ignores_ranges.get() != before.0 {
            warn!(
                "{host} ignores the Range header, so reads are slow. Check the proxies and load balancers before it"
            );
        }
        if skew_ms.get() != before.1 {
            warn!(
                "the clock of {host} differs from this host's by {} s. Requests are signed with its time",
                skew_ms.get() / 1000
            );
        }
        if let Next::Renew(error) = &next
            && !self.credentials.replace(credentials).await
        {
            return Next::End(Err(error.clone()));
        }
        next
    }

    fn lost(&self, exchange: &mut Exchange<'_>, why: &HttpError) -> Next {
        if let HttpError::TimedOut(_) = why {
            self.server.give_up();
            return exchange.lost(&format!("no answer in time ({})", self.limits.silence_name));
        }
        exchange.lost(&why.to_string())
    }

    async fn in_time<T>(&self, task: impl Future<Output = T>) -> Option<T> {
        deadline(now().after(self.limits.call), task).await
    }

    fn late(&self, exchange: &Exchange<'_>) -> ObjectError {
        self.server.give_up();
        ObjectError::Unavailable(
            exchange.describe(&HttpError::TimedOut(self.limits.call).to_string()),
        )
    }
}
