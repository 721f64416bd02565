//! The partitions that the fetch sessions of all connections may hold together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Bytes that a session needs for one partition, roughly.
pub const SESSION_PARTITION_BYTES: u64 = 360;

/// One count for all shards of a node.
#[derive(Clone)]
pub struct SessionRoom(Arc<Count>);

struct Count {
    used: AtomicUsize,
    limit: usize,
}

impl SessionRoom {
    /// Room for `limit` partitions. Followers may use as much again, so consumers cannot leave them without a session.
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Count { used: AtomicUsize::new(0), limit }))
    }

    /// Room for a session that holds no partition yet.
    pub fn session(&self, is_follower: bool) -> Taken {
        let limit = if is_follower { self.0.limit.saturating_mul(2) } else { self.0.limit };
        Taken { room: self.clone(), count: 0, limit }
    }
}

/// The room that one session takes. It is free again when this is dropped.
pub struct Taken {
    room: SessionRoom,
    count: usize,
    /// The session grows only while all sessions together stay within this.
    limit: usize,
}

impl Taken {
    /// Takes room for `count` partitions in all. Returns whether there is as much.
    pub fn resize(&mut self, count: usize) -> bool {
        let used = &self.room.0.used;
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
        self.room.0.used.fetch_sub(self.count, Relaxed);
    }
}
