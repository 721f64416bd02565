//! What an operator asks of a cluster. Each function tries until it succeeds, or its patience ends.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use flowstone_types::CONSUMER_OFFSETS;

use super::without;
use crate::client::cluster::{
    PartitionState, Partitions, Quorum, elect_preferred, live_brokers, partitions, quorum, reassign,
};
use crate::client::{
    ANSWER_WITHIN, Client, Placement, accept_existing, create_placed, find_coordinator,
};
use crate::stage::Cluster;

/// Records by which a voter that has caught up may be behind: the leader writes one twice a second.
const LAG_RECORDS_MAX: i64 = 3;

/// A connection to a broker.
pub fn connect(cluster: &Cluster, broker: i32) -> anyhow::Result<Client> {
    Client::connect(cluster.brokers[&broker], ANSWER_WITHIN)
        .with_context(|| format!("broker {broker}"))
}

/// Asks one broker after the other, until one succeeds.
pub fn ask<T>(
    cluster: &mut Cluster,
    what: &str,
    mut ask: impl FnMut(&mut Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    cluster.until(what, |cluster| first_of(cluster, &cluster.brokers, ANSWER_WITHIN, &mut ask))
}

/// The same of the controllers.
pub fn ask_controllers<T>(
    cluster: &mut Cluster,
    what: &str,
    mut ask: impl FnMut(&mut Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    cluster.until(what, |cluster| first_of(cluster, &cluster.controllers, ANSWER_WITHIN, &mut ask))
}

fn first_of<T>(
    cluster: &Cluster,
    nodes: &BTreeMap<i32, SocketAddr>,
    answer_within: Duration,
    mut ask: impl FnMut(&mut Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut errors = Vec::new();
    for (id, address) in nodes.iter().filter(|(id, _)| cluster.is_awake(**id)) {
        let client = Client::connect(*address, answer_within).map_err(anyhow::Error::from);
        match client.and_then(|mut client| ask(&mut client)) {
            Ok(answer) => return Ok(answer),
            Err(why) => errors.push(format!("node {id}: {why:#}")),
        }
    }
    Err(anyhow!("{}", errors.join("; ")))
}

/// Makes a topic, and waits until the brokers that are awake know it.
pub fn create(
    cluster: &mut Cluster,
    topic: &str,
    placement: &Placement,
    configs: &[(&str, String)],
) -> anyhow::Result<()> {
    ask(cluster, &format!("the creation of {topic}"), |client| {
        Ok(accept_existing(create_placed(client, topic, placement, configs))?)
    })?;
    known(cluster, topic)
}

/// It needs three brokers, so it is made before any fault.
pub fn create_offsets_topic(cluster: &mut Cluster) -> anyhow::Result<()> {
    ask(cluster, CONSUMER_OFFSETS, |client| {
        find_coordinator(client, "any")?;
        ensure!(!of_topic(client, CONSUMER_OFFSETS)?.is_empty(), "it is not there");
        Ok(())
    })?;
    known(cluster, CONSUMER_OFFSETS)
}

fn known(cluster: &mut Cluster, topic: &str) -> anyhow::Result<()> {
    cluster.until(&format!("all brokers to know {topic}"), |cluster| {
        awake_brokers(cluster).into_iter().try_for_each(|id| {
            ensure!(!of_topic(&mut connect(cluster, id)?, topic)?.is_empty(), "{id} does not");
            Ok(())
        })
    })
}

/// What one broker knows of a topic.
pub fn of_topic(client: &mut Client, topic: &str) -> anyhow::Result<Vec<PartitionState>> {
    Ok(partitions(client, Some(&[topic]))?.remove(topic).unwrap_or_default())
}

fn awake_brokers(cluster: &Cluster) -> Vec<i32> {
    cluster.broker_ids().into_iter().filter(|id| cluster.is_awake(*id)).collect()
}

/// Partition 0 of a topic, in the newest leader epoch that a broker knows.
pub fn state(cluster: &Cluster, topic: &str) -> anyhow::Result<PartitionState> {
    let told = awake_brokers(cluster)
        .into_iter()
        .filter_map(|id| of_topic(&mut connect(cluster, id).ok()?, topic).ok()?.into_iter().next());
    told.max_by_key(|state| state.epoch).with_context(|| format!("no broker knows {topic}"))
}

/// Waits until partition 0 has a leader that is none of `but`.
pub fn leader(cluster: &mut Cluster, topic: &str, but: &[i32]) -> anyhow::Result<i32> {
    cluster.until(&format!("a leader of {topic}-0 that is none of {but:?}"), |cluster| {
        let state = state(cluster, topic)?;
        state.leader.filter(|id| !but.contains(id)).with_context(|| format!("{state:?}"))
    })
}

/// Waits until `broker` knows that partition 0 has exactly these in-sync replicas.
pub fn isr_is(cluster: &mut Cluster, broker: i32, topic: &str, isr: &[i32]) -> anyhow::Result<()> {
    cluster.until(&format!("the ISR {isr:?} of {topic}-0"), |cluster| {
        let told = of_topic(&mut connect(cluster, broker)?, topic)?;
        ensure!(told.first().is_some_and(|state| same(&state.isr, isr)), "{told:?}");
        Ok(())
    })
}

/// Whether both have the same nodes, in any order.
pub fn same(these: &[i32], those: &[i32]) -> bool {
    these.len() == those.len() && without(these, those).is_empty()
}

/// Makes an in-sync replica the leader of partition 0: it becomes the first replica, and is elected as the preferred one.
pub fn make_leader(cluster: &mut Cluster, topic: &str, broker: i32) -> anyhow::Result<()> {
    cluster.until(&format!("broker {broker} to lead {topic}-0"), |cluster| {
        let mut client = connect(cluster, broker)?;
        let state = of_topic(&mut client, topic)?.into_iter().next().context("it is unknown")?;
        if state.leader == Some(broker) {
            return Ok(());
        }
        let replicas = [vec![broker], without(&state.replicas, &[broker])].concat();
        let moved = reassign(&mut client, topic, 0, Some(&replicas))?;
        Err(anyhow!("{state:?}; {moved}, {}", elect_preferred(&mut client, topic)?))
    })
}

/// Waits until all brokers agree: none is fenced, and each partition has a leader and all its replicas in sync.
pub fn whole(cluster: &mut Cluster) -> anyhow::Result<Partitions> {
    cluster.until("all replicas to be in sync", |cluster| {
        let mut agreed: Option<Partitions> = None;
        for id in cluster.broker_ids() {
            let mut client = connect(cluster, id)?;
            let live = live_brokers(&mut client)?;
            ensure!(same(&live, &cluster.broker_ids()), "broker {id} knows the brokers {live:?}");
            let told = partitions(&mut client, None)?;
            for (topic, states) in &told {
                for (index, state) in states.iter().enumerate() {
                    let is_whole = state.leader.is_some() && same(&state.isr, &state.replicas);
                    ensure!(is_whole, "broker {id} tells of {topic}-{index}: {state:?}");
                }
            }
            ensure!(agreed.is_none_or(|it| it == told), "broker {id} differs from the others");
            agreed = Some(told);
        }
        agreed.context("there is no broker")
    })
}

/// The quorum, from the controller that leads it now.
pub fn quorum_now(cluster: &Cluster) -> anyhow::Result<Quorum> {
    first_of(cluster, &cluster.controllers, Duration::from_secs(2), quorum)
}

/// Waits for an active controller that is none of `but`.
pub fn active_controller(cluster: &mut Cluster, but: &[i32]) -> anyhow::Result<i32> {
    let mut others = cluster.controllers.clone();
    others.retain(|id, _| !but.contains(id));
    cluster.until(&format!("an active controller that is none of {but:?}"), |cluster| {
        let leader = first_of(cluster, &others, Duration::from_secs(2), quorum)?.leader;
        ensure!(others.contains_key(&leader), "{leader} leads");
        Ok(leader)
    })
}

/// Waits until every voter has fetched records that are written from now on, and has caught up.
pub fn voters_follow(cluster: &mut Cluster) -> anyhow::Result<Quorum> {
    let before = cluster.until("the quorum", quorum_now)?.high_watermark;
    cluster.until("all voters to catch up", |cluster| {
        let quorum = quorum_now(cluster)?;
        let least = (before + 1).max(quorum.high_watermark - LAG_RECORDS_MAX);
        ensure!(quorum.voters.iter().all(|voter| voter.log_end_offset >= least), "{quorum:?}");
        Ok(quorum)
    })
}
