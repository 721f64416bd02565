//! Gives a shard the memory that its traffic earns it, and has its cache leave what the other uses need.

use crate::broker::Broker;
use flowstone_base::memory_balance::Traffic;
use flowstone_runtime::{Sent, now};

/// The memory of one shard.
pub struct MemoryWatch<'a> {
    broker: &'a Broker,
    /// The shard's memory now.
    bytes: u64,
    /// Its traffic up to the last report.
    reported: Traffic,
}

impl<'a> MemoryWatch<'a> {
    /// The shard has its even part.
    pub fn new(broker: &'a Broker) -> Self {
        Self { broker, bytes: broker.node.memory.shard_bytes, reported: Traffic::default() }
    }

    /// Reports the shard's traffic to the node, and takes or gives up memory. The controller's own shard has no part in that.
    pub fn rebalance(&mut self) {
        let broker = self.broker;
        let node = &broker.node;
        if !node.data_shards.contains(&broker.index) {
            return;
        }
        let Sent { copy, splice, send_zc } = broker.connections.fetched.get();
        let transferred = broker.connections.produced.get() + copy + splice + send_zc;
        let written = broker.store.written_bytes();
        let before = std::mem::replace(&mut self.reported, Traffic { written, transferred });
        let news = Traffic {
            written: written - before.written,
            transferred: transferred - before.transferred,
        };
        let mut balance = node.memory_balance.lock().expect("no shard panics and lives");
        self.bytes = balance.report(broker.index - node.data_shards.start, news, now());
        drop(balance);
        broker.store.set_memory(self.bytes as usize);
        broker.connections.memory.resize(node.memory.shares_at(self.bytes));
    }

    /// Has the cache leave the memory that is not in this shard's buffers, or may not be.
    pub fn shrink_cache(&self) {
        let broker = self.broker;
        let node = &broker.node;
        let memory = &broker.connections.memory;
        let mut bytes = memory.response_bytes() + memory.fetches.used() + memory.windows.used();
        bytes += memory.codecs.borrow().bytes() as u64;
        bytes += broker.registry().validations.used();
        bytes += memory.backlogs.bytes() + broker.shares().dead_letter_bytes();
        if let Some(tier) = &broker.replicas.tier {
            bytes += tier.reads.shrink() + tier.catalogue_bytes();
        }
        if node.data_shards.contains(&broker.index) {
            let coordinators: u64 =
                broker.coordinators().memory.usage().iter().map(|(_, it)| it.bytes as u64).sum();
            let of_node =
                coordinators + node.session_room.bytes() + node.status.cleaner.memory() as u64;
            bytes += node.memory.scaled(of_node / node.data_shards.len() as u64, self.bytes);
        }
        broker.store.leave_memory(bytes as usize);
    }
}
