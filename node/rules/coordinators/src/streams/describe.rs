//! Answers StreamsGroupDescribe, and tells members where the partitions are.

use super::group::{Member, StreamsGroup};
use super::task::listed;
use super::topology::StoredTopology;
use crate::cluster::Cluster;
use crate::error::{Failure, wire_code};
use crate::request::Text;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_messages::streams::{
    DescribedStreamsGroup, DescribedStreamsMember, DescribedSubtopology, DescribedTopology,
    EndpointToPartitions, TaskIds, TopicInfo, TopicPartitions,
};

/// The name of the only assignor.
const ASSIGNOR: &str = "sticky";

/// The description of a group after an error.
pub(crate) fn undescribed(id: &str, Failure { error, message }: Failure) -> DescribedStreamsGroup {
    DescribedStreamsGroup {
        error_code: wire_code(error),
        error_message: message,
        group_id: id.into(),
        ..DescribedStreamsGroup::default()
    }
}

impl StreamsGroup {
    pub(super) fn describe(&self, cluster: &dyn Cluster) -> DescribedStreamsGroup {
        let member = |(id, member): (&Text, &Member)| {
            let metadata = (*member.metadata).clone();
            DescribedStreamsMember {
                member_id: id.to_string(),
                member_epoch: member.current.epoch,
                instance_id: metadata.instance_id,
                rack_id: metadata.rack_id,
                client_id: metadata.client_id,
                client_host: metadata.client_host,
                topology_epoch: metadata.topology_epoch,
                process_id: metadata.process_id,
                user_endpoint: metadata.user_endpoint,
                client_tags: metadata.client_tags,
                assignment: listed(member.current.assigned.keys()),
                target_assignment: listed(member.target()),
                ..DescribedStreamsMember::default()
            }
        };
        let topology = self.values.stored.as_ref().map(|it| self.describe_topology(it, cluster));
        DescribedStreamsGroup {
            group_id: self.id.to_string(),
            group_state: self.state().into(),
            group_epoch: self.epochs.group,
            assignment_epoch: self.epochs.assignment,
            // Kafka's admin client needs a topology.
            topology: Some(topology.unwrap_or(DescribedTopology {
                subtopologies: Some(Vec::new()),
                ..DescribedTopology::default()
            })),
            members: self.members().iter().map(member).collect(),
            assignor_name: Some(ASSIGNOR.into()),
            ..DescribedStreamsGroup::default()
        }
    }

    /// Once the group is ready, internal topics have their real number of partitions.
    fn describe_topology(
        &self,
        stored: &StoredTopology,
        cluster: &dyn Cluster,
    ) -> DescribedTopology {
        let names = |names: &[String]| {
            let mut names = names.to_vec();
            names.sort_unstable();
            names
        };
        let topics = |topics: &[TopicInfo]| {
            let mut topics = topics.to_vec();
            topics.sort_by(|one, other| one.name.cmp(&other.name));
            for topic in topics.iter_mut().filter(|_| self.is_ready()) {
                topic.partitions = cluster.topic(&topic.name).map_or(0, |it| it.partitions);
            }
            topics
        };
        let subtopologies = stored.places.values().map(|place| {
            let it = &stored.topology.subtopologies[*place];
            DescribedSubtopology {
                subtopology_id: it.subtopology_id.clone(),
                source_topics: names(&it.source_topics),
                repartition_sink_topics: names(&it.repartition_sink_topics),
                state_changelog_topics: topics(&it.state_changelog_topics),
                repartition_source_topics: topics(&it.repartition_source_topics),
                ..DescribedSubtopology::default()
            }
        });
        DescribedTopology {
            epoch: stored.topology.epoch,
            subtopologies: Some(subtopologies.collect()),
            ..DescribedTopology::default()
        }
    }

    /// The input partitions of each member that has an `application.server`, for interactive queries.
    pub(super) fn endpoints(
        &self,
        stored: &StoredTopology,
        cluster: &dyn Cluster,
    ) -> Vec<EndpointToPartitions> {
        let inputs = |tasks: Vec<TaskIds>| {
            let mut all = Vec::new();
            for TaskIds { subtopology_id, partitions, .. } in tasks {
                for topic in stored.subtopology(&subtopology_id).iter().flat_map(|it| it.inputs()) {
                    // A topic may have fewer partitions than its subtopology has tasks.
                    let count = cluster.topic(topic).map_or(0, |topic| topic.partitions);
                    all.push(TopicPartitions {
                        topic: topic.clone(),
                        partitions: partitions[..partitions.partition_point(|at| *at < count)]
                            .into(),
                        ..TopicPartitions::default()
                    });
                }
            }
            all
        };
        let one = |member: &Member| {
            let user_endpoint = member.metadata.user_endpoint.clone()?;
            let tasks = listed(member.current.assigned.keys());
            Some(EndpointToPartitions {
                user_endpoint,
                active_partitions: inputs(tasks.active_tasks),
                standby_partitions: inputs(tasks.standby_tasks),
                ..EndpointToPartitions::default()
            })
        };
        self.members().values().filter_map(one).collect()
    }
}
