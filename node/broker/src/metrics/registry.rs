//! The figures of the schema registry. A node that does not use the registry has none.

use crate::broker::Broker;
use crate::registry;
use flowstone_registry::Counts;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

/// The registry at the time of a scrape.
pub struct OfRegistry {
    /// By HTTP status.
    pub responses: BTreeMap<u16, u64>,
    /// `None` if the node has never needed the table.
    pub is_caught_up: Option<bool>,
    /// The counts and the bytes of the table, once it is read.
    pub table: Option<(Counts, usize)>,
    /// The bytes of the compiled schemas, from then on.
    pub compiled_bytes: Option<usize>,
}

impl OfRegistry {
    /// Must be called on the shard of the follower.
    pub fn look(broker: &Broker) -> Self {
        let state = broker.registry();
        let table = registry::table(broker);
        let is_caught_up = table.is_some() && !state.shared.is_failing.load(Relaxed);
        Self {
            responses: state.shared.responses().clone(),
            is_caught_up: state.is_following().then_some(is_caught_up),
            compiled_bytes: table.is_some().then(|| registry::compiled(broker).memory_bytes()),
            table: table.map(|table| (table.counts(), table.memory_bytes())),
        }
    }
}
