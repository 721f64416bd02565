//! Divides the bytes of one fetch response among its partitions.
//!
//! A pass reads the partitions in the order of the request, but does not wait for those of other
//! shards. Each partition of another shard *claims* the bytes that it may return, and a later
//! partition is read only if it fits beside the claims. Otherwise it is deferred to the next pass.
//!
//! Invariant: the bytes go to the partitions in the order of the request. Only the first batch may exceed the limits (KIP-74).
//!
//! Pure. A partition is identified by its index in the response.

use flowstone_replicas::fetch::memory::memory_for;
use flowstone_replicas::fetch::partition_read::Room;

/// A partition that is read in a later pass, after the partitions before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Deferred {
    pub index: usize,
    /// The bytes that the partition has to return.
    pub bytes: usize,
    /// Its `partition_max_bytes`.
    pub limit: usize,
}

/// A partition whose first batch needs more memory than the response has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shortage {
    pub index: usize,
    /// The memory that the partition needs.
    pub bytes: usize,
}

/// The bytes of one response.
pub struct Division {
    max_bytes: usize,
    /// Bytes of the records that were read.
    found: usize,
    /// The first partition with records.
    first: Option<usize>,
    /// Bytes that the earlier partitions of this pass may still take.
    claimed: usize,
    deferred: Vec<Deferred>,
    shortage: Option<Shortage>,
}

impl Division {
    /// An empty response that may have `max_bytes`.
    pub const fn new(max_bytes: usize) -> Self {
        Self { max_bytes, found: 0, first: None, claimed: 0, deferred: Vec::new(), shortage: None }
    }

    /// Bytes of the records that were read.
    pub const fn found(&self) -> usize {
        self.found
    }

    /// Begins a pass. With `only_counts`, the pass reads no records, and defers each partition that
    /// has some.
    pub fn begin_pass(&mut self, only_counts: bool) {
        self.claimed = 0;
        if only_counts {
            self.claim_all();
        }
    }

    /// The bytes that the next partition of the pass may take.
    pub fn room(&self, index: usize) -> Room {
        Room {
            bytes: self.max_bytes.saturating_sub(self.found).saturating_sub(self.claimed),
            is_empty: self.claimed == 0 && self.first.is_none_or(|first| index < first),
            is_its_turn: self.claimed == 0,
        }
    }

    /// The memory for reading up to `bytes` of the next partition, if the response may take `left` more.
    pub fn memory(&self, bytes: usize, left: usize) -> usize {
        // The partition gets at least a quarter of the memory. That is enough for a consumer at the
        // log's end, which then needs only one pass.
        let unclaimed = left.saturating_sub(self.claimed.saturating_mul(2)).max(left / 4);
        memory_for(bytes).min(unclaimed)
    }

    /// Reserves bytes for a partition that is not read yet. The claim is at least 1, because even a
    /// partition with a limit of 0 may have the response's first batch.
    pub fn claim(&mut self, bytes: usize) {
        self.claimed = self.claimed.saturating_add(bytes.max(1));
    }

    fn claim_all(&mut self) {
        self.claim(self.max_bytes);
    }

    /// Counts the records that were read from a partition.
    pub fn add(&mut self, index: usize, bytes: usize) {
        if bytes > 0 {
            self.found += bytes;
            self.first = Some(self.first.map_or(index, |first| first.min(index)));
        }
    }

    /// Leaves a partition to the next pass.
    pub fn defer(&mut self, partition: Deferred) {
        self.claim(partition.bytes.min(partition.limit));
        self.deferred.push(partition);
    }

    /// Notes that the response has too little memory for its first batch. No later partition is
    /// read before that batch.
    pub fn lack(&mut self, shortage: Shortage) {
        self.claim_all();
        self.shortage = Some(shortage);
    }

    /// Whether no partition must be read again.
    pub fn is_complete(&self) -> bool {
        self.deferred.is_empty() && self.shortage.is_none()
    }

    /// Whether the deferred partitions have `min_bytes` together, or one of them has reached its
    /// `partition_max_bytes`.
    pub fn has_enough(&self, min_bytes: usize) -> bool {
        self.deferred.iter().map(|it| it.bytes).sum::<usize>() >= min_bytes
            || self.deferred.iter().any(|it| it.bytes >= it.limit)
    }

