//! The limits that the compaction passes of all shards share: how many run at once, their memory,
//! and their bandwidth.
//!
//! The limits apply to the whole node, because a larger key map needs fewer passes. Dividing the
//! memory among the shards would need many more passes. The mutex is held for a few instructions,
//! never across an await.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use flowstone_runtime::{now, sleep};
use flowstone_types::Instant;

use crate::dir::lock;

/// A pass that waits for its turn checks again after a tenth of the time that it has waited, within
/// these limits.
const LOOK_AGAIN_MIN: Duration = Duration::from_millis(2);
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(1);

/// The `log.cleaner.*` keys.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct CleanerSettings {
    /// `log.cleaner.threads`: passes that run at once. With 0, nothing is compacted.
    pub passes_max: usize,
    /// `log.cleaner.dedupe.buffer.size`: memory of the key maps of all passes.
    pub map_bytes: usize,
    /// `log.cleaner.io.buffer.load.factor`: how full a key map may get.
    pub load_factor: f64,
    /// `log.cleaner.io.max.bytes.per.second`: how much all passes together may read and write.
    pub bytes_per_second: f64,
    /// `log.cleaner.backoff.ms`: the time between two checks of the logs.
    pub backoff: Duration,
}

impl Default for CleanerSettings {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            passes_max: 1,
            map_bytes: 128 << 20,
            load_factor: 0.9,
            bytes_per_second: f64::MAX,
            backoff: Duration::from_secs(15),
        }
    }
}

/// What the passes of a node have done, for metrics.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct CleanerStats {
    /// Passes that were completed.
    pub passes: u64,
    /// Passes that were abandoned for a truncation, a move or another change of their log.
    pub abandoned: u64,
    /// Bytes of segments that were read.
    pub read_bytes: u64,
    /// Bytes of cleaned segments that were written.
    pub written_bytes: u64,
    /// How long the last pass took.
    pub last_duration: Duration,
    /// The fraction of the key map's memory that the last pass used.
    pub last_utilization: f64,
}

/// The log cleaner of a node. Clones are the same cleaner; any shard may hold one.
#[derive(Clone, Debug, Default)]
pub struct Cleaner(Arc<Mutex<SharedCleaner>>);

#[derive(Debug, Default)]
struct SharedCleaner {
    settings: CleanerSettings,
    stats: CleanerStats,
    /// The running passes, followed by the waiting passes. Each shard has at most one pass for each
    /// log directory.
    queue: VecDeque<u64>,
    next_ticket: u64,
    /// The time at which the bytes counted so far are within the bandwidth limit.
    paid_at: Instant,
    /// All logs know the ISRs that the controller had committed at this time.
    metadata_as_of: Instant,
}

/// The right of one pass to run.
pub(super) struct PassPermit {
    cleaner: Cleaner,
    ticket: u64,
}

impl Drop for PassPermit {
    fn drop(&mut self) {
        self.cleaner.lock().queue.retain(|ticket| *ticket != self.ticket);
    }
}

impl Cleaner {
    /// Applies new settings. Running passes keep their key maps.
    pub fn reconfigure(&self, settings: CleanerSettings) {
        let mut shared = self.lock();
        if shared.settings != settings {
            shared.settings = settings;
            shared.paid_at = Instant::default();
        }
    }

    /// The current settings.
    pub fn settings(&self) -> CleanerSettings {
        self.lock().settings
    }

    /// The most memory that key maps take now.
    pub fn memory(&self) -> usize {
        let shared = self.lock();
        if shared.queue.is_empty() { 0 } else { shared.settings.map_bytes }
    }

    /// What the passes have done since the start.
    pub fn stats(&self) -> CleanerStats {
        self.lock().stats
    }

    /// Notes that [`crate::Log::set_fully_replicated`] has been called for all metadata that was
    /// committed before `time`.
    pub fn set_metadata_as_of(&self, time: Instant) {
        self.lock().metadata_as_of = time;
    }

    pub(super) fn metadata_as_of(&self) -> Instant {
        self.lock().metadata_as_of
    }

    /// Waits for the passes that asked earlier. Returns `None` once `is_wanted` returns false.
    pub(super) async fn permit(&self, is_wanted: impl Fn() -> bool) -> Option<PassPermit> {
        let ticket = {
            let mut shared = self.lock();
            let ticket = shared.next_ticket;
            shared.next_ticket += 1;
            shared.queue.push_back(ticket);
            ticket
        };
        let permit = PassPermit { cleaner: self.clone(), ticket };
        let since = now();
        while is_wanted() {
            let may_run = {
                let shared = self.lock();
                shared.queue.iter().take(shared.settings.passes_max).any(|it| *it == ticket)
            };
            if may_run {
                return Some(permit);
            }
            sleep((now().since(since) / 10).clamp(LOOK_AGAIN_MIN, LOOK_AGAIN_MAX)).await;
        }
        None
    }

    /// Counts bytes that were read and written.
    pub(super) fn count(&self, read: usize, written: usize) {
        let mut shared = self.lock();
        shared.stats.read_bytes += read as u64;
        shared.stats.written_bytes += written as u64;
        let seconds = (read + written) as f64 / shared.settings.bytes_per_second.max(1.0);
        shared.paid_at = shared.paid_at.max(now()).after(Duration::from_secs_f64(seconds));
    }

    /// How long passes must wait before they ask again, if they are above the bandwidth limit.
    pub(super) fn delay(&self) -> Option<Duration> {
        let delay = self.lock().paid_at.since(now());
        (!delay.is_zero()).then_some(delay.min(LOOK_AGAIN_MAX))
    }

    /// Counts a pass that was completed.
    pub(super) fn passed(&self, duration: Duration, utilization: f64) {
        let stats = &mut self.lock().stats;
        stats.passes += 1;
        stats.last_duration = duration;
        stats.last_utilization = utilization;
    }

    pub(super) fn abandoned(&self) {
        self.lock().stats.abandoned += 1;
    }

    fn lock(&self) -> MutexGuard<'_, SharedCleaner> {
        lock(&self.0)
    }
}
