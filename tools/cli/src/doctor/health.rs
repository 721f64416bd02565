//! Whether a cluster is healthy, and whether it stays available without one node.

use std::collections::BTreeSet;

use super::cluster::{availability, min_in_sync, partitions};
use super::{ClusterFacts, Topic, judge};
use crate::client::Partition;
use crate::commands::quorum::SILENCE_MS_MAX;
use crate::finding::{Finding, State};

/// The checks of `flowstone cluster health`.
pub fn health(cluster: &ClusterFacts) -> Vec<Finding> {
    availability(cluster)
        .into_iter()
        .chain(super::nodes::check(cluster, State::Good))
        .chain(unanswered(cluster))
        .collect()
}

/// The checks of `flowstone cluster can-stop`. `None` if the cluster has no such node.
///
/// An outage is unavoidable if no waiting helps: all other replicas of the partition, or all other voters, are there.
pub fn can_stop(
    cluster: &ClusterFacts,
    node: i32,
    allows_unavoidable: bool,
) -> Option<Vec<Finding>> {
    let voters = cluster.quorum.as_ref().map_or(&[][..], |quorum| &quorum.voters);
    let is_voter = voters.iter().any(|voter| voter.id == node);
    if !is_voter && !voters.is_empty() && cluster.brokers.iter().all(|broker| broker.id != node) {
        return None;
    }
    // The ISR keeps a broker that has just failed until its session expires.
    let running = cluster.brokers.iter().filter(|it| it.serves());
    let others: BTreeSet<i32> = running.map(|it| it.id).filter(|id| *id != node).collect();
    let left = |partition: &Partition| {
        let left = partition.isr.iter().filter(|id| others.contains(*id)).count();
        let is_allowed = allows_unavoidable && left + 1 == partition.replicas.len();
        (partition.leader >= 0 && partition.isr.contains(&node) && !is_allowed).then_some(left)
    };
    let offline = partitions(cluster, |_, partition| left(partition) == Some(0));
    let refusing = partitions(cluster, |topic: &Topic, partition| {
        let needed = min_in_sync(topic, partition.replicas.len());
        left(partition).is_some_and(|left| (1..needed).contains(&left))
    });
    let unless = if allows_unavoidable { ", unless it has too few replicas" } else { "" };
    let mut findings = vec![
        judge(
            "leaders",
            State::Wrong,
            &offline,
            &format!("each partition keeps a leader{unless}"),
            "These partitions would have no leader. Wait until another replica is in sync, or add replicas with `flowstone partitions move`.",
        ),
        judge(
            "writable",
            State::Wrong,
            &refusing,
            &format!("each partition keeps min.insync.replicas{unless}"),
            "These partitions would refuse acks=all. Wait until more replicas are in sync.",
        ),
    ];
    findings.extend(cluster.quorum.as_ref().map(|quorum| {
        let heard = voters.iter().filter(|it| it.lag.is_some() && it.silent_ms <= SILENCE_MS_MAX);
        let (left, all) = (heard.filter(|voter| voter.id != node).count(), voters.len());
        let found = format!("{left} of {all} voters would run");
        if quorum.leader < 0 {
            let advice = "No other replica can become the leader. Start the controllers first.";
            Finding::new("controllers", State::Wrong, "there is no active controller", advice)
        } else if 2 * left > all || allows_unavoidable && left + usize::from(is_voter) == all {
            Finding::good("controllers", found)
        } else {
            let advice =
                "The quorum needs more than half of its voters. Start the other controllers first.";
            Finding::new("controllers", State::Wrong, found, advice)
        }
    }));
    findings.extend(unanswered(cluster));
    Some(findings)
}

fn unanswered(cluster: &ClusterFacts) -> impl Iterator<Item = Finding> {
    cluster.unanswered.iter().map(|why| Finding::unknown("request", why.as_str()))
}
