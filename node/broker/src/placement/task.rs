//! The task that places partitions. It runs on the shard that publishes the images.

use super::moves;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_config::ShardPlacement;
use flowstone_placement::{Move, PartitionLoad, Planner, ShardLoad, Shards};
use flowstone_runtime::{busy_nanos, now, offload, random_u64, sleep, sleeps, spawn};
use flowstone_shard::shard::Shard;
use flowstone_store::LogTraffic;
use flowstone_types::is_internal_topic;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

/// How often the load is collected.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause between two rounds of random moves.
const RANDOM_PAUSE_MS_MAX: u64 = 400;
/// With more partitions, a plan would delay this shard by over a millisecond. Another thread makes it then.
const PLANNED_HERE_MAX: usize = 2000;

/// Starts the task, if partitions can move. The shards run on so many CPUs.
pub fn start(broker: &Rc<Broker>, cpus: usize) {
    let node = &broker.node;
    if !node.config.roles.broker || node.data_shards.len() == 1 {
        return;
    }
    let offset = node.id.0.unsigned_abs() as usize;
    let shards = Shards { all: node.data_shards.clone(), cpus, offset };
    match node.config.settings.shard_placement {
        ShardPlacement::Load => spawn(follow_load(Rc::clone(broker), shards)),
        ShardPlacement::Random => spawn(move_at_random(Rc::clone(broker))),
        ShardPlacement::Fixed => {}
    }
}

async fn follow_load(broker: Rc<Broker>, shards: Shards) {
    let totals = |load: &ShardLoad| (load.busy, load.sleeps);
    let mut before: Vec<_> = collect(&broker).await.iter().map(totals).collect();
    let mut told = shards.all.len();
    let mut planner = Planner::new(shards, now());
    while broker.life.stage() < Stage::Stopping {
        sleep(REPORT_INTERVAL).await;
        let mut loads = collect(&broker).await;
        for (load, before) in loads.iter_mut().zip(&mut before) {
            let (busy, sleeps) = std::mem::replace(before, totals(load));
            load.busy = load.busy.saturating_sub(busy);
            load.sleeps = load.sleeps.wrapping_sub(sleeps);
        }
        let is_large = planner.partitions() > PLANNED_HERE_MAX;
        let at = now();
        let plan = move || (planner.plan(&loads, at), planner);
        let wanted;
        (wanted, planner) = if is_large { offload(plan).await } else { plan() };
        let moved = moves::perform(&broker, &wanted).await;
        planner.moved(&moved);
        if !moved.is_empty() && planner.width() != told {
            told = planner.width();
            let partitions = moved.len();
            let took = now().since(at);
            info!(
                shards = told,
                partitions,
                ?took,
                "the load needs another number of shards: moved partitions"
            );
        }
    }
}

async fn move_at_random(broker: Rc<Broker>) {
    let shards = &broker.node.data_shards;
    while broker.life.stage() < Stage::Stopping {
        sleep(Duration::from_millis(random_u64() % RANDOM_PAUSE_MS_MAX)).await;
        let mut wanted = Vec::new();
        for (from, load) in collect(&broker).await.into_iter().enumerate() {
            for PartitionLoad { id, .. } in load.partitions {
                let to = shards.start + random_u64() as usize % shards.len();
                wanted.extend((to != from).then_some(Move { id, from, to }));
            }
        }
        moves::perform(&broker, &wanted).await;
    }
}

/// The traffic of each shard since the last call, and its CPU time and its sleeps since its start.
async fn collect(shard: &Rc<Shard>) -> Vec<ShardLoad> {
    let load = |shard: Rc<Shard>| {
        let mut partitions = Vec::new();
        for (log, LogTraffic { operations, bytes }) in shard.store.take_traffic() {
            // A coordinator stays on its shard, and so does the metadata log.
            if !is_internal_topic(log.topic()) && shard.replicas.find(log.id()).is_some() {
                partitions.push(PartitionLoad { id: log.id(), operations, bytes });
            }
        }
        let busy = Duration::from_nanos(busy_nanos());
        ready(ShardLoad { busy, sleeps: sleeps() as u32, partitions })
    };
    shard.on_all(load).await
}
