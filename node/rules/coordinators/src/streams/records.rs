//! The records of streams groups in `__consumer_offsets`, byte for byte Kafka's, and their replay.
//!
//! The values of the topology and of a target are [`Topology`] and [`TaskAssignment`].

use super::group::{Current, Streams, StreamsGroup};
use super::task::{ROLES, Task, each_task, from_lists, listed};
use super::topology::StoredTopology;
use crate::load::{ReplayError, read};
use crate::members::Progress;
use crate::modern::{Format, Key, OwnRecords, Previous, RecordTypes};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_messages::streams::{Endpoint, KeyValue, TaskAssignment, TaskIds, Topology};
use flowstone_schema::{Message, schema};

schema! {
    /// The epoch of a streams group.
    message StreamsGroupMetadataValue = 17, versions 0..=0, flexible 0 {
        /// The group epoch.
        epoch: i32,
        /// The hash of the topology's topics.
        metadata_hash: i64,
        /// The epoch of the topology if all its topics exist.
        validated_topology_epoch: i32 [tag(0)] = -1,
        /// The configs that the assignor uses in this epoch.
        last_assignment_configs: Option<Vec<KeyValue>> [tag(1)],
    }

    /// What a member has said about itself.
    message StreamsGroupMemberMetadataValue = 19, versions 0..=0, flexible 0 {
        /// `group.instance.id`.
        instance_id: Option<String>,
        /// `client.rack`.
        rack_id: Option<String>,
        /// The client id.
        client_id: String,
        /// The client's address.
        client_host: String,
        /// How long the member may take to revoke tasks.
        rebalance_timeout_ms: i32 = -1,
        /// The version of the member's topology.
        topology_epoch: i32,
        /// The instance of the application.
        process_id: String,
        /// `application.server`.
        user_endpoint: Option<Endpoint>,
        /// `client.tag.*`, sorted.
        client_tags: Vec<KeyValue>,
    }

    /// The epoch and the tasks of a member.
    message StreamsGroupCurrentMemberAssignmentValue = 22, versions 0..=0, flexible 0 {
        /// The member epoch.
        member_epoch: i32,
        /// The epoch before the last change.
        previous_member_epoch: i32,
        /// 1 if the member is stable, 2 if it must revoke tasks, 3 if it waits for tasks.
        state: i8,
        /// The active tasks that the member keeps.
        active_tasks: Vec<OwnedTasks>,
        /// The standby tasks that the member keeps.
        standby_tasks: Vec<OwnedTasks>,
        /// The warm-up tasks that the member keeps.
        warmup_tasks: Vec<OwnedTasks>,
        /// The active tasks that the member must revoke.
        active_tasks_pending_revocation: Vec<OwnedTasks>,
        /// The standby tasks that the member must revoke.
        standby_tasks_pending_revocation: Vec<OwnedTasks>,
        /// The warm-up tasks that the member must revoke.
        warmup_tasks_pending_revocation: Vec<OwnedTasks>,
    }

    /// The tasks of one subtopology that a member owns.
    struct OwnedTasks {
        /// The subtopology.
        subtopology_id: String,
        /// The partition of each task.
        partitions: Vec<i32>,
        /// The epoch in which each task was assigned. Only active tasks have it.
        assignment_epochs: Option<Vec<i32>> [tag(0)],
    }
}

/// The name of `streams.num.standby.replicas` in the group's record.
const STANDBY_REPLICAS: &str = "num.standby.replicas";
/// A member's state has a number that is higher by this than in a consumer group.
const FIRST_STATE: i8 = 1;

impl Format for Streams {
    const TYPES: RecordTypes = RecordTypes {
        group: StreamsGroupMetadataValue::KEY,
        topics: Topology::KEY,
        member: StreamsGroupMemberMetadataValue::KEY,
        target_epoch: 20,
        target: TaskAssignment::KEY,
        current: StreamsGroupCurrentMemberAssignmentValue::KEY,
        regex: None,
    };

    fn write_group(StreamsGroup { epochs, values, .. }: &StreamsGroup) -> impl Message {
        let config = |count: i32| KeyValue {
            key: STANDBY_REPLICAS.into(),
            value: count.to_string(),
            ..KeyValue::default()
        };
        StreamsGroupMetadataValue {
            epoch: epochs.group,
            metadata_hash: epochs.metadata_hash,
            validated_topology_epoch: values.validated_epoch,
            last_assignment_configs: Some(
                values.standby_replicas.map(config).into_iter().collect(),
            ),
            ..StreamsGroupMetadataValue::default()
        }
    }

