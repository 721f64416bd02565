//! Fetches credentials when a request needs them, one fetch at a time. While that fails, the last ones are used.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_host::read_secrets;
use flowstone_http::escaped;
use flowstone_links::http::{Limits, Proxy, Response, Server, Url};
use flowstone_runtime::local::Notify;
use flowstone_runtime::{Boxed, deadline, now, offload_remote, sleep_until, spawn, wall_clock};
use flowstone_s3::{CredentialSource, Credentials, Lease, error_code};
use flowstone_tls::ClientTls;
use flowstone_types::Instant;
use flowstone_types::text::decode_lossy;
use tracing::warn;

/// The shortest time between two fetches. A file is read again after it.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A request waits this long for newer credentials, if there are older ones.
const PATIENCE: Duration = Duration::from_millis(500);
/// The time after a failed fetch for which the older credentials are used.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const CALL: Limits = Limits { body_bytes: 64 << 10, time: Duration::from_secs(5) };

/// A source of credentials, and how its server is reached.
#[derive(Clone)]
pub struct CredentialProvider {
    pub source: CredentialSource,
    pub tls: Option<ClientTls>,
    pub proxy: Option<Proxy>,
}

/// The credentials of one shard.
pub struct Renewed {
    origin: CredentialProvider,
    current: RefCell<Result<Credentials, String>>,
    /// The next fetch is due then. It is `NEVER` during a fetch.
    due: Cell<Instant>,
    /// The next fetch does not begin before.
    earliest: Cell<Instant>,
    fetched: Notify,
}

impl Renewed {
    pub fn new(origin: CredentialProvider) -> Rc<Self> {
        let current = RefCell::new(Err("they have not arrived in time".to_owned()));
        Rc::new(Self {
            origin,
            current,
            due: Cell::new(Instant(0)),
            earliest: Cell::new(Instant(0)),
            fetched: Notify::new(),
        })
    }

    pub async fn current(self: &Rc<Self>) -> Result<Credentials, String> {
        let has_none = self.current.borrow().is_err();
        if has_none || now() >= self.due.get() {
            self.renew(if has_none { 3 * CALL.time } else { PATIENCE }).await;
        }
        self.current.borrow().clone().map_err(|why| format!("no credentials: {why}"))
    }

    /// The store has refused these credentials. Returns whether there are others now.
    pub async fn replace(self: &Rc<Self>, refused: &Credentials) -> bool {
        let has_others = || self.current.borrow().as_ref() != Ok(refused);
        if !has_others() && !matches!(self.origin.source, CredentialSource::Static(_)) {
            self.renew(CALL.time).await;
        }
        has_others()
    }

    async fn renew(self: &Rc<Self>, patience: Duration) {
        if self.due.replace(Instant::NEVER) != Instant::NEVER {
            spawn(Rc::clone(self).fetch());
        }
        deadline(now().after(patience), self.fetched.notified()).await;
    }

    fn fetch(self: Rc<Self>) -> Boxed<'static, ()> {
        Box::pin(async move {
            sleep_until(self.earliest.get()).await;
            let lease = self.origin.lease().await;
            let lease = lease.and_then(|lease| lease.credentials.check().map(|()| lease));
            self.earliest.set(now().after(INTERVAL_MIN));
            self.due.set(now().after(lease.as_ref().map_or(RETRY_AFTER, |lease| lease.length)));
            let mut current = self.current.borrow_mut();
            match lease {
                Err(why) if current.is_ok() => {
                    warn!("cannot renew the credentials for S3; the last ones stay in use: {why}");
                }
                lease => *current = lease.map(|lease| lease.credentials),
            }
            self.fetched.notify_all();
        })
    }
}

impl CredentialProvider {
    async fn lease(&self) -> Result<Lease, String> {
        let body = match self.source.clone() {
            CredentialSource::Static(credentials) => {
                return Ok(Lease { credentials, length: Duration::from_hours(24) });
            }
            CredentialSource::Profile(files) => {
                let credentials = offload_remote(move || files.access_key(&read_secrets)).await?;
                return Ok(Lease { credentials, length: INTERVAL_MIN });
            }
            CredentialSource::WebIdentity { url, form, token_file } => {
                let form = form + &escaped(&read_token(token_file).await?);
                self.call(
                    "POST",
                    &url,
                    &[("Content-Type", "application/x-www-form-urlencoded")],
                    Some(form.into()),
                )
                .await?
            }
            CredentialSource::Container { url, token_file, mut token } => {
                if let Some(path) = token_file {
                    token = Some(read_token(path).await?);
                }
                let header = token.as_deref().map(|token| ("Authorization", token));
                self.call("GET", &url, header.as_slice(), None).await?
            }
            CredentialSource::Instance { url } => {
                let lifetime = [("X-aws-ec2-metadata-token-ttl-seconds", "60")];
                let token = self
                    .call("PUT", &format!("{url}/latest/api/token"), &lifetime, Some(Bytes::new()))
                    .await?;
                let token = [("X-aws-ec2-metadata-token", &*token)];
                let roles = format!("{url}/latest/meta-data/iam/security-credentials/");
                let role = self.call("GET", &roles, &token, None).await?;
                self.call("GET", &format!("{roles}{role}"), &token, None).await?
            }
        };
        Lease::parse(body.as_bytes(), wall_clock())
            .ok_or_else(|| "the response lacks AccessKeyId or SecretAccessKey".to_owned())
    }

    async fn call(
        &self,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
        body: Option<Bytes>,
    ) -> Result<String, String> {
        let url = url.parse::<Url>().map_err(|why| why.to_string())?;
        let server = Server::new(url.clone(), self.tls.clone(), self.proxy.clone(), CALL.time, 0);
        match server.call(method, headers, body, CALL).await {
            Ok(Response { status: 200, body }) => {
                Ok(String::from_utf8_lossy(&body).trim().to_owned())
            }
            Ok(Response { status, body }) => Err(format!(
                "{url}: HTTP status {status} {}",
                error_code(&body).unwrap_or_default()
            )),
            Err(why) => Err(format!("{url}: {why}")),
        }
    }
}

async fn read_token(path: String) -> Result<String, String> {
    let read = move || read_secrets(&path).map_err(|why| format!("{path}: {why}"));
    let file = offload_remote(read).await?;
    Ok(decode_lossy(&file).trim().to_owned())
}
