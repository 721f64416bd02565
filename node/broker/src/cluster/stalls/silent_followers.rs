//! Finds the silent brokers among the followers of a shard's partitions, and has the leaders stop waiting for them.
//!
//! Only partitions that wait for a follower are checked, and only a broker that is overdue gets requests. So a shard without traffic
//! does nothing here.

use super::probe::Probe;
use super::timing::next_check;
use flowstone_base::life::Stage;
use flowstone_partition::stalls::{Check, Hearing, Lateness, Silence};
use flowstone_replicas::partition::Partition;
use flowstone_replicas::traffic::add;
use flowstone_shard::shard::Shard;
use flowstone_types::NodeId;
use flowstone_wire::symptoms::Kind;
use std::collections::BTreeMap;
use std::rc::Rc;
use tracing::info;

/// The brokers that follow this shard. A fenced broker is forgotten, so a restart is no reason for a back-off.
type Peers = BTreeMap<NodeId, Peer>;

#[derive(Default)]
struct Peer {
    silence: Silence,
    is_awaited: bool,
    probe: Probe,
}

/// Checks the followers until the node stops.
pub async fn watch(shard: Rc<Shard>) {
    let mut peers = Peers::new();
    let stalls = &shard.replicas.work.stalls;
    let mut lateness = Lateness::default();
    while shard.life.stage() < Stage::Stopping {
        if peers.values().all(|peer| peer.silence.hearing() == Hearing::Fine) {
            stalls.any_listed().await;
        }
        let check = next_check(&shard.view, &mut lateness).await;
        let listed: Vec<_> =
            stalls.take_listed().into_iter().filter_map(|id| shard.replicas.find(id)).collect();
        if let Some(check) = check {
            hear(&mut peers, &listed);
            if check_peers(&shard, &mut peers, check) {
                remove_silent(&shard, &peers, &listed, check);
            }
        } else {
            peers.clear();
        }
        for partition in listed {
            partition.list_again();
        }
    }
}

/// Notes the last fetches of the followers, and which of them are awaited.
fn hear(peers: &mut Peers, partitions: &[Rc<Partition>]) {
    for partition in partitions {
        let replica = partition.replica();
        for follower in replica.followers() {
            let peer = peers.entry(follower.node).or_default();
            peer.is_awaited |= replica.awaits(follower);
            if let Some(last) = follower.last {
                peer.silence.heard(last.at);
            }
        }
    }
}

/// Returns whether a broker is silent.
fn check_peers(shard: &Shard, peers: &mut Peers, check: Check) -> bool {
    let image = shard.view.image();
    peers.retain(|id, _| image.is_active(*id));
    for (id, peer) in &mut *peers {
        peer.silence.heard(peer.probe.answered());
        if peer.silence.check(check, std::mem::take(&mut peer.is_awaited)) != Hearing::Fine {
            peer.probe.send(shard, *id, 2 * check.patience);
        }
    }
    peers.values().any(|peer| peer.silence.hearing() == Hearing::Silent)
}

fn remove_silent(shard: &Shard, peers: &Peers, partitions: &[Rc<Partition>], check: Check) {
    let hearing = |id: NodeId| peers.get(&id).map_or_default(|peer| peer.silence.hearing());
    let mut removed: BTreeMap<NodeId, u64> = BTreeMap::new();
    for id in
        partitions.iter().filter(|it| it.is_led()).flat_map(|it| it.remove_silent(hearing, check))
    {
        *removed.entry(id).or_default() += 1;
    }
    for (id, partitions) in removed {
        add(&shard.replicas.work.stalls.silent_removals, partitions);
        let me = shard.node.id;
        let ms = check.patience.as_millis();
        let text = || {
            format!(
                "has neither fetched from broker {me} nor answered it for {ms} ms (flowstone.silence.ms)"
            )
        };
        shard.metrics.symptoms.borrow_mut().note(
            check.now,
            Kind::SilentBroker,
            format!("broker {id}"),
            text,
        );
        info!(broker = id.0, partitions, "removing a silent follower from the ISR");
    }
}
