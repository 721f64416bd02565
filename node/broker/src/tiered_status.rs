//! The state of this broker's tiered storage, for the metrics and for DescribeLogDirs.

use crate::disk_encryption::is_encrypted;
use flowstone_config::Backend;
use flowstone_shard::shard::Shard;
use flowstone_wire::tiered::{TieredPartition, TieredStatus};
use std::rc::Rc;

/// The text of a problem may come from the store.
const PROBLEM_CHARS_MAX: usize = 2000;

/// Asks all shards. `None` without a store.
pub async fn gather(shard: &Rc<Shard>) -> Option<TieredStatus> {
    let tier = shard.replicas.tier.as_ref()?;
    let config = &shard.node.config;
    let is_bucket = matches!(config.tiered.as_ref()?.backend, Backend::Bucket(_));
    let mut status = TieredStatus {
        is_read_only: tier.is_read_only(),
        is_encrypted: tier.settings.keyring.active().is_some()
            || (is_bucket && config.settings.tiered_sse.is_some()),
        can_restore: true,
        holds_store: tier.may_change(),
        is_shut_out: tier.is_shut_out(),
        ..TieredStatus::default()
    };
    let mut problems = Vec::new();
    let ask = |shard: Rc<Shard>| async move {
        if let Some(tier) = &shard.replicas.tier {
            tier.until_known().await;
        }
        of_shard(&shard)
    };
    for (problem, partitions) in shard.survey(ask).await {
        problems.extend(problem);
        status.partitions.extend(partitions);
    }
    if let Some((_, problem)) = problems.into_iter().min() {
        status.problem = config.without_secrets(problem).chars().take(PROBLEM_CHARS_MAX).collect();
    }
    for dir in shard.node.dirs.iter().filter(|dir| dir.failure().is_none()) {
        status.has_encrypted_disks |= is_encrypted(dir).await == Some(true);
    }
    Some(status)
}

/// A broker shows its first problem in this order. An earlier one may be the cause of a later one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Conflict,
    Broker,
    Store,
    Replica,
}

fn of_shard(shard: &Shard) -> (Option<(Rank, String)>, Vec<TieredPartition>) {
    let Some(tier) = &shard.replicas.tier else { return (None, Vec::new()) };
    let replicas = shard.replicas.all();
    let remotes = || replicas.iter().filter_map(|it| it.remote());
    let conflict = remotes().find(|it| it.conflict().is_some()).and_then(|it| it.problem());
    let problem = (conflict.map(|it| (Rank::Conflict, it)))
        .or_else(|| Some((Rank::Broker, tier.reported_problem()?)))
        .or_else(|| Some((Rank::Store, tier.problem()?.to_string())))
        .or_else(|| Some((Rank::Replica, remotes().find_map(|it| it.problem())?)));
    (problem, remotes().filter_map(|it| it.status()).collect())
}
