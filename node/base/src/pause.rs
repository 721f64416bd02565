//! Whether this broker may have been replaced while its process did not run.
//!
//! It is a deadline and not a flag, because a shard may handle requests after the pause before any task has noticed the pause.

use flowstone_types::Instant;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The time by which a task of the running process sets a later one.
#[derive(Debug)]
pub struct Pause(AtomicU64);

impl Default for Pause {
    fn default() -> Self {
        Self(AtomicU64::new(Instant::NEVER.0))
    }
}

impl Pause {
    /// Without another call, the process counts as paused after this time. Returns the previous time.
    pub fn suspect_after(&self, time: Instant) -> Instant {
        Instant(self.0.swap(time.0, Relaxed))
    }

    /// Whether the process was paused, and the broker has not learned yet what has happened meanwhile.
    #[inline]
    pub fn is_suspected(&self, now: Instant) -> bool {
        now.0 > self.0.load(Relaxed)
    }
}
