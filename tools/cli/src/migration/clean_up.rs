//! `flowstone migration clean-up`: removes Flowstone's configs from a cluster that runs Apache Kafka again.
//!
//! Invariant: nothing is removed while a node runs Flowstone, because the configs have an effect there.

use std::collections::BTreeSet;

use anyhow::ensure;
use flowstone_config::server_key;
use flowstone_metadata::{Image, ResourceKind as Stored};
use serde_json::json;

use super::back;
use crate::Common;
use crate::client::Cluster;
use crate::commands::change::{fail_with_last, report};
use crate::commands::configs::{self, ResourceKind};
use crate::doctor;
use crate::failure::Failure;
use crate::output::Table;

/// The values come from `image`, because Kafka does not tell the value of a key that it lacks.
pub fn run(common: &Common, image: &Image, dry_run: bool) -> anyhow::Result<()> {
    let cluster = &mut common.connect()?;
    let voters = doctor::ask_quorum(cluster)?.quorum.map_or_default(|quorum| quorum.voters);
    let voters: Vec<i32> = voters.iter().map(|voter| voter.id).collect();
    let left = back::flowstone_nodes(image, &voters);
    ensure!(
        left.is_empty(),
        "nothing was removed, because these nodes have last run Flowstone: {}. Start Kafka on each, or unregister a retired broker",
        left.join(", ")
    );
    let known = topic_keys_of_kafka(cluster, image)?;
    let mut table = Table::new(&["type", "name", "key", "value"]);
    let mut failures = Vec::new();
    for (resource, foreign) in back::foreign_configs(image, |key| known.contains(key)) {
        let (kind, noun) = match resource.kind {
            Stored::Topic => (ResourceKind::Topic, "topic"),
            Stored::Broker => (ResourceKind::Broker, "broker"),
            Stored::Group => (ResourceKind::Group, "group"),
            Stored::ClientMetrics => continue,
        };
        // In one request, because Kafka refuses a change that leaves an unknown key.
        let deletions = foreign.keys().map(|key| (key.clone(), None)).collect();
        if let Err(failure) = configs::change(cluster, kind, &resource.name, deletions, dry_run) {
            failures.push(failure);
            continue;
        }
        for (key, value) in &foreign {
            let is_secret = server_key(key).is_some_and(flowstone_config::Key::is_sensitive);
            let value = if is_secret { "(secret)" } else { value };
            table.push([json!(noun), json!(resource.name), json!(key), json!(value)]);
        }
    }
    report(common, dry_run, &table, ("Configs", "removed"))?;
    fail_with_last(failures)
}

/// Kafka describes all its keys for any topic, each with a type. It describes another key of the topic without a type.
fn topic_keys_of_kafka(cluster: &mut Cluster, image: &Image) -> Result<BTreeSet<String>, Failure> {
    let Some(topic) = image.configs.keys().find(|it| it.kind == Stored::Topic) else {
        return Ok(BTreeSet::new());
    };
    let described = configs::describe(cluster, ResourceKind::Topic, &topic.name, None, false)?;
    let typed = described.iter().filter(|it| it.config_type != 0);
    Ok(typed.map(|it| it.name.to_string()).collect())
}
