//! Whether a cluster is healthy, and whether it stays available without some nodes.

use std::collections::BTreeSet;

use flowstone_client::Partition;

use crate::cluster::{DAMAGED_SEGMENTS, availability, partitions};
use crate::facts::{ClusterFacts, Topic, Voter, host_of, log_directories_of};
use crate::finding::{Finding, State, judge};
use crate::quorum::SILENCE_MS_MAX;

/// The checks of `flowstone cluster health`.
pub fn health(cluster: &ClusterFacts) -> Vec<Finding> {
    availability(cluster)
        .into_iter()
        .chain(super::nodes::check(cluster, State::Good))
        .chain(cluster.unanswered.iter().map(unanswered))
        .collect()
}

/// The checks that must pass before a roll or a balance goes on. Damage may stay for long, and concerns only the steps that touch its
/// partition.
pub fn health_for_maintenance(cluster: &ClusterFacts) -> Vec<Finding> {
    health(cluster).into_iter().filter(|it| it.check != DAMAGED_SEGMENTS).collect()
}

/// The checks of `flowstone cluster can-stop`. `None` if the cluster lacks one of the nodes.
///
/// An outage is unavoidable if no waiting helps: all other replicas of the partition, or all other voters, are there.
pub fn can_stop(
    cluster: &ClusterFacts,
    nodes: &[i32],
    allows_unavoidable: bool,
) -> Option<Vec<Finding>> {
    let voters = cluster.quorum.as_ref().map_or(&[][..], |quorum| &quorum.voters);
    let is_known = |id: &i32| {
        voters.iter().any(|it| it.id == *id) || cluster.brokers.iter().any(|it| it.id == *id)
    };
    if !voters.is_empty() && !nodes.iter().all(is_known) {
        return None;
    }
    // The ISR keeps a broker that has just failed until its session expires.
    let running =
        cluster.brokers.iter().filter(|it| it.serves() && !cluster.stuck.contains_key(&it.id));
    let others: BTreeSet<i32> = running.map(|it| it.id).filter(|id| !nodes.contains(id)).collect();
    let stopping = |ids: &[i32]| ids.iter().filter(|id| nodes.contains(id)).count();
    let left = |topic: &Topic, partition: &Partition| {
        let works =
            |id: i32| others.contains(&id) && cluster.why_broken(topic, partition, id).is_none();
        let left = partition.isr.iter().filter(|id| works(**id)).count();
        let is_allowed =
            allows_unavoidable && left + stopping(&partition.replicas) == partition.replicas.len();
        (partition.leader >= 0 && stopping(&partition.isr) > 0 && !is_allowed).then_some(left)
    };
    let offline = partitions(cluster, |topic, partition| left(topic, partition) == Some(0));
    let refusing = partitions(cluster, |topic: &Topic, partition| {
        let needed = cluster.min_in_sync(topic, partition);
        left(topic, partition).is_some_and(|left| (1..needed).contains(&left))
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
    findings.extend(last_intact_copies(cluster, nodes, &others).filter(|_| !allows_unavoidable));
    findings.extend(old_metadata(cluster, nodes));
    findings.extend(cluster.quorum.as_ref().map(|quorum| {
        let heard = voters.iter().filter(|it| it.lag.is_some() && it.silent_ms <= SILENCE_MS_MAX);
        let heard = heard.filter(|it| !it.is_only_broker && !cluster.stuck.contains_key(&it.id));
        let stays = |voter: &&Voter| !nodes.contains(&voter.id);
        let left = heard.filter(stays).count();
        let all = voters.len();
        let found = format!("{left} of {all} voters would run");
        if quorum.leader < 0 {
            let advice = "No other replica can become the leader. Start the controllers first.";
            Finding::new("controllers", State::Wrong, "there is no active controller", advice)
        } else if 2 * left > all
            || allows_unavoidable && left == voters.iter().filter(stays).count()
        {
            Finding::good("controllers", found)
        } else {
            let advice =
                "The quorum needs more than half of its voters. Start the other controllers first.";
            Finding::new("controllers", State::Wrong, found, advice)
        }
    }));
    // A broker that stops need not work.
    let own: Vec<_> = nodes.iter().map(|id| format!("{}:", log_directories_of(*id))).collect();
    let is_needed = |why: &&String| !own.iter().any(|request| why.starts_with(request));
    findings.extend(cluster.unanswered.iter().filter(is_needed).map(unanswered));
    Some(findings)
}

/// The partitions that would be left with only damaged replicas among the brokers that are `running`. `None` if there is none.
fn last_intact_copies(
    cluster: &ClusterFacts,
    nodes: &[i32],
    running: &BTreeSet<i32>,
) -> Option<Finding> {
    let evidence = partitions(cluster, |topic, partition| {
        let damaged = cluster.damaged_replicas(&topic.name, partition.index);
        let intact = || partition.isr.iter().filter(|id| !damaged.contains(id));
        !damaged.is_empty()
            && intact().any(|id| nodes.contains(id))
            && !intact().any(|id| running.contains(id))
    });
    let advice = "Their other in-sync replicas have damaged segments. Wait for the repair, or see \"Damaged files\" in docs/repair.md.";
    (!evidence.is_empty()).then(|| judge("last intact copy", State::Wrong, &evidence, "", advice))
}

/// A leader with old metadata may go on waiting for a follower that has stopped. And if all brokers have old metadata, so have
/// the other checks. `None` if neither is so, or if the lack of an active controller is the cause.
fn old_metadata(cluster: &ClusterFacts, nodes: &[i32]) -> Option<Finding> {
    let has_controller = cluster.quorum.as_ref().is_none_or(|quorum| quorum.leader >= 0);
    let is_stuck = |id: &i32| has_controller && cluster.stuck.contains_key(id);
    let serving = cluster.serving();
    if cluster.brokers.len() > 1 && !serving.is_empty() && serving.iter().all(is_stuck) {
        let found = "no broker that answers has current metadata";
        let advice = "The ISRs may have changed. `flowstone cluster health` names the cause.";
        return Some(Finding::new("metadata", State::Wrong, found, advice));
    }
    let waiting = partitions(cluster, |_, it| {
        let has_stopping_member = it.isr.iter().any(|id| nodes.contains(id));
        is_stuck(&it.leader) && !nodes.contains(&it.leader) && has_stopping_member
    });
    let advice = "Their leaders may miss the change of the ISR, and acks=all would wait. `flowstone cluster health` names these brokers. Drain or stop them first.";
    (!waiting.is_empty()).then(|| judge("metadata", State::Wrong, &waiting, "", advice))
}

/// The brokers of a rack, and the dedicated controllers on their hosts, unless another rack has a broker there too. Also
/// returns the dedicated controllers whose rack nothing shows.
pub fn nodes_of_rack(cluster: &ClusterFacts, rack: &str) -> (Vec<i32>, Vec<i32>) {
    let brokers = || cluster.brokers.iter();
    let mut nodes: Vec<i32> =
        brokers().filter(|it| it.rack.as_deref() == Some(rack)).map(|it| it.id).collect();
    let mut unplaced = Vec::new();
    let voters = cluster.quorum.iter().flat_map(|it| &it.voters);
    for voter in voters.filter(|voter| brokers().all(|it| it.id != voter.id)) {
        let beside = brokers().filter(|it| Some(host_of(&it.address)) == voter.host.as_deref());
        let racks: BTreeSet<_> = beside.map(|it| it.rack.as_deref()).collect();
        if racks.len() != 1 {
            unplaced.push(voter.id);
        } else if racks.contains(&Some(rack)) {
            nodes.push(voter.id);
        }
    }
    (nodes, unplaced)
}

fn unanswered(why: impl AsRef<str>) -> Finding {
    Finding::unknown("request", why.as_ref())
}