    fn write_member(member: &Self::Metadata) -> impl Message {
        member.clone()
    }

    fn write_target(target: &BTreeSet<Task>) -> impl Message {
        listed(target)
    }

    fn write_current(current: &Current) -> impl Message {
        let [active_tasks, standby_tasks, warmup_tasks] = owned_lists(&current.assigned);
        let [active, standby, warmup] = owned_lists(&current.revoking);
        StreamsGroupCurrentMemberAssignmentValue {
            member_epoch: current.epoch,
            previous_member_epoch: current.previous_epoch,
            state: current.progress as i8 + FIRST_STATE,
            active_tasks,
            standby_tasks,
            warmup_tasks,
            active_tasks_pending_revocation: active,
            standby_tasks_pending_revocation: standby,
            warmup_tasks_pending_revocation: warmup,
            ..StreamsGroupCurrentMemberAssignmentValue::default()
        }
    }

    fn own_records(group: &StreamsGroup, previous: &Previous<Self>) -> OwnRecords {
        let new = group.values.stored.iter().filter(|_| previous.values.stored.is_none());
        let before_epoch = new.map(|it| group.record(&Key::Topics, &it.topology)).collect();
        OwnRecords { before_epoch, ..OwnRecords::default() }
    }

    fn replay_group(group: &mut StreamsGroup, value: &[u8]) -> Result<(), ReplayError> {
        let value: StreamsGroupMetadataValue = read(value)?;
        group.epochs.group = value.epoch;
        group.epochs.metadata_hash = value.metadata_hash;
        let mut configs = value.last_assignment_configs.iter().flatten();
        let standbys = configs.find(|config| config.key == STANDBY_REPLICAS);
        group.values.standby_replicas = standbys.and_then(|config| config.value.parse().ok());
        group.values.validated_epoch = value.validated_topology_epoch;
        Ok(())
    }

    fn replay_own(
        group: &mut StreamsGroup,
        _: &Key,
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError> {
        group.values.stored = value.map(read).transpose()?.map(StoredTopology::new).map(Arc::new);
        Ok(())
    }

    fn read_member(&self, value: &[u8]) -> Result<Self::Metadata, ReplayError> {
        read(value)
    }

    fn read_target(value: &[u8]) -> Result<BTreeSet<Task>, ReplayError> {
        let value: TaskAssignment = read(value)?;
        Ok(from_lists([&value.active_tasks, &value.standby_tasks, &value.warmup_tasks]).collect())
    }

    fn read_current(value: &[u8]) -> Result<Current, ReplayError> {
        let value: StreamsGroupCurrentMemberAssignmentValue = read(value)?;
        // As in Kafka, a task without an epoch of its own counts from the member's epoch.
        let fallback = value.member_epoch.max(0);
        let owned = |lists: [&Vec<OwnedTasks>; 3]| {
            let mut owned = BTreeMap::new();
            for (role, list) in ROLES.into_iter().zip(lists) {
                for OwnedTasks { subtopology_id, partitions, assignment_epochs, .. } in list {
                    let epochs = assignment_epochs.iter().filter(|it| it.len() == partitions.len());
                    let epochs = epochs.flatten().copied().chain(core::iter::repeat(fallback));
                    owned.extend(each_task(role, subtopology_id, partitions).zip(epochs));
                }
            }
            owned
        };
        Ok(Current {
            epoch: value.member_epoch,
            previous_epoch: value.previous_member_epoch,
            progress: Progress::from_number(value.state.saturating_sub(FIRST_STATE)),
            assigned: owned([&value.active_tasks, &value.standby_tasks, &value.warmup_tasks]),
            revoking: owned([
                &value.active_tasks_pending_revocation,
                &value.standby_tasks_pending_revocation,
                &value.warmup_tasks_pending_revocation,
            ]),
        })
    }
}

fn owned_lists(tasks: &BTreeMap<Task, i32>) -> [Vec<OwnedTasks>; 3] {
    let TaskAssignment { active_tasks, standby_tasks, warmup_tasks, .. } = listed(tasks.keys());
    let owned = |TaskIds { subtopology_id, partitions, .. }| OwnedTasks {
        subtopology_id,
        partitions,
        ..OwnedTasks::default()
    };
    let mut lists: [Vec<_>; 3] =
        [active_tasks, standby_tasks, warmup_tasks].map(|it| it.into_iter().map(owned).collect());
    // Active tasks come first.
    let mut epochs = tasks.values().copied();
    for active in &mut lists[0] {
        active.assignment_epochs = Some(epochs.by_ref().take(active.partitions.len()).collect());
    }
    lists
}
