//! Limits the memory of the idempotent producers in all logs of a node.
//!
//! Apache Kafka has no such limit, so a client that takes a new id for each batch fills its heap.
//! Here the producers that have been idle the longest are forgotten. A retry of a forgotten
//! producer is stored again, so each forgotten producer that wrote recently is counted.
//!
//! Invariant: a shard forgets no producer while the node is within the limit, or while the shard is
//! within its equal share of the limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use flowstone_log::{LastWrite, PRODUCER_BYTES};
use flowstone_runtime::{now, wall_clock};
use flowstone_types::{Instant, Timestamp};
use tracing::warn;

use crate::log::Log;
use crate::store::Store;

/// Producers take at most one in this many bytes of the node's memory. The cache gives way to them.
const MEMORY_SHARE: u64 = 4;
/// One in this many producers is forgotten in addition to the excess, so that the search for the
/// oldest ones runs rarely.
const SLACK_SHARE: usize = 16;
/// A producer may still retry for this long. Kafka's clients give up after two to five minutes.
const RETRIES_MS: i64 = 300_000;
/// How often the logs without writes are counted. They may have been opened or closed, and their producers expire.
const COUNT_ALL_EVERY: Duration = Duration::from_mins(1);

/// The limit of a node. Its shards share it.
#[derive(Clone)]
pub struct ProducerLimit {
    producers_max: usize,
    shards: usize,
    /// The producers of all shards, each counted once for each log.
    producers: Arc<AtomicUsize>,
}

impl ProducerLimit {
    /// The limit for a node with this much memory, and this many shards with partitions.
    pub fn new(memory_bytes: u64, shards: usize) -> Self {
        let producers_max = (memory_bytes / MEMORY_SHARE) as usize / PRODUCER_BYTES;
        Self { producers_max, shards, producers: Arc::default() }
    }

    /// How many of its `own` producers a shard must forget.
    fn excess(&self, own: usize) -> usize {
        let of_node = self.producers.load(Relaxed).saturating_sub(self.producers_max);
        let of_shard = own.saturating_sub(self.producers_max / self.shards);
        match of_node.min(of_shard) {
            0 => 0,
            excess => excess + own.min(self.producers_max) / SLACK_SHARE,
        }
    }
}

/// The producers of one shard.
#[derive(Default)]
pub(crate) struct ProducerCounts {
    /// By the number of the log. Logs without producers are left out.
    by_log: BTreeMap<u64, usize>,
    pub total: usize,
    /// When all logs are counted next.
    count_all_at: Instant,
    /// How many producers were forgotten while they could still retry.
    pub forgotten_early: u64,
}

impl ProducerCounts {
    fn count(&mut self, log: &Log) {
        let count = log.0.state.borrow().core.producers.len();
        let before = match count {
            0 => self.by_log.remove(&log.0.id),
            _ => self.by_log.insert(log.0.id, count),
        };
        self.total = self.total - before.unwrap_or(0) + count;
    }
}

impl Store {
    /// Counts the producers of the logs that have `changed`, and forgets some producers if there
    /// are too many.
    pub(crate) fn limit_producers(&self, changed: &[Log]) {
        let shard = self.shard();
        let limit = &shard.config.producer_limit;
        self.count_producers(|counts| changed.iter().for_each(|log| counts.count(log)));
        let excess = || limit.excess(shard.producers.borrow().total);
        if excess() > 0 || now() >= shard.producers.borrow().count_all_at {
            self.count_all_producers();
        }
        if let Some(last) = excess().checked_sub(1) {
            self.forget_producers(last);
            self.count_all_producers();
        }
    }

    /// Forgets the producers up to the rank `last`, in the order of their last writes.
    fn forget_producers(&self, last: usize) {
        let logs = self.shard().logs.borrow();
        let mut writes: Vec<LastWrite> = Vec::new();
        for log in logs.values() {
            writes.extend(log.0.state.borrow().core.producers.last_writes());
        }
        let Some(end) = writes.len().checked_sub(1) else { return };
        let (_, last, _) = writes.select_nth_unstable(last.min(end));
        let recent_since = Timestamp(wall_clock().0 - RETRIES_MS);
        let mut early = 0;
        let mut example = None;
        for log in logs.values() {
            let forgotten = log.0.state.borrow_mut().core.producers.forget_through(*last);
            for (_, id) in forgotten.into_iter().filter(|(time, _)| *time >= recent_since) {
                early += 1;
                example = Some((log, id));
            }
        }
        self.shard().producers.borrow_mut().forgotten_early += early;
        if let Some((log, id)) = example {
            warn!(
                producers = early,
                example = %format_args!("producer {} in {}-{}", id.0, log.topic(), log.id().index),
                "idempotent producers that wrote in the last five minutes were forgotten for lack of memory, so their retries may be \
                 stored twice. Reuse producers instead of creating one for each record, or raise flowstone.memory.bytes"
            );
        }
    }

    fn count_all_producers(&self) {
        self.count_producers(|counts| {
            counts.by_log.clear();
            counts.total = 0;
            counts.count_all_at = now().after(COUNT_ALL_EVERY);
            self.shard().logs.borrow().values().for_each(|log| counts.count(log));
        });
    }

    /// Changes the counts of this shard, and the node's with them.
    fn count_producers(&self, change: impl FnOnce(&mut ProducerCounts)) {
        let mut counts = self.shard().producers.borrow_mut();
        let before = counts.total;
        change(&mut counts);
        // Other shards must not see a count that is too high. The sum wraps around for a negative difference.
        let difference = counts.total.wrapping_sub(before);
        self.shard().config.producer_limit.producers.fetch_add(difference, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shard_above_its_part_forgets_and_only_if_the_node_is_above_the_limit() {
        let excess = |node, own| {
            let limit = ProducerLimit::new(3_200 * PRODUCER_BYTES as u64 * MEMORY_SHARE, 4);
            limit.producers.store(node, Relaxed);
            limit.excess(own)
        };
        assert_eq!(excess(3_200, 3_200), 0);
        assert_eq!(excess(4_000, 800), 0);
        assert_eq!(excess(4_000, 3_200), 800 + 200);
        assert_eq!(excess(4_000, 960), 160 + 60);
    }
}
