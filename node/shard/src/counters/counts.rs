//! What a shard counts while it serves. Each shard has its own counters, so they need no lock.

use super::lag::EndHistory;
use super::symptoms::Watch;
use flowstone_replicas::traffic::Totals;
use flowstone_runtime::{busy_nanos, now};
use flowstone_types::{Instant, Uuid};
use hdrhistogram::Histogram;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Quantiles cover the last one to two of these windows. Prometheus scrapes several times within
/// one window.
pub(crate) const WINDOW: Duration = Duration::from_mins(1);
/// Significant digits of a latency. An error of 1 % is small enough, and keeps a histogram at some KiB.
const LATENCY_DIGITS: u8 = 2;
/// Weight of the last second in the moving average of the idle share. It gives an average over about a minute,
/// like Kafka's meters.
const IDLE_SMOOTHING: f64 = 1.0 / 30.0;

/// What a shard counts.
pub struct ShardMetrics {
    /// An entry is created by the first request of its kind, so that unused APIs cost nothing.
    requests: RefCell<BTreeMap<Counted, OfApi>>,
    idle: Cell<Idle>,
    /// Traffic of deleted partitions. Without it, totals would decrease.
    apart: Cell<Totals>,
    /// The batches and records that the checks have refused or reported before an append, by topic.
    refused: RefCell<BTreeMap<Uuid, Totals>>,
    /// Partitions that this shard has taken over from others.
    pub partitions_moved: Cell<u64>,
    /// Failed accepts. Only shard 0 counts them.
    pub accepts_failed: Cell<u64>,
    /// Partitions of transactional writes that the coordinator has not verified.
    pub verifications_failed: Cell<u64>,
    /// Dynamic broker configs that could not be applied.
    pub metadata_problems: Cell<u64>,
    /// The end offsets that earlier scrapes have seen. Only the threads that write scrapes lock
    /// this mutex.
    pub end_history: Arc<Mutex<EndHistory>>,
    /// Recent symptoms (`symptoms.rs`).
    pub symptoms: RefCell<Watch>,
    /// Requests with an unsupported version, by the name of their API and that version.
    pub refused_versions: RefCell<BTreeMap<(&'static str, i16), u64>>,
    /// The authentications, by listener.
    logins: RefCell<BTreeMap<&'static str, Logins>>,
}

/// Clients of a listener that were authenticated, by a TLS handshake or a login, and those that were refused.
#[derive(Clone, Copy, Default)]
pub struct Logins {
    /// Successful authentications.
    pub succeeded: u64,
    /// Failed authentications.
    pub failed: u64,
    /// Successful re-authentications.
    pub renewed: u64,
    /// Failed re-authentications.
    pub not_renewed: u64,
}

#[derive(Clone, Copy)]
struct Idle {
    looked: Instant,
    busy_nanos: u64,
    share: f64,
}

/// The requests that are counted together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Counted {
    /// The key of their API: one of the API table, or one that only nodes send.
    pub key: i16,
    /// Whether followers have sent them. This is known only for fetches.
    pub is_from_follower: bool,
}

/// The requests of one API.
#[derive(Clone)]
pub struct OfApi {
    /// How many were answered, by version.
    pub by_version: BTreeMap<i16, u64>,
    /// How often each error code was returned.
    pub by_error: BTreeMap<i16, u64>,
    latency: Latency,
}

/// Microseconds from the decoding of a request to the encoding of its response, in the last one to two windows.
#[derive(Clone)]
struct Latency {
    since: Instant,
    newer: Histogram<u32>,
    older: Histogram<u32>,
}

impl Default for ShardMetrics {
    fn default() -> Self {
        let idle = Idle { looked: Instant::default(), busy_nanos: 0, share: 1.0 };
        Self {
            partitions_moved: Cell::new(0),
            requests: RefCell::default(),
            idle: Cell::new(idle),
            apart: Cell::default(),
            refused: RefCell::default(),
            accepts_failed: Cell::new(0),
            logins: RefCell::default(),
            verifications_failed: Cell::new(0),
            metadata_problems: Cell::new(0),
            end_history: Arc::default(),
            symptoms: RefCell::default(),
            refused_versions: RefCell::default(),
        }
    }
}

