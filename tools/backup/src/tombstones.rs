//! Tells whether the source's cleaner may have removed a tombstone or a transaction marker before the backup read it.
//!
//! The backup would then keep a deleted key, or take an aborted transaction for a part of the producer's next one.

use flowstone_batch::batches;
use flowstone_client::mirror::state_of;

use crate::{Compaction, Configs, Partition, PartitionKey, Topic, Writer};

/// Kafka's default of `delete.retention.ms`.
const DELETE_RETENTION_MS: i64 = 24 * 3_600_000;
/// A backup keeps up with a mirror topic if it is behind by less than one of so many parts of `delete.retention.ms`. Otherwise
/// each gap that the mirror brings with old records would begin a new generation.
const KEEPS_UP_PARTS: i64 = 100;

/// The records of a partition whose tombstones may have expired unread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Doubt {
    /// They are all records below this offset.
    pub end: i64,
    /// Their number.
    pub records: u64,
}

fn delete_retention_ms(configs: &Configs) -> Option<i64> {
    configs.get("delete.retention.ms")?.trim().parse().ok()
}

impl Compaction {
    /// The compaction that these configs ask for, if any.
    fn of(configs: &Configs, default_ms: i64) -> Option<Self> {
        let delete_retention_ms = delete_retention_ms(configs).unwrap_or(default_ms);
        let compacts = configs.get("cleanup.policy")?.contains("compact");
        let is_mirrored = !state_of(configs).0.is_writable();
        compacts.then_some(Self { delete_retention_ms, until: None, is_mirrored })
    }

    /// Whether it may have removed records that the backup has not read.
    fn concerns(self, partition: &Partition) -> bool {
        self.until.zip(partition.caught_up).is_none_or(|(until, caught_up)| caught_up <= until)
    }
}

impl Topic {
    /// A manifest of an earlier release has no `compactions`, but it has the configs that are set on the topic.
    fn known_compactions(&self, default_ms: i64) -> Vec<Compaction> {
        if self.compactions.is_empty() {
            return Compaction::of(&self.configs, default_ms).into_iter().collect();
        }
        self.compactions.clone()
    }

    /// Notes the present settings. Earlier ones stay until each partition has caught up with their end.
    pub(crate) fn see_compaction(&mut self, effective: &Configs, now: i64) {
        let default_ms = delete_retention_ms(effective).unwrap_or(DELETE_RETENTION_MS);
        let present = Compaction::of(effective, default_ms);
        let policy = self.configs.get("cleanup.policy").or(self.defaults.get("cleanup.policy"));
        let had_none = policy.is_some_and(|it| !it.contains("compact"));
        self.compacted_since = present.and(had_none.then_some(now).or(self.compacted_since));
        let mut all = self.known_compactions(default_ms);
        all.retain(|it| Some(*it) != present);
        for earlier in &mut all {
            earlier.until.get_or_insert(now);
        }
        all.retain(|it| self.partitions.iter().any(|partition| it.concerns(partition)));
        all.extend(present);
        self.compactions = all;
    }
}

impl Writer {
    /// Notes that the backup has all records that the partition had at this time.
    pub fn see_caught_up(&mut self, key: PartitionKey, time: i64) {
        let caught_up = &mut self.manifest.partition_mut(key).caught_up;
        *caught_up = Some(time).max(*caught_up);
    }

    /// Whether the response to a fetch at the position lacks records, and `delete.retention.ms` of a compaction has passed
    /// since the backup had caught up. A first copy counts from its beginning, but only if an earlier process began it.
    pub fn may_miss_tombstones(&self, key: PartitionKey, fetched: &[u8], now: i64) -> bool {
        let partition = self.manifest.partition(key);
        let since = partition.caught_up.or(partition.began.filter(|_| self.resumed.contains(&key)));
        self.has_late_gap(key, fetched, since, now)
    }

    /// The same for a first copy of this process. It continues, because another copy would be as slow. The manifest keeps the
    /// doubt until [`Self::end_doubt`].
    pub fn see_slow_first_copy(
        &mut self,
        key: PartitionKey,
        fetched: &[u8],
        now: i64,
    ) -> Option<Doubt> {
        let partition = self.manifest.partition(key);
        if partition.caught_up.is_some() || !self.has_late_gap(key, fetched, partition.began, now) {
            return None;
        }
        let end = self.position(key).0;
        let records = self.records(key);
        (records > 0).then(|| {
            self.manifest.partition_mut(key).may_lack_tombstones_from.get_or_insert(end);
            Doubt { end, records }
        })
    }

    /// Notes that the source still has all records of the last [`Doubt`].
    pub fn end_doubt(&mut self, key: PartitionKey) {
        self.manifest.partition_mut(key).may_lack_tombstones_from = None;
    }

    fn has_late_gap(
        &self,
        key: PartitionKey,
        fetched: &[u8],
        since: Option<i64>,
        now: i64,
    ) -> bool {
        let partition = self.manifest.partition(key);
        let compactions =
            self.manifest.topics[&key.generation].known_compactions(DELETE_RETENTION_MS);
        let is_late = |compaction: &Compaction| {
            let (Some(mut since), retention_ms) = (since, compaction.delete_retention_ms) else {
                return false;
            };
            // The mirror may have lagged. Its source has got the unread tombstones after the backup's last record.
            if compaction.is_mirrored
                && partition.caught_up.is_some()
                && now.saturating_sub(since) >= retention_ms / KEEPS_UP_PARTS
            {
                since = since.min(self.newest(key).unwrap_or(0));
            }
            compaction.concerns(partition) && now.saturating_sub(since) >= retention_ms
        };
        let (mut next, _) = self.position(key);
        if next == 0 || !compactions.iter().any(is_late) {
            return false;
        }
        batches(fetched).map_while(Result::ok).any(|(_, header, _)| {
            let end = header.last_offset().0.saturating_add(1);
            let unread = end.saturating_sub(next);
            next = end.max(next);
            i64::from(header.count) < unread
        })
    }
}
