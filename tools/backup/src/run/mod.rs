//! `flowstone backup run`: reads the source, and passes everything to the backup's writer.
//!
//! This file has the options and the state of a run. `schedule` decides what happens when, `metadata` and `records` read
//! the source, and `problems` keeps what has failed.

mod fetch;
mod metadata;
mod problems;
mod records;
mod schedule;
mod selection;
mod slow_copy;
mod survey;

pub use selection::{Selection, TopicPattern};

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Cluster, Network};
use flowstone_types::Instant;

use self::problems::Problems;
use self::records::Goal;
use self::selection::Remark;
use self::survey::Generations;
use crate::{CommandError, Doubt, Host, PartitionKey, Writer};

/// What a run does.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Its topics.
    pub selection: Selection,
    /// Whether it ends when it has the records that the cluster had at the start.
    pub once: bool,
    /// The time between two manifests.
    pub interval: Duration,
    /// How long records and topics stay after the cluster has deleted them.
    pub expire_after: Option<Duration>,
    /// Whether it leaves out the ACLs.
    pub no_acls: bool,
    /// Whether a continuous run merges small segments.
    pub merges: bool,
}

impl Options {
    /// Copies until the host stops it. With `once`, it succeeds only if the backup is complete.
    pub async fn run(
        &self,
        cluster: Cluster<impl Network>,
        writer: Writer,
        host: &dyn Host,
    ) -> Result<(), CommandError> {
        let mut session = Session {
            options: self,
            host,
            cluster,
            writer,
            generations: Generations::new(),
            goals: BTreeMap::new(),
            overdue: BTreeMap::new(),
            doubts: BTreeMap::new(),
            problems: Problems::new(host),
            remarks: Vec::new(),
            resting: BTreeMap::new(),
            lineage_at: None,
            rounds: 0,
            is_behind: false,
            merged_last: None,
            may_merge: false,
            has_old_manifests: false,
            bytes: 0,
            missed: 0,
        };
        Box::pin(session.copy()).await
    }

    fn keep_ms(&self) -> Option<i64> {
        self.expire_after.map(|time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
    }
}

struct Session<'a, N: Network> {
    options: &'a Options,
    host: &'a dyn Host,
    cluster: Cluster<N>,
    writer: Writer,
    generations: Generations,
    /// Where `--once` ends, or what the next manifest should have.
    goals: BTreeMap<PartitionKey, Goal>,
    /// The oldest goal that a manifest has missed. It tells how far a backup has come that always lags.
    overdue: BTreeMap<PartitionKey, Goal>,
    /// The first copies that have passed missing offsets late, each at the last such offset.
    doubts: BTreeMap<PartitionKey, Doubt>,
    problems: Problems<'a>,
    remarks: Vec<Remark>,
    /// Brokers that have failed, and when they are asked again. Their timeouts must not slow the others.
    resting: BTreeMap<i32, Instant>,
    /// When the cluster was last asked for its lineage.
    lineage_at: Option<Instant>,
    rounds: usize,
    /// Whether the last round has left records unread. They go before any merge.
    is_behind: bool,
    merged_last: Option<PartitionKey>,
    /// Whether a manifest was written since the store last failed. A merge frees no space without further manifests.
    may_merge: bool,
    /// Whether the last deletion of old manifests has failed.
    has_old_manifests: bool,
    /// Bytes that were read since the last manifest.
    bytes: usize,
    /// Offsets that the source had deleted before this run read them.
    missed: i64,
}

impl<N: Network> Session<'_, N> {
    fn now(&self) -> Instant {
        self.cluster.network().now()
    }

    fn elapsed(&self, since: Instant) -> Duration {
        self.now().since(since)
    }

    /// Whether a request that has failed just now has waited in vain. Its error does not tell: of several addresses, the
    /// error names only the first.
    fn is_timeout(&self, began: Instant) -> bool {
        self.elapsed(began) >= self.cluster.timeout / 2
    }
}
