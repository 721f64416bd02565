//! Finds the keys of a node's file that have no effect, because the metadata has other values.
//!
//! A dynamic config overrides the file, and an internal topic keeps what it was created with. An operator who changes the file may
//! know neither: with eligible leader replicas, the cluster makes `min.insync.replicas` dynamic by itself.

use flowstone_config::{Config, Described, Source};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_types::{CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE};

/// The internal topics, each with the prefix of the keys that it is created with.
const INTERNAL_TOPICS: [(&str, &str); 3] = [
    ("offsets.topic.", CONSUMER_OFFSETS),
    ("transaction.state.log.", TRANSACTION_STATE),
    ("share.coordinator.state.topic.", SHARE_GROUP_STATE),
];

/// One warning for each such key. `config` has the dynamic configs of `image`.
pub fn find(config: &Config, image: &Image) -> Vec<String> {
    let described = config.describe_broker();
    let mut found: Vec<_> =
        described.iter().flat_map(|it| overridden(it, config.settings.node_id)).collect();
    if config.roles.broker {
        found.extend(described.iter().filter_map(|it| of_internal_topic(it, image)));
    }
    found
}

/// The keys of the file that a dynamic config or a stronger key hides. Secrets have no value here, so they are not compared.
fn overridden(key: &Described, node_id: i32) -> Vec<String> {
    let Some((first, others)) = key.synonyms.split_first() else { return Vec::new() };
    let Some(in_force) = &first.value else { return Vec::new() };
    let of_file = others.iter().filter(|it| it.source == Source::StaticBroker);
    let warnings = of_file.filter_map(|hidden| {
        let name = &hidden.name;
        let own = hidden.value.as_ref()?;
        let stronger = &first.name;
        let why = match first.source {
            _ if name == stronger && own.trim().eq_ignore_ascii_case(in_force.trim()) => return None,
            Source::DynamicDefaultBroker => format!(
                "the cluster's dynamic default is {in_force}. To change that, run `flowstone configs set --brokers {stronger}=VALUE`"
            ),
            Source::DynamicBroker => format!(
                "its dynamic config is {in_force}. To remove that, run `flowstone configs delete --broker {node_id} {stronger}`"
            ),
            _ => format!("{stronger}={in_force} is set too"),
        };
        Some(format!("this node's {name}={own} has no effect, because {why}"))
    });
    warnings.collect()
}

fn of_internal_topic(key: &Described, image: &Image) -> Option<String> {
    let own = key.value.as_deref().filter(|_| key.source == Source::StaticBroker)?;
    let of_topic = |(prefix, name)| Some((key.name.strip_prefix(prefix)?, name));
    let (property, name) = INTERNAL_TOPICS.into_iter().find_map(of_topic)?;
    let topic = image.topics.named(name)?;
    let of_config = |config: &str| {
        let in_force = image.config(&ConfigResource::topic(name), config)?.to_owned();
        Some((
            in_force,
            format!(". To change that, run `flowstone configs set --topic {name} {config}={own}`"),
        ))
    };
    let (in_force, remedy) = match property {
        // Groups and transactional ids are mapped to the partitions by their number.
        "num.partitions" => (topic.partition_count().to_string(), String::new()),
        "replication.factor" => {
            let first = topic.partition(0)?;
            let count = first.replicas.len() - first.removing.len();
            let command = format!("flowstone partitions move {name} --replication-factor {own}");
            (count.to_string(), format!(". To change that, run `{command}`"))
        }
        "min.isr" => of_config("min.insync.replicas")?,
        "segment.bytes" => of_config("segment.bytes")?,
        _ => return None,
    };
    (in_force.trim() != own).then(|| {
        format!(
            "this node's {}={own} has no effect, because {name} exists with {in_force}{remedy}",
            key.name
        )
    })
}
