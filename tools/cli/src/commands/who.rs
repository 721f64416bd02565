//! `flowstone who`, and what `topics list --unused` and `topics delete` show of it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use flowstone_tls::printable;
use flowstone_types::Uuid;
use flowstone_wire::usage::{TopicUsage, Usage, User, UserUsage};
use serde_json::json;

use super::produce::now_ms;
use crate::Common;
use crate::client::{Cluster, Topic};
use crate::failure::check;
use crate::output::{Table, bytes_text, time_text};

const EXAMPLES: &str = "\
Examples:
  flowstone who orders
  flowstone topics list --unused 30d

Only Flowstone brokers record the users of topics. The principal needs Describe on the cluster.";

/// `flowstone who`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Who {
    /// The topic
    topic: String,
}

impl Who {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let cluster = &mut common.connect()?;
        let topic = cluster.topic(&self.topic)?;
        let (table, missing) = users(cluster, &topic, common.json);
        table.print(common.json)?;
        for id in absent(cluster, &topic) {
            eprintln!("flowstone: broker {id} does not run, so its users are missing");
        }
        missing.map_or(Ok(()), Err)
    }
}

fn ask(cluster: &mut Cluster, broker: i32, topic: Option<Uuid>) -> anyhow::Result<Vec<TopicUsage>> {
    let response = cluster.call(broker, |_| Usage::request(topic))?;
    check(|| format!("users of topics on broker {broker}"), response.error_code, None)?;
    let usage = Usage::of(&response);
    Ok(usage
        .with_context(|| format!("broker {broker} does not record the users of topics"))?
        .topics)
}

fn brokers(topic: &Topic) -> BTreeSet<i32> {
    topic.partitions.iter().flat_map(|partition| &partition.replicas).copied().collect()
}

/// The brokers of a topic that do not run.
pub fn absent(cluster: &Cluster, topic: &Topic) -> impl Iterator<Item = i32> {
    brokers(topic).into_iter().filter(|id| !cluster.brokers.contains_key(id))
}

/// The users on all brokers, the latest first, and why a broker's users are missing.
pub fn users(cluster: &mut Cluster, topic: &Topic, json: bool) -> (Table, Option<anyhow::Error>) {
    let mut all = BTreeMap::new();
    let mut missing = None;
    for broker in cluster.brokers.keys().copied().collect::<Vec<_>>() {
        let topics = ask(cluster, broker, Some(topic.id));
        let topics = topics.map_err(|error| missing = Some(error)).unwrap_or_default();
        for UserUsage { user, bytes, last_ms, is_connected, .. } in
            topics.into_iter().flat_map(|it| it.users)
        {
            let User { is_producer, principal, client_id, software, host, .. } = user;
            let sum = all
                .entry((is_producer, [principal, client_id, software, host]))
                .or_insert((0, 0, false));
            *sum = (bytes.saturating_add(sum.0), last_ms.max(sum.1), is_connected || sum.2);
        }
    }
    let mut all: Vec<_> = all.into_iter().collect();
    all.sort_by_key(|(_, (_, last_ms, _))| Reverse(*last_ms));
    let mut table = Table::new(&[
        "role",
        "principal",
        "client_id",
        "software",
        "host",
        "bytes",
        "last_use",
        "connected",
    ]);
    for ((is_producer, mut texts), (bytes, last_ms, is_connected)) in all {
        if texts[0].is_empty() {
            "(others)".clone_into(&mut texts[0]);
        }
        let [principal, client_id, software, host] =
            texts.map(|it| json!(if json { it } else { printable(&it) }));
        let role = json!(if is_producer { "producer" } else { "consumer" });
        let bytes = if json { json!(bytes) } else { json!(bytes_text(bytes as f64)) };
        table.push([
            role,
            principal,
            client_id,
            software,
            host,
            bytes,
            json!(time_text(last_ms)),
            json!(is_connected),
        ]);
    }
    (table, missing)
}

/// The names of the known topics that no client has used for this time, and that no connected client has used at all.
/// Each broker of such a topic has recorded its users for the whole time.
pub fn unused(cluster: &mut Cluster, time: Duration) -> anyhow::Result<BTreeSet<String>> {
    let from_ms = now_ms().saturating_sub(i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
    if let Some(id) = cluster.topics().values().find_map(|topic| absent(cluster, topic).next()) {
        bail!("broker {id} does not run, so the users of its topics are not known");
    }
    let mut used = BTreeSet::new();
    let mut watched = BTreeSet::new();
    for broker in cluster.brokers.keys().copied().collect::<Vec<_>>() {
        for TopicUsage { topic_id, since_ms, users, .. } in ask(cluster, broker, None)? {
            used.extend(
                users.iter().any(|it| it.is_connected || it.last_ms > from_ms).then_some(topic_id),
            );
            watched.extend((since_ms <= from_ms).then_some((topic_id, broker)));
        }
    }
    let idle = cluster.topics().values().filter(|topic| !used.contains(&topic.id));
    let (known, young): (Vec<_>, Vec<_>) =
        idle.partition(|topic| brokers(topic).iter().all(|id| watched.contains(&(topic.id, *id))));
    let young = young.iter().filter(|topic| !topic.internal).count();
    if young > 0 {
        eprintln!(
            "Topics that are left out, because their brokers have not recorded their users for so long: {young}"
        );
    }
    Ok(known.into_iter().map(|topic| topic.name.clone()).collect())
}
