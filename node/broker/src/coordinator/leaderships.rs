//! Starts and ends coordinators where this shard has begun or ceased to lead a partition of an internal topic.

use crate::shard::Shard;

/// Follows all leaderships that have begun or ended.
pub fn follow(shard: &Shard) {
    for id in shard.replicas.work.take_leaderships() {
        let Some(partition) = shard.replicas.find(id) else { continue };
        shard.coordinators.follow(&partition);
        shard.transactions.follow(&partition);
        shard.share_states.follow(&partition);
    }
}

/// Ends all coordinators. Requests that wait for them are told to find another one.
pub fn resign(shard: &Shard) {
    shard.coordinators.resign();
    shard.transactions.resign();
    shard.share_states.resign();
}
