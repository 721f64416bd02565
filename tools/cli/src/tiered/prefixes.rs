//! The objects in the store that belong to no tiered topic.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_objects::{Object, ObjectError};
use flowstone_segments::names;
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;

use super::leader::TieredTopic;
use super::store::Store;
use crate::client::Cluster;
use crate::finding::{Finding, State};
use crate::output::bytes_text;

/// Unknown prefixes that are named, besides those of topics. A bucket may be shared with other programs.
const PREFIXES_MAX: usize = 1_000;

/// What no tiered topic uses now.
pub struct Unused {
    pub findings: Vec<Finding>,
    /// The partitions among it, with the topics in their keys.
    pub partitions: BTreeSet<(PartitionId, String)>,
}

/// Lists the whole store. A prefix has the state `Unknown` if its topic may exist.
pub async fn unknown(
    store: &Store,
    cluster: &mut Cluster,
    topics: &[TieredTopic],
) -> Result<Unused, ObjectError> {
    let used: BTreeSet<_> =
        topics.iter().map(|it| names::topic_prefix(&it.layout.name, it.layout.id)).collect();
    let mut unknown = BTreeMap::<String, Unknown>::new();
    let mut partitions = BTreeSet::new();
    let count = |object: Object| {
        let prefix = object.key.split_inclusive('/').next().unwrap_or_default();
        if used.contains(prefix)
            || [names::CLUSTER, names::BROKERS, names::TOPICS, names::DELETED].contains(&prefix)
        {
            return;
        }
        let parsed = names::parse_key(&object.key).map(|(topic, id, _)| (id, topic.to_owned()));
        partitions.extend(parsed.clone());
        let is_named =
            parsed.is_some() || unknown.len() < PREFIXES_MAX || unknown.contains_key(prefix);
        let entry = unknown
            .entry(if is_named { prefix } else { "further prefixes" }.to_owned())
            .or_default();
        entry.objects += 1;
        entry.bytes = entry.bytes.saturating_add(object.bytes);
        entry.topic = parsed.map(|it| it.1).or(entry.topic.take());
    };
    store.objects.each_object("", count).await?;
    let findings = unknown.iter().map(|(prefix, it)| it.finding(prefix, cluster)).collect();
    Ok(Unused { findings, partitions })
}

/// The objects below one prefix that no tiered partition uses.
#[derive(Default)]
struct Unknown {
    objects: u64,
    bytes: u64,
    /// The topic in their names.
    topic: Option<String>,
}

impl Unknown {
    fn finding(&self, prefix: &str, cluster: &mut Cluster) -> Finding {
        let found =
            format!("{prefix} (objects: {}, {})", self.objects, bytes_text(self.bytes as f64));
        // The list of all topics leaves out those that the user may not describe.
        match self.topic.as_ref().and_then(|topic| cluster.topic(topic).err()) {
            Some(failure) if !failure.is(ErrorCode::UnknownTopicOrPartition) => {
                Finding::unknown("topic", format!("{found} was not checked: {failure}"))
            }
            _ => {
                let advice = "No tiered topic uses these objects. They may belong to another program, or to a deleted topic that needs them for an undelete.";
                Finding::new("unknown prefix", State::Warning, found, advice)
            }
        }
    }
}
