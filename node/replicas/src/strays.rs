//! Handles partition directories that belong to no topic, or to a replica that moved to other brokers.
//!
//! Kafka treats every partition that is not in the image as a stray (`LogManager.isStrayKraftReplica`, KIP-858)
//! and keeps its directory. Flowstone looks in the metadata log first. If the topic was deleted there, a crash
//! interrupted the deletion, and the directory is removed. So is one that never held a record. Other directories are
//! kept. The metadata log goes back 7 days or 100 MiB.
//!
//! A replica may move while this broker does not run, or a stop may interrupt the deletion of its log. The directory is
//! removed if other replicas are in sync.

use flowstone_base::node::Node;
use flowstone_metadata::Image;
use flowstone_quorum::MetadataQuorum;
use flowstone_store::{FoundPartition, LogDir};
use flowstone_types::{CLUSTER_METADATA, NodeId, PartitionId, Uuid};
use std::collections::{BTreeMap, BTreeSet};
use tracing::{info, warn};

/// Handles the strays in all log directories. This must happen before any log is opened: a topic of the same
/// name may have been created since.
pub async fn clear(node: &Node, image: &Image, quorum: &MetadataQuorum) {
    let mut strays = Vec::new();
    for dir in node.dirs.iter().filter(|dir| dir.failure().is_none()) {
        let Ok(found) = dir.partitions().await else { continue };
        let (moved, mut found): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|partition| has_moved(partition, image, node.id));
        remove(dir, &moved).await;
        found.retain(|partition| !is_known(partition, image));
        strays.push((dir, found));
    }
    let ids: BTreeSet<Uuid> =
        strays.iter().flat_map(|(_, found)| found).filter_map(|found| found.topic_id).collect();
    let deleted = if ids.is_empty() { Ok(ids) } else { quorum.deleted_among(&ids).await };
    let deleted = deleted.unwrap_or_else(|why| {
        warn!("cannot look for deleted topics in the metadata log: {why:#}");
        BTreeSet::new()
    });
    for (dir, found) in strays {
        let is_deleted = |found: &FoundPartition| {
            found.is_unused || found.topic_id.is_some_and(|id| deleted.contains(&id))
        };
        let (gone, strangers): (Vec<_>, Vec<_>) = found.into_iter().partition(is_deleted);
        remove(dir, &gone).await;
        report(dir, &strangers);
    }
}

/// Whether the replicas of this partition are on other brokers, and have its records.
fn has_moved(found: &FoundPartition, image: &Image, me: NodeId) -> bool {
    let id = found.topic_id.map(|topic| PartitionId { topic, index: found.index });
    let told = id.and_then(|id| image.topics.partition(id));
    told.is_some_and(|told| !told.replicas.contains(&me) && !told.isr.is_empty())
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
    let (path, partitions) = (dir.path().display(), gone.len());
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
