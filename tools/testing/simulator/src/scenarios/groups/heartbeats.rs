//! The requests of a member whose coordinator assigns: ConsumerGroupHeartbeat and StreamsGroupHeartbeat.

use std::collections::BTreeSet;

use flowstone_wire::messages::ConsumerGroupHeartbeatRequest;
use flowstone_wire::messages::consumer_group_heartbeat_request::TopicPartitions;
use flowstone_wire::messages::streams::{
    StreamsGroupHeartbeatRequest, Subtopology, TaskIds, TopicInfo, Topology,
};
use flowstone_wire::{ErrorCode, by_topic, string, topic_name};

use super::member::{Beat, Member};
use super::topics::{CHANGELOG, REPARTITION, REPARTITIONS, SOURCE};
use super::{Partition, SESSION};

impl Member {
    pub async fn heartbeat(&mut self) -> Result<Option<Beat>, ErrorCode> {
        if self.group.is_streams {
            self.streams_heartbeat().await.map(Some)
        } else {
            self.consumer_heartbeat().await.map(Some)
        }
    }

    async fn consumer_heartbeat(&mut self) -> Result<Beat, ErrorCode> {
        let topics = &self.run.topics;
        let owned = by_topic(self.tenure.owned.keys().copied(), |name, indexes| {
            TopicPartitions::default().with_topic_id(topics.id(name)).with_partitions(indexes)
        });
        let mut request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(string(&*self.id))
            .with_instance_id(self.instance())
            .with_member_epoch(self.tenure.epoch)
            .with_topic_partitions(Some(owned));
        if self.must_tell_all {
            let (regex, names) = self.subscription;
            let names = names.iter().filter(|_| regex.is_empty()).map(|name| topic_name(name));
            request.rebalance_timeout_ms = SESSION.as_millis() as i32;
            request.subscribed_topic_names = Some(names.collect());
            request.subscribed_topic_regex = Some(string(regex));
            request.server_assignor = (self.place == 0).then(|| string("range"));
        }
        let response = self.coordinator.ask(1, &request, |it| it.error_code).await?;
        let epoch = response.member_epoch;
        let Some(assignment) = response.assignment else {
            return Ok(Beat { epoch, assignment: None });
        };
        let mut assigned = BTreeSet::new();
        for topic in assignment.topic_partitions {
            let name = topics.name(topic.topic_id).await;
            assigned.extend(topic.partitions.into_iter().map(|index| (name, index)));
        }
        Ok(Beat { epoch, assignment: Some((assigned, BTreeSet::new())) })
    }

    async fn streams_heartbeat(&mut self) -> Result<Beat, ErrorCode> {
        let mut request = StreamsGroupHeartbeatRequest {
            group_id: self.group.id.to_owned(),
            member_id: self.id.clone(),
            member_epoch: self.tenure.epoch,
            instance_id: self.instance().map(|it| it.to_string()),
            active_tasks: Some(listed(self.tenure.owned.keys())),
            standby_tasks: Some(listed(self.tenure.standby.iter())),
            warmup_tasks: Some(Vec::new()),
            ..Default::default()
        };
        if self.tenure.epoch == 0 {
            request.rebalance_timeout_ms = SESSION.as_millis() as i32;
            request.process_id = Some(format!("process-{}", self.place));
            request.topology = Some(topology());
        }
        let response = self.coordinator.ask(0, &request, |it| it.error_code).await?;
        let assignment = response.active_tasks.as_deref().zip(response.standby_tasks.as_deref());
        let assignment = assignment.map(|(active, standby)| (tasks(active), tasks(standby)));
        Ok(Beat { epoch: response.member_epoch, assignment })
    }
}

/// Two subtopologies, each with the name of its input as its id. The second one has a store.
fn topology() -> Topology {
    let internal = |name: &str, partitions| {
        let name = name.to_owned();
        vec![TopicInfo { name, partitions, replication_factor: 1, ..Default::default() }]
    };
    let first = Subtopology {
        subtopology_id: SOURCE.to_owned(),
        source_topics: vec![SOURCE.to_owned()],
        repartition_sink_topics: vec![REPARTITION.to_owned()],
        ..Default::default()
    };
    let second = Subtopology {
        subtopology_id: REPARTITION.to_owned(),
        repartition_source_topics: internal(REPARTITION, REPARTITIONS),
        state_changelog_topics: internal(CHANGELOG, 0),
        ..Default::default()
    };
    Topology { subtopologies: vec![first, second], ..Default::default() }
}

fn listed<'a>(tasks: impl Iterator<Item = &'a Partition>) -> Vec<TaskIds> {
    by_topic(tasks.copied(), |name, partitions| TaskIds {
        subtopology_id: name.to_owned(),
        partitions,
        ..Default::default()
    })
}

fn tasks(listed: &[TaskIds]) -> BTreeSet<Partition> {
    let each = listed.iter().flat_map(|it| {
        let name = if it.subtopology_id == SOURCE { SOURCE } else { REPARTITION };
        it.partitions.iter().map(move |index| (name, *index))
    });
    each.collect()
}
