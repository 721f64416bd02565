//! Topics and their partitions in the image.

use crate::features::MetadataVersion;
use crate::record::MetadataRecord;
use crate::records::{PartitionRecord, TopicRecord};
use crate::recovered::{self, RecoveredEnd};
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_schema::UnknownTags;
use flowstone_types::{LeaderEpoch, NodeId, PartitionId, Uuid};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet, Vector};

/// All topics, by id and by name.
///
/// Invariant: both maps have the same topics.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Topics {
    by_id: OrdMap<Uuid, Arc<Topic>>,
    ids: OrdMap<Arc<str>, Uuid>,
    /// Names with `.` or `_`, each with its form in metric names. There, `a.b` and `a_b` are the same.
    collidable: OrdSet<(String, Arc<str>)>,
}

impl Topics {
    /// The number of topics.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no topics.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The topic with this id.
    pub fn with_id(&self, id: Uuid) -> Option<&Arc<Topic>> {
        self.by_id.get(&id)
    }

    /// The topic with this name.
    pub fn named(&self, name: &str) -> Option<&Arc<Topic>> {
        self.ids.get(name).and_then(|id| self.by_id.get(id))
    }

    /// The partition with this id.
    pub fn partition(&self, id: PartitionId) -> Option<&Arc<Partition>> {
        self.with_id(id.topic).and_then(|topic| topic.partition(id.index))
    }

    /// All topics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.ids.values().filter_map(|id| self.by_id.get(id))
    }

    /// The topics from `name` on, sorted by name. For answers in pages.
    pub fn iter_from(&self, name: &str) -> impl Iterator<Item = &Arc<Topic>> {
        let names = self
            .ids
            .range::<_, str>((core::ops::Bound::Included(name), core::ops::Bound::Unbounded));
        names.filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Another topic that would have the same metric names as `name`.
    pub fn colliding(&self, name: &str) -> Option<&Arc<str>> {
        let unified = unified(name)?;
        let mut behind = self.collidable.range((unified.clone(), Arc::from(""))..);
        behind.next().filter(|(found, _)| *found == unified).map(|(_, name)| name)
    }

    /// The changes since `before`, by topic id.
    pub(crate) fn since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = DiffItem<'a, 'a, Uuid, Arc<Topic>>> {
        before.by_id.diff(&self.by_id)
    }

    pub(crate) fn insert(&mut self, topic: Arc<Topic>) {
        if let Some(unified) = unified(&topic.name) {
            self.collidable.insert((unified, topic.name.clone()));
        }
        self.ids.insert(topic.name.clone(), topic.id);
        self.by_id.insert(topic.id, topic);
    }

    pub(crate) fn remove(&mut self, id: Uuid) -> Option<Arc<Topic>> {
        let topic = self.by_id.remove(&id)?;
        self.ids.remove(&topic.name);
        if let Some(unified) = unified(&topic.name) {
            self.collidable.remove(&(unified, topic.name.clone()));
        }
        Some(topic)
    }

    /// A topic for modification. Older images keep the old version.
    pub(crate) fn topic_mut(&mut self, id: Uuid) -> Option<&mut Topic> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }

    pub(crate) fn ids(&self) -> Vec<Uuid> {
        self.by_id.keys().copied().collect()
    }
}

