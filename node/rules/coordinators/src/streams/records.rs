//! The records of streams groups in `__consumer_offsets`, byte for byte Kafka's, and their replay.
//!
//! The values of the topology and of a target are [`Topology`] and [`TaskAssignment`].

use super::group::{Current, Member, StreamsGroup, Values};
use super::task::{ROLES, Task, each_task, from_lists, listed};
use super::topology::Stored;
use crate::consumer::{ConsumerGroupTargetAssignmentMetadataValue, EntryKey, entry_key};
use crate::load::{ReplayError, read};
use crate::members::Progress;
use crate::records::{GroupMetadataKey, Record, bare_key, versioned};
use crate::request::Text;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_messages::streams::{Endpoint, KeyValue, TaskAssignment, TaskIds, Topology};
use flowstone_schema::{DecodeError, Message, schema};
use flowstone_types::{Instant, Timestamp};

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

const GROUP: i16 = StreamsGroupMetadataValue::KEY;
const MEMBER: i16 = StreamsGroupMemberMetadataValue::KEY;
const TARGET_EPOCH: i16 = 20;
const TARGET: i16 = TaskAssignment::KEY;
const CURRENT: i16 = StreamsGroupCurrentMemberAssignmentValue::KEY;
const TOPOLOGY: i16 = Topology::KEY;

/// The name of `streams.num.standby.replicas` in the group's record.
const STANDBY_REPLICAS: &str = "num.standby.replicas";
/// A member's state has a number that is higher by this than in a consumer group.
const FIRST_STATE: i8 = 1;

/// The key of a record, without the group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Key {
    Group,
    Topology,
    Member(Text),
    TargetEpoch,
    Target(Text),
    Current(Text),
}

impl Key {
    /// Reads the group and the key. `None` if the type is not one of a streams group.
    pub fn read(kind: i16, body: &[u8]) -> Option<Result<(Text, Self), DecodeError>> {
        let of_group =
            |key: Self| GroupMetadataKey::decode(0, body).map(|it| (it.group.into(), key));
        let of_member = |key: fn(Text) -> Self| {
            EntryKey::decode(0, body).map(|it| (it.group.into(), key(it.entry.into())))
        };
        Some(match kind {
            GROUP => of_group(Self::Group),
            TOPOLOGY => of_group(Self::Topology),
            MEMBER => of_member(Self::Member),
            TARGET_EPOCH => of_group(Self::TargetEpoch),
            TARGET => of_member(Self::Target),
            CURRENT => of_member(Self::Current),
            _ => return None,
        })
    }

    fn write(&self, group: &str) -> Bytes {
        match self {
            Self::Group => bare_key(GROUP, group),
            Self::Topology => bare_key(TOPOLOGY, group),
            Self::TargetEpoch => bare_key(TARGET_EPOCH, group),
            Self::Member(member) => entry_key(MEMBER, group, member),
            Self::Target(member) => entry_key(TARGET, group, member),
            Self::Current(member) => entry_key(CURRENT, group, member),
        }
    }

    pub(super) fn tombstone(&self, group: &str) -> Record {
        Record::tombstone(self.write(group))
    }

    pub(super) fn with(&self, group: &str, value: &impl Message) -> Record {
        Record { key: self.write(group), value: Some(versioned(value, 0)) }
    }
}

pub(super) fn group(values: &Values) -> StreamsGroupMetadataValue {
    let config = |count: i32| KeyValue {
        key: STANDBY_REPLICAS.into(),
        value: count.to_string(),
        ..KeyValue::default()
    };
    StreamsGroupMetadataValue {
        epoch: values.epochs.group,
        metadata_hash: values.epochs.metadata_hash,
        validated_topology_epoch: values.validated_epoch,
        last_assignment_configs: Some(values.standby_replicas.map(config).into_iter().collect()),
        ..StreamsGroupMetadataValue::default()
    }
}

pub(super) fn current(current: &Current) -> StreamsGroupCurrentMemberAssignmentValue {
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

fn read_current(value: &StreamsGroupCurrentMemberAssignmentValue) -> Current {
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
    Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        progress: Progress::from_number(value.state.saturating_sub(FIRST_STATE)),
        assigned: owned([&value.active_tasks, &value.standby_tasks, &value.warmup_tasks]),
        revoking: owned([
            &value.active_tasks_pending_revocation,
            &value.standby_tasks_pending_revocation,
            &value.warmup_tasks_pending_revocation,
        ]),
    }
}

impl StreamsGroup {
    /// The tombstones that end the group, in the order that Kafka's loader demands.
    pub fn tombstones(&self) -> Vec<Record> {
        let members = || self.members().keys().cloned();
        let keys = (members().map(Key::Current))
            .chain(members().map(Key::Target))
            .chain([Key::TargetEpoch])
            .chain(members().map(Key::Member))
            .chain([Key::Topology, Key::Group]);
        keys.map(|key| key.tombstone(&self.id)).collect()
    }

    /// Applies a record, in any order: compaction may have removed the records before it. The caller handles the
    /// tombstone of the group.
    pub fn replay(&mut self, key: &Key, value: Option<&[u8]>) -> Result<(), ReplayError> {
        self.wake = Instant::default(); // The first tick starts the members' timers.
        let values = &mut self.values;
        match (key, value) {
            (Key::Group | Key::TargetEpoch, None) => {}
            (Key::Group, Some(value)) => {
                let value: StreamsGroupMetadataValue = read(value)?;
                let mut configs = value.last_assignment_configs.iter().flatten();
                let standbys = configs.find(|config| config.key == STANDBY_REPLICAS);
                values.standby_replicas = standbys.and_then(|config| config.value.parse().ok());
                values.epochs.group = value.epoch;
                values.epochs.metadata_hash = value.metadata_hash;
                values.validated_epoch = value.validated_topology_epoch;
            }
            (Key::Topology, value) => {
                values.stored = value.map(read).transpose()?.map(Stored::new).map(Arc::new);
            }
            (Key::TargetEpoch, Some(value)) => {
                let value: ConsumerGroupTargetAssignmentMetadataValue = read(value)?;
                values.epochs.assignment = value.assignment_epoch;
                values.epochs.assigned_at = Timestamp(value.assignment_timestamp);
            }
            (Key::Member(id), None) => _ = self.put(id, None),
            (Key::Target(id) | Key::Current(id), None) if !self.members().contains_key(id) => {}
            (Key::Member(id), Some(value)) => {
                let metadata = Arc::new(read(value)?);
                self.update(id, |member| member.metadata = metadata);
            }
            (Key::Target(id), value) => {
                let target = value.map(read).transpose()?.map(|it: TaskAssignment| {
                    let lists = [&it.active_tasks, &it.standby_tasks, &it.warmup_tasks];
                    Arc::new(from_lists(lists.map(Vec::as_slice)).collect())
                });
                self.update(id, |member| member.target = target);
            }
            (Key::Current(id), value) => {
                let current = value.map(read).transpose()?.as_ref().map(read_current);
                self.update(id, |member| member.current = Arc::new(current.unwrap_or_default()));
            }
        }
        Ok(())
    }

    fn update(&mut self, id: &Text, change: impl FnOnce(&mut Member)) {
        let mut member = self.members().get(id).cloned().unwrap_or_default();
        change(&mut member);
        self.put(id, Some(member));
    }
}
