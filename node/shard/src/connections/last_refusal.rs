//! When a connection last got NOT_LEADER_OR_FOLLOWER. Only a client with a recent refusal is sent
//! to other brokers.

use flowstone_runtime::now;
use flowstone_types::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Clients ask for metadata within a second of a refusal, unless they have a longer `retry.backoff.ms`.
const COUNTS_FOR: Duration = Duration::from_secs(10);

/// The end of the time in which the last refusal counts. A produce keeps a clone, because its
/// response is made after later requests.
#[derive(Clone, Default)]
pub struct LastRefusal(Arc<AtomicU64>);

impl LastRefusal {
    /// Notes a refusal.
    pub fn note(&self) {
        self.0.store(now().after(COUNTS_FOR).0, Relaxed);
    }

    /// Whether the connection has just been refused.
    pub fn is_recent(&self) -> bool {
        now() < Instant(self.0.load(Relaxed))
    }
}
