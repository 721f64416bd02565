//! Changes the topics while the faults go on: reassignments, elections, configs and deletions.
//!
//! A request is sent once. It may be refused, or get no response.

use std::rc::Rc;
use std::time::Duration;

use flowstone_metadata::{ResourceKind, raw};
use flowstone_runtime::random_u64;
use flowstone_types::NodeId;
use flowstone_wire::client::Request;

use super::{Cluster, RISKY, SAFE, one_in, one_of};
use crate::client::{
    Client, alteration, create_request, delete_records_request, delete_request, elect_request,
    reassignment,
};
use crate::scenarios::cluster::operator::some;
use crate::workload::{TOPIC, pause};

/// How long a request may take.
const TIMEOUT_MS: i32 = 150;
const UNCLEAN: &str = "unclean.leader.election.enable";

/// The type of an election, with Kafka's number.
#[derive(Clone, Copy, Debug)]
pub enum Election {
    Preferred = 0,
    Unclean = 1,
}

/// Makes one change after the other, until the faults have ended.
pub async fn run(cluster: Rc<Cluster>, topics: Vec<&'static str>) {
    let pause_ms_max = one_of(&[400, 1_500, 3_000]);
    loop {
        pause(pause_ms_max).await;
        if !cluster.is_running.get() {
            return;
        }
        let topic = one_of(&topics);
        match random_u64() % 12 {
            0..4 => move_replicas(&cluster, topic).await,
            4 => assign(&cluster, topic, None).await,
            5 | 6 => rotate_leader(&cluster, topic).await,
            7 => configure(&cluster, RISKY, UNCLEAN, one_of(&[Some("true"), None])).await,
            8 => configure(&cluster, SAFE, "retention.ms", one_of(&[Some("86400000"), None])).await,
            // The workload judges its own topic.
            _ if topic == TOPIC => {}
            9 | 10 => delete_records(&cluster, topic).await,
            _ => replace(&cluster, topic, &[]).await,
        }
    }
}

/// Creates a topic with one partition and `more` configs. It exists afterwards, unless the faults have ended.
pub async fn create(cluster: &Cluster, name: &'static str, more: &[(&'static str, &str)]) {
    let replicas = one_of(&[2, 3, 3, 3, 3, 4]);
    let min_isr = one_of(&[1, 1, 2, 2, 2, 3]).min(replicas).to_string();
    let mut configs = [&[("min.insync.replicas", &*min_isr)], more].concat();
    if name == RISKY {
        configs.extend(one_in(3).then_some((UNCLEAN, "true")));
        configs.extend(one_in(2).then_some(("flowstone.durability", "written")));
    }
    cluster.control.note(format_args!("creates {name} with {replicas} replicas and {configs:?}"));
    let request = create_request(name, 1, replicas, &configs).with_timeout_ms(TIMEOUT_MS);
    while cluster.partition(name).is_none() && cluster.is_running.get() {
        ask(cluster, 5, &request).await;
        pause(50).await;
    }
}

/// Deletes a topic, and creates another one with its name.
pub async fn replace(cluster: &Cluster, name: &'static str, more: &[(&'static str, &str)]) {
    cluster.control.note(format_args!("deletes {name}"));
    ask(cluster, 5, &delete_request(name).with_timeout_ms(TIMEOUT_MS)).await;
    create(cluster, name, more).await;
}

/// Reassigns a partition to any brokers. The target may be replaced at once.
pub async fn move_replicas(cluster: &Cluster, topic: &str) {
    let Some((_, told)) = cluster.partition(topic) else { return };
    for _ in 0..=random_u64() % 2 {
        let target = some(cluster.brokers(), told.replicas.len() - told.adding.len());
        assign(cluster, topic, Some(&target)).await;
    }
}

/// Makes the next replica the preferred one. That raises the partition epoch, and leaves the ISR and the leader as they are.
pub async fn rotate(cluster: &Cluster, topic: &str) {
    let Some((_, told)) = cluster.partition(topic) else { return };
    let mut target = told.replicas.to_vec();
    target.retain(|node| !told.removing.contains(node));
    target.rotate_left(1);
    assign(cluster, topic, Some(&target)).await;
}

/// The same, and elects that replica.
pub async fn rotate_leader(cluster: &Cluster, topic: &str) {
    rotate(cluster, topic).await;
    elect(cluster, topic, Election::Preferred).await;
}

/// Asks for an election.
pub async fn elect(cluster: &Cluster, topic: &str, election: Election) {
    cluster.control.note(format_args!("elects a leader of {topic}: {election:?}"));
    let request = elect_request(topic, 0).with_election_type(election as i8);
    ask(cluster, 1, &request.with_timeout_ms(TIMEOUT_MS)).await;
}

/// Reassigns a partition, or cancels its reassignment.
pub async fn assign(cluster: &Cluster, topic: &str, target: Option<&[NodeId]>) {
    cluster.control.note(format_args!("assigns {topic} to {target:?}"));
    // A late request may meet another topic with this name.
    let request =
        reassignment(topic, 0, target.map(raw)).with_allow_replication_factor_change(false);
    ask(cluster, 1, &request.with_timeout_ms(TIMEOUT_MS)).await;
}

/// Sets a config of a topic, or deletes it.
pub async fn configure(
    cluster: &Cluster,
    topic: &'static str,
    key: &'static str,
    value: Option<&'static str>,
) {
    cluster.control.note(format_args!("configures {topic}: {key}={value:?}"));
    ask(cluster, 0, &alteration((ResourceKind::Topic, topic), key, value)).await;
}

/// Sets a config of one broker.
pub async fn configure_broker(cluster: &Cluster, node: NodeId, key: &str, value: &str) {
    let request = alteration((ResourceKind::Broker, &node.to_string()), key, Some(value));
    ask_broker(cluster, node, 0, &request).await;
}

/// Deletes some or all committed records.
async fn delete_records(cluster: &Cluster, topic: &str) {
    let led = cluster.partition(topic).filter(|(_, told)| told.leader != NodeId::NONE);
    let Some((id, told)) = led else { return };
    let end = cluster.witness().committed(id).0;
    let offset = if one_in(2) { -1 } else { (random_u64() % (end as u64 + 1)) as i64 };
    delete_below(cluster, topic, told.leader, offset).await;
}

/// Sends DeleteRecords to a leader.
pub async fn delete_below(cluster: &Cluster, topic: &str, leader: NodeId, offset: i64) {
    cluster.control.note(format_args!("deletes the records of {topic} below {offset}"));
    let request = delete_records_request(topic, 0, offset).with_timeout_ms(TIMEOUT_MS);
    ask_broker(cluster, leader, 2, &request).await;
}

/// Asks any active broker.
pub async fn ask<R: Request>(cluster: &Cluster, version: i16, request: &R) {
    let (image, _) = cluster.witness().image();
    let mut brokers = cluster.brokers();
    brokers.retain(|node| image.is_active(*node));
    if !brokers.is_empty() {
        ask_broker(cluster, one_of(&brokers), version, request).await;
    }
}

async fn ask_broker<R: Request>(cluster: &Cluster, broker: NodeId, version: i16, request: &R) {
    let address = cluster.member(broker).address(&cluster.control);
    let patience = Duration::from_millis(TIMEOUT_MS as u64);
    if let Ok(mut client) = Client::connect(address, patience).await {
        _ = client.ask(version, request).await;
    }
}