    /// The partitions of the next pass, in order. `None` if there are none, or if they can get nothing now.
    pub fn take_deferred(&mut self) -> Option<Vec<Deferred>> {
        let is_full = self.found >= self.max_bytes.max(1);
        if self.deferred.is_empty() || self.shortage.is_some() || is_full {
            return None;
        }
        self.deferred.sort_unstable();
        Some(std::mem::take(&mut self.deferred))
    }

    /// Takes the partition that lacks memory. The response is emptied, and begins again with that
    /// partition.
    pub fn take_shortage(&mut self) -> Option<Shortage> {
        let shortage = self.shortage?;
        *self = Self::new(self.max_bytes);
        Some(shortage)
    }

    /// If the response exceeds its limit: the index of the first partition that must drop its
    /// records. Only the first partition with records keeps them, because only the first batch may
    /// exceed the limit.
    pub fn excess_from(&self) -> Option<usize> {
        self.first.filter(|_| self.found > self.max_bytes).map(|first| first + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes left for a partition, whether its first batch may have any size, and whether the earlier partitions are served.
    fn room(division: &Division, index: usize) -> (usize, bool, bool) {
        let Room { bytes, is_empty, is_its_turn } = division.room(index);
        (bytes, is_empty, is_its_turn)
    }

    fn deferred(index: usize, bytes: usize) -> Deferred {
        Deferred { index, bytes, limit: 60 }
    }

    /// KIP-74.
    #[test]
    fn only_the_first_partition_with_records_may_exceed_the_limit() {
        let mut division = Division::new(100);
        division.add(0, 0);
        assert_eq!(room(&division, 1), (100, true, true));
        division.add(1, 70);
        assert_eq!(room(&division, 2), (30, false, true));
        assert_eq!(division.excess_from(), None);
        assert!(division.is_complete());
    }

    #[test]
    fn a_partition_of_another_shard_keeps_its_bytes_from_later_ones() {
        let mut division = Division::new(100);
        division.claim(60);
        assert_eq!(room(&division, 1), (40, false, false));
        division.defer(deferred(2, 500));
        assert_eq!(room(&division, 3), (0, false, false));
        division.defer(deferred(0, 10));
        assert_eq!(division.take_deferred(), Some(vec![deferred(0, 10), deferred(2, 500)]));
        division.begin_pass(false);
        assert_eq!(room(&division, 0), (100, true, true));
    }

    #[test]
    fn a_partition_with_a_limit_of_zero_still_comes_first() {
        let mut division = Division::new(0);
        division.defer(Deferred { index: 0, bytes: 0, limit: 0 });
        assert_eq!(room(&division, 1), (0, false, false));
        assert!(division.take_deferred().is_some());
    }

    #[test]
    fn later_partitions_give_way_to_a_large_first_batch() {
        let mut division = Division::new(100);
        division.add(3, 30);
        assert_eq!(room(&division, 1), (70, true, true), "it comes before the one with records");
        division.add(1, 90);
        assert_eq!(division.excess_from(), Some(2));
        division.defer(deferred(2, 10));
        assert_eq!(division.take_deferred(), None, "the response is full");
    }

    #[test]
    fn counted_partitions_are_enough_together_or_once_one_is_full() {
        let mut division = Division::new(1000);
        division.begin_pass(true);
        assert_eq!(room(&division, 0), (0, false, false));
        division.defer(deferred(0, 40));
        division.defer(deferred(1, 40));
        assert!(division.has_enough(80) && !division.has_enough(81));
        division.defer(deferred(2, 60));
        assert!(division.has_enough(1000));
    }

    #[test]
    fn a_response_that_lacks_memory_for_its_first_batch_begins_anew() {
        let mut division = Division::new(100);
        let shortage = Shortage { index: 0, bytes: 5000 };
        division.add(2, 30);
        division.lack(shortage);
        assert_eq!(room(&division, 1), (0, false, false));
        division.defer(deferred(1, 10));
        assert_eq!(division.take_deferred(), None);
        assert_eq!(division.take_shortage(), Some(shortage));
        assert_eq!(room(&division, 0), (100, true, true));
        assert!(division.is_complete());
    }

    #[test]
    fn claims_keep_at_most_three_quarters_of_the_memory() {
        const MIB: usize = 1 << 20;
        let mut division = Division::new(50 * MIB);
        assert_eq!(division.memory(MIB, 8 * MIB), 3 * MIB);
        division.claim(3 * MIB);
        assert_eq!(division.memory(MIB, 8 * MIB), 2 * MIB);
        division.claim(30 * MIB);
        assert_eq!(division.memory(MIB, 8 * MIB), 2 * MIB);
    }
}
