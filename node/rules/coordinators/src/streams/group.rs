//! The state of a streams group, and counts over its members.

use super::assignment::TaskOffsets;
use super::records::StreamsGroupMemberMetadataValue as Metadata;
use super::request::StreamsConfig;
use super::task::{ROLES, Role, Task};
use super::topology::{Configured, StoredTopology};
use crate::cluster::Cluster;
use crate::config::{Config, members_max};
use crate::error::Error;
use crate::group::Kind;
use crate::members::{self, Profile};
use crate::modern::{self, GroupType, ModernGroup, Settings};
use crate::request::{OffsetCommit, Text};
use crate::tallies::Counts;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_state_memory::node_bytes;
use flowstone_types::Instant;
use twox_hash::XxHash3_64;

pub(crate) type Member = members::Member<Metadata, Task>;
pub(super) type Current = members::Current<Task>;

pub(crate) type StreamsGroup = ModernGroup<Streams>;
pub(super) type Draft<'a> = modern::Draft<'a, Streams>;

#[derive(Default, Debug)]
pub(crate) struct Streams {
    pub(super) task_offsets: TaskOffsets,
    /// How many members of each process own each task, in any role. The keys have the active role.
    in_process: BTreeMap<String, Counts<Task>>,
    active: Counts<Task>,
    /// The sum of the hashes of all endpoints with their tasks.
    endpoints_hash: u64,
}

/// The values of the group as a whole.
#[derive(Clone, Debug)]
pub(crate) struct Values {
    /// `None` only while the log is read, or if the log lacks the record.
    pub(super) stored: Option<Arc<StoredTopology>>,
    /// The epoch of the topology if all its topics were there when the group epoch began. Otherwise -1.
    pub validated_epoch: i32,
    /// `streams.num.standby.replicas` when the group epoch began.
    pub standby_replicas: Option<i32>,
    /// The topology with the topics of `epochs.metadata_hash`. It is not in the log.
    pub(super) configured: Option<Arc<Configured>>,
    /// Until when the first members wait for others. It is not in the log.
    pub delayed_until: Instant,
    /// The member that has asked all members to stop. It is not in the log.
    pub shutdown_by: Option<Text>,
}

impl Profile for Metadata {
    fn rebalance_timeout_ms(&self) -> i32 {
        self.rebalance_timeout_ms
    }

    fn instance(&self) -> Option<&str> {
        self.instance_id.as_deref()
    }

    fn bytes(&self) -> usize {
        let optional = [&self.instance_id, &self.rack_id].into_iter().flatten();
        let always = [&self.client_id, &self.client_host, &self.process_id].into_iter();
        let tags = self.client_tags.iter().flat_map(|tag| [&tag.key, &tag.value]);
        let texts = always.chain(optional).chain(tags);
        let texts = texts.chain(self.user_endpoint.iter().map(|it| &it.host));
        size_of::<Self>() + texts.map(|text| text.len() + size_of::<String>()).sum::<usize>()
    }
}

impl Default for Values {
    fn default() -> Self {
        Self {
            stored: None,
            validated_epoch: -1,
            standby_replicas: None,
            configured: None,
            delayed_until: Instant::default(),
            shutdown_by: None,
        }
    }
}

impl GroupType for Streams {
    const NAME: &'static str = "streams";
    type Metadata = Metadata;
    type Item = Task;
    type Values = Values;
    type Config<'a> = StreamsConfig;

    fn of(kind: &mut Kind) -> Option<&mut StreamsGroup> {
        if let Kind::Streams(group) = kind { Some(group) } else { None }
    }

    fn into_kind(group: Box<StreamsGroup>) -> Kind {
        Kind::Streams(group)
    }

