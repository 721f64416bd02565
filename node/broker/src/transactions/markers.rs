//! Writes the markers that end a transaction, in the partitions of this broker and of others.

use super::peers::Codes;
use crate::cluster::controller_calls::new_producer_id;
use crate::coordinator::transactions::{Shell, Task};
use crate::shard::Shard;
use flowstone_base::refusal::Refusal;
use flowstone_log::Marker;
use flowstone_partition::Acks;
use flowstone_replicas::replication::broker_address::address;
use flowstone_runtime::{deadline, now, sleep, spawn};
use flowstone_transactions::{Markers, Partitions, Text, Version};
use flowstone_types::{CONSUMER_OFFSETS, Instant, NodeId, PartitionId};
use flowstone_wire::ErrorCode;
use flowstone_wire::transactions::{MarkerEntry, topics_of};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// How long a leader waits for the commit of a marker before it answers REQUEST_TIMED_OUT.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first pause before markers that failed are sent again. It doubles up to the longest.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// A transaction whose markers take longer is named in the log, and again after each such time.
const WARN_AFTER: Duration = Duration::from_secs(30);

/// A partition whose marker is not written, and why.
type Failed = (Text, i32, ErrorCode);

/// Performs the tasks of a shard's transaction coordinators.
pub async fn serve_coordinators(shard: Rc<Shard>) {
    loop {
        let (coordinator, task) = shard.transactions.context.shared.next_task().await;
        let shard = Rc::clone(&shard);
        spawn(async move {
            match task {
                Task::WriteMarkers(markers) => end_transaction(&shard, &coordinator, markers).await,
                Task::GetProducerId => {
                    let unused = new_producer_id(&shard).await.ok();
                    coordinator.decide(|core, turn| core.producer_id(unused, turn));
                }
            }
        });
    }
}

/// Writes markers until each partition has one, or until this coordinator has ended. Its successor writes them again.
async fn end_transaction(shard: &Rc<Shard>, coordinator: &Rc<Shell>, markers: Markers) {
    let Markers { transactional_id: id, producer, is_commit, version, mut partitions } = markers;
    let (mut pause, mut warned) = (RETRY_MIN, now());
    while coordinator.read(|_| ()).is_ok() && coordinator.partition.is_led() {
        let marker = Marker {
            producer: producer.id,
            epoch: producer.epoch,
            coordinator_epoch: coordinator.partition.leader_epoch().0,
            is_commit,
            bumps_epoch: version == Version::V2,
        };
        let mut failed = send(shard, marker, std::mem::take(&mut partitions)).await;
        // Such a partition has seen a later epoch of this producer, so this transaction has ended there.
        failed.retain(|(.., code)| *code != ErrorCode::InvalidProducerEpoch);
        let Some((topic, partition, code)) = failed.first() else {
            return coordinator.decide(|core, turn| core.markers_written(&id, turn));
        };
        shard.own_rights.note(*code as i16, "a partition leader", "ClusterAction on the cluster");
        if now().since(warned) >= WARN_AFTER {
            warned = now();
            shard.peer_log.line(|left_out| {
                warn!(
                    transactional_id = ?id, %topic, partition, error = code.name(), left_out,
                    "a transaction cannot end, because this partition takes no marker. Its read_committed consumers wait"
                );
            });
        }
        for (topic, index, _) in failed {
            partitions.entry(topic).or_default().insert(index);
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

/// Sends a marker to the leaders of these partitions once. Deleted partitions need none.
async fn send(shard: &Rc<Shard>, marker: Marker, partitions: Partitions) -> Vec<Failed> {
    let image = shard.view.image();
    let (mut here, mut names, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    let mut elsewhere: BTreeMap<NodeId, Partitions> = BTreeMap::new();
    for (name, indexes) in partitions {
        let Some(topic) = image.topics.named(&name) else { continue };
        for index in indexes {
            let Some(leader) = topic.partition(index).map(|told| told.leader) else { continue };
            if leader == shard.node.id {
                here.push((PartitionId { topic: topic.id, index }, marker));
                names.push((name.clone(), index));
            } else {
                elsewhere.entry(leader).or_default().entry(name.clone()).or_default().insert(index);
            }
        }
    }
    let listener = &shard.node.config.inter_broker_listener;
    let send_to = |(leader, partitions): (NodeId, Partitions)| {
        let to = address(&image, leader, listener);
        (to.map(|to| shard.cluster.markers.send(to, entry(marker, &partitions))), partitions)
    };
    let sent: Vec<_> = elsewhere.into_iter().map(send_to).collect();
    for ((name, index), result) in names.into_iter().zip(write_here(shard, here).await) {
        failed.extend(result.err().map(|code| (name, index, code)));
    }
    for (outcome, partitions) in sent {
        let outcome = match outcome {
            Some(outcome) => outcome.await,
            None => Err(ErrorCode::LeaderNotAvailable),
        };
        let codes = Codes::of(&outcome);
        for (name, indexes) in &partitions {
            let error =
                |index: &i32| Some((name.clone(), *index, codes.result(name, *index).err()?));
            failed.extend(indexes.iter().filter_map(error));
        }
    }
    failed
}

fn entry(marker: Marker, partitions: &Partitions) -> MarkerEntry {
    MarkerEntry {
        producer_id: marker.producer.0,
        producer_epoch: marker.epoch,
        is_commit: marker.is_commit,
        topics: topics_of(partitions),
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: if marker.bumps_epoch { 2 } else { 0 },
        ..MarkerEntry::default()
    }
}

/// Appends markers to partitions that this broker leads, and waits until they are committed.
///
/// Apart from the two errors for old epochs, each error is one after which Apache Kafka's coordinator tries again.
pub async fn write_here(
    shard: &Rc<Shard>,
    markers: Vec<(PartitionId, Marker)>,
) -> Vec<Result<(), ErrorCode>> {
    let until = now().after(COMMIT_TIMEOUT);
    let write = move |owner: &Rc<Shard>, id, marker: Marker| {
        let appended = append(owner, id, &marker, until);
        async move {
            let committed = deadline(until, appended.map_err(|refusal| refusal.code)?).await;
            committed.unwrap_or(Err(ErrorCode::RequestTimedOut))
        }
    };
    let results = shard.on_owners(markers, write).await;
    let retriable = |code| match code {
        ErrorCode::FencedLeaderEpoch => ErrorCode::NotLeaderOrFollower,
        code => code,
    };
    results.into_iter().map(|result| result.map_err(retriable)).collect()
}

type Committed = std::pin::Pin<Box<dyn Future<Output = Result<(), ErrorCode>>>>;

fn append(
    shard: &Shard,
    id: PartitionId,
    marker: &Marker,
    until: Instant,
) -> Result<Committed, Refusal> {
    let partition = shard.replicas.get(id)?;
    if &*partition.topic == CONSUMER_OFFSETS {
        return Ok(Box::pin(shard.coordinators.append_marker(id, marker)?));
    }
    if !shard.view.settings(id.topic)?.mirror_state.is_writable() {
        // A producer can add a mirror topic to its transaction, but has no records there. The offset is the source's.
        return Ok(Box::pin(std::future::ready(Ok(()))));
    }
    let acknowledged = partition.acknowledged(Acks::All, partition.append_marker(marker)?, until);
    Ok(Box::pin(async {
        let committed = acknowledged.await.ok_or(ErrorCode::KafkaStorageError)?;
        committed.map_err(|why| Refusal::from(why).code)
    }))
}
