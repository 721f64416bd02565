//! Writes the markers that end a transaction, in the partitions of this broker and of others.

use super::transactions::{Shell, Task};
use crate::broker::Broker;
use crate::cluster::controller_calls::new_producer_id;
use crate::cluster::kept_logs;
use crate::transactions::peers::result_of;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_base::refusal::Refusal;
use flowstone_log::Marker;
use flowstone_metadata::Image;
use flowstone_partition::Acks;
use flowstone_replicas::replication::broker_address::address;
use flowstone_runtime::{deadline, now, sleep, spawn};
use flowstone_transactions::{Markers, Partitions, Text, Version};
use flowstone_types::{CONSUMER_OFFSETS, Instant, NodeId, PartitionId};
use flowstone_wire::messages::ProducerId;
use flowstone_wire::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use flowstone_wire::{ErrorCode, topic_name};
use std::collections::BTreeMap;
use std::future::ready;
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
pub async fn serve_coordinators(broker: Rc<Broker>) {
    loop {
        let (coordinator, task) =
            broker.coordinators().transactions.context.shared.next_task().await;
        let broker = Rc::clone(&broker);
        spawn(async move {
            match task {
                Task::WriteMarkers(markers) => {
                    end_transaction(&broker, &coordinator, markers).await;
                }
                Task::GetProducerId => {
                    let unused = new_producer_id(&broker).await.ok();
                    coordinator.decide(|core, turn| core.producer_id(unused, turn));
                }
            }
        });
    }
}