    fn config<'a>(id: &str, _: &'a Config, cluster: &dyn Cluster) -> (Settings, Self::Config<'a>) {
        let config = cluster.streams_config(id);
        let settings = Settings {
            session_timeout_ms: config.session_timeout_ms,
            heartbeat_interval_ms: config.heartbeat_interval_ms,
            assignment_interval_ms: config.assignment_interval_ms,
            members_max: members_max(config.group_size_max),
        };
        (settings, config)
    }

    fn count(&mut self, id: &Text, old: Option<&Member>, new: Option<&Member>) {
        let is_same = old.zip(new).is_some_and(|(old, new)| {
            Arc::ptr_eq(&old.metadata, &new.metadata) && Arc::ptr_eq(&old.current, &new.current)
        });
        for (member, is_added) in [(old, false), (new, true)] {
            if let Some(member) = member.filter(|_| !is_same) {
                self.count_tasks(member, is_added);
            }
        }
        if new.is_none() {
            self.task_offsets.remove(id);
        }
    }

    fn bytes(&self, values: &Values) -> usize {
        let topology = values.stored.as_ref().map_or(0, |stored| stored.bytes);
        topology + self.task_offsets.bytes() + self.in_process.len() * node_bytes::<(Task, usize)>()
    }

    fn removed(draft: &mut Draft<'_>, _: &[Member]) {
        let group = &mut *draft.group;
        group.epochs.raise(group.epochs.metadata_hash, draft.now);
        if group.members().is_empty() {
            group.values.shutdown_by = None;
        }
    }
}

impl StreamsGroup {
    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        if self.members().is_empty() || self.is_ready() {
            self.epochs.state(self.members())
        } else {
            "NotReady"
        }
    }

    /// Whether all topics of the topology were there when the group epoch began.
    pub(super) fn is_ready(&self) -> bool {
        let epoch = self.values.stored.as_ref().map(|stored| stored.topology.epoch);
        epoch == Some(self.values.validated_epoch)
    }

    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.members().is_empty() && self.reader_of(topic).is_some()
    }

    fn reader_of(&self, topic: &str) -> Option<&Text> {
        self.values.stored.as_ref()?.readers.get(topic)
    }

    pub fn may_commit(&self, commit: &OffsetCommit, in_transaction: bool) -> Result<(), Error> {
        members::may_commit(self.members(), commit, in_transaction, |current, topic, partition| {
            let subtopology = self.reader_of(&topic.name)?.clone();
            current.owned_since(&Task { role: Role::Active, subtopology, partition })
        })
    }

    /// Whether `member` must wait for `task`: another member runs it, or has its state directory.
    pub(super) fn is_taken(&self, task: &Task, member: &Member) -> bool {
        let key = task.in_role(Role::Active);
        let owns = |role| usize::from(member.current.owned_since(&task.in_role(role)).is_some());
        let in_process = self.counts.in_process.get(&member.metadata.process_id);
        in_process.is_some_and(|counts| counts.of(&key) > ROLES.map(owns).iter().sum())
            || (task.role == Role::Active && self.counts.active.of(&key) > owns(Role::Active))
    }

    /// The version of the endpoints and their partitions. Members only compare versions for equality. A hash stays right
    /// when another coordinator takes over, which a counter would not.
    pub(super) fn endpoints_epoch(&self) -> i32 {
        match self.counts.endpoints_hash {
            0 => 0,
            hash => ((hash ^ self.epochs.metadata_hash as u64) >> 33) as i32,
        }
    }
}

impl Streams {
    fn count_tasks(&mut self, Member { metadata, current, .. }: &Member, is_added: bool) {
        self.active.change(current.owned().filter(|task| task.role == Role::Active), is_added);
        let keys: Vec<Task> = current.owned().map(|task| task.in_role(Role::Active)).collect();
        let counts = self.in_process.entry(metadata.process_id.clone()).or_default();
        counts.change(&keys, is_added);
        if counts.keys().next().is_none() {
            self.in_process.remove(&metadata.process_id);
        }
        let Some(endpoint) = &metadata.user_endpoint else { return };
        let of_endpoint =
            XxHash3_64::oneshot_with_seed(endpoint.port.into(), endpoint.host.as_bytes());
        let hash = current.assigned.keys().fold(of_endpoint, |hash, task| {
            let seed = hash ^ (u64::from(task.partition as u32) << 2 | task.role as u64);
            XxHash3_64::oneshot_with_seed(seed, task.subtopology.as_bytes())
        });
        let change = if is_added { hash } else { hash.wrapping_neg() };
        self.endpoints_hash = self.endpoints_hash.wrapping_add(change);
    }
}
