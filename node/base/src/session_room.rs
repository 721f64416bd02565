//! The partitions that all connections may keep together from one fetch to the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Bytes that a session or a fetch needs for one partition, roughly.
pub const PARTITION_BYTES: u64 = 400;

/// The count of a node, which all shards share.
#[derive(Clone)]
pub struct SessionRoom {
    used: Arc<AtomicUsize>,
    limit: usize,
}

impl SessionRoom {
    /// Room for `limit` partitions. Followers may use as much again, so consumers cannot leave them without room.
    pub fn new(limit: usize) -> Self {
        Self { used: Arc::default(), limit }
    }

    /// Room that takes at most `bytes` of memory.
    pub fn within(bytes: u64) -> Self {
        Self::new((bytes / PARTITION_BYTES / 2) as usize)
    }

    /// The memory in use.
    pub fn bytes(&self) -> u64 {
        self.used.load(Relaxed) as u64 * PARTITION_BYTES
    }

    /// Room for a session that holds no partition yet.
    pub fn session(&self, is_follower: bool) -> Taken {
        self.nothing_of(if is_follower { self.limit.saturating_mul(2) } else { self.limit })
    }

    /// The same for a connection without a session. It keeps partitions only to save lookups, so it leaves room for sessions.
    pub fn without_session(&self) -> Taken {
        self.nothing_of(self.limit / 2)
    }

    fn nothing_of(&self, limit: usize) -> Taken {
        Taken { used: Arc::clone(&self.used), count: 0, limit }
    }
}

/// The room that one connection takes. It is free again when this is dropped.
pub struct Taken {
    used: Arc<AtomicUsize>,
    count: usize,
    /// `count` grows only while `used` stays within this.
    limit: usize,
}

impl Taken {
    /// The number of partitions.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Takes room for `count` partitions in all. Returns whether there is as much.
    pub fn resize(&mut self, count: usize) -> bool {
        let used = &self.used;
        if count > self.count {
            let more = count - self.count;
            if used.fetch_add(more, Relaxed) + more > self.limit {
                used.fetch_sub(more, Relaxed);
                return false;
            }
        } else if count < self.count {
            used.fetch_sub(self.count - count, Relaxed);
        }
        self.count = count;
        true
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.used.fetch_sub(self.count, Relaxed);
    }
}
