//! Moves memory from idle shards to busy ones. A light load uses few shards, which would otherwise have only their even part.
//!
//! Each shard keeps a part of its memory, and the rest is divided by the latest traffic. So one busy shard can get three quarters
//! of all memory. Old traffic is forgotten only as new traffic comes, so a pause evicts no records.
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
/// A shard keeps one in this many bytes of its even part. With fewer shards than this, the busy one gets as much if they keep more.
const KEPT_PART: u64 = 4;
/// A small shard keeps this much, but at most half of its even part.
const KEPT_BYTES_MIN: u64 = 16 << 20;
/// With this much memory, a shard has enough for its connections. More would only enlarge its cache, which only writes fill.
const CONNECTIONS_BYTES_AMPLE: u64 = 128 << 20;
/// The most that a shard gives up in one report. It evicts that much without a pause.
const STEP_BYTES_MAX: u64 = 1 << 30;

/// The bytes that a shard has handled.
#[derive(Clone, Copy, Default)]
pub struct Traffic {
    /// Batches of its own partitions.
    pub written: u64,
    /// Produce requests and fetch responses of its connections, for the partitions of any shard.
    pub transferred: u64,
}

/// The memory of the shards with partitions.
pub struct MemoryBalance {
    even_bytes: u64,
    /// The least that one shard has.
    kept_bytes: u64,
    /// The most that one shard can use.
    bytes_max: u64,
    shards: Vec<OfShard>,
    divides_at: Instant,
    /// When the traffic may be halved again.
    halves_at: Instant,
}

#[derive(Clone, Copy)]
struct OfShard {
    /// Bytes that it has written or transferred lately.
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
        let kept_bytes = even_bytes / KEPT_PART.min(count as u64);
        Self {
            even_bytes,
            kept_bytes: kept_bytes.max(KEPT_BYTES_MIN.min(even_bytes / 2)),
            bytes_max: even_bytes.saturating_mul(times_max as u64),
            shards: vec![shard; count],
            divides_at: Instant(0),
            halves_at: Instant(0),
        }
    }

    /// Takes a shard's traffic since its last report. Returns its memory from now on.
    pub fn report(&mut self, index: usize, traffic: Traffic, now: Instant) -> u64 {
        if now >= self.divides_at {
            self.divide(now);
        }
        let all = self.even_bytes * self.shards.len() as u64;
        let free = all - self.shards.iter().map(|shard| shard.memory).sum::<u64>();
        let shard = &mut self.shards[index];
        let is_small = shard.memory < CONNECTIONS_BYTES_AMPLE;
        shard.traffic += traffic.written + if is_small { traffic.transferred } else { 0 };
        let least = shard.memory.saturating_sub(STEP_BYTES_MAX);
        shard.memory = shard.due.clamp(least, shard.memory + free);
        shard.memory
    }

    /// Decides for all shards at once. Otherwise each would count its newest traffic against the older reports of the others.
    fn divide(&mut self, now: Instant) {
        self.divides_at = now.after(DIVISION_INTERVAL);
        let lendable = (self.even_bytes - self.kept_bytes) * self.shards.len() as u64;
        let traffic = self.traffic();
        let halves = traffic > lendable && now >= self.halves_at;
        if halves {
            self.halves_at = now.after(HALF_LIFE_MIN);
        }
        for shard in &mut self.shards {
            let lent =
                u128::from(lendable) * u128::from(shard.traffic) / u128::from(traffic.max(1));
            shard.due = self.bytes_max.min(self.kept_bytes + lent as u64);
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

    struct Node {
        balance: MemoryBalance,
        now: Instant,
    }

    impl Node {
        /// Eight shards with 256 MiB.
        fn new(times_max: usize) -> Self {
            Self { balance: MemoryBalance::new(8, 32 * MIB, times_max), now: Instant(0) }
        }

        /// The MiB of each shard after so many seconds with these bytes written in each.
        fn after<const N: usize>(&mut self, seconds: u32, written: [u64; N]) -> [u64; N] {
            self.after_traffic(seconds, written.map(|written| Traffic { written, transferred: 0 }))
        }

        fn after_traffic<const N: usize>(
            &mut self,
            seconds: u32,
            traffic: [Traffic; N],
        ) -> [u64; N] {
            let mut memory = [0; N];
            for _ in 0..seconds {
                self.now = self.now.after(Duration::from_secs(1));
                for (index, bytes) in traffic.into_iter().enumerate() {
                    let before = self.balance.shards[index].memory;
                    memory[index] = self.balance.report(index, bytes, self.now);
                    assert!(memory[index] + STEP_BYTES_MAX >= before);
                    let all: u64 = self.balance.shards.iter().map(|shard| shard.memory).sum();
                    assert!(all <= self.balance.even_bytes * N as u64, "{all}");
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

    /// Connections with large requests stay on their shards, so all shards transfer records.
    #[test]
    fn one_busy_shard_of_64_gets_three_quarters_and_gives_them_back() {
        const EVEN_MIB: u64 = 2048;
        let balance = MemoryBalance::new(64, EVEN_MIB * MIB, 64);
        let mut node = Node { balance, now: Instant(0) };
        let mut traffic = [Traffic { written: 0, transferred: 10 * MIB }; 64];
        traffic[5].written = 150 * MIB;
        let percent = node.after_traffic(3600, traffic)[5] * 100 / (64 * EVEN_MIB);
        assert_eq!(percent, 75);
        let memory = node.after(120, [100 * MIB; 64]);
        assert!(memory.iter().all(|mib| mib.abs_diff(EVEN_MIB) < EVEN_MIB / 10), "{memory:?}");
    }

    #[test]
    fn the_connections_of_a_small_shard_earn_memory() {
        let traffic = on_first(4 * MIB).map(|transferred| Traffic { written: 0, transferred });
        assert!(Node::new(8).after_traffic(600, traffic)[0] >= 128);
    }

    #[test]
    fn a_shard_gets_no_more_than_it_has_addresses_for() {
        assert_eq!(Node::new(2).after(600, on_first(4 * MIB))[0], 64);
    }
}
