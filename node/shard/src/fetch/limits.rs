//! How many bytes a fetch wants, and how long it waits for them.

use crate::shard::Shard;
use flowstone_base::refusal::Refusal;
use flowstone_replicas::fetch::places::{Place, Places};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_runtime::{now, turn_began};
use flowstone_types::{Instant, millis};
use std::time::Duration;

/// A fetch with many partitions waits this long for records while other fetches wait for that memory.
const CROWDED_WAIT_MAX: Duration = Duration::from_millis(500);
/// A follower learns a high watermark within `replica.fetch.wait.max.ms` divided by this number,
/// which is 100 ms by default.
const HIGH_WATERMARK_WAIT_SHARE: u32 = 5;

/// When a follower must learn the high watermark of records that it gets now, unless further records carry it.
pub fn high_watermarks_due(shard: &Shard) -> Instant {
    let wait = millis(shard.view.config().settings.replica_fetch_wait_ms_max);
    turn_began().after(wait / HIGH_WATERMARK_WAIT_SHARE)
}

/// How many bytes a fetch wants, and how long it waits for them.
pub struct FetchLimits {
    /// Wait until there are this many bytes.
    pub min_bytes: usize,
    /// Stop waiting at this time.
    pub until: Instant,
    /// Whether the fetch holds pool memory for its list of partitions.
    pub has_many_partitions: bool,
    /// Return at most this many bytes. Only the first batch may be larger (KIP-74).
    pub max_bytes: usize,
    /// Who fetches.
    pub reader: Reader,
    /// Whether the fetch has a session. Its partitions then keep their watches after the response.
    pub is_session: bool,
}

impl FetchLimits {
    /// The bytes that end the wait.
    pub(super) fn enough_bytes(&self) -> usize {
        self.min_bytes.min(self.max_bytes)
    }

    /// As in Kafka, a fetch waits `remote.fetch.max.wait.ms` for remote records even if it asks for no wait.
    #[cold]
    pub(super) fn extend_for_store(&mut self, wait: Duration, now: Instant) {
        let asked = if self.enough_bytes() == 0 { now } else { self.until };
        self.until = asked.max(now.after(wait));
        self.min_bytes = self.min_bytes.max(1);
        self.max_bytes = self.max_bytes.max(1);
    }
}

/// What ends the wait of a fetch before its time is over.
pub struct EarlyEnd {
    /// How many of the fetch's partitions were unknown in the first round.
    unknown_at_first: Option<usize>,
    /// When the fetch next checks whether other fetches wait for the memory of its partitions.
    pub yields_at: Instant,
}

impl EarlyEnd {
    pub fn new(limits: &FetchLimits) -> Self {
        Self {
            // A follower may know a new topic before its leader does. The follower pauses by itself
            // after the error.
            unknown_at_first: limits.reader.is_follower().then_some(0),
            yields_at: if limits.has_many_partitions {
                now().after(CROWDED_WAIT_MAX)
            } else {
                Instant::NEVER
            },
        }
    }

    /// Whether all partitions are unknown, or a partition has disappeared. As in Kafka, a fetch
    /// waits although some partitions are unknown. A consumer that still asks for a deleted topic
    /// would otherwise retry without a pause.
    pub fn has_lost_partitions(&mut self, places: &Places<PartitionKey>) -> bool {
        let is_unknown =
            |place: &&Place<_>| place.found().is_err_and(Refusal::is_unknown_partition);
        let unknown = places.due().filter(is_unknown).count();
        unknown == places.count() || unknown > *self.unknown_at_first.get_or_insert(unknown)
    }

    /// Whether the fetch has held its memory so long that it must end if other fetches wait for
    /// that memory.
    pub fn may_yield(&mut self, now: Instant) -> bool {
        let is_due = now >= self.yields_at;
        if is_due {
            self.yields_at = now.after(CROWDED_WAIT_MAX);
        }
        is_due
    }
}
