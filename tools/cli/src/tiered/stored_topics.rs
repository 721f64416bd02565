//! The topics that a store has. Another cluster may use a prefix that begins with ours, or with which ours begins.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use flowstone_objects::ObjectError;
use flowstone_segments::{Manifest, Object, Part, TopicDescription, names};
use flowstone_types::Uuid;

use super::store::Store;

/// The manifests of a topic that are tried, to learn its name.
const MANIFESTS_MAX: usize = 4;

/// A topic in the store.
pub struct StoredTopic {
    pub id: Uuid,
    pub description: TopicDescription,
    /// Whether the store has the description. Otherwise it is made from the names of the objects.
    pub is_described: bool,
}

impl StoredTopic {
    /// How an operator names exactly this topic.
    pub fn with_id(&self) -> String {
        format!("{}={}", self.description.name, self.id)
    }
}

/// What the keys of a topic's objects tell.
#[derive(Default)]
struct Listed {
    name: String,
    partitions: i32,
    manifests: Vec<String>,
}

/// Lists the whole store. Topics that are being removed, and those of other clusters, are left out.
pub async fn stored_topics(store: &Store) -> anyhow::Result<Vec<StoredTopic>> {
    let mut listed = BTreeMap::<Uuid, Listed>::new();
    let mut described = Vec::new();
    let mut removed = BTreeSet::new();
    let mut other_prefixes = Vec::new();
    let note = |object: flowstone_objects::Object| {
        let key = &object.key;
        if let Some((name, id, object)) = names::parse_key(key) {
            let new = || Listed { name: name.to_owned(), ..Listed::default() };
            let topic = listed.entry(id.topic).or_insert_with(new);
            topic.partitions = topic.partitions.max(id.index.saturating_add(1));
            if matches!(object, Object::Segment(_, Part::Manifest))
                && topic.manifests.len() < MANIFESTS_MAX
            {
                topic.manifests.push(key.clone());
            }
        }
        described.extend(key.strip_prefix(names::TOPICS).and_then(|id| id.parse::<Uuid>().ok()));
        removed.extend(names::parse_deleted_marker(key).map(|(_, id)| id));
        let prefix = key.strip_suffix(names::CLUSTER).filter(|it| !it.is_empty());
        other_prefixes.extend(prefix.map(str::to_owned));
    };
    store.objects.each_object("", note).await?;
    let mut topics = Vec::new();
    for id in described {
        let key = names::description(id);
        let Some(bytes) = store.objects.get_if_present(&key).await? else { continue };
        let mut description = TopicDescription::parse(&bytes).with_context(|| {
            format!(
                "the object {key} is damaged. Delete it to restore the topic without its configs"
            )
        })?;
        description.partitions =
            description.partitions.max(listed.remove(&id).map_or(0, |it| it.partitions));
        topics.push(StoredTopic { id, description, is_described: true });
    }
    for (id, Listed { name, partitions, manifests }) in listed {
        let is_own = match name_in(store, &manifests).await? {
            Some(named) => named == name,
            None => !other_prefixes.iter().any(|it| name.starts_with(it)),
        };
        if is_own {
            let description = TopicDescription {
                name,
                partitions,
                is_tiered: true,
                ..TopicDescription::default()
            };
            topics.push(StoredTopic { id, description, is_described: false });
        }
    }
    topics.retain(|it| !removed.contains(&it.id) && it.description.partitions > 0);
    Ok(topics)
}

/// The topic that the first readable one of these manifests names.
async fn name_in(store: &Store, manifests: &[String]) -> Result<Option<String>, ObjectError> {
    for key in manifests {
        if let Some(name) =
            store.objects.get_if_present(key).await?.and_then(|it| Manifest::topic_of(&it))
        {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
