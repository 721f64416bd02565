//! Writes small batches to a topic at a steady rate, also to leaders that have been replaced. It never retries.
//!
//! Rule: records with `acks=all` are acknowledged only after they are committed.

use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::BatchBuilder;
use flowstone_runtime::sim::MachineId;
use flowstone_runtime::{random_u64, wall_clock};
use flowstone_types::{NodeId, Offset, PartitionId};

use super::{Cluster, one_in};
use crate::client::{Client, produce_request};
use crate::workload::pause;

/// The pause between two batches to one broker, at most.
const PAUSE_MS_MAX: u64 = 50;
/// How long a batch waits for its replicas.
const TIMEOUT_MS: i32 = 30;
/// How long the writer waits for a broker.
const PATIENCE: Duration = Duration::from_millis(200);

/// Writes from this machine, until the faults have ended.
pub fn start(cluster: &Rc<Cluster>, machine: MachineId, topic: &'static str) {
    for broker in cluster.brokers() {
        cluster.control.spawn_on(machine, write_to(Rc::clone(cluster), topic, broker));
    }
}

/// Writes to one broker, whenever that takes itself for the leader.
async fn write_to(cluster: Rc<Cluster>, topic: &str, broker: NodeId) {
    let address = cluster.member(broker).address(&cluster.control);
    let mut client = None;
    while cluster.is_running.get() {
        let leads = |id: &PartitionId| {
            cluster.witness().replica(*id, broker).is_some_and(|it| it.leads_in.is_some())
        };
        if let Some(id) = cluster.partition(topic).map(|(id, _)| id).filter(leads) {
            if client.is_none() {
                client = Client::connect(address, PATIENCE).await.ok();
            }
            if let Some(open) = &mut client
                && produce(&cluster, open, id).await.is_none()
            {
                client = None;
            }
        }
        pause(PAUSE_MS_MAX).await;
    }
}

/// Sends one batch. `None` if there is no response.
async fn produce(cluster: &Cluster, client: &mut Client, id: PartitionId) -> Option<()> {
    let count = 1 + random_u64() % 2;
    let acks = if one_in(2) { -1 } else { 1 };
    let mut batch = BatchBuilder::new(Offset::ZERO);
    for _ in 0..count {
        batch.push(wall_clock(), None, Some(&random_u64().to_be_bytes()), &[]);
    }
    let mut request =
        produce_request("", 0, batch.build()).with_acks(acks).with_timeout_ms(TIMEOUT_MS);
    request.topic_data[0].topic_id = id.topic;
    cluster.count(|stats| stats.sent += count);
    let response = client.ask(13, &request).await.ok()?;
    let answer = &response.responses[0].partition_responses[0];
    if answer.error_code == 0 {
        cluster.count(|stats| stats.acknowledged += count);
        let end = Offset(answer.base_offset).plus(count as i64);
        let committed = cluster.witness().committed(id);
        assert!(
            acks == 1 || end <= committed,
            "records are acknowledged before they are committed: up to {end}, not {committed}"
        );
    }
    Some(())
}
