//! The replication throttle of moves (KIP-73): the throttled replicas of topics, and the rates of brokers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::by_topic;
use super::moves::{Changes, in_progress};
use crate::Common;
use crate::client::Cluster;
use crate::commands::change::report;
use crate::commands::configs::{self, ResourceKind};
use crate::failure::Failure;
use crate::output::Table;

/// The keys of a topic, for the replicas that send and for those that receive.
pub const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
/// The keys of a broker.
const RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// Throttles these moves. Replicas that are throttled already stay so.
pub fn set(cluster: &mut Cluster, changes: &Changes, rate: u64) -> Result<(), Failure> {
    for (topic, moves) in by_topic(changes.iter().map(|(place, it)| (place, (place.1, it)))) {
        let (mut sending, mut receiving) = (BTreeSet::new(), BTreeSet::new());
        for (index, change) in moves {
            sending.extend(change.old.iter().map(|id| format!("{index}:{id}")));
            receiving.extend(change.added().map(|id| format!("{index}:{id}")));
        }
        let before: BTreeMap<_, _> =
            configs::set_values(cluster, ResourceKind::Topic, topic)?.into_iter().collect();
        let values = REPLICAS.into_iter().zip([sending, receiving]).filter_map(|(key, mut all)| {
            let before = before.get(key).into_iter().flat_map(|value| value.split(','));
            all.extend(before.map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned));
            let value = all.iter().map(String::as_str).collect::<Vec<_>>().join(",");
            (!all.contains("*")).then(|| (key.to_owned(), Some(value)))
        });
        configs::change(cluster, ResourceKind::Topic, topic, values.collect(), false)?;
    }
    let named = changes.values().flat_map(|change| change.old.iter().chain(&change.new));
    let running: BTreeSet<_> = named.filter(|id| cluster.brokers.contains_key(*id)).collect();
    for id in running {
        let values = RATES.map(|key| (key.to_owned(), Some(rate.to_string()))).into();
        configs::change(cluster, ResourceKind::Broker, &id.to_string(), values, false)?;
    }
    Ok(())
}

/// `flowstone partitions unthrottle`.
pub fn run(
    common: &Common,
    cluster: &mut Cluster,
    topics: &[String],
    dry_run: bool,
) -> anyhow::Result<()> {
    report(common, dry_run, &remove(cluster, topics, dry_run)?, ("Keys", "deleted"))
}

/// Removes the throttles that moves have left. A topic whose replicas are all throttled (`*`) stays so.
pub fn remove_unused(cluster: &mut Cluster) -> Result<(), Failure> {
    cluster.refresh(None)?;
    let names: Vec<String> = cluster.topics().keys().cloned().collect();
    let mut throttled = configs::of_topics(cluster, &names, &REPLICAS)?;
    throttled.retain(|_, set| set.values().any(|list| !["", "*"].contains(&list.trim())));
    if !throttled.is_empty() {
        remove(cluster, &throttled.into_keys().collect::<Vec<_>>(), false)?;
    }
    Ok(())
}

/// Removes the throttle of these topics, as far as no move needs it. Returns the deleted keys.
pub fn remove(cluster: &mut Cluster, topics: &[String], dry_run: bool) -> Result<Table, Failure> {
    let moving = in_progress(cluster)?;
    let idle = topics.iter().filter(|name| moving.keys().all(|(topic, _)| topic != *name));
    let mut resources: Vec<_> =
        idle.map(|name| (ResourceKind::Topic, "topic", name.clone(), REPLICAS)).collect();
    if moving.is_empty() {
        cluster.refresh(Some(&[]))?;
        let ids = cluster.brokers.keys();
        resources.extend(ids.map(|id| (ResourceKind::Broker, "broker", id.to_string(), RATES)));
    } else {
        eprintln!(
            "Moves in progress: {}. Their topics and the brokers stay throttled.",
            moving.len()
        );
    }
    let mut table = Table::new(&["resource", "name", "key", "value"]);
    for (kind, resource, name, keys) in resources {
        let set = configs::set_values(cluster, kind, &name)?;
        for (key, value) in set.iter().filter(|(key, _)| keys.contains(&&**key)) {
            table.push([json!(resource), json!(name), json!(key), json!(value)]);
        }
        // Both keys are deleted even if the broker does not show them yet: a small move ends within milliseconds.
        configs::change(
            cluster,
            kind,
            &name,
            keys.map(|key| (key.to_owned(), None)).into(),
            dry_run,
        )?;
    }
    Ok(table)
}
