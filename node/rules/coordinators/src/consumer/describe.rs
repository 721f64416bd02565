//! Answers ConsumerGroupDescribe.

use super::group::ConsumerGroup;
use super::member::{Member, Partitions, by_topic};
use super::request::{DescribedConsumer, DescribedConsumerGroup, DescribedTopic};
use crate::cluster::Cluster;
use crate::config::ConsumerConfig;
use crate::request::Text;
use alloc::vec::Vec;

impl ConsumerGroup {
    pub fn describe(
        &self,
        config: &ConsumerConfig,
        cluster: &dyn Cluster,
    ) -> DescribedConsumerGroup {
        // Deleted topics are left out.
        let named = |partitions: Partitions| -> Vec<DescribedTopic> {
            let topic = |(id, partitions)| {
                Some(DescribedTopic { id, name: cluster.topic_name(id)?, partitions })
            };
            by_topic(&partitions).into_iter().filter_map(topic).collect()
        };
        let member = |(id, member): (&Text, &Member)| DescribedConsumer {
            member: id.clone(),
            instance: member.metadata.instance.clone(),
            rack: member.metadata.rack.clone(),
            epoch: member.current.epoch,
            client_id: member.metadata.client_id.clone(),
            client_host: member.metadata.client_host.clone(),
            topics: member.metadata.topics.iter().cloned().collect(),
            regex: member.metadata.regex.clone(),
            assignment: named(member.current.owned().copied().collect()),
            target: named(member.target().copied().collect()),
            is_classic: member.is_classic(),
        };
        DescribedConsumerGroup {
            state: self.state(),
            epoch: self.epochs.group,
            assignment_epoch: self.epochs.assignment,
            assignor: self.assignor(config).name(),
            members: self.members().iter().map(member).collect(),
        }
    }
}
