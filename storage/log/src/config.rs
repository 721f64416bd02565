//! The topic configs that decide when a log rolls, flushes and deletes segments.

use flowstone_types::{Offset, Timestamp};

/// When a produce counts as durable (`flowstone.durability`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Durability {
    /// Acknowledged after it is on stable storage.
    #[default]
    Flushed,
    /// Acknowledged from the page cache, as Kafka does by default. The records survive a crash of
    /// the process, but not a power cut.
    Written,
    /// Acknowledged from the memory of the process.
    Memory,
}

/// The configs of one log. Times are in ms, and sizes in bytes. -1 means "no limit" for the same
/// configs as in Kafka.
#[derive(Clone, PartialEq, Debug)]
pub struct LogConfig {
    /// `segment.bytes`: a segment rolls at this size.
    pub segment_bytes: u32,
    /// `segment.ms`: a segment rolls at this age, measured by the timestamps of its batches.
    pub segment_ms: i64,
    /// `segment.jitter.ms`: up to this much is taken off `segment.ms`, so that logs do not roll together.
    pub segment_jitter_ms: i64,
    /// `segment.index.bytes`: a segment rolls when one of its indexes reaches this size.
    pub segment_index_bytes: u32,
    /// `index.interval.bytes`: bytes of batches between two index entries.
    pub index_interval_bytes: u32,
    /// Whether `cleanup.policy` contains `delete`; without it nothing is deleted.
    pub delete: bool,
    /// `Some` if `cleanup.policy` contains `compact`.
    pub compaction: Option<Compaction>,
    /// `retention.ms`, by a segment's largest timestamp; -1 keeps for ever.
    pub retention_ms: i64,
    /// `retention.bytes` of the whole log; -1 keeps everything.
    pub retention_bytes: i64,
    /// `remote.storage.enable`: the log may start before its first segment.
    pub is_tiered: bool,
    /// `flush.messages`: in the weaker modes, flush after this many records.
    pub flush_messages: i64,
    /// `flush.ms`: in the weaker modes, flush at the latest after this long.
    pub flush_ms: i64,
    /// `file.delete.delay.ms`: how long a removed file stays under its `.deleted` name.
    pub file_delete_delay_ms: i64,
    /// `flowstone.durability`.
    pub durability: Durability,
}

impl Default for LogConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            segment_jitter_ms: 0,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            delete: true,
            compaction: None,
            retention_ms: 7 * 24 * 3_600_000,
            retention_bytes: -1,
            is_tiered: false,
            flush_messages: i64::MAX,
            flush_ms: i64::MAX,
            file_delete_delay_ms: 60_000,
            durability: Durability::Flushed,
        }
    }
}

/// The configs of a compacted log.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Compaction {
    /// `delete.retention.ms`: how long tombstones and markers stay after their older records are
    /// gone.
    pub delete_retention_ms: i64,
    /// `min.compaction.lag.ms`: a segment with a younger record is not compacted.
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`: a log with an older dirty record is compacted, whatever its dirty ratio is.
    pub max_lag_ms: i64,
    /// `min.cleanable.dirty.ratio`.
    pub min_dirty_ratio: f64,
    /// From this size on, the active segment is rolled when it is much larger than the clean
    /// segments. This is set for the log of a coordinator, which reads the whole log at a failover.
    pub early_roll_bytes: Option<u64>,
}

impl Compaction {
    /// Whether `max.compaction.lag.ms` is set.
    pub const fn has_deadline(&self) -> bool {
        self.max_lag_ms != i64::MAX
    }

    /// No tombstone expires from this offset on. Applications restore a table until they have the
    /// record before the high watermark, and Kafka never removes that record. If
    /// `max.compaction.lag.ms` is set, it has priority, and that record may expire too.
    pub const fn kept_from(&self, high_watermark: Offset) -> Offset {
        if self.has_deadline() { high_watermark } else { high_watermark.plus(-1) }
    }

    /// How far a dirty record with this timestamp is past `max.compaction.lag.ms`; 0 if it is not.
    pub fn delay_ms(&self, timestamp: Timestamp, now: Timestamp) -> i64 {
        now.0.saturating_sub(timestamp.0).saturating_sub(self.max_lag_ms).max(0)
    }
}

impl Default for Compaction {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            delete_retention_ms: 86_400_000,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            min_dirty_ratio: 0.5,
            early_roll_bytes: None,
        }
    }
}
