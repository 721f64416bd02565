//! The memory of one shard's connections: the budgets within each share. A task that needs more
//! than is free waits, in the order of arrival.

use super::backlogs::Backlogs;
use super::partial_frames::ArrivingMemory;
use super::shares::Share;
use flowstone_base::budget::{Budget, Held};
use flowstone_base::memory_plan::Shares;
use flowstone_batch::Codecs;
use flowstone_replicas::fetch::memory::ResponseBudgets;
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::yield_now;
use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

/// Enough for several of the largest requests before a login. The usual requests are smaller than a
/// page, and need none of this memory.
const LOGIN_BYTES_MAX: u64 = 4 << 20;

/// A consumer whose next batch has at most this size does not wait behind consumers with larger
/// batches.
const SMALL_BATCH_BYTES_MAX: usize = 128 << 10;

/// A response up to this size is built at once. It counts as the memory of its connection.
pub const SMALL_RESPONSE_BYTES_MAX: usize = 16 << 10;

/// The memory of one shard's connections.
pub struct ClientMemory {
    /// For the requests that need a buffer of their own, by [`Share`].
    requests: [ArrivingMemory; 4],
    /// The same, for clients that have not logged in. They cannot hold up others.
    pub logins: ArrivingMemory,
    /// For receives of several requests. Nothing waits for this budget. Without memory, a
    /// connection receives one page.
    pub receives: Rc<Budget>,
    /// For produce requests that wait for their commit. Nothing waits for this budget. Without
    /// memory, a connection has fewer requests in flight.
    pub unanswered: Rc<Budget>,
    /// For the windows of zstd decompressors that check batches. A request that waits for a window
    /// holds its buffer.
    pub windows: Rc<Budget>,
    /// The buffer and the contexts with which this shard checks small compressed batches.
    pub codecs: RefCell<Codecs>,
    /// For the partitions of fetches that no session counts.
    pub fetches: Rc<Budget>,
    /// For responses that are not yet sent.
    pub responses: Rc<Budget>,
    /// The turn to wait for the memory of a large response.
    large_response: Semaphore,
    to_consumers: ResponseBudgets,
    to_followers: ResponseBudgets,
    /// For the responses that the followers of this shard receive.
    pub from_leaders: Rc<Budget>,
    /// The bytes that wait in the kernel's receive buffers. They have no share, and the cache
    /// leaves that memory free.
    pub backlogs: Rc<Backlogs>,
}

impl ClientMemory {
    /// Creates the budgets, with all memory free.
    pub fn new(shares: Shares) -> Self {
        let responses = Budget::new(0);
        let with_reserve = |reserve_bytes_max| ResponseBudgets {
            common: Rc::clone(&responses),
            reserve: Budget::new(0),
            reserve_bytes_max,
        };
        let memory = Self {
            requests: Default::default(),
            logins: ArrivingMemory::default(),
            receives: Budget::new(0),
            unanswered: Budget::new(0),
            windows: Budget::new(0),
            codecs: RefCell::default(),
            fetches: Budget::new(0),
            to_consumers: with_reserve(SMALL_BATCH_BYTES_MAX),
            to_followers: with_reserve(usize::MAX),
            responses,
            large_response: Semaphore::new(1),
            from_leaders: Budget::new(0),
            backlogs: Rc::default(),
        };
        memory.logins.set_limit(LOGIN_BYTES_MAX);
        memory.resize(shares);
        memory
    }

    /// Divides each share among its budgets. Memory that is in use above a lower limit stays until it is returned.
    pub fn resize(&self, shares: Shares) {
        let part = shares.produce_bytes / 12;
        self.for_requests(Share::Produce).set_limit(6 * part);
        self.receives.set_limit(part);
        self.unanswered.set_limit(4 * part);
        self.windows.set_limit(part);
        self.backlogs.set_limit(6 * part);

        let part = shares.fetch_bytes / 18;
        self.for_requests(Share::Fetch).set_limit(part);
        self.fetches.set_limit(3 * part);
        self.responses.set_limit(12 * part);
        self.to_consumers.reserve.set_limit(2 * part);

        self.for_requests(Share::Other).set_limit(shares.other_bytes);

        let part = shares.node_bytes / 5;
        self.for_requests(Share::Nodes).set_limit(part);
        self.to_followers.reserve.set_limit(2 * part);
        self.from_leaders.set_limit(2 * part);
    }

