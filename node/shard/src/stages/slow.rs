//! Logs the requests above `flowstone.slow.request.ms`, and remembers them for the console.
//!
//! On an overloaded broker, all requests are slow. So no text is built for a request that is not
//! logged.
//!
//! Invariant: a log line reports the slowest request since the last line of its kind and cause, and
//! is logged within a minute.

use super::names::Timed;
use super::timeline::Wait;
use crate::counters::symptoms::{KEPT, LOG_EVERY};
use flowstone_base::Base;
use flowstone_replicas::causes::Cause;
use flowstone_runtime::turn_began;
use flowstone_store::Store;
use flowstone_types::{Instant, PartitionId};
use flowstone_wire::symptoms::SlowRequests;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use tracing::info;

/// A request is logged at once if it is this many times as slow as the last logged request.
const WORSE_TIMES: u64 = 2;

/// The slow requests since the start, by [`Cause::name`].
pub type SlowCounts = BTreeMap<&'static str, u64>;

/// One slow request.
#[derive(Clone, Copy)]
pub(super) struct Slow {
    pub timed: Timed,
    pub nanos: u64,
    /// Its longest wait.
    pub wait: Wait,
    pub partition: Option<PartitionId>,
    pub peer: Option<SocketAddr>,
}

/// The slow requests of one shard.
pub(super) struct SlowLog {
    names: Names,
    pub counts: SlowCounts,
    /// The entries are bounded, because the numbers of shards, log directories and brokers limit
    /// the number of causes.
    recent: BTreeMap<(Timed, Cause), Recent>,
}

/// Slow requests of one kind with one cause.
struct Recent {
    latest: Slow,
    at: Instant,
    count: u64,
    /// When the next line may be logged.
    log_due: Instant,
    /// The duration of the last logged request.
    logged_nanos: u64,
    /// The requests since the last line.
    unlogged: u64,
    /// The slowest of them, and when it ended.
    worst: Option<(Slow, Instant)>,
}

/// Knows the names of topics and of log directories.
struct Names {
    base: Rc<Base>,
    store: Store,
}

impl SlowLog {
    pub fn new(base: &Rc<Base>, store: &Store) -> Self {
        let names = Names { base: Rc::clone(base), store: store.clone() };
        Self { names, counts: SlowCounts::new(), recent: BTreeMap::new() }
    }

    #[cold]
    pub fn note(&mut self, slow: Slow) {
        let Slow { timed, nanos, wait, .. } = slow;
        let now = turn_began();
        *self.counts.entry(wait.cause.name()).or_default() += 1;
        let recent = self.recent.entry((timed, wait.cause)).or_insert(Recent {
            latest: slow,
            at: now,
            count: 0,
            log_due: now,
            logged_nanos: 0,
            unlogged: 0,
            worst: None,
        });
        recent.latest = slow;
        recent.at = now;
        recent.count += 1;
        recent.unlogged += 1;
        if recent.worst.is_none_or(|(worst, _)| nanos > worst.nanos) {
            recent.worst = Some((slow, now));
        }
        if now >= recent.log_due || nanos >= WORSE_TIMES * recent.logged_nanos {
            recent.log(&self.names);
        }
    }

    pub fn expire(&mut self, now: Instant) {
        self.recent.retain(|_, recent| now.since(recent.at) < KEPT);
    }

    /// Logs the slowest requests that were left out, if their lines are due by `until`.
    pub fn log_due(&mut self, until: Instant) {
        for recent in self.recent.values_mut().filter(|it| it.log_due <= until) {
            recent.log(&self.names);
        }
    }

    pub fn report(&self) -> Vec<SlowRequests> {
        let report = |Recent { latest, at, count, .. }: &Recent| SlowRequests {
            request: latest.timed.name().to_owned(),
            waited_for: latest.waited_for(&self.names),
            count: *count as i64,
            stage: latest.wait.stage.name().to_owned(),
            partition: latest.partition_name(&self.names).unwrap_or_default(),
            micros: (latest.nanos / 1000) as i64,
            age_seconds: turn_began().since(*at).as_secs() as i32,
            ..SlowRequests::default()
        };
        self.recent.values().map(report).collect()
    }
}

impl Recent {
    /// Logs the slowest request since the last line, if there is one.
    fn log(&mut self, names: &Names) {
        let Some((slow, ended)) = self.worst.take() else { return };
        let Slow { timed, nanos, wait, .. } = slow;
        let now = turn_began();
        self.log_due = now.after(LOG_EVERY);
        self.logged_nanos = nanos;
        let left_out = std::mem::take(&mut self.unlogged) - 1;
        let request = timed.name();
        let [total_ms, wait_ms] = [nanos, wait.nanos].map(|it| it / 1_000_000);
        info!(
            stage = wait.stage.name(),
            cause = wait.cause.name(),
            partition = slow.partition_name(names),
            left_out,
            ms_ago = now.since(ended).as_millis() as u64,
            "slow request: a {request} took {total_ms} ms, and waited {wait_ms} ms for {}",
            slow.waited_for(names)
        );
    }
}

impl Slow {
    /// The partition's name. `None` if there is no partition, or if its topic was deleted.
    fn partition_name(&self, names: &Names) -> Option<String> {
        let PartitionId { topic, index } = self.partition?;
        Some(format!("{}-{index}", names.base.view.topic_name(topic)?))
    }

    fn waited_for(&self, names: &Names) -> String {
        let path = |dir: u16| names.store.dir(dir.into()).path().display();
        match (self.wait.cause, self.peer) {
            (Cause::Shard(index), _) => format!("shard {index}, which was busy or stopped"),
            (Cause::Write(dir), _) => format!("a write to the disk of {}", path(dir)),
            (Cause::Roll(dir), _) => format!("a segment roll in {}", path(dir)),
            (Cause::Read(dir), _) => format!("a read from the disk of {}", path(dir)),
            (Cause::Follower(Some(node)), _) => format!("follower {node}"),
            (Cause::Follower(None), _) => "in-sync replicas".into(),
            (Cause::TieredStorage, _) => "tiered storage".into(),
            (Cause::Checks, _) => "the checks and the compression of its batches".into(),
            (Cause::NewLog, _) => "the log of a new partition".into(),
            (Cause::Transaction, _) => "the transaction coordinator".into(),
            (Cause::Move, _) => "a partition that moved to another shard or leader".into(),
            (Cause::Memory, _) => "memory for its response".into(),
            (Cause::EarlierRequests, _) => "earlier requests of its connection".into(),
            (Cause::Peer, Some(peer)) => format!("{} to read the response", peer.ip()),
            (Cause::Peer, None) => "the client to read the response".into(),
        }
    }
}