/// The name as metrics write it. `None` if it cannot collide.
fn unified(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

/// A topic.
#[derive(Clone, Eq, Debug)]
pub struct Topic {
    /// Its id.
    pub id: Uuid,
    /// Its name.
    pub name: Arc<str>,
    pub(crate) partitions: Vector<Arc<Partition>>,
}

impl Topic {
    /// The number of partitions.
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// The partition at `index`.
    pub fn partition(&self, index: i32) -> Option<&Arc<Partition>> {
        usize::try_from(index).ok().and_then(|index| self.partitions.get(index))
    }

    /// The indexes of partitions that are new or differ from `before`, in order. Shared parts are skipped, 64
    /// partitions at a time. For one change in a topic of 100,000, that takes some 1,600 steps.
    pub(crate) fn since(&self, before: &Self) -> Vec<i32> {
        let mut old_chunks = before.partitions.leaves();
        let mut new_chunks = self.partitions.leaves();
        let (mut old, mut new): (&[Arc<Partition>], &[Arc<Partition>]) = (&[], &[]);
        let mut first = 0;
        let mut found = Vec::new();
        loop {
            if old.is_empty() {
                // It stays empty if the old topic has no more partitions.
                old = old_chunks.next().unwrap_or_default();
            }
            if new.is_empty() {
                match new_chunks.next() {
                    Some(chunk) => new = chunk,
                    None => return found,
                }
            }
            let count = if old.is_empty() { new.len() } else { new.len().min(old.len()) };
            if old.as_ptr() != new.as_ptr() {
                let changed = |at: &usize| old.get(*at) != Some(&new[*at]);
                found.extend((0..count).filter(changed).map(|at| (first + at) as i32));
            }
            old = old.get(count..).unwrap_or_default();
            new = &new[count..];
            first += count;
        }
    }

    /// All partitions, from index 0 on.
    pub fn partitions(&self) -> impl Iterator<Item = (i32, &Arc<Partition>)> {
        (0..).zip(&self.partitions)
    }

    /// The records that create it in a cluster with `version`, without its configs.
    pub(crate) fn to_records(
        &self,
        version: MetadataVersion,
    ) -> impl Iterator<Item = MetadataRecord> {
        let topic = self.id;
        let name = self.name.to_string();
        let created = TopicRecord { name, topic_id: topic, ..TopicRecord::default() };
        let partitions = self.partitions().map(move |(index, partition)| {
            partition.to_record(PartitionId { topic, index }, version).into()
        });
        core::iter::once(created.into()).chain(partitions)
    }
}

impl PartialEq for Topic {
    fn eq(&self, other: &Self) -> bool {
        let same_count = self.partitions.len() == other.partitions.len();
        same_count && self.id == other.id && self.name == other.name && self.since(other).is_empty()
    }
}

/// A partition in the image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition {
    /// Its replicas, the preferred leader first.
    pub replicas: Box<[NodeId]>,
    /// The log directory of each replica, in the same order. Zero if it is unknown.
    pub directories: Box<[Uuid]>,
    /// Replicas in sync.
    pub isr: Box<[NodeId]>,
    /// Replicas that a reassignment removes.
    pub removing: Box<[NodeId]>,
    /// Replicas that a reassignment adds.
    pub adding: Box<[NodeId]>,
    /// Replicas outside the ISR that have all committed records (KIP-966).
    pub eligible: Box<[NodeId]>,
    /// The last known leader, if there are no in-sync and no eligible replicas (KIP-966).
    pub last_known: Box<[NodeId]>,
    /// The leader. [`NodeId::NONE`] if there is none.
    pub leader: NodeId,
    /// Grows with each new leader.
    pub leader_epoch: LeaderEpoch,
    /// Grows with each change.
    pub partition_epoch: i32,
    /// Whether the leader came from an unclean election and has not recovered yet.
    pub recovering: bool,
    /// The leaders that began with a log that may have lost its end, the oldest first.
    pub recovered_ends: Box<[RecoveredEnd]>,
    /// The leader epoch of the last unclean election while its topic was tiered.
    pub unclean_epoch: Option<LeaderEpoch>,
}

impl Partition {
    /// A new partition. The first in-sync replica is the leader.
    pub fn new(replicas: Vec<NodeId>, directories: Vec<Uuid>, isr: Vec<NodeId>) -> Self {
        assert_eq!(replicas.len(), directories.len(), "each replica has a directory");
        let none = Box::default;
        Self {
            leader: isr.first().copied().unwrap_or(NodeId::NONE),
            replicas: replicas.into(),
            directories: directories.into(),
            isr: isr.into(),
            removing: none(),
            adding: none(),
            eligible: none(),
            last_known: none(),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            recovering: false,
            recovered_ends: Box::default(),
            unclean_epoch: None,
        }
    }

    /// How many in-sync replicas a commit needs with this `min.insync.replicas`. The new replicas of a reassignment count once it is
    /// complete, so that its start stops no producer.
    pub fn effective_min_isr(&self, min_isr: usize) -> usize {
        min_isr.min(self.replicas.iter().filter(|it| !self.adding.contains(it)).count())
    }

    /// Whether it has eligible leader replicas or a last known leader (KIP-966).
    pub fn has_eligible(&self) -> bool {
        !self.eligible.is_empty() || !self.last_known.is_empty()
    }

    /// The record that creates this partition in a cluster with `version`. Data that the record cannot contain
    /// is left out.
    pub fn to_record(&self, id: PartitionId, version: MetadataVersion) -> PartitionRecord {
        let some = |nodes: &[NodeId]| (!nodes.is_empty()).then(|| raw(nodes));
        let told = version.partition_version();
        let mut unknown_tags = UnknownTags::default();
        recovered::write(&self.recovered_ends, &mut unknown_tags);
        if let Some(epoch) = self.unclean_epoch {
            crate::unclean::write(epoch, &mut unknown_tags);
        }
        PartitionRecord {
            partition_id: id.index,
            topic_id: id.topic,
            replicas: raw(&self.replicas),
            isr: raw(&self.isr),
            removing_replicas: raw(&self.removing),
            adding_replicas: raw(&self.adding),
            leader: self.leader.0,
            leader_recovery_state: i8::from(self.recovering),
            leader_epoch: self.leader_epoch.0,
            partition_epoch: self.partition_epoch,
            directories: if told >= 1 { self.directories.to_vec() } else { Vec::new() },
            eligible_leader_replicas: if told >= 2 { some(&self.eligible) } else { None },
            last_known_elr: if told >= 2 { some(&self.last_known) } else { None },
            unknown_tags,
        }
    }
}

/// Converts node ids for a record.
pub fn raw(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

/// Converts node ids from a record.
pub(crate) fn nodes(raw: Vec<i32>) -> Box<[NodeId]> {
    raw.into_iter().map(NodeId).collect()
}
