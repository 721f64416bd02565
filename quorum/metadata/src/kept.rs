//! Deleted topics whose logs the brokers keep for a time, so that they can be undeleted.
//!
//! The log has only Kafka's records for them, with one tagged field that Apache Kafka skips:
//!
//! | record | meaning |
//! |---|---|
//! | `RemoveTopicRecord` with the field | the topic is deleted, and kept |
//! | `NoOpRecord` with the field | the time of a kept topic is over, or a broker has released the topic |
//! | `TopicRecord` with the id of a kept topic | the topic is undeleted |
//!
//! Invariant: no id belongs to both a topic and a kept topic.

use crate::features::MetadataVersion;
use crate::record::MetadataRecord;
use crate::records::{NoOpRecord, RemoveTopicRecord};
use crate::topics::Topic;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use flowstone_schema::extensions::KEPT_TOPIC;
use flowstone_schema::{Message, UnknownTags, schema};
use flowstone_types::{NodeId, PartitionId, Timestamp, Uuid};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

schema! {
    /// The tagged field of a `RemoveTopicRecord`.
    message KeepField = 0, versions 0..=0, flexible 0 {
        /// When the topic was deleted.
        deleted_ms: i64,
        /// Until when it is kept.
        until_ms: i64,
        /// In snapshots: its configs. Apache Kafka would not drop `ConfigRecord`s of a topic that the same snapshot deletes.
        configs: Vec<KeptConfig>,
    }

    /// A config of [`KeepField`].
    struct KeptConfig {
        /// The key.
        name: String,
        /// The value.
        value: String,
    }

    /// The tagged field of a `NoOpRecord`.
    message EndField = 0, versions 0..=0, flexible 0 {
        /// The kept topic.
        topic_id: Uuid,
        /// The broker that needs the space. -1 if the time is over.
        released_by: i32,
    }
}

/// A deleted topic whose time is not over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptTopic {
    /// The topic, as it was at its deletion.
    pub topic: Arc<Topic>,
    /// The configs that were set.
    pub configs: Arc<BTreeMap<String, String>>,
    /// When it was deleted.
    pub deleted: Timestamp,
    /// When its time is over.
    pub until: Timestamp,
    /// The broker that needed the disk space. All brokers remove the logs then. The entry stays, to explain that.
    pub released_by: Option<NodeId>,
}

/// The kept topics, by id and by name. Several may have the same name.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct KeptTopics {
    by_id: OrdMap<Uuid, Arc<KeptTopic>>,
    names: OrdSet<(Arc<str>, Uuid)>,
}

impl KeptTopics {
    /// Their number, with those that were released.
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// All of them, with those that were released.
    pub fn all(&self) -> impl Iterator<Item = &Arc<KeptTopic>> {
        self.by_id.values()
    }

    /// The one with this id, even if it was released.
    pub fn with_id(&self, id: Uuid) -> Option<&Arc<KeptTopic>> {
        self.by_id.get(&id)
    }

    /// The one with this id, unless it was released.
    pub fn undeletable(&self, id: Uuid) -> Option<&Arc<KeptTopic>> {
        self.with_id(id).filter(|kept| kept.released_by.is_none())
    }

    /// The ids of the undeletable topics with this name.
    pub fn undeletable_named(&self, name: &str) -> impl Iterator<Item = Uuid> {
        let name: Arc<str> = name.into();
        let named = self.names.range((name.clone(), Uuid::ZERO)..=(name, Uuid(u128::MAX)));
        named.map(|(_, id)| *id).filter(|id| self.undeletable(*id).is_some())
    }

    /// Whether `broker` is to keep its log of this partition.
    pub fn has_replica(&self, id: PartitionId, broker: NodeId) -> bool {
        let partition = self.undeletable(id.topic).and_then(|kept| kept.topic.partition(id.index));
        partition.is_some_and(|partition| partition.replicas.contains(&broker))
    }

