//! Whether records flow through this broker, on any shard.

use flowstone_types::Instant;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Records flow until none has arrived for this long.
const ENDS_AFTER: Duration = Duration::from_millis(10);
/// The time is noted at most this often, so that the shards seldom write to the same memory.
const NOTED_EVERY: Duration = Duration::from_millis(1);

/// When records of a producer have last arrived, directly or from their leader.
#[derive(Debug, Default)]
pub struct RecordFlow(AtomicU64);

impl RecordFlow {
    /// Notes that records have arrived.
    pub fn note(&self, now: Instant) {
        if now >= self.last().after(NOTED_EVERY) {
            self.0.store(now.0, Relaxed);
        }
    }

    /// Whether records have just arrived.
    pub fn is_flowing(&self, now: Instant) -> bool {
        now < self.last().after(ENDS_AFTER)
    }

    fn last(&self) -> Instant {
        Instant(self.0.load(Relaxed))
    }
}
