//! Moves memory from idle shards to busy ones. A light load uses few shards, which would otherwise have only their even part.
//!
//! Each shard keeps half of its even part. The other halves are divided by the latest traffic. Old traffic is forgotten only as
//! new traffic comes, so a pause evicts no records.
//!
//! Invariant: the shards together never have more than their even parts. A shard gets only what others have given up.
//!
//! Pure: time is a value.

use flowstone_types::Instant;
use std::time::Duration;

/// The memory is divided anew after this time. Each shard reports at least once a second.
const DIVISION_INTERVAL: Duration = Duration::from_millis(500);
/// Traffic counts in full for at least this long, so that a single report does not outweigh the others.
const HALF_LIFE_MIN: Duration = Duration::from_secs(5);

/// The memory of the shards with partitions.
pub struct MemoryBalance {
    even_bytes: u64,
    /// The most that one shard can use.
    bytes_max: u64,
    shards: Vec<OfShard>,
    divides_at: Instant,
    /// When the traffic may be halved again.
    halves_at: Instant,
}

#[derive(Clone, Copy)]
struct OfShard {
    /// Bytes that it has written or sent lately.
    traffic: u64,
    /// The memory that it should have.
    due: u64,
    /// The memory that it has.
    memory: u64,
}

impl MemoryBalance {
    /// Each of `count` shards has `even_bytes`, and may get `times_max` as much.
    pub fn new(count: usize, even_bytes: u64, times_max: usize) -> Self {
        // As after some even traffic, so that a few small requests move little.
        let shard = OfShard { traffic: even_bytes / 4, due: even_bytes, memory: even_bytes };
        Self {
            even_bytes,
            bytes_max: even_bytes * times_max as u64,
            shards: vec![shard; count],
            divides_at: Instant(0),
            halves_at: Instant(0),
        }
    }

    /// Takes the bytes that a shard has written or sent since its last report. Returns its memory from now on.
    pub fn report(&mut self, index: usize, traffic: u64, now: Instant) -> u64 {
        if now >= self.divides_at {
            self.divide(now);
        }
        let all = self.even_bytes * self.shards.len() as u64;
        let free = all - self.shards.iter().map(|shard| shard.memory).sum::<u64>();
        let shard = &mut self.shards[index];
        shard.traffic += traffic;
        shard.memory = shard.due.min(shard.memory + free);
        shard.memory
    }

    /// Decides for all shards at once. Otherwise each would count its newest traffic against the older reports of the others.
    fn divide(&mut self, now: Instant) {
        self.divides_at = now.after(DIVISION_INTERVAL);
        let lendable = self.even_bytes / 2 * self.shards.len() as u64;
        let traffic = self.traffic();
        let halves = traffic > lendable && now >= self.halves_at;
        if halves {
            self.halves_at = now.after(HALF_LIFE_MIN);
        }
        for shard in &mut self.shards {
            let lent =
                u128::from(lendable) * u128::from(shard.traffic) / u128::from(traffic.max(1));
            shard.due = self.bytes_max.min(self.even_bytes.div_ceil(2) + lent as u64);
            shard.traffic >>= u32::from(halves);
        }
    }

    fn traffic(&self) -> u64 {
        self.shards.iter().map(|shard| shard.traffic).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Eight shards with 256 MiB.
    struct Node {
        balance: MemoryBalance,
        now: Instant,
    }

    impl Node {
        fn new(times_max: usize) -> Self {
            Self { balance: MemoryBalance::new(8, 32 * MIB, times_max), now: Instant(0) }
        }

        /// The MiB of each shard after so many seconds with these bytes in each.
        fn after(&mut self, seconds: u32, traffic: [u64; 8]) -> [u64; 8] {
            let mut memory = [0; 8];
            for _ in 0..seconds {
                self.now = self.now.after(Duration::from_secs(1));
                for (index, bytes) in traffic.into_iter().enumerate() {
                    memory[index] = self.balance.report(index, bytes, self.now);
                    let all: u64 = self.balance.shards.iter().map(|shard| shard.memory).sum();
                    assert!(all <= 256 * MIB, "{all}");
                }
            }
            memory.map(|bytes| (bytes + MIB / 2) / MIB)
        }
    }

    fn on_first(bytes: u64) -> [u64; 8] {
        [bytes, 0, 0, 0, 0, 0, 0, 0]
    }

    #[test]
    fn a_few_requests_move_nothing() {
        assert_eq!(Node::new(8).after(60, on_first(1000)), [32; 8]);
    }

    #[test]
    fn the_only_busy_shard_gets_half_of_the_others_memory_and_keeps_it_in_a_pause() {
        let mut node = Node::new(8);
        assert!(node.after(12, on_first(4 * MIB))[0] * 3 / 4 > 48, "its cache has all records");
        let busy = node.after(600, on_first(4 * MIB));
        assert_eq!(busy, [144, 16, 16, 16, 16, 16, 16, 16]);
        assert_eq!(node.after(3600, [0; 8]), busy);
    }

    #[test]
    fn a_load_on_all_shards_takes_the_memory_back() {
        let mut node = Node::new(8);
        node.after(600, on_first(80 * MIB));
        let memory = node.after(20, [200 * MIB; 8]);
        assert!(memory.iter().all(|mib| (28..=36).contains(mib)), "{memory:?}");
    }

    #[test]
    fn a_shard_gets_no_more_than_it_has_addresses_for() {
        assert_eq!(Node::new(2).after(600, on_first(4 * MIB))[0], 64);
    }
}
