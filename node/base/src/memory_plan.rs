//! The division of `flowstone.memory.bytes`.
//!
//! Each use has a share that the others cannot take. The cache has none: it takes what the others do not use at the moment.

/// The memory of a shard that has only the metadata log.
const CONTROLLER_BYTES_MAX: u64 = 32 << 20;

/// `flowstone.memory.groups.percent` and `flowstone.memory.transactions.percent`.
#[derive(Clone, Copy, Default, Debug)]
pub struct CoordinatorPercents {
    /// For groups.
    pub groups: f64,
    /// For transactional ids.
    pub transactions: f64,
}

/// The shares of one shard's connections. They grow and shrink with the shard's memory (`memory_balance.rs`).
#[derive(Clone, Copy, Debug)]
pub struct Shares {
    /// Produce requests, from their first byte to their response.
    pub produce_bytes: u64,
    /// The fetches of consumers, and the responses to all clients.
    pub fetch_bytes: u64,
    /// The other requests of clients.
    pub other_bytes: u64,
    /// The requests of other nodes, and the responses of replication in both directions.
    pub node_bytes: u64,
}

impl Shares {
    /// Their sum.
    pub const fn all_bytes(&self) -> u64 {
        self.produce_bytes + self.fetch_bytes + self.other_bytes + self.node_bytes
    }
}

/// The most bytes of each use.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPlan {
    /// Of the node: groups, their offsets, and the state of share groups.
    pub group_bytes: u64,
    /// Of the node: the growth of existing groups while `group_bytes` has no room for it.
    pub group_reserve_bytes: u64,
    /// Of the node: transactional ids.
    pub transaction_bytes: u64,
    /// Of the node: the key maps of the log cleaner.
    pub cleaner_bytes: u64,
    /// Of the node: fetch sessions.
    pub session_bytes: u64,
    /// The even part of a shard with partitions. That includes its part of the uses above, and the uses below.
    pub shard_bytes: u64,
    /// The same for the controller's own shard. 0 if there is no such shard.
    pub controller_bytes: u64,
    /// The shares of a shard that has `shard_bytes`.
    pub shares: Shares,
    /// What is read from tiered storage. 0 if the node has none.
    pub remote_bytes: u64,
}

impl MemoryPlan {
    /// Divides `total` bytes over the shards with partitions, and the controller's own shard if that is one of `shards`.
    pub fn of_node(
        total: u64,
        data_shards: usize,
        shards: usize,
        percents: CoordinatorPercents,
        is_tiered: bool,
    ) -> Self {
        let share = (total / shards as u64).min(CONTROLLER_BYTES_MAX);
        let controller_bytes = if data_shards < shards { share } else { 0 };
        let shard_bytes = (total - controller_bytes) / data_shards as u64;
        let part = |percent: f64| total * (percent * 100.0).round() as u64 / 10_000;
        let group_bytes = part(percents.groups);
        let transaction_bytes = part(percents.transactions);
        let group_reserve_bytes = group_bytes / 8;
        // The other shares add up to 47/64, or 55/64 with tiered storage. They shrink alike if the cache would keep less than 1/16.
        let left = total / 16 * 15 - group_bytes - group_reserve_bytes - transaction_bytes;
        let of_node = total.min(left / if is_tiered { 55 } else { 47 } * 64);
        let of_shard = shard_bytes.min(of_node / data_shards as u64);
        Self {
            group_bytes,
            group_reserve_bytes,
            transaction_bytes,
            cleaner_bytes: of_node / 16,
            session_bytes: of_node / 32 * 3,
            shard_bytes,
            controller_bytes,
            shares: Shares {
                produce_bytes: of_shard / 64 * 12,
                fetch_bytes: of_shard / 64 * 18,
                other_bytes: of_shard / 64 * 2,
                node_bytes: of_shard / 64 * 5,
            },
            remote_bytes: if is_tiered { of_shard / 8 } else { 0 },
        }
    }

    /// All memory of a shard at its start.
    pub fn bytes_of_shard(&self, has_partitions: bool) -> usize {
        (if has_partitions { self.shard_bytes } else { self.controller_bytes }) as usize
    }

    /// The shares of a shard that has `shard_bytes` at the moment.
    pub fn shares_at(&self, shard_bytes: u64) -> Shares {
        let scaled = |bytes| self.scaled(bytes, shard_bytes);
        Shares {
            produce_bytes: scaled(self.shares.produce_bytes),
            fetch_bytes: scaled(self.shares.fetch_bytes),
            other_bytes: scaled(self.shares.other_bytes),
            node_bytes: scaled(self.shares.node_bytes),
        }
    }

    /// What `bytes` of a shard with its even part become if the shard has `shard_bytes`.
    pub fn scaled(&self, bytes: u64, shard_bytes: u64) -> u64 {
        (u128::from(bytes) * u128::from(shard_bytes) / u128::from(self.shard_bytes)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_controllers_own_shard_is_within_the_memory_limit() {
        for (total, shards) in [(64 << 20, 2), (8 << 30, 8)] {
            let plan = MemoryPlan::of_node(
                total,
                shards - 1,
                shards,
                CoordinatorPercents::default(),
                false,
            );
            let all =
                (plan.bytes_of_shard(true) * (shards - 1) + plan.bytes_of_shard(false)) as u64;
            assert!((total * 99 / 100..=total).contains(&all), "{all} of {total}");
        }
    }

    #[test]
    fn all_shares_together_leave_a_sixteenth_for_the_cache() {
        let cases = [(12.5, 6.25, 16), (10.0, 50.0, 128), (59.0, 1.0, 2)];
        for ((groups, transactions, mib), is_tiered) in
            cases.into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            let it = MemoryPlan::of_node(
                256 << 20,
                4,
                4,
                CoordinatorPercents { groups, transactions },
                is_tiered,
            );
            assert_eq!(it.transaction_bytes >> 20, mib);
            let of_node = it.group_bytes
                + it.group_reserve_bytes
                + it.transaction_bytes
                + it.cleaner_bytes
                + it.session_bytes;
            assert!(of_node + 4 * (it.shares.all_bytes() + it.remote_bytes) <= 240 << 20);
        }
    }
}
