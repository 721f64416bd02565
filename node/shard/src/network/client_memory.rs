//! The memory that the clients of one shard share. A client that needs more than is free waits for its turn.

use super::partial_frames::ArrivingMemory;
use flowstone_base::budget::Budget;
use flowstone_base::memory_plan::MemoryPlan;
use flowstone_replicas::fetch::memory::ResponseBudgets;
use std::rc::Rc;

/// Room for several of the largest requests before a login. The usual ones are smaller than a page, and need none of it.
const LOGIN_BYTES_MAX: u64 = 4 << 20;

/// A consumer whose next batch has at most this size does not wait behind those with larger ones.
const SMALL_BATCH_BYTES_MAX: usize = 128 << 10;

/// The memory of one shard's clients.
pub struct ClientMemory {
    /// For large requests that have arrived in part. It is separate from `requests`, so that a slow sender does
    /// not hold up others.
    pub arriving: Rc<ArrivingMemory>,
    /// The same, for clients that have not logged in. They cannot hold up others.
    pub logins: Rc<ArrivingMemory>,
    /// For requests that are being handled.
    pub requests: Rc<Budget>,
    /// For the partitions of fetches that no session counts.
    pub fetches: Rc<Budget>,
    /// For responses that are not yet sent.
    pub responses: Rc<Budget>,
    to_consumers: ResponseBudgets,
    to_followers: ResponseBudgets,
    /// For the windows of zstd decompressors that check batches. It is separate from `requests`, because a request
    /// that waits for a window is already in memory.
    pub windows: Rc<Budget>,
}

impl ClientMemory {
    /// All of the memory is free.
    pub fn new(plan: &MemoryPlan) -> Self {
        let responses = Budget::new(plan.response_bytes);
        let [to_consumers, to_followers] =
            [SMALL_BATCH_BYTES_MAX, usize::MAX].map(|reserve_bytes_max| {
                let (common, reserve) = (Rc::clone(&responses), Budget::new(plan.reserve_bytes));
                ResponseBudgets { common, reserve, reserve_bytes_max }
            });
        Self {
            arriving: ArrivingMemory::new(plan.arriving_bytes),
            logins: ArrivingMemory::new(LOGIN_BYTES_MAX),
            requests: Budget::new(plan.request_bytes),
            fetches: Budget::new(plan.fetch_bytes),
            responses,
            to_consumers,
            to_followers,
            windows: Budget::new(plan.window_bytes),
        }
    }

    /// The memory for a fetch response.
    pub fn for_responses(&self, is_to_follower: bool) -> &ResponseBudgets {
        if is_to_follower { &self.to_followers } else { &self.to_consumers }
    }

    /// The memory for responses, and its two reserves.
    pub fn response_budgets(&self) -> [&Rc<Budget>; 3] {
        [&self.responses, &self.to_consumers.reserve, &self.to_followers.reserve]
    }

    /// The bytes of all responses.
    pub fn response_bytes(&self) -> u64 {
        self.response_budgets().iter().map(|budget| budget.used()).sum()
    }

    /// Whether a request waits until it may be received or handled.
    pub fn do_requests_wait(&self) -> bool {
        self.arriving.is_awaited() || self.requests.is_awaited()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_base::memory_plan::CoordinatorPercents;
    use flowstone_replicas::fetch::memory::DISK_READ_BYTES_MIN;

    #[test]
    fn consumers_that_do_not_read_leave_memory_for_followers() {
        let memory = ClientMemory::new(&MemoryPlan::of_node(
            64 << 20,
            2,
            2,
            CoordinatorPercents::default(),
            false,
        ));
        let to_follower = || memory.for_responses(true).response().allow(1 << 20).bytes();
        assert_eq!(to_follower(), 1 << 20, "consumers hold nothing");
        let mut unread = Vec::new();
        for _ in 0..100 {
            let mut response = memory.for_responses(false).response();
            response.held.set(1 << 20);
            unread.push(response);
        }
        assert!(to_follower() >= DISK_READ_BYTES_MIN);
    }
}
