//! The state of a streams group, and counts over its members.
//!
//! Invariant: the counts match the members. Only `put` changes those.

use super::records::StreamsGroupMemberMetadataValue as Metadata;
use super::task::{ROLES, Role, Task};
use super::topology::{Configured, Stored};
use crate::error::Error;
use crate::members::{self, Epochs, Profile};
use crate::request::{OffsetCommit, Text};
use crate::tallies::{Counts, Statics, adjust, text_bytes};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{Instant, Timestamp};
use twox_hash::XxHash3_64;

pub(crate) type Member = members::Member<Metadata, Task>;
pub(super) type Current = members::Current<Task>;

#[derive(Debug)]
pub(crate) struct StreamsGroup {
    pub id: Text,
    pub(super) values: Values,
    members: BTreeMap<Text, Member>,
    pub(super) statics: Statics,
    /// How many members of each process own each task, in any role. The keys have the active role.
    in_process: BTreeMap<String, Counts<Task>>,
    active: Counts<Task>,
    /// The sum of the hashes of all endpoints with their tasks.
    endpoints_hash: u64,
    member_bytes: usize,
    /// No timeout of a member is earlier than this.
    pub wake: Instant,
}

/// The values of the group as a whole.
#[derive(Clone, Debug)]
pub(super) struct Values {
    pub epochs: Epochs,
    /// `None` only while the log is read, or if the log lacks the record.
    pub stored: Option<Arc<Stored>>,
    /// The epoch of the topology if all its topics were there when the group epoch began. Otherwise -1.
    pub validated_epoch: i32,
    /// `streams.num.standby.replicas` when the group epoch began.
    pub standby_replicas: Option<i32>,
    /// The topology with the topics of `epochs.metadata_hash`. It is not in the log.
    pub configured: Option<Arc<Configured>>,
    /// Until when the first members wait for others. It is not in the log.
    pub delayed_until: Instant,
    /// The member that has asked all members to stop. It is not in the log.
    pub shutdown_by: Option<Text>,
}

impl Profile for Metadata {
    fn rebalance_timeout_ms(&self) -> i32 {
        self.rebalance_timeout_ms
    }
}

impl Metadata {
    /// The memory for these data.
    pub(super) fn bytes(&self) -> usize {
        let optional = [&self.instance_id, &self.rack_id].into_iter().flatten();
        let always = [&self.client_id, &self.client_host, &self.process_id].into_iter();
        let tags = self.client_tags.iter().flat_map(|tag| [&tag.key, &tag.value]);
        let texts = always.chain(optional).chain(tags);
        let texts = texts.chain(self.user_endpoint.iter().map(|it| &it.host));
        size_of::<Self>() + texts.map(|text| text.len() + size_of::<String>()).sum::<usize>()
    }
}

impl StreamsGroup {
    pub fn new(id: Text) -> Self {
        Self {
            id,
            values: Values {
                epochs: Epochs::FIRST,
                stored: None,
                validated_epoch: -1,
                standby_replicas: None,
                configured: None,
                delayed_until: Instant::default(),
                shutdown_by: None,
            },
            members: BTreeMap::new(),
            statics: Statics::default(),
            in_process: BTreeMap::new(),
            active: Counts::default(),
            endpoints_hash: 0,
            member_bytes: 0,
            wake: Instant::NEVER,
        }
    }

    pub fn members(&self) -> &BTreeMap<Text, Member> {
        &self.members
    }

    /// The memory for data of clients.
    pub fn bytes(&self) -> usize {
        self.member_bytes + self.values.stored.as_ref().map_or(0, |stored| stored.bytes)
    }

    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() || self.is_ready() {
            self.values.epochs.state(&self.members)
        } else {
            "NotReady"
        }
    }

    /// Whether all topics of the topology were there when the group epoch began.
    pub(super) fn is_ready(&self) -> bool {
        let epoch = self.values.stored.as_ref().map(|stored| stored.topology.epoch);
        epoch == Some(self.values.validated_epoch)
    }

    /// When the last member left, if this coordinator saw that.
    pub fn empty_since(&self) -> Option<Timestamp> {
        self.values.epochs.changed.filter(|_| self.members.is_empty()).map(|changed| changed.wall)
    }

    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.members.is_empty() && self.reader_of(topic).is_some()
    }

    fn reader_of(&self, topic: &str) -> Option<&Text> {
        self.values.stored.as_ref()?.readers.get(topic)
    }

    pub fn may_commit(&self, commit: &OffsetCommit, in_transaction: bool) -> Result<(), Error> {
        members::may_commit(&self.members, commit, in_transaction, |current, topic, partition| {
            let subtopology = self.reader_of(&topic.name)?.clone();
            current.owned_since(&Task { role: Role::Active, subtopology, partition })
        })
    }

    /// Whether `member` must wait for `task`: another member runs it, or has its state directory.
    pub(super) fn is_taken(&self, task: &Task, member: &Member) -> bool {
        let key = task.in_role(Role::Active);
        let owns = |role| usize::from(member.current.owned_since(&task.in_role(role)).is_some());
        let in_process = self.in_process.get(&member.metadata.process_id);
        in_process.is_some_and(|counts| counts.of(&key) > ROLES.map(owns).iter().sum())
            || (task.role == Role::Active && self.active.of(&key) > owns(Role::Active))
    }

    /// The version of the endpoints and their partitions. Members only compare versions for equality. A hash stays right
    /// when another coordinator takes over, which a counter would not.
    pub(super) fn endpoints_epoch(&self) -> i32 {
        match self.endpoints_hash {
            0 => 0,
            hash => ((hash ^ self.values.epochs.metadata_hash as u64) >> 33) as i32,
        }
    }

    /// Restarts the session timeout of a member. Deadlines are not in the log.
    pub(super) fn hear_from(&mut self, id: &str, session_timeout_ms: i32, now: Instant) {
        if let Some(member) = self.members.get_mut(id) {
            member.hear(session_timeout_ms, now);
            self.wake = self.wake.min(member.deadline());
        }
    }

    /// Sets or removes a member. Returns the previous value.
    pub(super) fn put(&mut self, id: &Text, member: Option<Member>) -> Option<Member> {
        let previous = self.members.remove(id);
        let is_same = previous.as_ref().zip(member.as_ref()).is_some_and(|(old, new)| {
            Arc::ptr_eq(&old.metadata, &new.metadata) && Arc::ptr_eq(&old.current, &new.current)
        });
        for (member, is_added) in [(&previous, false), (&member, true)] {
            let Some(member) = member else { continue };
            adjust(&mut self.member_bytes, member.partition_bytes(), is_added);
            if !is_same {
                self.count(id, member, is_added);
            }
        }
        if let Some(member) = member {
            self.wake = self.wake.min(member.deadline());
            self.members.insert(id.clone(), member);
        }
        previous
    }

    fn count(&mut self, id: &Text, member: &Member, is_added: bool) {
        let Member { metadata, current, .. } = member;
        adjust(&mut self.member_bytes, text_bytes(id) + metadata.bytes(), is_added);
        self.statics.change(id, metadata.instance_id.as_deref(), is_added);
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