impl ShardMetrics {
    /// Counts an answered request that was decoded at `began`, and the `errors` in its response.
    pub fn answered(&self, counted: Counted, version: i16, errors: &[i16], began: Instant) {
        let at = now();
        let mut requests = self.requests.borrow_mut();
        let of_api = requests.entry(counted).or_insert_with(|| OfApi::new(at));
        *of_api.by_version.entry(version).or_default() += 1;
        for code in errors {
            *of_api.by_error.entry(*code).or_default() += 1;
        }
        of_api.latency.took(at, at.since(began));
    }

    /// Counts a request whose version is not supported.
    pub fn version_refused(&self, api: &'static str, version: i16) {
        /// No API has come near this version. Higher versions count as -1, so that a client cannot
        /// add series without limit.
        const VERSION_MAX: i16 = 31;
        let version = if (0..=VERSION_MAX).contains(&version) { version } else { -1 };
        *self.refused_versions.borrow_mut().entry((api, version)).or_default() += 1;
    }

    /// Counts a client that was authenticated on `listener`, or refused.
    pub fn authenticated(&self, listener: &'static str, succeeded: bool) {
        let mut logins = self.logins.borrow_mut();
        let counts = logins.entry(listener).or_default();
        *if succeeded { &mut counts.succeeded } else { &mut counts.failed } += 1;
    }

    /// Counts a successful or a failed re-authentication.
    pub fn reauthenticated(&self, listener: &'static str, succeeded: bool) {
        let mut logins = self.logins.borrow_mut();
        let counts = logins.entry(listener).or_default();
        *if succeeded { &mut counts.renewed } else { &mut counts.not_renewed } += 1;
    }

    /// The current counts of authentications, by listener.
    pub fn logins(&self) -> BTreeMap<&'static str, Logins> {
        self.logins.borrow().clone()
    }

    /// Keeps the totals of a deleted partition.
    pub fn departed(&self, totals: Totals) {
        self.apart.set(self.apart.get().plus(totals));
    }

    /// Counts a batch of this topic that was refused before it reached its partition.
    pub fn batch_refused(&self, topic: Uuid, bytes: usize) {
        let one = Totals {
            produce_requests: 1,
            produce_failed: 1,
            bytes_rejected: bytes as u64,
            ..Totals::default()
        };
        self.add_refused(topic, one);
    }

    /// Counts records that do not fit their schemas.
    pub fn records_invalid(&self, topic: Uuid, invalid_records: u64) {
        self.add_refused(topic, Totals { invalid_records, ..Totals::default() });
    }

    fn add_refused(&self, topic: Uuid, more: Totals) {
        let mut refused = self.refused.borrow_mut();
        let totals = refused.entry(topic).or_default();
        *totals = totals.plus(more);
    }

    /// Keeps the refused batches of a deleted topic in the totals.
    pub fn topic_deleted(&self, topic: Uuid) {
        self.departed(self.refused.borrow_mut().remove(&topic).unwrap_or_default());
    }

    /// The refused batches of each topic.
    pub fn refused(&self) -> BTreeMap<Uuid, Totals> {
        self.refused.borrow().clone()
    }

    /// Totals that belong to no open partition.
    pub fn apart(&self) -> Totals {
        self.apart.get()
    }

    /// The current counts of requests.
    pub fn requests(&self) -> BTreeMap<Counted, OfApi> {
        let at = now();
        let mut requests = self.requests.borrow_mut();
        requests.values_mut().for_each(|of_api| of_api.latency.turn(at));
        requests.clone()
    }

    /// Updates the idle share. The shard calls this about once a second.
    pub fn tick(&self) {
        let before = self.idle.get();
        let at = now();
        let busy = busy_nanos();
        let passed = at.since(before.looked).as_nanos() as f64;
        if passed > 0.0 {
            let busy_share = busy.saturating_sub(before.busy_nanos) as f64 / passed;
            let idle = (1.0 - busy_share).clamp(0.0, 1.0);
            let share = before.share + (idle - before.share) * IDLE_SMOOTHING;
            self.idle.set(Idle { looked: at, busy_nanos: busy, share });
        }
    }

    /// The share of its time that the shard waits, averaged over about a minute.
    pub fn idle_share(&self) -> f64 {
        self.idle.get().share
    }
}

