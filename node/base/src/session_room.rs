//! The partitions that all connections may hold together, in fetch sessions and in waiting fetches without a session.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Bytes that a session needs for one partition, roughly.
pub const SESSION_PARTITION_BYTES: u64 = 360;

/// The counts of a node, which all shards share.
#[derive(Clone)]
pub struct SessionRoom {
    sessions: Arc<AtomicUsize>,
    without_session: Arc<AtomicUsize>,
    limit: usize,
}

impl SessionRoom {
    /// Room for `limit` partitions in sessions, and as many without. Followers may use as much again, so consumers cannot leave
    /// them without room.
    pub fn new(limit: usize) -> Self {
        Self { sessions: Arc::default(), without_session: Arc::default(), limit }
    }

    /// Room for a session that holds no partition yet.
    pub fn session(&self, is_follower: bool) -> Taken {
        self.nothing_of(&self.sessions, is_follower)
    }

    /// Room for the partitions of one fetch without a session, if there is as much.
    pub fn without_session(&self, count: usize, is_follower: bool) -> Option<Taken> {
        let mut taken = self.nothing_of(&self.without_session, is_follower);
        taken.resize(count).then_some(taken)
    }

    fn nothing_of(&self, used: &Arc<AtomicUsize>, is_follower: bool) -> Taken {
        let limit = if is_follower { self.limit.saturating_mul(2) } else { self.limit };
        Taken { used: Arc::clone(used), count: 0, limit }
    }
}

/// The room that one session or one fetch takes. It is free again when this is dropped.
pub struct Taken {
    used: Arc<AtomicUsize>,
    count: usize,
    /// `count` grows only while `used` stays within this.
    limit: usize,
}

impl Taken {
    /// Takes room for `count` partitions in all. Returns whether there is as much.
    pub fn resize(&mut self, count: usize) -> bool {
        let used = &self.used;
        if count > self.count {
            let more = count - self.count;
            if used.fetch_add(more, Relaxed) + more > self.limit {
                used.fetch_sub(more, Relaxed);
                return false;
            }
        } else {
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
