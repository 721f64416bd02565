//! Counts the memory of fetch responses, from the read of the records until they are sent.
//!
//! Separate because a consumer that reads slowly keeps its response for minutes. Records from a log's tail
//! share the tail's memory. They count here once the tail may have released them.

use flowstone_base::budget::{Budget, Held};
use flowstone_store::RestOfWrite;
use std::rc::Rc;

/// The smallest read from disk that is worthwhile: what the store reads at once for a small request.
pub const DISK_READ_BYTES_MIN: usize = 64 * 1024;

/// One response takes at most one in this many of the free bytes, so that some remain for the next.
const SHARE: u64 = 16;
/// While memory is plentiful, a response may read more from disk: one in this many of the bytes by which the free ones exceed those
/// of other responses. So a replay gets responses as large as it asks for.
const PLENTY_SHARE: u64 = 4;
/// So many free bytes do not count for that. They are enough for 20 consumers that read nothing.
const PLENTY_ABOVE_BYTES: u64 = 32 << 20;
/// Partitions that are read before their turn may always take one in this many bytes of that share. It is enough for a
/// consumer at the tail, which so needs one pass only.
const OUT_OF_TURN_SHARE: usize = 4;

/// Where records are read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// The log's tail in memory.
    Tail,
    /// The disk.
    Disk,
}

/// Memory for records that are read.
pub trait Memory {
    /// Reserves up to `bytes` for a read. Returns how many it may take.
    fn reserve(&mut self, source: Source, bytes: usize) -> usize;

    /// Notes that a read with `reserved` bytes now holds `held` bytes.
    fn settle(&mut self, source: Source, reserved: usize, held: usize);
}

/// The memory that one response holds. It is returned when this is dropped.
pub struct ResponseMemory {
    /// Counted in the shard's budget.
    held: Held,
    /// Bytes that log tails still hold. They are not counted in `held`.
    shared: usize,
    /// How many bytes the tails had released when this response last counted.
    let_go_before: u64,
    /// Bytes that the next read may use. They are counted in `held` already.
    granted: usize,
    /// Other batches that stay in memory with its records. No budget counts them after their tail has released them.
    pub rests: Vec<RestOfWrite>,
}

impl ResponseMemory {
    /// A response that holds nothing yet. `budget` is the shard's; `let_go` is how many bytes its tails have
    /// released so far.
    pub fn new(budget: &Rc<Budget>, let_go: u64) -> Self {
        Self {
            held: Held::none(budget),
            shared: 0,
            let_go_before: let_go,
            granted: 0,
            rests: Vec::new(),
        }
    }

    /// The bytes that it counts, now or once the tails have released them.
    pub fn bytes(&self) -> usize {
        self.held.bytes() as usize + self.shared
    }

    /// Waits until there are `bytes` of memory for the response's next read.
    pub async fn turn(&mut self, bytes: usize) {
        let held = self.held.budget().take(bytes as u64).await;
        self.held.join(held);
        self.granted += bytes;
    }

    /// Counts the bytes that the tails may have released since the last call. `let_go` is how many they have
    /// released so far.
    pub fn count_shared(&mut self, let_go: u64) {
        let gone = (self.shared as u64).min(let_go - self.let_go_before);
        self.shared -= gone as usize;
        self.let_go_before += gone;
        self.held.set(self.held.bytes() + gone);
    }

    /// Reserves up to `bytes` for reads on another shard. Give the rest back with
    /// [`ResponseMemory::settle_there`].
    pub fn allow(&mut self, bytes: usize) -> Allowance {
        let tail = bytes.min(self.left());
        Allowance { tail, disk: self.reserve(Source::Disk, bytes), held: 0 }
    }

    /// Notes that the reads on the other shard hold `held` bytes.
    pub fn settle_there(&mut self, allowed: Allowance, held: usize) {
        self.settle(Source::Disk, allowed.disk, held);
    }

    /// How many bytes a partition may take before its turn. Those before it may still want `claimed` bytes.
    pub fn spare(&self, claimed: usize) -> usize {
        let share = self.share();
        // This read and theirs may each hold more memory than they have records.
        let needed = claimed.saturating_add(2 * DISK_READ_BYTES_MIN);
        self.allowed().saturating_sub(needed.min(share - share / OUT_OF_TURN_SHARE))
    }

    fn share(&self) -> usize {
        (self.held.budget().free() / SHARE) as usize
    }

