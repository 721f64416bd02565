//! Counts the memory of a fetch response, from before the read of its records until they are sent.
//!
//! Invariant: a response is charged the whole size of each buffer that it has a slice of, wherever
//! the buffer is from.

use bytes::Bytes;
use flowstone_base::budget::{Budget, Held};
use flowstone_runtime::Buffer;
use flowstone_store::ReadOut;
use std::rc::Rc;

/// The smallest worthwhile read from disk. The store reads this much at once for a small request.
pub const DISK_READ_BYTES_MIN: usize = 64 * 1024;

/// One response takes one in this many of the free bytes, so that some remain for the next.
const SHARE: u64 = 16;
/// If the free bytes exceed the used bytes, a response may instead take one in this many bytes of
/// the difference. So a consumer that replays a log gets as much as it asks for.
const PLENTY_SHARE: u64 = 4;
/// Records keep at most this many times their size in memory. Otherwise they are copied out of their buffers.
const HELD_TIMES_MAX: usize = 3;
/// The encoder of the response makes that copy, if the buffers have at most this size.
const BORROWED_BYTES_MAX: usize = 64 << 10;
/// The buffers count until the encoder has copied the records. So leaving the copy to the encoder
/// needs an allowance of at least this size.
const BORROWS_FROM_BYTES: usize = 2 << 20;

/// The memory that a read of `bytes` of records may need.
pub fn memory_for(bytes: usize) -> usize {
    bytes.saturating_mul(HELD_TIMES_MAX).max(DISK_READ_BYTES_MIN)
}

/// Where a response gets its memory.
#[derive(Clone)]
pub struct ResponseBudgets {
    /// For all responses.
    pub common: Rc<Budget>,
    /// The reserve is used while it has more room than `common`.
    pub reserve: Rc<Budget>,
    /// The most bytes that a response may wait for in the reserve.
    pub reserve_bytes_max: usize,
}

impl ResponseBudgets {
    fn choose(&self, bytes: usize) -> &Rc<Budget> {
        let is_short = self.common.headroom() < self.reserve.headroom();
        if is_short && bytes <= self.reserve_bytes_max { &self.reserve } else { &self.common }
    }

    /// A response that holds nothing yet.
    pub fn response(&self) -> ResponseMemory {
        ResponseMemory { held: Held::none(self.choose(0)), granted: 0 }
    }

    /// Waits until a response has `bytes` for its next read. The caller must hold no other response meanwhile.
    pub async fn response_with(&self, bytes: usize) -> ResponseMemory {
        let granted = bytes.max(DISK_READ_BYTES_MIN);
        ResponseMemory { held: self.choose(granted).take(granted as u64).await, granted }
    }
}

/// The memory of one response.
pub struct ResponseMemory {
    /// The counted memory. It must live as long as the records.
    pub held: Held,
    /// The part of `held` that is for the next read.
    granted: usize,
}

impl ResponseMemory {
    /// How many more bytes the response may take now.
    pub fn left(&self) -> usize {
        let budget = self.held.budget();
        let own = self.held.bytes();
        let free = budget.free() + own;
        let of_others = budget.used() - own;
        let share = (free / SHARE).max(free.saturating_sub(of_others) / PLENTY_SHARE);
        share.saturating_sub(own) as usize
    }

    /// Reserves up to `bytes` for reads on any shard. [`ResponseMemory::give_back`] takes back the
    /// unused bytes.
    pub fn allow(&mut self, bytes: usize) -> Allowance {
        let more = bytes.min(self.left());
        self.held.set(self.held.bytes() + more as u64);
        Allowance(std::mem::take(&mut self.granted) + more)
    }

    /// Returns the rest of an allowance.
    pub fn give_back(&mut self, Allowance(rest): Allowance) {
        self.held.set(self.held.bytes() - rest as u64);
    }
}

/// Bytes that are reserved for reads.
#[derive(Default)]
pub struct Allowance(pub(crate) usize);

impl Allowance {
    /// How many bytes are left.
    pub fn bytes(&self) -> usize {
        self.0
    }

