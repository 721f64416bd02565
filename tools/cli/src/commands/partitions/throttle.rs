//! The replication throttle of moves (KIP-73): the throttled replicas of topics, and the rates of brokers.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_config::Source;
use flowstone_wire::ErrorCode;
use serde_json::json;

use super::moves::{Changes, in_progress};
use super::{Place, by_topic};
use crate::Common;
use crate::client::{Cluster, until};
use crate::commands::change::report;
use crate::commands::configs::{self, ResourceKind};
use crate::commands::for_each;
use crate::failure::{Failure, check};
use crate::output::Table;

/// The keys of a topic, for the replicas that send and for those that receive.
pub const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
/// The keys of a broker.
const RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// The rates that are in force, by broker and key.
pub type Rates = BTreeMap<(i32, String), Rate>;

/// A rate that is in force on a broker.
pub struct Rate {
    value: String,
    /// Whether it is set for this broker, and not for all brokers.
    is_own: bool,
}

/// The rates of the brokers that run.
pub fn rates(cluster: &mut Cluster) -> Result<Rates, Failure> {
    let mut rates = Rates::new();
    let keys = RATES.map(str::to_owned);
    for id in cluster.brokers.keys().copied().collect::<Vec<_>>() {
        let all =
            configs::describe(cluster, ResourceKind::Broker, &id.to_string(), Some(&keys), false)?;
        for config in all.into_iter().filter(|it| it.config_source != Source::Default as i8) {
            let is_own = config.config_source == Source::DynamicBroker as i8;
            let rate = config.value.map(|value| Rate { value: value.to_string(), is_own });
            rates.extend(rate.map(|rate| ((id, config.name.to_string()), rate)));
        }
    }
    Ok(rates)
}

/// The lowest rate that holds back each throttled move: of its leader, or of a new replica. The cluster's metadata must be fresh.
pub fn of_moves(cluster: &mut Cluster, moves: &Changes) -> Result<BTreeMap<Place, u64>, Failure> {
    if moves.is_empty() {
        return Ok(BTreeMap::new());
    }
    let rates = rates(cluster)?;
    let names = Vec::from_iter(BTreeSet::from_iter(moves.keys().map(|(topic, _)| topic.clone())));
    let lists = configs::of_topics(cluster, &names, &REPLICAS)?;
    let throttled = moves.iter().filter_map(|(place @ (topic, index), change)| {
        // `side` is the place of the keys in `REPLICAS` and `RATES`.
        let rate = |side: usize, broker: i32| {
            let replica = format!("{index}:{broker}");
            let mut listed = lists.get(topic)?.get(REPLICAS[side])?.split(',').map(str::trim);
            listed.find(|it| *it == "*" || *it == replica)?;
            rates.get(&(broker, RATES[side].to_owned()))?.value.parse::<u64>().ok()
        };
        let leader = cluster.topics().get(topic)?.partition(*index).ok()?.leader;
        let receiving = change.added().filter_map(|broker| rate(1, broker));
        Some((place.clone(), receiving.chain(rate(0, leader)).min()?))
    });
    Ok(throttled.collect())
}

/// Sets these rates again, after [`remove`] has deleted them.
pub fn restore(cluster: &mut Cluster, rates: &Rates) -> Result<(), Failure> {
    for ((id, key), rate) in rates.iter().filter(|(_, rate)| rate.is_own) {
        let value = vec![(key.clone(), Some(rate.value.clone()))];
        configs::change(cluster, ResourceKind::Broker, &id.to_string(), value, false)?;
    }
    Ok(())
}

/// Throttles these moves to `rate`, except on the brokers in `kept`. Replicas that are throttled already stay so.
pub fn set(
    cluster: &mut Cluster,
    changes: &Changes,
    rate: u64,
    kept: &Rates,
) -> Result<(), Failure> {
    for (topic, moves) in by_topic(changes.iter().map(|(place, it)| (place, (place.1, it)))) {
        let mut sending = BTreeSet::new();
        let mut receiving = BTreeSet::new();
        for (index, change) in moves {
            sending.extend(change.old.iter().map(|id| format!("{index}:{id}")));
            receiving.extend(change.added().map(|id| format!("{index}:{id}")));
        }
        let before: BTreeMap<_, _> =
            unless_deleted(configs::set_values(cluster, ResourceKind::Topic, topic))?
                .into_iter()
                .collect();
        let values = REPLICAS.into_iter().zip([sending, receiving]).filter_map(|(key, mut all)| {
            let before = before.get(key).into_iter().flat_map(|value| value.split(','));
            all.extend(before.map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned));
            let value = all.iter().map(String::as_str).collect::<Vec<_>>().join(",");
            (!all.contains("*")).then(|| (key.to_owned(), Some(value)))
        });
        unless_deleted(configs::change(
            cluster,
            ResourceKind::Topic,
            topic,
            values.collect(),
            false,
        ))?;
    }
    let named = changes.values().flat_map(|change| change.old.iter().chain(&change.new));
    let running: BTreeSet<_> = named.filter(|id| cluster.brokers.contains_key(*id)).collect();
    for id in running {
        let value = |key: &str| {
            kept.get(&(*id, key.to_owned())).map_or_else(|| rate.to_string(), |it| it.value.clone())
        };
        let values = RATES.map(|key| (key.to_owned(), Some(value(key)))).into();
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
    report(common, dry_run, &remove(cluster, topics, dry_run)?, ("Keys", "deleted"))?;
    // A name that matches no topic may be misspelled, and the topic that was meant is then still throttled.
    for_each(topics, |name| Ok(cluster.topic(name).map(drop)?))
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
    let mut outcome = Ok(());
    for (kind, resource, name, keys) in resources {
        // One resource that fails must not leave the others throttled.
        match unless_deleted(delete(cluster, kind, &name, keys, dry_run)) {
            Ok(deleted) => {
                for (key, value) in deleted {
                    table.push([json!(resource), json!(name), json!(key), json!(value)]);
                }
            }
            Err(failure) => outcome = Err(failure),
        }
    }
    outcome.map(|()| table)
}

/// Deletes the keys of one resource, and returns the values that they had.
fn delete(
    cluster: &mut Cluster,
    kind: ResourceKind,
    name: &str,
    keys: [&str; 2],
    dry_run: bool,
) -> Result<Vec<(String, String)>, Failure> {
    let values = |cluster: &mut Cluster| {
        let mut set = configs::set_values(cluster, kind, name)?;
        set.retain(|(key, _)| keys.contains(&&**key));
        Ok::<_, Failure>(set)
    };
    let before = values(cluster)?;
    // Both keys are deleted even if the broker does not show them yet: a small move ends within milliseconds.
    configs::change(cluster, kind, name, keys.map(|key| (key.to_owned(), None)).into(), dry_run)?;
    if kind == ResourceKind::Broker && !dry_run && !before.is_empty() {
        // The next move would take a rate that the broker still shows for one that an operator has set.
        until(cluster.timeout, || {
            let code =
                if values(cluster)? == before { ErrorCode::RequestTimedOut as i16 } else { 0 };
            check(|| format!("broker {name} still shows its throttle"), code, None)
        })?;
    }
    Ok(before)
}

/// The throttle of a topic is deleted with the topic.
fn unless_deleted<T: Default>(result: Result<T, Failure>) -> Result<T, Failure> {
    match result {
        Err(failure) if failure.is(ErrorCode::UnknownTopicOrPartition) => Ok(T::default()),
        other => other,
    }
}
