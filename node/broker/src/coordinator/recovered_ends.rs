//! Keeps groups from skipping the records that arrive after a log has lost its end.
//!
//! A position is stored with the partition's leader epoch. If a later leader began with a shorter log, the position is that log's end.
//! The metadata has these ends (`cluster/recovered_logs.rs`), so the coordinator need not run at that time.

use flowstone_base::cluster_view::ClusterView;
use flowstone_coordinators::{CommitTopic, FetchedTopic};
use flowstone_log::Durability;
use flowstone_metadata::Image;
use flowstone_metadata::Topic;
use flowstone_types::{LeaderEpoch, PartitionId};

/// The leader epoch to store with a position. `None` if the partition's log cannot lose its end, and has never lost it.
pub fn epoch_to_store(view: &ClusterView, id: PartitionId) -> Option<LeaderEpoch> {
    let image = view.image();
    let partition = image.topics.partition(id)?;
    let is_weak = view.settings(id.topic).is_ok_and(|it| it.log.durability != Durability::Flushed);
    (is_weak || !partition.recovered_ends.is_empty()).then_some(partition.leader_epoch)
}

/// Adds the leader epochs to the offsets of a commit.
pub fn add_epochs(view: &ClusterView, topics: &mut [CommitTopic]) {
    for CommitTopic { id, partitions, .. } in topics {
        for commit in partitions {
            let id = PartitionId { topic: *id, index: commit.partition };
            commit.in_epoch = epoch_to_store(view, id);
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