    /// How many bytes of records usually fit with the rest of their buffers.
    pub fn record_bytes(&self) -> usize {
        self.0 / 4 * 3
    }

    /// Charges records to the allowance. They must not be larger than the bytes that are left.
    pub(super) fn spend(&mut self, records: &mut ReadOut) -> Kept {
        let kept = if records.held_bytes <= self.0.min(records.bytes * HELD_TIMES_MAX) {
            Kept::InPlace
        } else if records.held_bytes <= BORROWED_BYTES_MAX && self.0 >= BORROWS_FROM_BYTES {
            Kept::Borrowed
        } else {
            Kept::Copied
        };
        if kept == Kept::Copied {
            let copy = copy_of(records);
            records.parts.clear();
            records.parts.push(copy);
            records.held_bytes = records.bytes;
        }
        self.0 = self.0.checked_sub(records.held_bytes).expect("a read keeps to its limit");
        kept
    }
}

/// How a response keeps the records of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kept {
    /// The records stay in their buffers until they are sent.
    InPlace,
    /// The records stay in their much larger buffers until the encoder copies them into the
    /// response.
    Borrowed,
    /// The records were copied out of their buffers.
    Copied,
}

/// A large copy uses the shard's own pages, which the cache can reuse. The allocator would keep its
/// pages resident after the response is sent or parked, while the cache grows again.
fn copy_of(records: &ReadOut) -> Bytes {
    if records.bytes < DISK_READ_BYTES_MIN {
        return records.parts.concat().into();
    }
    let mut copy = Buffer::for_read(records.bytes);
    records.parts.iter().for_each(|part| copy.extend_from_slice(part));
    copy.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::Offset;

    const MIB: usize = 1 << 20;

    /// The allowances of `count` responses that nobody reads.
    fn allowed(limit: usize, count: usize, asked: usize) -> Vec<usize> {
        let common = Budget::new(limit as u64);
        let reserve = Budget::new(0);
        let budgets = ResponseBudgets { common, reserve, reserve_bytes_max: 0 };
        let mut all: Vec<_> = (0..count).map(|_| budgets.response()).collect();
        let got = all.iter_mut().map(|it| it.allow(asked).bytes()).collect();
        drop(all);
        assert_eq!(budgets.common.used(), 0);
        got
    }

    #[test]
    fn those_that_nobody_reads_leave_memory_for_the_next() {
        let got = allowed(32 * MIB, 21, usize::MAX);
        assert!(got.iter().sum::<usize>() < 32 * MIB && got[20] >= DISK_READ_BYTES_MIN, "{got:?}");
    }

    /// `fetch.max.bytes` is 50 MiB by default.
    #[test]
    fn a_replay_gets_what_it_asks_for_while_memory_is_plentiful() {
        let got = allowed(256 * MIB, 8, 50 * MIB);
        assert_eq!(got[0], 50 * MIB);
        assert!(got[7] >= 4 * MIB && got.iter().sum::<usize>() < 160 * MIB, "{got:?}");
    }

    #[test]
    fn a_slice_counts_with_its_whole_buffer_or_is_copied() {
        for (bytes, allowed, counted, kept) in [
            (400, 2000, 1000, Kept::InPlace),
            (400, 999, 400, Kept::Copied),
            (10, 2000, 10, Kept::Copied),
            (10, 2 * MIB, 1000, Kept::Borrowed),
        ] {
            let buffer = Bytes::from(vec![7; 1000]);
            let mut allowance = Allowance(allowed);
            let parts = vec![buffer.slice(..bytes)];
            let next = Offset(1);
            let mut records = ReadOut {
                parts,
                bytes,
                next,
                held_bytes: 1000,
                left_out: 0,
                has_empty_batch: false,
            };
            assert_eq!(allowance.spend(&mut records), kept);
            assert_eq!(
                (allowed - allowance.bytes(), buffer.is_unique()),
                (counted, counted < 1000)
            );
            assert_eq!(records.joined(), buffer[..bytes]);
        }
    }
}
