//! Sends clients to other brokers while this broker's metadata may name it as a leader that it no longer is.

use flowstone_metadata::{Image, Topic};
use flowstone_runtime::now;
use flowstone_security::software::Software;
use flowstone_shard::connections::client::Client;
use flowstone_shard::shard::Shard;
use flowstone_types::{LeaderEpoch, PartitionId};
use flowstone_wire::symptoms::Kind;
use std::collections::BTreeSet;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

/// A connection counts as a producer's for so long after a Produce.
const PRODUCES_FOR: Duration = Duration::from_secs(5);

/// Notes for the health checks that the leaders of `count` partitions send their clients away.
pub fn report(shard: &Shard, count: u64) {
    if count == 0 {
        return;
    }
    let text = || {
        format!(
            "is cut off from the controller and from followers; the clients of {count} partitions get NOT_LEADER_OR_FOLLOWER"
        )
    };
    let broker = format!("broker {}", shard.node.id);
    shard.metrics.symptoms.borrow_mut().note(now(), Kind::CutOff, broker, text);
}

/// The partitions of `topics` whose leader on this broker is cut off or has stepped down. A Metadata response names no leader
/// for them.
///
/// Clients ask a broker to which they have a connection, and Java's client connects to its leader before it asks. So a client that
/// only uses this broker would never hear of the successor. It is told of no leader, and its connection is closed. A new
/// connection gets the usual response, because no other broker may be left. So does a connection that was not refused: a leader
/// that is cut off may still take its records.
pub async fn redirect<'a>(
    shard: &Rc<Shard>,
    client: &Client,
    topics: impl Iterator<Item = &'a Topic>,
) -> BTreeSet<PartitionId> {
    if !client.last_refusal.is_recent() {
        return BTreeSet::new();
    }
    let mut ids = Vec::new();
    for topic in topics {
        let led = topic.partitions().filter(|(_, partition)| partition.leader == shard.node.id);
        ids.extend(led.map(|(index, _)| (PartitionId { topic: topic.id, index }, ())));
    }
    let refuses = |owner: &Rc<Shard>, id, ()| {
        let partition = owner.replicas.find(id);
        ready(partition.filter(|it| it.leader().is_none() || it.replica().is_cut_off()).map(|_| id))
    };
    let refusing = Box::pin(shard.on_owners(ids, refuses)).await;
    let refusing: BTreeSet<_> = refusing.into_iter().flatten().collect();
    if !refusing.is_empty() {
        client.is_sent_away.set(true);
    }
    refusing
}

/// Those of these partitions for which `image` names this broker as the leader, although it has stepped down.
///
/// FindCoordinator must not name this broker for them. Its metadata may stay old for long, so the client's connection is closed
/// after the response, and the client asks another broker.
pub async fn stepped_down(
    shard: &Rc<Shard>,
    client: &Client,
    image: &Image,
    ids: BTreeSet<PartitionId>,
) -> BTreeSet<PartitionId> {
    let with_epoch = |id: PartitionId| {
        let led = image.topics.partition(id).filter(|it| it.leader == shard.node.id)?;
        Some((id, led.leader_epoch))
    };
    let led = ids.into_iter().filter_map(with_epoch).collect();
    let has_left = |owner: &Rc<Shard>, id, epoch: LeaderEpoch| {
        let replica = owner.replicas.find(id);
        ready(replica.filter(|it| it.leader().is_none() && it.leader_epoch() == epoch).map(|_| id))
    };
    let left: BTreeSet<_> = shard.on_owners(led, has_left).await.into_iter().flatten().collect();
    if !left.is_empty() {
        send_away(client);
    }
    left
}

/// A client has asked for a leader or a coordinator twice in a row. In a room that is cut off, the brokers would send it to each other
/// for ever, so its connection is closed after the response.
pub fn asks_again(shard: &Shard, client: &Client) {
    let is_cut_off = shard.replicas.work.stalls.verdict().cut_off_timeouts().is_some();
    if is_cut_off && shard.view.config().settings.two_racks {
        send_away(client);
    }
}

/// Has the connection closed after the response. The `flowstone` command stays: it must be able to examine this broker. So does a
/// producer whose records are taken.
fn send_away(client: &Client) {
    let produces = client.produced_at.get().is_some_and(|at| now().since(at) < PRODUCES_FOR);
    let is_served = produces && !client.last_refusal.is_recent();
    client.is_sent_away.set(!is_served && !client.runs(Software::is_flowstone_command));
}
