//! Handles partition directories that belong to no topic, or to a replica that is not assigned to this broker.
//!
//! Invariant: a directory is never removed because the image lacks it. After a restore of older metadata, the directory may
//! hold the only copy of its records. A directory is removed only if the metadata log has the record that deleted its topic or
//! its replica, or if it never held a record. The metadata log goes back 7 days or 100 MiB.
//!
//! Other directories are kept. The directories of a known partition are renamed to `*-stray`, as in
//! Kafka (KIP-858). Otherwise, if the replica were assigned to this broker again, its log would be
//! truncated to match the leader's.

use flowstone_base::node::Node;
use flowstone_log::names;
use flowstone_metadata::Image;
use flowstone_quorum::{Deletions, MetadataQuorum};
use flowstone_store::{FoundPartition, LogDir};
use flowstone_types::{CLUSTER_METADATA, NodeId, PartitionId, Uuid};
use std::collections::{BTreeMap, BTreeSet};
use tracing::{info, warn};

/// Handles the strays in all log directories. This must happen before any log is opened: a topic of
/// the same name may have been created since. `was_flushed` tells whether a crash has left all
/// replicated records of a topic. While a repair of the metadata is pending, nothing is removed for
/// a deletion that only the metadata's snapshot shows.
pub async fn clear(
    node: &Node,
    image: &Image,
    quorum: &MetadataQuorum,
    is_repair_pending: bool,
    was_flushed: impl Fn(Uuid) -> bool,
) {
    let mut strays = Vec::new();
    for dir in node.dirs.iter().filter(|dir| dir.failure().is_none()) {
        let Ok(mut found) = dir.partitions().await else { continue };
        found.retain(|found| !is_known(found, image) || elsewhere(found, image, node.id).is_some());
        strays.push((dir, found));
    }
    let ids: BTreeSet<Uuid> =
        strays.iter().flat_map(|(_, found)| found).filter_map(|found| found.topic_id).collect();
    let deletions = quorum.deletions(&ids, node.id).await.unwrap_or_else(|why| {
        warn!("cannot look for deleted topics and replicas in the metadata log: {why:#}");
        Deletions::default()
    });
    for (dir, all) in strays {
        let mut gone = Vec::new();
        let mut strangers = Vec::new();
        for found in all {
            if keep_deleted(dir, &found, image, node.id, &was_flushed).await {
                continue;
            }
            let is_deleted = |id| {
                deletions.topics.contains(&id)
                    || (!is_repair_pending && image.kept.with_id(id).is_some())
            };
            let is_deleted = found.topic_id.is_some_and(is_deleted);
            match elsewhere(&found, image, node.id) {
                Some(id) if has_moved(dir, &found, id, image, &deletions).await => gone.push(found),
                Some(_) => keep(dir, &found).await,
                None if found.is_unused || is_deleted => gone.push(found),
                None => strangers.push(found),
            }
        }
        remove(dir, &gone).await;
        report(dir, &strangers);
    }
}

/// Keeps the log of a deleted topic that can be undeleted. Returns whether it is kept.
async fn keep_deleted(
    dir: &LogDir,
    found: &FoundPartition,
    image: &Image,
    me: NodeId,
    was_flushed: impl Fn(Uuid) -> bool,
) -> bool {
    let Some(topic) = found.topic_id else { return false };
    let id = PartitionId { topic, index: found.index };
    if !image.kept.has_replica(id, me) || names::parse_future_dir(&found.name).is_some() {
        return false;
    }
    let kept = dir.keep_found(found, id, was_flushed(topic)).await;
    kept.inspect_err(|error| {
        warn!(topic = found.topic, partition = id.index, %error, "cannot keep the log of a deleted topic");
    })
    .is_ok()
}

/// The partition of this directory, if all its replicas are on other brokers.
fn elsewhere(found: &FoundPartition, image: &Image, me: NodeId) -> Option<PartitionId> {
    let id = PartitionId { topic: found.topic_id?, index: found.index };
    (!image.topics.partition(id)?.replicas.contains(&me)).then_some(id)
}

/// Whether a reassignment removed this replica, and other replicas have its records. An earlier
/// reassignment does not count: restored metadata may lack the reassignment that brought the
/// replica back.
async fn has_moved(
    dir: &LogDir,
    found: &FoundPartition,
    id: PartitionId,
    image: &Image,
    deletions: &Deletions,
) -> bool {
    let Some(removed_at) = deletions.replicas.get(&id) else { return false };
    image.topics.partition(id).is_some_and(|told| !told.isr.is_empty())
        && dir.assigned_at(found).await.is_some_and(|assigned_at| assigned_at < *removed_at)
}

async fn keep(dir: &LogDir, found: &FoundPartition) {
    let (topic, partition) = (&*found.topic, found.index);
    match dir.keep_as_stray(found).await {
        Ok(path) => {
            warn!(topic, partition, renamed_to = %path.display(), "this replica is not assigned to this broker, and the metadata log does not show its removal: its directory is kept. Delete the directory if the assigned replicas have all records");
        }
        Err(error) => {
            warn!(topic, partition, %error, "cannot rename the directory of a replica that is not assigned to this broker; the next start tries again");
        }
    }
}

fn is_known(found: &FoundPartition, image: &Image) -> bool {
    let topic = match found.topic_id {
        Some(id) => image.topics.with_id(id),
        None => image.topics.named(&found.topic),
    };
    topic.is_some() || found.topic == CLUSTER_METADATA
}

async fn remove(dir: &LogDir, gone: &[FoundPartition]) {
    if gone.is_empty() {
        return;
    }
    let path = dir.path().display();
    let partitions = gone.len();
    let gone: Vec<&str> = gone.iter().map(|found| &*found.name).collect();
    match dir.discard(&gone).await {
        Ok(()) => {
            info!(dir = %path, partitions, "removed partition directories of deleted topics, or of replicas that moved to other brokers");
        }
        Err(error) => {
            warn!(dir = %path, partitions, %error, "cannot remove partition directories of deleted topics, or of replicas that moved to other brokers; the next start tries again");
        }
    }
}

/// Logs one line for each topic, however many partitions it has.
fn report(dir: &LogDir, strangers: &[FoundPartition]) {
    let mut topics: BTreeMap<&str, usize> = BTreeMap::new();
    for found in strangers {
        *topics.entry(&found.topic).or_default() += 1;
    }
    for (topic, partitions) in topics {
        warn!(
            dir = %dir.path().display(),
            topic,
            partitions,
            "found partition directories of topics that the cluster does not have; they are not used and not deleted"
        );
    }
}