impl OfApi {
    fn new(at: Instant) -> Self {
        Self {
            by_version: BTreeMap::new(),
            by_error: BTreeMap::new(),
            latency: Latency { since: at, newer: histogram(), older: histogram() },
        }
    }

    /// Adds the counts of another shard.
    pub fn add(&mut self, other: &Self) {
        for (version, count) in &other.by_version {
            *self.by_version.entry(*version).or_default() += count;
        }
        for (code, count) in &other.by_error {
            *self.by_error.entry(*code).or_default() += count;
        }
        add(&mut self.latency.newer, &other.latency.newer);
        add(&mut self.latency.older, &other.latency.older);
    }

    /// How many requests were answered.
    pub fn count(&self) -> u64 {
        self.by_version.values().sum()
    }

    /// The recent latency at each of these quantiles, in milliseconds.
    pub fn quantiles_ms<const N: usize>(&self, shares: [f64; N]) -> [f64; N] {
        let mut all = self.latency.newer.clone();
        add(&mut all, &self.latency.older);
        shares.map(|share| all.value_at_quantile(share) as f64 / 1000.0)
    }
}

impl Latency {
    fn took(&mut self, at: Instant, took: Duration) {
        self.turn(at);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).min(LONGEST_MICROS);
        self.newer.record(micros).expect("it grows up to the longest");
    }

    fn turn(&mut self, at: Instant) {
        let passed = at.since(self.since);
        if passed < WINDOW {
            return;
        }
        std::mem::swap(&mut self.newer, &mut self.older);
        self.newer.reset();
        if passed >= WINDOW * 2 {
            self.older.reset();
        }
        self.since = at;
    }
}

/// Longer latencies count as this value. An hour is more than any request may wait.
const LONGEST_MICROS: u64 = 3_600_000_000;

fn histogram() -> Histogram<u32> {
    Histogram::new(LATENCY_DIGITS).expect("a fair number of digits")
}

fn add(to: &mut Histogram<u32>, from: &Histogram<u32>) {
    to.add(from).expect("it grows up to the longest");
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[test]
    fn quantiles_speak_of_the_last_minutes() {
        let start = Instant::default();
        let mut of_api = OfApi::new(start);
        let took = Duration::from_millis(5);
        (0..100).for_each(|_| of_api.latency.took(start, took));
        let near = |got: f64, want: f64| (got - want).abs() <= want / 100.0;
        assert!(near(of_api.quantiles_ms([0.5])[0], 5.0));
        of_api.latency.turn(start.after(MINUTE));
        assert!(near(of_api.quantiles_ms([0.99])[0], 5.0), "the minute before still counts");
        of_api.latency.took(start.after(MINUTE), Duration::from_secs(10_000));
        assert!(near(of_api.quantiles_ms([1.0])[0], 3_600_000.0), "cut to the longest");
        of_api.latency.turn(start.after(MINUTE * 4));
        assert!(near(of_api.quantiles_ms([1.0])[0], 0.0), "all of it is too old");
    }

    #[test]
    fn an_api_costs_little_memory() {
        let latency = OfApi::new(Instant::default()).latency;
        let bytes = (latency.newer.distinct_values() + latency.older.distinct_values()) * 4;
        assert!(bytes <= 4096, "{bytes} bytes");
    }
}
