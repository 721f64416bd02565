//! Watches the neighbours of this broker: the active brokers with the next lower and the next higher id.
//!
//! When a process ends, the kernel closes its connections. This broker keeps an idle connection to each neighbour, and its
//! heartbeats say which of them are lost. The controller fences a broker before its session times out only if the controller and
//! the neighbours have all lost it.

use crate::broker::Broker;
use flowstone_controller::neighbours;
use flowstone_links::{Address, Link};
use flowstone_replicas::replication::broker_address;
use flowstone_runtime::{local, now, sleep, spawn};
use flowstone_shard::shard::Shard;
use flowstone_types::NodeId;
use futures_lite::future::or;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// How long an attempt to connect may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before each attempt is as long as the time without a connection, within these limits.
const RETRY_MIN: Duration = Duration::from_millis(20);
/// See [`RETRY_MIN`].
const RETRY_MAX: Duration = Duration::from_secs(1);

/// A neighbour's id, broker epoch and address.
type Neighbour = (NodeId, i64, Address);

/// Watches the current neighbours until the node stops.
pub async fn watch(broker: Rc<Broker>) {
    let membership = broker.membership();
    // Each task ends when its sender is dropped.
    let mut watched: BTreeMap<Neighbour, local::Sender<()>> = BTreeMap::new();
    loop {
        let changed = membership.brokers_changed.notified();
        let wanted = wanted(&broker);
        watched.retain(|neighbour, _| {
            let stays = wanted.contains(neighbour);
            if !stays {
                membership.note_neighbour(neighbour.0, None);
            }
            stays
        });
        for neighbour in wanted {
            watched.entry(neighbour.clone()).or_insert_with(|| start(&broker, neighbour));
        }
        changed.await;
    }
}

/// A broker that is not active has no neighbours.
fn wanted(shard: &Shard) -> Vec<Neighbour> {
    let node = &shard.node;
    let image = shard.view.image();
    let ids = if image.is_active(node.id) { neighbours(&image, node.id) } else { Vec::new() };
    let neighbour = |id| {
        let address = broker_address::address(&image, id, &node.config.inter_broker_listener)?;
        Some((id, image.brokers.get(&id)?.broker_epoch, address))
    };
    ids.into_iter().filter_map(neighbour).collect()
}

fn start(broker: &Rc<Broker>, (id, _, address): Neighbour) -> local::Sender<()> {
    broker.membership().note_neighbour(id, Some(false));
    let client_id = format!("broker-{}-neighbour", broker.node.id);
    let link = Link::new(address, client_id, &broker.security.tls.to_brokers);
    let broker = Rc::clone(broker);
    let (keeps, dropped) = local::oneshot();
    spawn(async move {
        let ended = async {
            dropped.await;
        };
        or(ended, keep_connected(&broker, id, &link)).await;
        link.close("the broker is no neighbour any more");
    });
    keeps
}

async fn keep_connected(broker: &Broker, id: NodeId, link: &Link) {
    let note = |is_lost| broker.membership().note_neighbour(id, Some(is_lost));
    let mut lost_at = now();
    loop {
        if link.connect(TIMEOUT).await.is_ok() {
            broker.membership().met_neighbours.borrow_mut().insert(id);
            note(false);
            link.lost().await;
            lost_at = now();
        }
        note(true);
        sleep(now().since(lost_at).clamp(RETRY_MIN, RETRY_MAX)).await;
    }
}
