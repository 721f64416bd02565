//! Lets a broker whose disk is full get its space back: it keeps a reserve, and its followers learn of deleted records.

use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_runtime::spawn;
use flowstone_shard::shard::Shard;
use flowstone_store::LogState;

/// Called once a second.
pub fn look_after(shard: &Shard) {
    keep_reserves(shard);
    let work = &shard.replicas.work;
    // A follower that waits for space does not fetch, and only a fetch tells it the leader's log start offset.
    let troubled: Vec<_> = work.to_place.borrow().keys().copied().collect();
    for partition in troubled.into_iter().filter_map(|id| shard.replicas.find(id)) {
        let follows = partition.leader().is_some_and(|leader| leader != shard.node.id);
        if follows && matches!(partition.log.state(), LogState::Full) {
            work.ask_range(partition.id, partition.leader_epoch());
        }
    }
}

/// Also called before clients are served: a start on a full disk may have used the reserve, and producers must not take its space.
pub fn keep_reserves(shard: &Shard) {
    if shard.index == CONTROLLER_SHARD {
        for dir in shard.node.all_dirs() {
            spawn(async move { dir.keep_reserve().await });
        }
    }
}
