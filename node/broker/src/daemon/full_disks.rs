//! Lets a broker whose disk is full get its space back: it keeps a reserve, and its followers learn of deleted records.

use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_runtime::spawn;
use flowstone_shard::shard::Shard;
use flowstone_store::LogState;

/// A start on a full disk may have used the reserve. If producers took its space, local retention could never free any.
pub fn prepare_for_clients(shard: &Shard) {
    if shard.replicas.tier.is_some() {
        keep_reserves(shard);
    }
}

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

fn keep_reserves(shard: &Shard) {
    let dirs = &shard.node.dirs;
    // A single broker with a single directory neither truncates nor moves a log. But local retention writes before it frees space.
    let needs_reserve =
        dirs.len() > 1 || shard.view.image().brokers.len() > 1 || shard.replicas.tier.is_some();
    if shard.index == CONTROLLER_SHARD && needs_reserve {
        for dir in dirs {
            let dir = dir.clone();
            spawn(async move { dir.keep_reserve().await });
        }
    }
}