    /// How many bytes it may still take that count in the budget at once.
    pub fn left(&self) -> usize {
        let (budget, own) = (self.held.budget(), self.held.bytes());
        let of_others = budget.used() - own + PLENTY_ABOVE_BYTES;
        let plenty = (budget.free() + own).saturating_sub(of_others) / PLENTY_SHARE;
        let plenty = if budget.is_awaited() { 0 } else { plenty.saturating_sub(own) as usize };
        self.allowed().max(plenty.saturating_sub(self.shared))
    }

    fn allowed(&self) -> usize {
        self.share().saturating_sub(self.bytes())
    }
}

impl Memory for ResponseMemory {
    fn reserve(&mut self, source: Source, bytes: usize) -> usize {
        let granted = std::mem::take(&mut self.granted);
        if granted > 0 {
            return granted;
        }
        let reserved = bytes.min(if source == Source::Disk { self.left() } else { self.allowed() });
        match source {
            Source::Tail => self.shared += reserved,
            Source::Disk => self.held.set(self.held.bytes() + reserved as u64),
        }
        reserved
    }

    fn settle(&mut self, source: Source, reserved: usize, held: usize) {
        match source {
            Source::Tail => self.shared = self.shared - reserved + held,
            Source::Disk => self.held.set(self.held.bytes() - reserved as u64 + held as u64),
        }
    }
}

/// What another shard may read for a response. All of it counts in the budget of the response's shard, which
/// does not know when the other shard's tails release memory.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// Bytes left for reads from tails.
    tail: usize,
    /// Bytes left for reads from disk.
    disk: usize,
    /// Bytes that the records hold.
    pub held: usize,
}

impl Allowance {
    /// How many bytes a partition may take before its turn.
    pub fn spare(&self) -> usize {
        self.tail.min(self.disk)
    }

    fn left(&mut self, source: Source) -> &mut usize {
        match source {
            Source::Tail => &mut self.tail,
            Source::Disk => &mut self.disk,
        }
    }
}

impl Memory for Allowance {
    fn reserve(&mut self, source: Source, bytes: usize) -> usize {
        let left = self.left(source);
        let reserved = bytes.min(*left);
        *left -= reserved;
        reserved
    }

    fn settle(&mut self, source: Source, reserved: usize, held: usize) {
        let left = self.left(source);
        *left = (*left + reserved).saturating_sub(held);
        self.held += held;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Consumers that ask for much and read nothing; each batch is as large as Kafka's default allows.
    #[test]
    fn those_that_nobody_reads_leave_memory_for_the_next() {
        const MIB: usize = 1 << 20;
        let budget = Budget::new(32 * MIB as u64);
        let mut all = Vec::new();
        for _ in 0..20 {
            let mut response = ResponseMemory::new(&budget, 0);
            while let reserved @ DISK_READ_BYTES_MIN.. = response.reserve(Source::Disk, MIB) {
                response.settle(Source::Disk, reserved, MIB);
            }
            all.push(response);
        }
        assert!(budget.used() <= 32 * MIB as u64, "{}", budget.used());
        let next = ResponseMemory::new(&budget, 0).reserve(Source::Disk, MIB);
        assert!(next >= DISK_READ_BYTES_MIN, "{next}");
        drop(all);
        assert_eq!(budget.used(), 0);
    }

    /// `fetch.max.bytes` is 50 MiB by default.
    #[test]
    fn a_replay_gets_what_it_asks_for_while_memory_is_plentiful() {
        const ASKED: usize = 50 << 20;
        let budget = Budget::new(256 << 20);
        let mut all: Vec<_> = (0..8).map(|_| ResponseMemory::new(&budget, 0)).collect();
        let got: Vec<_> = all.iter_mut().map(|it| it.reserve(Source::Disk, ASKED)).collect();
        assert_eq!(got[0], ASKED);
        assert!(got[7] >= 4 << 20 && budget.used() < 160 << 20, "{got:?}");
    }

    #[test]
    fn memory_of_a_tail_counts_once_the_tail_may_be_without_it() {
        let budget = Budget::new(16_000);
        let mut response = ResponseMemory::new(&budget, 7);
        let reserved = response.reserve(Source::Disk, usize::MAX);
        assert_eq!((reserved, budget.used()), (1000, 1000));
        response.settle(Source::Disk, reserved, 10);
        let reserved = response.reserve(Source::Tail, 500);
        response.settle(Source::Tail, reserved, 400);
        assert_eq!((reserved, budget.used()), (500, 10), "the tail counts it");
        for (let_go, used) in [(7, 10), (57, 60), (57, 60), (100_000, 410), (200_000, 410)] {
            response.count_shared(let_go);
            assert_eq!(budget.used(), used);
        }
    }
}