/// Writes markers until each partition has one, or until this coordinator has ended. Its successor writes them again.
async fn end_transaction(broker: &Rc<Broker>, coordinator: &Rc<Shell>, markers: Markers) {
    let Markers { transactional_id: id, producer, is_commit, version, mut partitions } = markers;
    let began = now();
    let mut pause = RETRY_MIN;
    let mut warned = now();
    let mut is_current = false;
    while coordinator.read(|_| ()).is_ok() && coordinator.partition.is_led() {
        let marker = Marker {
            producer: producer.id,
            epoch: producer.epoch,
            coordinator_epoch: coordinator.partition.leader_epoch().0,
            is_commit,
            bumps_epoch: version == Version::V2,
        };
        let mut failed = send(broker, marker, std::mem::take(&mut partitions), is_current).await;
        // Such a partition has seen a later epoch of this producer, so this transaction has ended there.
        failed.retain(|(.., code)| *code != ErrorCode::InvalidProducerEpoch);
        let Some((topic, partition, code)) = failed.first() else {
            return coordinator.decide(|core, turn| core.markers_written(&id, turn));
        };
        broker.own_rights.note(*code as i16, "a partition leader", "ClusterAction on the cluster");
        if now().since(warned) >= WARN_AFTER {
            warned = now();
            broker.peer_log.line(|left_out| {
                warn!(
                    transactional_id = ?id, %topic, partition, error = code.name(), left_out,
                    "a transaction cannot end, because this partition takes no marker. Its read_committed consumers wait"
                );
            });
        }
        let is_unknown =
            failed.iter().any(|(.., code)| *code == ErrorCode::UnknownTopicOrPartition);
        for (topic, index, _) in failed {
            partitions.entry(topic).or_default().insert(index);
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
        is_current = is_current || (is_unknown && has_metadata_since(broker, began).await);
    }
}

/// Whether all shards have the metadata that was committed before `time`.
async fn has_metadata_since(broker: &Rc<Broker>, time: Instant) -> bool {
    let ask = move |owner: &Rc<Broker>| {
        ready(owner.quorum().replica().is_some_and(|it| it.has_caught_up_since(time)))
    };
    broker.call(CONTROLLER_SHARD, ask).await
}

/// The partitions by their leaders, and those that must wait because `image` lacks them. If the image `is_current`, such
/// partitions were deleted, and need no marker. Otherwise they may be newer than the image. A topic that can be undeleted
/// waits too: without its marker, the producer's next transaction would decide whether its records are committed.
fn by_leader(
    image: &Image,
    partitions: Partitions,
    is_current: bool,
) -> (BTreeMap<NodeId, Partitions>, Vec<Failed>) {
    let mut led = BTreeMap::<NodeId, Partitions>::new();
    let mut unknown = Vec::new();
    for (name, indexes) in partitions {
        let topic = image.topics.named(&name);
        for index in indexes {
            match topic.and_then(|topic| topic.partition(index)) {
                Some(told) => {
                    led.entry(told.leader)
                        .or_default()
                        .entry(name.clone())
                        .or_default()
                        .insert(index);
                }
                None if is_current && !kept_logs::reserves(image, &name) => {}
                None => unknown.push((name.clone(), index, ErrorCode::UnknownTopicOrPartition)),
            }
        }
    }
    (led, unknown)
}

/// Sends a marker to the leaders of these partitions once.
async fn send(
    broker: &Rc<Broker>,
    marker: Marker,
    partitions: Partitions,
    is_current: bool,
) -> Vec<Failed> {
    let image = broker.view.image();
    let (mut elsewhere, mut failed) = by_leader(&image, partitions, is_current);
    let mut here = Vec::new();
    let mut names = Vec::new();
    for (name, indexes) in elsewhere.remove(&broker.node.id).unwrap_or_default() {
        let topic = image.topics.named(&name).expect("the image has its leader").id;
        for index in indexes {
            here.push((PartitionId { topic, index }, marker));
            names.push((name.clone(), index));
        }
    }
    let listener = &broker.node.config.inter_broker_listener;
    let send_to = |(leader, partitions): (NodeId, Partitions)| {
        let to = address(&image, leader, listener);
        (
            to.map(|to| broker.transaction_peers().write_marker(to, entry(marker, &partitions))),
            partitions,
        )
    };
    let sent: Vec<_> = elsewhere.into_iter().map(send_to).collect();
    for ((name, index), result) in names.into_iter().zip(write_here(broker, here).await) {
        failed.extend(result.err().map(|code| (name, index, code)));
    }
    for (outcome, partitions) in sent {
        let outcome = match outcome {
            Some(outcome) => outcome.await,
            None => Err(ErrorCode::LeaderNotAvailable),
        };
        for (name, indexes) in &partitions {
            let error = |index: &i32| {
                Some((name.clone(), *index, result_of(&outcome, name, *index).err()?))
            };
            failed.extend(indexes.iter().filter_map(error));
        }
    }
    failed
}

fn entry(marker: Marker, partitions: &Partitions) -> WritableTxnMarker {
    let topics = partitions.iter().map(|(name, indexes)| {
        WritableTxnMarkerTopic::default()
            .with_name(topic_name(name))
            .with_partition_indexes(indexes.iter().copied().collect())
    });
    WritableTxnMarker::default()
        .with_producer_id(ProducerId(marker.producer.0))
        .with_producer_epoch(marker.epoch)
        .with_transaction_result(marker.is_commit)
        .with_topics(topics.collect())
        .with_coordinator_epoch(marker.coordinator_epoch)
        .with_transaction_version(if marker.bumps_epoch { 2 } else { 0 })
}

/// Appends markers to partitions that this broker leads, and waits until they are committed.
///
/// Apart from the two errors for old epochs, each error is one after which Apache Kafka's coordinator tries again.
pub async fn write_here(
    broker: &Rc<Broker>,
    markers: Vec<(PartitionId, Marker)>,
) -> Vec<Result<(), ErrorCode>> {
    let until = now().after(COMMIT_TIMEOUT);
    let write = move |owner: &Rc<Broker>, id, marker: Marker| {
        let appended = append(owner, id, &marker, until);
        async move {
            let committed = deadline(until, appended.map_err(|refusal| refusal.code)?).await;
            committed.unwrap_or(Err(ErrorCode::RequestTimedOut))
        }
    };
    let results = broker.on_owners(markers, write).await;
    let retriable = |code| match code {
        ErrorCode::FencedLeaderEpoch => ErrorCode::NotLeaderOrFollower,
        code => code,
    };
    results.into_iter().map(|result| result.map_err(retriable)).collect()
}

type Committed = std::pin::Pin<Box<dyn Future<Output = Result<(), ErrorCode>>>>;

fn append(
    broker: &Broker,
    id: PartitionId,
    marker: &Marker,
    until: Instant,
) -> Result<Committed, Refusal> {
    let partition = broker.replicas.get(id)?;
    if &*partition.topic == CONSUMER_OFFSETS {
        return Ok(Box::pin(broker.coordinators().groups.append_marker(id, marker)?));
    }
    if !broker.view.settings(id.topic)?.mirror_state.is_writable() {
        // A producer can add a mirror topic to its transaction, but has no records there. The offset is the source's.
        return Ok(Box::pin(ready(Ok(()))));
    }
    let acknowledged = partition.acknowledged(Acks::All, partition.append_marker(marker)?, until);
    Ok(Box::pin(async {
        let committed = acknowledged.await.ok_or(ErrorCode::KafkaStorageError)?;
        committed.map_err(|why| Refusal::from(why).code)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_partition_counts_as_deleted_only_in_a_current_image() {
        let partitions = || Partitions::from([("new".into(), [3].into())]);
        let waiting = ("new".into(), 3, ErrorCode::UnknownTopicOrPartition);
        assert_eq!(by_leader(&Image::default(), partitions(), false).1, [waiting]);
        assert_eq!(by_leader(&Image::default(), partitions(), true), Default::default());
    }
}
