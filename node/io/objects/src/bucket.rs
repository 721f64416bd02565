//! Sends the requests that `flowstone_s3` makes.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_links::http::{Call, Head, HttpError, Request, Server};
use flowstone_runtime::{deadline, now, offload, random_u64, sleep, wall_clock};
use flowstone_s3::{
    Action, Credentials, Exchange, Learned, Next, ObjectError, Outcome, Retries, Signed, Wanted,
};
use tracing::warn;

use crate::credentials::Renewed;
use crate::location::{BucketAccess, Limits};
use crate::upload::Abilities;

/// The most connections that are kept for later calls.
const IDLE_MAX: usize = 64;
/// The longest listing or error: 1,000 keys of 1,024 bytes, escaped.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;
/// A longer body is hashed beside the shard.
const HASHED_HERE_BYTES_MAX: usize = 32 << 10;
/// A server may store a body only once it has all of it. So the response may take so many times the usual silence, and further
/// time for each MiB.
const STORING_SILENCES: u32 = 3;
const STORING_PER_MIB: Duration = Duration::from_secs(1);

pub struct Bucket {
    access: Arc<BucketAccess>,
    pub limits: Limits,
    server: Server,
    credentials: Rc<Renewed>,
    pub learned: Learned,
    pub abilities: Abilities,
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
            abilities: Abilities::default(),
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
        self.perform_with(key, action, body, &mut Cuts::default()).await
    }

    /// Reads ranges that follow each other with one request. Each gets its own memory.
    pub async fn get_ranges(
        &self,
        key: &str,
        ranges: &[Range<u64>],
    ) -> Result<Vec<Bytes>, ObjectError> {
        let Some((last, before)) = ranges.split_last() else { return Ok(Vec::new()) };
        let whole = ranges[0].start..last.end;
        let mut cuts = Cuts { ranges: before, parts: Vec::new() };
        match self.perform_with(key, Action::Get(Some(&whole)), Bytes::new(), &mut cuts).await? {
            Outcome::Object(bytes) => cuts.parts.push(bytes),
            _ => unreachable!("a read ends with an object"),
        }
        Ok(cuts.parts)
    }

    async fn perform_with(
        &self,
        key: &str,
        action: Action<'_>,
        body: Bytes,
        cuts: &mut Cuts<'_>,
    ) -> Result<Outcome, ObjectError> {
        self.perform_as(&mut self.exchange(key, action, self.limits.retries), body, cuts).await
    }

    /// Writes a framed object. The outer error is that of a server which is too busy to look at the request.
    pub(crate) async fn try_framed(
        &self,
        key: &str,
        length: u64,
        body: Bytes,
    ) -> Result<Result<Outcome, ObjectError>, ObjectError> {
        let mut exchange = self.exchange(key, Action::Framed(length), self.limits.retries);
        match self.perform_as(&mut exchange, body, &mut Cuts::default()).await {
            Err(busy @ ObjectError::Unavailable(_)) if exchange.has_met_busy_server => Err(busy),
            written => Ok(written),
        }
    }

    async fn perform_as(
        &self,
        exchange: &mut Exchange<'_>,
        body: Bytes,
        cuts: &mut Cuts<'_>,
    ) -> Result<Outcome, ObjectError> {
        let attempt = async |exchange: &mut Exchange<'_>, credentials: &Credentials| {
            let Signed { method, target, headers } = exchange.request(credentials, wall_clock());
            let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
            let request = Request { method, target: &target, headers: &headers };
            let body = ["PUT", "POST"].contains(&method).then(|| body.clone());
            let response = self.server.send(&request, body).await;
            Ok::<_, ObjectError>(self.take(exchange, credentials, response, cuts).await)
        };
        let outcome = self.in_time(Box::pin(self.repeat(exchange, attempt))).await;
        outcome.ok_or_else(|| self.late(exchange))??
    }

    /// Completes an upload of `length` bytes. `body` lists its parts.
    pub async fn complete(
        &self,
        key: &str,
        upload: &str,
        body: Bytes,
        length: u64,
    ) -> Result<(), ObjectError> {
        let action = Action::CompleteUpload(upload, flowstone_tls::sha256(&body));
        let mut exchange = self.exchange(key, action, self.limits.retries);
        let attempt = async |exchange: &mut Exchange<'_>, credentials: &Credentials| {
            let mut begun = self.begin(exchange, credentials, body.len() as u64).await;
            if let Ok(call) = &mut begun {
                call.send(vec![body.clone()]).await;
            }
            Ok::<_, ObjectError>(self.await_stored(exchange, credentials, begun, length).await)
        };
        self.repeat(&mut exchange, attempt).await?.map(drop)
    }

    /// Makes attempts until the exchange ends. The outer error is that of an attempt, and the inner one is the server's.
    pub async fn repeat<E>(
        &self,
        exchange: &mut Exchange<'_>,
        mut attempt: impl AsyncFnMut(&mut Exchange<'_>, &Credentials) -> Result<Next, E>,
    ) -> Result<Result<Outcome, ObjectError>, E> {
        loop {
            let next = match self.credentials.current().await {
                Ok(credentials) => attempt(exchange, &credentials).await?,
                Err(why) => exchange.lost(&why),
            };
            match next {
                Next::End(outcome) => return Ok(outcome),
                Next::Request(longest) => {
                    sleep(longest * u32::from(random_u64() as u8) / 255).await;
                }
                Next::Renew(_) => {}
            }
        }
    }

    pub fn host(&self) -> &str {
        &self.access.bucket.host
    }

    pub fn exchange<'a>(
        &'a self,
        key: &'a str,
        action: Action<'a>,
        retries: Retries,
    ) -> Exchange<'a> {
        Exchange::new(&self.access.bucket, &self.learned, retries, key, action)
    }

    /// Begins the next request of an exchange. The caller sends its body.
    pub async fn begin(
        &self,
        exchange: &mut Exchange<'_>,
        credentials: &Credentials,
        body_bytes: u64,
    ) -> Result<Call<'_>, HttpError> {
        let Signed { method, target, headers } = exchange.request(credentials, wall_clock());
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        self.server.begin(&Request { method, target: &target, headers: &headers }, body_bytes).await
    }

    /// Waits for the response of a server that has `length` bytes to store.
    pub async fn await_stored(
        &self,
        exchange: &mut Exchange<'_>,
        credentials: &Credentials,
        begun: Result<Call<'_>, HttpError>,
        length: u64,
    ) -> Next {
        let storing = self.limits.silence.saturating_mul(STORING_SILENCES);
        let storing = storing.saturating_add(STORING_PER_MIB * (length >> 20) as u32);
        let end = async {
            let response = match begun {
                Ok(mut call) => {
                    call.allow_silence(storing);
                    call.head().await.map(|head| (head, call))
                }
                Err(why) => Err(why),
            };
            self.take(exchange, credentials, response, &mut Cuts::default()).await
        };
        let end = deadline(now().after(self.limits.call.saturating_add(storing)), end).await;
        end.unwrap_or_else(|| Next::End(Err(self.late(exchange))))
    }

    /// Reads the body of a response. [`Next::Renew`] means that the credentials have been renewed.
    async fn take(
        &self,
        exchange: &mut Exchange<'_>,
        credentials: &Credentials,
        response: Result<(Head, Call<'_>), HttpError>,
        cuts: &mut Cuts<'_>,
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
            Wanted::Part(range) => cuts.receive(call, range).await,
            Wanted::Nothing => Ok(Bytes::new()),
        };
        let Learned { ignores_ranges, skew_ms, keeps_versions, .. } = &self.learned;
        let host = self.host();
        let before = (ignores_ranges.get(), skew_ms.get(), keeps_versions.get());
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
        if keeps_versions.get() != before.2 {
            warn!(
                "the bucket {} has versioning, so it keeps the records that retention or a deletion removes. Add a lifecycle rule that expires noncurrent versions",
                self.access.bucket.name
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

    pub async fn in_time<T>(&self, task: impl Future<Output = T>) -> Option<T> {
        deadline(now().after(self.limits.call), task).await
    }

    pub fn late(&self, exchange: &Exchange<'_>) -> ObjectError {
        self.server.give_up();
        ObjectError::Unavailable(
            exchange.describe(&HttpError::TimedOut(self.limits.call).to_string()),
        )
    }
}

/// The first ranges of a read, which each get their own memory. The outcome has the rest.
#[derive(Default)]
struct Cuts<'a> {
    ranges: &'a [Range<u64>],
    parts: Vec<Bytes>,
}

impl Cuts<'_> {
    /// Receives these bytes of a response's body.
    async fn receive(&mut self, mut call: Call<'_>, body: Range<u64>) -> Result<Bytes, HttpError> {
        self.parts.clear();
        let mut skipped = body.start;
        let mut left = body.end - body.start;
        for range in self.ranges {
            let length = range.end - range.start;
            self.parts.push(call.next_part(std::mem::take(&mut skipped), length).await?);
            left -= length;
        }
        call.part(skipped..skipped + left).await
    }
}
