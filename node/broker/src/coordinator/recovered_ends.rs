//! Keeps groups from skipping the records that arrive after a log has lost its end.
//!
//! A position is stored with the partition's leader epoch. If a later leader began with a shorter log, the position is that log's end.
//! The metadata has these ends (`cluster/recovered_logs.rs`), so the coordinator need not run at that time.
//! Before the election, the end is unknown. After an unclean one, it is unknown until the leader has recovered.
//! A consumer then gets a leader epoch by which it finds the end itself, or it waits.

use flowstone_base::cluster_view::ClusterView;
use flowstone_coordinators::{CommitTopic, Error, FetchedTopic};
use flowstone_log::Durability;
use flowstone_metadata::{Image, Topic};
use flowstone_security::software::Software;
use flowstone_shard::connections::client::Client;
use flowstone_types::{LeaderEpoch, NodeId, PartitionId};

/// The leader epoch to store with a position. `None` if the partition's log cannot lose its end, and has never lost it.
pub fn epoch_to_store(view: &ClusterView, id: PartitionId) -> Option<LeaderEpoch> {
    let image = view.image();
    let partition = image.topics.partition(id)?;
    (is_weak(view, id) || !partition.recovered_ends.is_empty()).then_some(partition.leader_epoch)
}

/// The same, but the last epoch of which the metadata shows whether it began with a shorter log.
pub fn last_known_epoch(view: &ClusterView, id: PartitionId) -> Option<LeaderEpoch> {
    let present = epoch_to_store(view, id)?;
    Some(LeaderEpoch(present.0 - i32::from(is_recovering(&view.image(), id))))
}

fn is_recovering(image: &Image, id: PartitionId) -> bool {
    image.topics.partition(id).is_some_and(|it| it.recovering)
}

fn is_weak(view: &ClusterView, id: PartitionId) -> bool {
    view.settings(id.topic).is_ok_and(|it| it.log.durability != Durability::Flushed)
}

/// Adds the leader epochs to the offsets of a commit. A position from before a loss may be committed after it, so the epoch of
/// its last record counts if the client knows it.
pub fn add_epochs(view: &ClusterView, client: &Client, topics: &mut [CommitTopic]) {
    let knows_epochs = client.runs(Software::tracks_leader_epochs);
    for CommitTopic { id, partitions, .. } in topics {
        for commit in partitions {
            let id = PartitionId { topic: *id, index: commit.partition };
            let of_record = (knows_epochs && commit.leader_epoch >= 0)
                .then_some(LeaderEpoch(commit.leader_epoch));
            commit.in_epoch =
                epoch_to_store(view, id).map(|present| present.min(of_record.unwrap_or(present)));
        }
    }
}

/// Where a group continues that has committed `offset` in this leader epoch.
pub fn valid_offset(topic: &Topic, index: i32, offset: i64, in_epoch: Option<LeaderEpoch>) -> i64 {
    let end = in_epoch.and_then(|epoch| topic.partition(index)?.recovered_end_after(epoch));
    end.map_or(offset, |end| offset.min(end.0))
}

/// Lowers the fetched offsets that lie beyond a recovered end.
pub fn lower_offsets(image: &Image, topics: &mut [FetchedTopic]) {
    for FetchedTopic { name, partitions, .. } in topics {
        let Some(topic) = image.topics.named(name) else { continue };
        for found in partitions {
            found.offset = valid_offset(topic, found.partition, found.offset, found.in_epoch);
        }
    }
}

/// Handles the fetched offsets whose partitions may get a leader with a shorter log. A client that can find that log's end gets an
/// epoch with each offset, and reads its other partitions meanwhile. Other clients must repeat their request.
pub fn guard_until_election(
    view: &ClusterView,
    client: &Client,
    topics: &mut [FetchedTopic],
) -> Result<(), Error> {
    let image = view.image();
    for FetchedTopic { name, partitions, .. } in topics {
        let Some(topic) = image.topics.named(name) else { continue };
        for found in partitions {
            let id = PartitionId { topic: topic.id, index: found.partition };
            let is_end_unknown = || is_offline_after_crash(&image, id) || is_recovering(&image, id);
            let in_epoch = found.in_epoch.filter(|_| is_end_unknown() && is_weak(view, id));
            let Some(in_epoch) = in_epoch else { continue };
            if !client.runs(Software::tracks_leader_epochs) {
                return Err(Error::FETCH_LATER);
            }
            if found.leader_epoch < 0 {
                found.leader_epoch = in_epoch.0;
            }
        }
    }
    Ok(())
}

/// Whether a partition has no leader, and no replica with all committed records is known to have had a controlled shutdown.
fn is_offline_after_crash(image: &Image, id: PartitionId) -> bool {
    let has_shut_down = |id| image.brokers.get(id).is_some_and(|it| it.in_controlled_shutdown);
    image.topics.partition(id).is_some_and(|partition| {
        partition.leader == NodeId::NONE
            && !partition.isr.iter().chain(&partition.eligible).any(has_shut_down)
    })
}
