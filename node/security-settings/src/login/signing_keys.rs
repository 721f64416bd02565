//! The keys of an identity provider, by which a listener checks OAuth tokens. One task fetches them for all shards.
//!
//! The URL comes from the node's file only. Nothing that a client sends, and no dynamic config, can change it.

use anyhow::{Context, anyhow, ensure};
use flowstone_links::http::{Endpoint, Limits, Url};
use flowstone_runtime::{fs, now, sleep, spawn, wall_clock};
use flowstone_tls::oauth::{DOCUMENT_BYTES_MAX, KeySet, Place};
use flowstone_types::Timestamp;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tracing::{info, warn};

pub(crate) const LIMITS: Limits =
    Limits { body_bytes: DOCUMENT_BYTES_MAX, time: Duration::from_secs(10) };
/// Tokens with unknown keys cause at most one fetch in this time. Everybody can send such tokens.
const ASKED_MIN: Duration = Duration::from_secs(10);
/// How often the task looks whether it was asked, and a login whether it was answered.
const LOOK: Duration = Duration::from_millis(100);
/// A file is read this often. Kafka reads it whenever it has changed, so a key that is removed from it ends at once.
const FILE_REFRESH: Duration = Duration::from_secs(1);
/// A login waits this long for new keys.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The keys of one listener.
#[derive(Debug)]
pub struct SigningKeys {
    /// The key or the option with the URL.
    name: &'static str,
    place: Place,
    times: Times,
    state: Mutex<State>,
}

/// The `sasl.oauthbearer.jwks.endpoint.*.ms` keys.
#[derive(Debug)]
pub struct Times {
    /// `refresh`.
    pub refresh: Duration,
    /// `retry.backoff`.
    pub retry: Duration,
    /// `retry.backoff.max`.
    pub retry_max: Duration,
    /// How long keys count after a fetch, if they end. Kafka has no key for this; Strimzi has an option.
    pub expiry: Option<Duration>,
}

#[derive(Debug, Default)]
struct State {
    keys: Arc<KeySet>,
    /// When they end.
    end: Option<Timestamp>,
    /// When a login has last caused a fetch.
    asked: Option<flowstone_types::Instant>,
    /// Whether that fetch is not over yet.
    is_awaited: bool,
}

impl SigningKeys {
    /// No keys yet.
    pub fn new(name: &'static str, place: Place, times: Times) -> Arc<Self> {
        Arc::new(Self { name, place, times, state: Mutex::default() })
    }

    /// The keys of the last fetch that has succeeded, unless they have ended.
    pub fn current(&self, now: Timestamp) -> Arc<KeySet> {
        let state = self.state();
        let has_ended = state.end.is_some_and(|end| now >= end);
        if has_ended { Arc::default() } else { Arc::clone(&state.keys) }
    }

    /// A token has an unknown key. Returns once the keys were fetched again, or at once if that was done a moment ago.
    pub async fn look_again(&self) {
        {
            let mut state = self.state();
            if state.asked.is_none_or(|asked| now().since(asked) >= ASKED_MIN) {
                state.asked = Some(now());
                state.is_awaited = true;
            }
        }
        let until = now().after(WAIT_MAX);
        while self.state().is_awaited && now() < until {
            sleep(LOOK).await;
        }
    }

    /// Fetches the keys, and keeps them up to date. A file that cannot be used is an error. A provider that is away is not: the
    /// node must be able to start without it.
    pub async fn start(self: Arc<Self>, listener: &'static str) -> anyhow::Result<()> {
        let name = self.name;
        let whose = || format!("listener {listener}: {name}");
        let source = self.source().with_context(whose)?;
        let mut outcome = self.fetch(&source).await;
        if let (Source::File(_), Err(why)) = (&source, &outcome) {
            return Err(anyhow!("{}: {why:#}", whose()));
        }
        let refresh = match source {
            Source::File(_) => FILE_REFRESH,
            Source::Web(_) => self.times.refresh,
        };
        spawn(async move {
            let mut retry = self.times.retry;
            let mut has_failed = false;
            loop {
                match (&outcome, has_failed) {
                    (Err(why), false) => {
                        warn!(
                            listener,
                            "cannot fetch {name}; tokens with new keys are refused meanwhile: {why:#}"
                        );
                    }
                    (Ok(()), true) => info!(listener, "fetched {name} again"),
                    _ => {}
                }
                has_failed = outcome.is_err();
                let due = now().after(if has_failed { retry } else { refresh }.max(LOOK));
                retry = if has_failed {
                    retry.saturating_mul(2).min(self.times.retry_max)
                } else {
                    self.times.retry
                };
                while now() < due && !self.state().is_awaited {
                    sleep(LOOK).await;
                }
                let was_asked = self.state().is_awaited;
                outcome = self.fetch(&source).await;
                self.state().is_awaited &= !was_asked;
            }
        });
        Ok(())
    }

    /// Fetches the keys once.
    pub(crate) async fn fetch_once(&self) -> anyhow::Result<()> {
        let source = self.source().context(self.name)?;
        self.fetch(&source).await.context(self.name)
    }

    fn source(&self) -> anyhow::Result<Source> {
        Ok(match &self.place {
            Place::File(path) => Source::File(path.clone()),
            Place::Web(url, tls) => {
                Source::Web(Box::new(Endpoint::new(url.parse::<Url>()?, tls.clone())))
            }
        })
    }

    async fn fetch(&self, source: &Source) -> anyhow::Result<()> {
        let bytes = match source {
            Source::File(path) => fs::read(Path::new(path)).await.with_context(|| path.clone())?,
            Source::Web(endpoint) => {
                let answer = endpoint.get(&[("Accept", "application/json")], LIMITS).await?;
                ensure!(answer.status == 200, "the server answered with status {}", answer.status);
                answer.body
            }
        };
        let keys = KeySet::parse(&bytes).map_err(anyhow::Error::msg)?;
        let is_empty = keys.is_empty();
        for why in keys.dropped.iter().filter(|why| !self.state().keys.dropped.contains(why)) {
            warn!("OAuth: {why}");
        }
        // Also if there are none: the provider has withdrawn the old ones.
        let end = |expiry: Duration| Timestamp(wall_clock().0 + expiry.as_millis() as i64);
        let mut state = self.state();
        state.keys = Arc::new(keys);
        state.end = self.times.expiry.map(end);
        ensure!(!is_empty, "it has no key for signatures by RSA, P-256, P-384, P-521 or Ed25519");
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no shard panics and lives")
    }
}

enum Source {
    File(String),
    Web(Box<Endpoint>),
}
