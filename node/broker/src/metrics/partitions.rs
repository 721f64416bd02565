//! The replicas of each partition, as the cluster's image has them.
//!
//! Every node has the image, and boards add up the series of all nodes. So one node reports each partition: its
//! leader, or the active controller if it has none. This also spreads the series over the brokers.

use super::scrape::Scrape;
use super::text::Series;
use flowstone_metadata::{Image, Partition};
use flowstone_types::NodeId;

/// Partitions of a cluster up to which each has series about its replicas: five of about 80 bytes, so 8 MB if one node
/// leads all. The limit counts the whole cluster, so that all nodes stop together and no sum is too small.
const PARTITIONS_MAX: usize = 20_000;

impl Scrape {
    /// The number of partitions of each topic whose first partition this node reports.
    pub fn partition_counts(&self, out: &mut Series<'_>) {
        for topic in self.image.topics.iter() {
            if topic.partition(0).is_some_and(|first| self.reports(first)) {
                out.put(&[&topic.name], topic.partition_count());
            }
        }
    }

    /// One figure of each partition that this node reports.
    pub fn reported_partitions(&self, out: &mut Series<'_>, of: fn(&Partition) -> usize) {
        put_each(&self.image, out, |partition| self.reports(partition).then(|| of(partition)));
    }

    /// The number of replicas of each partition with a replica here. As in Kafka, a follower says 0.
    pub fn replica_counts(&self, out: &mut Series<'_>) {
        let me = self.node.id;
        put_each(&self.image, out, |partition| {
            let count = if partition.leader == me { partition.replicas.len() } else { 0 };
            partition.replicas.contains(&me).then_some(count)
        });
    }

    /// Partitions that have no series about their replicas, since they are too many.
    pub fn partitions_left_out(&self) -> usize {
        left_out(&self.image)
    }

    fn reports(&self, partition: &Partition) -> bool {
        let is_offline = partition.leader == NodeId::NONE;
        if is_offline { self.quorum.is_some() } else { partition.leader == self.node.id }
    }
}

fn left_out(image: &Image) -> usize {
    let partitions = image.topics.iter().map(|topic| topic.partition_count()).sum();
    if partitions > PARTITIONS_MAX { partitions } else { 0 }
}

/// Writes a series for each partition that has a figure, unless the cluster has too many partitions.
fn put_each(image: &Image, out: &mut Series<'_>, of: impl Fn(&Partition) -> Option<usize>) {
    if left_out(image) > 0 {
        return;
    }
    for topic in image.topics.iter() {
        for (index, partition) in topic.partitions() {
            if let Some(figure) = of(partition) {
                out.put(&[&topic.name, &index.to_string()], figure);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::METRICS;

    #[test]
    fn too_many_partitions_have_no_series() {
        let metric = METRICS
            .iter()
            .map(|it| &it.family)
            .find(|it| it.name == "kafka_topic_partition_replicas")
            .unwrap();
        let series_and_left_out = |partitions: usize| {
            let image = crate::api::image_with("t", partitions as i32);
            let mut text = String::new();
            put_each(&image, &mut Series::new(metric, &mut text), |_| Some(1));
            (text.matches("partition=").count(), left_out(&image))
        };
        assert_eq!(series_and_left_out(PARTITIONS_MAX), (PARTITIONS_MAX, 0));
        assert_eq!(series_and_left_out(PARTITIONS_MAX + 1), (0, PARTITIONS_MAX + 1));
    }
}