    /// The memory for a request that needs a buffer of its own.
    pub fn for_requests(&self, share: Share) -> &ArrivingMemory {
        &self.requests[share as usize]
    }

    /// The memory for a fetch response.
    pub fn for_responses(&self, is_to_follower: bool) -> &ResponseBudgets {
        if is_to_follower { &self.to_followers } else { &self.to_consumers }
    }

    /// Waits until a large response of about `bytes` may be built. This is not for fetch responses.
    ///
    /// Such responses take turns. So a fetch waits behind at most one of them, and other tasks run between any two.
    pub async fn for_large_response(&self, bytes: usize) -> Held {
        let _turn = self.large_response.acquire().await;
        let memory = self.responses.take(bytes as u64).await;
        yield_now().await;
        memory
    }

    /// The budgets for the buffers of requests.
    pub fn request_budgets(&self) -> impl Iterator<Item = &Rc<Budget>> {
        self.requests.iter().flat_map(ArrivingMemory::budgets).chain([&self.receives])
    }

    /// The memory for responses, and its two reserves.
    pub fn response_budgets(&self) -> [&Rc<Budget>; 3] {
        [&self.responses, &self.to_consumers.reserve, &self.to_followers.reserve]
    }

    /// The bytes in the buffers of requests.
    pub fn request_bytes(&self) -> u64 {
        self.request_budgets().map(|budget| budget.used()).sum()
    }

    /// The used part of the budget for produces that wait for their commit. Each connection may have a few beyond the budget.
    /// Their records count as unwritten batches or in the cache, so they take no more memory here.
    pub fn unanswered_bytes(&self) -> u64 {
        self.unanswered.used().min(self.unanswered.limit())
    }

    /// The bytes of all responses.
    pub fn response_bytes(&self) -> u64 {
        self.response_budgets().iter().map(|budget| budget.used()).sum()
    }

    /// Returns once a request or a response waits for memory. Only one task may call this.
    pub async fn awaited(&self) {
        let budgets = || self.request_budgets().chain(self.response_budgets());
        poll_fn(|context| {
            budgets().for_each(|budget| budget.wake_when_awaited(context.waker()));
            if budgets().any(|budget| budget.is_awaited()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Whether a request or a response waits for memory.
    pub fn is_short(&self) -> bool {
        self.request_budgets().any(|budget| budget.is_awaited())
            || self.response_budgets().iter().any(|budget| budget.headroom() < 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_base::memory_plan::{CoordinatorPercents, MemoryPlan};
    use flowstone_replicas::fetch::memory::DISK_READ_BYTES_MIN;

    fn shares() -> Shares {
        MemoryPlan::of_node(64 << 20, 2, 2, CoordinatorPercents::default(), false).shares
    }

    #[test]
    fn the_budgets_add_up_to_the_shares() {
        let memory = ClientMemory::new(shares());
        let others = [&memory.unanswered, &memory.windows, &memory.fetches, &memory.from_leaders];
        let all = memory.request_budgets().chain(memory.response_budgets()).chain(others);
        assert_eq!(all.map(|budget| budget.limit()).sum::<u64>(), shares().all_bytes());
    }

    /// Dashboards compare the metric with its limit.
    #[test]
    fn waiting_produces_fill_their_budget_and_no_more() {
        let memory = ClientMemory::new(shares());
        let _few = memory.unanswered.hold(1000);
        assert_eq!(memory.unanswered_bytes(), 1000);
        let _many = memory.unanswered.hold(1 << 30);
        assert_eq!(memory.unanswered_bytes(), memory.unanswered.limit());
    }

    #[test]
    fn consumers_that_do_not_read_leave_memory_for_followers() {
        let memory = ClientMemory::new(shares());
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
