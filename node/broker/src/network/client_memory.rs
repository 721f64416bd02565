//! The memory that the clients of one shard share. A client that needs more than is free waits for its turn.

use super::partial_frames::ArrivingMemory;
use flowstone_base::budget::Budget;
use flowstone_base::node::MemoryPlan;
use flowstone_runtime::local::Semaphore;
use std::rc::Rc;

/// The largest window that consumers accept. Levels up to 19 of zstd use 8 MiB at most, level 22 all of it.
const WINDOW_BYTES_MAX: u64 = 128 << 20;

/// Room for several of the largest requests before a login. The usual ones are smaller than a page, and need none of it.
const LOGIN_BYTES_MAX: u64 = 4 << 20;

/// Fetches that wait for memory at one time, although nothing counts their partitions. With none, they would starve beside others that wait.
const UNCOUNTED_FETCHES_MAX: usize = 1;

/// The memory of one shard's clients.
pub struct ClientMemory {
    /// For large requests that have arrived in part. It is separate from `requests`, so that a slow sender does
    /// not hold up others.
    pub arriving: Rc<ArrivingMemory>,
    /// The same, for clients that have not logged in. They cannot hold up others.
    pub logins: Rc<ArrivingMemory>,
    /// For requests that are being handled.
    pub requests: Rc<Budget>,
    /// For fetch responses that are not yet sent.
    pub responses: Rc<Budget>,
    /// Lets a fetch wait for that memory although its partitions have no room.
    pub uncounted_fetches: Semaphore,
    /// For those to followers, while consumers hold most of `responses`.
    replication: Rc<Budget>,
    /// For the windows of zstd decompressors that check batches. It is separate from `requests`, because a request
    /// that waits for a window is already in memory.
    pub windows: Rc<Budget>,
}

impl ClientMemory {
    /// All of the memory is free.
    pub fn new(plan: &MemoryPlan) -> Self {
        Self {
            arriving: ArrivingMemory::new(plan.arriving_bytes),
            logins: ArrivingMemory::new(LOGIN_BYTES_MAX),
            requests: Budget::new(plan.request_bytes),
            responses: Budget::new(plan.response_bytes),
            uncounted_fetches: Semaphore::new(UNCOUNTED_FETCHES_MAX),
            replication: Budget::new(plan.replication_bytes),
            windows: Budget::new(WINDOW_BYTES_MAX),
        }
    }

    /// The memory for a fetch response. A follower gets it where more is left.
    pub fn for_responses(&self, is_to_follower: bool) -> &Rc<Budget> {
        let is_short = self.responses.free() < self.replication.free();
        if is_to_follower && is_short { &self.replication } else { &self.responses }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_replicas::fetch::memory::{DISK_READ_BYTES_MIN, Memory, ResponseMemory, Source};

    #[test]
    fn consumers_that_do_not_read_leave_memory_for_followers() {
        let memory = ClientMemory::new(&MemoryPlan::new(64 << 20, 2));
        let to_follower = || {
            let mut response = ResponseMemory::new(memory.for_responses(true), 0);
            response.reserve(Source::Disk, 1 << 20)
        };
        assert_eq!(to_follower(), 1 << 20, "consumers hold nothing");
        let mut unread = Vec::new();
        while memory.responses.free() > 0 {
            let mut response = ResponseMemory::new(memory.for_responses(false), 0);
            response.settle(Source::Disk, 0, 1 << 20);
            unread.push(response);
        }
        assert!(to_follower() >= DISK_READ_BYTES_MIN);
    }
}
