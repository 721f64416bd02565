//! Hands over the partitions whose logs must be copied again, so that their consumers read from an intact replica meanwhile.
//!
//! Such a leader steps down like one on a slow disk (`slow_replicas.rs`), whatever `flowstone.silence.ms` is. It leaves the ISR if that
//! keeps its floor, and so cannot be elected before the copy is whole. The copy itself needs no hand-over.

use super::slow_replicas::{Peers, REPORT_EVERY, ask, granted, is_out_above_floor, leave};
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_controller::messages::{AssignReplicasToDirsRequest, SlowReplica};
use flowstone_partition::stalls::Timing;
use flowstone_replicas::partition::Partition;
use flowstone_runtime::{sleep, spawn};
use flowstone_shard::shard::Shard;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

/// How long the other brokers may take to answer, and the followers to get the last records.
const TIMING: Timing = Timing { limit: Duration::from_secs(1) };

/// Begins the hand-overs that are due on this shard. Called once a second.
pub fn hand_over(broker: &Rc<Broker>) {
    let mut leaders = Vec::new();
    for log in broker.store.damaged_logs() {
        let Some(partition) = broker.replicas.find(log.id()) else { continue };
        if !partition.has_followers() || !log.take_hand_over() {
            continue;
        }
        if !broker.node.status.has_acks_0_producer() {
            partition.forget_acks_0();
        }
        leaders.push(SlowReplica {
            topic_id: partition.id.topic,
            partition_index: partition.id.index,
            leader_epoch: partition.leader_epoch().0,
            is_damaged: true,
            ..SlowReplica::default()
        });
    }
    if !leaders.is_empty() && broker.view.image().metadata_version().has_directories() {
        spawn(step_down(Rc::clone(broker), leaders));
    }
}

async fn step_down(broker: Rc<Broker>, leaders: Vec<SlowReplica>) {
    let mut peers = Peers::default();
    peers.probe(&broker, &leaders, TIMING).await;
    let request = AssignReplicasToDirsRequest {
        may_leave: leaders.clone(),
        ..AssignReplicasToDirsRequest::default()
    };
    let mut leaders = granted(leaders, ask(&broker, &peers, request).await);
    if !leaders.is_empty() {
        info!(partitions = leaders.len(), "handing over partitions whose logs are damaged");
    }
    // Only a new leader epoch ends a step down, so a request without an answer is repeated.
    while !leaders.is_empty() && broker.life.stage() < Stage::Stopping {
        leaders = leave(&broker, &peers, leaders, TIMING.limit).await;
        sleep(REPORT_EVERY).await;
    }
}

/// Whether a replica has left its ISR, still awaits its copy, and is not needed for the floor of the ISR.
pub fn stays_out(shard: &Shard, partition: &Partition) -> bool {
    partition.log.awaits_copy() && is_out_above_floor(shard, partition.id, false)
}
