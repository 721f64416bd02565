//! `flowstone partitions elect` (KIP-183, KIP-460).

use std::collections::BTreeMap;

use flowstone_wire::messages::ElectLeadersRequest;
use flowstone_wire::messages::elect_leaders_request::TopicPartitions;
use flowstone_wire::{ErrorCode, topic_name};
use serde_json::json;

use super::{Place, Scope, by_topic};
use crate::Common;
use crate::client::{Cluster, Partition};
use crate::commands::change::{Confirm, fail_with_last, report, timeout_ms};
use crate::commands::under_replicated::each_partition;
use crate::failure::{Failure, check};
use crate::output::Table;

/// Elects a leader for each partition of the scope that needs one.
pub fn run(
    common: &Common,
    cluster: &mut Cluster,
    scope: &Scope,
    unclean: bool,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let mut partitions = scope.find(cluster)?;
    partitions.retain(|_, it| {
        if unclean { it.leader < 0 } else { it.replicas.first() != Some(&it.leader) }
    });
    let is_confirmed = if unclean {
        warn_of_complete_replicas(cluster, &partitions);
        confirm
            .ask(&table(&partitions), "Records that the new leaders lack will be lost for ever.")?
    } else {
        !confirm.dry_run && !partitions.is_empty()
    };
    let failures =
        if is_confirmed { elect(cluster, &mut partitions, unclean)? } else { Vec::new() };
    report(common, confirm.dry_run, &table(&partitions), ("Leaders", "elected"))?;
    fail_with_last(failures)
}

/// The partitions without an election are taken out of `partitions`.
pub fn elect<T>(
    cluster: &mut Cluster,
    partitions: &mut BTreeMap<Place, T>,
    unclean: bool,
) -> Result<Vec<Failure>, Failure> {
    let topics = by_topic(partitions.keys().map(|place| (place, place.1))).into_iter();
    let topics = topics.map(|(topic, indices)| {
        TopicPartitions::default().with_topic(topic_name(topic)).with_partitions(indices)
    });
    let request = ElectLeadersRequest::default()
        .with_election_type(i8::from(unclean))
        .with_topic_partitions(Some(topics.collect()))
        .with_timeout_ms(timeout_ms(cluster));
    let response = cluster.call_any(|_| request)?;
    check(|| "leader election".to_owned(), response.error_code, None)?;
    let mut failures = Vec::new();
    for topic in &response.replica_election_results {
        for result in topic.partition_result.iter().filter(|result| result.error_code != 0) {
            let topic = topic.topic.to_string();
            let index = result.partition_id;
            if result.error_code != ErrorCode::ElectionNotNeeded as i16 {
                let what = || format!("partition {topic}-{index}");
                failures
                    .extend(check(what, result.error_code, result.error_message.as_deref()).err());
            }
            partitions.remove(&(topic, index));
        }
    }
    Ok(failures)
}

/// Names the partitions that only wait for a broker with all their records.
fn warn_of_complete_replicas(cluster: &mut Cluster, partitions: &BTreeMap<Place, Partition>) {
    let mut complete: BTreeMap<Place, Vec<i32>> =
        partitions.iter().map(|(place, it)| (place.clone(), it.isr.clone())).collect();
    let mut topics: Vec<String> = partitions.keys().map(|it| it.0.clone()).collect();
    topics.dedup();
    if topics.is_empty() {
        return;
    }
    // A cluster without this request has no eligible leader replicas, and keeps the last member of each ISR.
    drop(each_partition(cluster, &topics, |topic, it| {
        if let Some(ids) = complete.get_mut(&(topic.to_owned(), it.partition_index)) {
            ids.extend(it.eligible_leader_replicas.iter().flatten().map(|id| id.0));
        }
    }));
    for ((topic, index), ids) in complete.iter().filter(|(_, ids)| !ids.is_empty()) {
        let ids: Vec<String> = ids.iter().map(i32::to_string).collect();
        eprintln!(
            "flowstone: {topic}-{index} needs no unclean election if broker {} starts with its disks.",
            ids.join(" or ")
        );
    }
}

fn table(partitions: &BTreeMap<Place, Partition>) -> Table {
    let mut table = Table::new(&["topic", "partition", "old_leader", "replicas", "isr"]);
    for ((topic, index), it) in partitions {
        table.push([
            json!(topic),
            json!(index),
            json!(it.leader),
            json!(it.replicas),
            json!(it.isr),
        ]);
    }
    table
}
