//! The changes between two images. They come from the records, or from a comparison of the images.

use crate::hand_over;
use crate::image::{ConfigResource, Image};
use crate::records::AccessControlEntryRecord;
use crate::topics::Topic;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use flowstone_types::{NodeId, PartitionId, Uuid};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;

/// The changes between two images. Its size depends on the changes, not on the image.
///
/// Invariant: something that was created and deleted in between does not occur. A topic that was deleted and undeleted
/// in between has only changed.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Delta {
    /// New topics.
    pub topics_created: BTreeSet<Uuid>,
    /// Deleted topics, in their last state.
    pub topics_deleted: BTreeMap<Uuid, Arc<Topic>>,
    /// New and changed partitions, by topic and index. Those of deleted topics are left out.
    pub partitions: BTreeSet<(Uuid, i32)>,
    /// Resources with a config that was set or removed, even if the value is unchanged (KAFKA-14136: that tells
    /// brokers to reload the files that the config refers to).
    pub configs: BTreeSet<ConfigResource>,
    /// Brokers that were registered, unregistered or changed.
    pub brokers: BTreeSet<NodeId>,
    /// Whether the registration of a controller has changed.
    pub controllers: bool,
    /// Whether a feature's level changed.
    pub features: bool,
    /// Whether a client quota changed.
    pub client_quotas: bool,
    /// Whether a SCRAM credential changed.
    pub scram: bool,
    /// Whether an ACL changed.
    pub acls: bool,
    /// Whether a delegation token changed.
    pub delegation_tokens: bool,
    /// Whether producer ids were allocated.
    pub producer_ids: bool,
    /// The partitions whose leaders are asked to [hand over](hand_over). Only records tell this.
    pub hand_overs: BTreeMap<PartitionId, hand_over::Request>,
}

impl Delta {
    /// Compares an image with a later one, if the deltas in between are not known. Images share unchanged
    /// parts, which are skipped, so the time depends on the changes only.
    ///
    /// It does not contain what only records can tell: values that were set again without a change (a config, a
    /// registration), or changed and changed back. A deleted topic has its state in `before`.
    pub fn between(before: &Image, after: &Image) -> Self {
        let mut delta = Self {
            configs: keys(&before.configs, &after.configs).cloned().collect(),
            brokers: keys(&before.brokers, &after.brokers).copied().collect(),
            controllers: keys(&before.controllers, &after.controllers).next().is_some(),
            features: keys(&before.features, &after.features).next().is_some(),
            client_quotas: keys(&before.client_quotas, &after.client_quotas).next().is_some(),
            scram: keys(&before.scram, &after.scram).next().is_some(),
            acls: keys(&before.acls, &after.acls).next().is_some(),
            delegation_tokens: keys(&before.delegation_tokens, &after.delegation_tokens)
                .next()
                .is_some(),
            producer_ids: before.next_producer_id != after.next_producer_id,
            ..Self::default()
        };
        for change in after.topics.since(&before.topics) {
            match change {
                DiffItem::Add(id, topic) => {
                    delta.topics_created.insert(*id);
                    delta.partitions.extend(topic.partitions().map(|(index, _)| (*id, index)));
                }
                DiffItem::Update { old: (id, before), new: (_, after) } => {
                    delta.partitions.extend(after.since(before).into_iter().map(|at| (*id, at)));
                }
                DiffItem::Remove(id, topic) => {
                    delta.topics_deleted.insert(*id, Arc::clone(topic));
                }
            }
        }
        delta
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn topic_created(&mut self, id: Uuid, name: &str) {
        if self.topics_deleted.get(&id).is_some_and(|topic| *topic.name == *name) {
            self.topics_deleted.remove(&id);
        } else {
            self.topics_created.insert(id);
        }
    }

    pub(crate) fn topic_deleted(&mut self, topic: Arc<Topic>) {
        let mut behind = self.partitions.split_off(&(topic.id, 0));
        if let Some(next) = behind.iter().find(|(id, _)| *id != topic.id).copied() {
            self.partitions.append(&mut behind.split_off(&next));
        }
        if !self.topics_created.remove(&topic.id) {
            self.topics_deleted.insert(topic.id, topic);
        }
    }
}

/// The keys whose values differ between the two maps.
fn keys<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    before.diff(after).map(|change| match change {
        DiffItem::Add(key, _)
        | DiffItem::Update { new: (key, _), .. }
        | DiffItem::Remove(key, _) => key,
    })
}

/// The ACLs that differ between two images, as they were and as they are.
pub fn changed_acls<'a>(
    before: &'a Image,
    after: &'a Image,
) -> impl Iterator<Item = &'a AccessControlEntryRecord> {
    let changes = before.acls.diff(&after.acls).flat_map(|change| match change {
        DiffItem::Add(_, acl) | DiffItem::Remove(_, acl) => [Some(acl), None],
        DiffItem::Update { old: (_, old), new: (_, new) } => [Some(old), Some(new)],
    });
    changes.flatten().map(|acl| &**acl)
}
