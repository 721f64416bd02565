//! `flowstone tiered status`: asks the brokers, and not the store.

use std::collections::BTreeMap;

use anyhow::bail;
use clap::Args;
use flowstone_wire::tiered::{TieredPartition, TieredStatus};
use serde_json::json;

use super::leader::tiered_topics;
use crate::Common;
use crate::client::Cluster;
use crate::commands::configs::{self, ResourceKind};
use crate::doctor::some_of;
use crate::failure::Failure;
use crate::output::{Table, print_json, say};
use crate::survey;

const EXAMPLES: &str = "\
Examples:
  flowstone tiered status
  flowstone tiered status orders --json

The store has the offsets from START to TIERED END, and the leader's disk has those from LOCAL START to END.
The exit status is 1 if a broker lacks the store or cannot use it, if the store does not match a log, or if a partition's leader
does not answer.";

/// `flowstone tiered status`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Status {
    /// Only these topics
    topics: Vec<String>,
}

impl Status {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let mut cluster = common.connect()?;
        let topics = tiered_topics(&mut cluster, &self.topics)?;
        let mut brokers = Table::new(&["broker", "store", "encrypted", "problem"]);
        let mut led = BTreeMap::new();
        let mut answering = Vec::new();
        let mut failing = 0;
        for id in cluster.brokers.keys().copied().collect::<Vec<_>>() {
            let answer = survey::tiered(&mut cluster, id);
            let (state, mut problem) = state(&answer, !topics.is_empty());
            if matches!(answer, Ok(None)) && !topics.is_empty() {
                problem = missing_store(&mut cluster, id);
            }
            failing += usize::from(problem.is_some());
            answering.extend((!answer.as_ref().is_err_and(Failure::may_pass)).then_some(id));
            let status = answer.ok().flatten();
            let encrypted = status.as_ref().map(|it| it.is_encrypted);
            brokers.push([json!(id), json!(state), json!(encrypted), json!(problem)]);
            let partitions = status.into_iter().flat_map(|it| it.partitions);
            led.extend(partitions.map(|it| ((it.topic.clone(), it.index), it)));
        }
        let is_tiered =
            |name: &str| topics.binary_search_by(|it| it.layout.name.as_str().cmp(name)).is_ok();
        let offsets = [survey::START, survey::LOCAL_START, survey::END]
            .map(|at| survey::offsets(&mut cluster, &answering, is_tiered, at));
        let mut partitions = Table::new(&[
            "topic",
            "partition",
            "leader",
            "uploads",
            "start",
            "local_start",
            "tiered_end",
            "end",
            "local_bytes",
            "remote_bytes",
            "copy_lag_bytes",
        ]);
        let mut unknown = 0;
        for topic in &topics {
            for partition in &topic.layout.partitions {
                let place = (topic.layout.name.clone(), partition.index);
                let [start, local_start, end] = offsets.each_ref().map(|all| all.get(&place));
                unknown += usize::from(start.and(local_start).and(end).is_none());
                let tiered = led.get(&place);
                partitions.push([
                    json!(place.0),
                    json!(place.1),
                    json!(partition.leader),
                    json!(!topic.is_copy_disabled),
                    json!(start),
                    json!(local_start),
                    json!(tiered.map(|it| it.tiered_end).filter(|end| *end >= 0)),
                    json!(end),
                    json!(tiered.map(|it| it.local_bytes)),
                    json!(tiered.and_then(TieredPartition::known_remote_bytes)),
                    json!(tiered.map(|it| it.copy_lag_bytes)),
                ]);
            }
        }
        let printed = if common.json {
            print_json(&json!({ "brokers": brokers.to_json(), "partitions": partitions.to_json() }))
        } else if topics.is_empty() {
            say(format_args!("{}\nNo topic has remote.storage.enable=true.", brokers.to_text()))
        } else {
            say(brokers.to_text()).and_then(|()| partitions.print(false))
        };
        let local = topics.iter().filter(|it| it.stays_local && !it.is_copy_disabled);
        let local: Vec<String> = local.map(|it| it.layout.name.clone()).collect();
        if !local.is_empty() {
            eprintln!(
                "flowstone: all records of {} also stay on the brokers. Set local.retention.ms or local.retention.bytes.",
                some_of(&local)
            );
        }
        if unknown > 0 {
            bail!(
                "no leader answers for {unknown} of {} partitions. `flowstone doctor` shows why",
                partitions.len()
            );
        }
        if failing > 0 {
            bail!("{failing} of {} brokers have a problem", brokers.len());
        }
        Ok(printed?)
    }
}

/// The state of a broker's store, and its problem. A broker does not try its store before a topic is tiered.
fn state(
    answer: &Result<Option<TieredStatus>, Failure>,
    is_used: bool,
) -> (&'static str, Option<String>) {
    match answer {
        Err(failure) => ("unknown", failure.to_string().lines().next().map(str::to_owned)),
        Ok(None) => ("none or Kafka", None),
        Ok(Some(it)) if !it.problem.is_empty() => ("failing", Some(it.problem.clone())),
        Ok(Some(it)) if it.is_read_only => ("read-only", None),
        Ok(Some(_)) => (if is_used { "ok" } else { "not tried" }, None),
    }
}

/// The problem of a broker that reports no store. Apache Kafka reports none although it has one, so the config decides.
fn missing_store(cluster: &mut Cluster, broker: i32) -> Option<String> {
    const KEY: &str = "remote.log.storage.system.enable";
    let keys = [KEY.to_owned()];
    match configs::describe(
        cluster,
        ResourceKind::Broker,
        &broker.to_string(),
        Some(&keys[..]),
        false,
    ) {
        Ok(found) if found.iter().any(|it| it.value.as_deref() == Some("true")) => None,
        Ok(_) => Some(format!("{KEY} is false, so its tiered replicas are offline")),
        Err(failure) => failure.to_string().lines().next().map(str::to_owned),
    }
}
