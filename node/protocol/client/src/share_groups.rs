//! The start offsets of share groups (KIP-932). Each call is one attempt.

use std::collections::BTreeMap;

use flowstone_wire::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use flowstone_wire::messages::share::AskedGroup;
use flowstone_wire::messages::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, GroupId,
};
use flowstone_wire::{by_topic, string, topic_name};

use crate::{Cluster, Error, Network, check};

impl<N: Network> Cluster<N> {
    /// By topic and partition: the start offset, and the number of records from there on that are not done. Each is -1 if it
    /// is not known.
    pub async fn share_offsets(
        &mut self,
        coordinator: i32,
        group: &str,
    ) -> Result<BTreeMap<(String, i32), (i64, i64)>, Error> {
        let groups = vec![AskedGroup { group_id: group.to_owned(), ..AskedGroup::default() }];
        let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
        let mut offsets = BTreeMap::new();
        for found in self.call(coordinator, |_| request).await?.groups {
            check(|| format!("group {group}"), found.error_code, found.error_message.as_deref())?;
            for topic in found.topics {
                for it in topic.partitions {
                    let what = || subject(&topic.name, it.index, group);
                    check(what, it.error_code, it.error_message.as_deref())?;
                    offsets.insert((topic.name.clone(), it.index), (it.start_offset, it.lag));
                }
            }
        }
        Ok(offsets)
    }

    /// Sets the start offset of each topic and partition. A group with members refuses that with NON_EMPTY_GROUP.
    pub async fn set_share_offsets(
        &mut self,
        coordinator: i32,
        group: &str,
        offsets: impl Iterator<Item = (&String, i32, i64)>,
    ) -> Result<(), Error> {
        let partitions = offsets.map(|(topic, index, offset)| {
            let partition = AlterShareGroupOffsetsRequestPartition::default();
            (topic, partition.with_partition_index(index).with_start_offset(offset))
        });
        let topics = by_topic(partitions, |topic, partitions| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(topic_name(topic))
                .with_partitions(partitions)
        });
        let request =
            AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(string(group)));
        let response = self.call(coordinator, |_| request.with_topics(topics)).await?;
        check(|| format!("group {group}"), response.error_code, response.error_message.as_deref())?;
        for topic in &response.responses {
            for it in &topic.partitions {
                let what = || subject(topic.topic_name.as_str(), it.partition_index, group);
                check(what, it.error_code, it.error_message.as_deref())?;
            }
        }
        Ok(())
    }
}

fn subject(topic: &str, index: i32, group: &str) -> String {
    format!("offset of {topic}-{index} in group {group}")
}