    /// The topics that were undeletable in `before`, and are not now.
    pub fn ended_since(&self, before: &Self) -> Vec<Uuid> {
        let changed = before.by_id.diff(&self.by_id).filter_map(|change| match change {
            DiffItem::Add(..) => None,
            DiffItem::Update { old: (id, _), .. } | DiffItem::Remove(id, _) => Some(*id),
        });
        changed.filter(|id| self.undeletable(*id).is_none()).collect()
    }

    /// Keeps a topic that `record` has deleted, if the record says so.
    pub(crate) fn keep(
        &mut self,
        record: &RemoveTopicRecord,
        topic: &Arc<Topic>,
        configs: Option<Arc<BTreeMap<String, String>>>,
    ) {
        let Some(field) = read::<KeepField>(&record.unknown_tags) else { return };
        let in_field = || field.configs.into_iter().map(|it| (it.name, it.value)).collect();
        let kept = KeptTopic {
            topic: Arc::clone(topic),
            configs: configs.unwrap_or_else(|| Arc::new(in_field())),
            deleted: Timestamp(field.deleted_ms),
            until: Timestamp(field.until_ms),
            released_by: None,
        };
        self.names.insert((Arc::clone(&topic.name), topic.id));
        self.by_id.insert(topic.id, Arc::new(kept));
    }

    /// Ends or releases a topic, if `record` says so.
    pub(crate) fn end(&mut self, record: &NoOpRecord) {
        let Some(field) = read::<EndField>(&record.unknown_tags) else { return };
        if field.released_by < 0 {
            self.remove(field.topic_id);
        } else if let Some(kept) = self.by_id.get_mut(&field.topic_id) {
            Arc::make_mut(kept).released_by = Some(NodeId(field.released_by));
        }
    }

    pub(crate) fn remove(&mut self, id: Uuid) {
        if let Some(kept) = self.by_id.remove(&id) {
            self.names.remove(&(Arc::clone(&kept.topic.name), id));
        }
    }

    /// The records of a snapshot, which create and delete each topic. They must come before all other topics.
    pub(crate) fn to_records(
        &self,
        version: MetadataVersion,
    ) -> impl Iterator<Item = MetadataRecord> {
        self.all().flat_map(move |kept| {
            let config = |(name, value): (&String, &String)| KeptConfig {
                name: name.clone(),
                value: value.clone(),
                ..KeptConfig::default()
            };
            let id = kept.topic.id;
            let configs = kept.configs.iter().map(config).collect();
            let removed = removal(id, kept.deleted, kept.until, configs);
            let released = kept.released_by.map(|broker| end_record(id, Some(broker)));
            kept.topic.to_records(version).chain([removed]).chain(released)
        })
    }
}

/// The record that deletes a topic, and keeps it until `until`.
pub fn keep_record(id: Uuid, deleted: Timestamp, until: Timestamp) -> MetadataRecord {
    removal(id, deleted, until, Vec::new())
}

/// The record by which a broker releases a kept topic. Without a broker, the time of the topic is over.
pub fn end_record(id: Uuid, released_by: Option<NodeId>) -> MetadataRecord {
    let released_by = released_by.unwrap_or(NodeId::NONE).0;
    let field = EndField { topic_id: id, released_by, ..EndField::default() };
    NoOpRecord { unknown_tags: written(&field) }.into()
}

fn removal(
    topic_id: Uuid,
    deleted: Timestamp,
    until: Timestamp,
    configs: Vec<KeptConfig>,
) -> MetadataRecord {
    let field =
        KeepField { deleted_ms: deleted.0, until_ms: until.0, configs, ..KeepField::default() };
    RemoveTopicRecord { topic_id, unknown_tags: written(&field) }.into()
}

fn written(field: &impl Message) -> UnknownTags {
    UnknownTags::from(vec![(
        KEPT_TOPIC,
        field.to_vec(0).expect("its texts came from records").into(),
    )])
}

/// A field that cannot be read counts as missing, as it does in Apache Kafka.
fn read<M: Message>(tags: &UnknownTags) -> Option<M> {
    M::decode(0, tags.get(KEPT_TOPIC)?).ok()
}
