//! The review before production: how many controllers and replicas there are, and where.

use std::collections::BTreeMap;

use super::{Broker, ClusterFacts, NodeFile, Topic, Voter, host_of, judge, some_of};
use crate::finding::{Finding, State};

/// The replication factor that survive a failure while one broker is down for maintenance.
const REPLICAS_ADVISED: usize = 3;

/// Every point. `node` is the file of this host.
pub fn check(cluster: &ClusterFacts, node: Option<&NodeFile>) -> Vec<Finding> {
    let mut findings = match cluster.quorum.as_ref().map(|quorum| quorum.voters.as_slice()) {
        None | Some([]) => vec![Finding::unknown("controllers", "the quorum did not answer")],
        Some(voters) => vec![controllers(voters), node_ids(cluster, voters, node)],
    };
    findings.extend(roles(cluster));
    findings.extend([replicas(cluster), acknowledgements(cluster)]);
    findings.extend([racks(cluster), spread(cluster)]);
    findings
}

fn controllers(voters: &[Voter]) -> Finding {
    const CHECK: &str = "controllers";
    let count = voters.len();
    let warning = |found: String, advice| Finding::new(CHECK, State::Warning, found, advice);
    if count < 3 {
        let advice = "The quorum is lost while one controller is down. Three controllers tolerate the loss of one, and five of two.";
        return warning(count.to_string(), advice);
    }
    for host in voters.iter().filter_map(|voter| voter.host.as_ref()) {
        let together = voters.iter().filter(|voter| voter.host.as_ref() == Some(host)).count();
        if together > 1 {
            let advice = "They fail together. Give each controller a host of its own.";
            return warning(format!("{together} of {count} are on {host}"), advice);
        }
    }
    if count.is_multiple_of(2) {
        let advice = "An even number of controllers tolerates no more failures than one controller fewer. Run three or five.";
        return warning(count.to_string(), advice);
    }
    Finding::good(CHECK, count.to_string())
}

/// `None` if no broker told its roles.
fn roles(cluster: &ClusterFacts) -> Option<Finding> {
    let both =
        cluster.brokers.iter().filter(|it| it.setting("process.roles").contains("controller"));
    let evidence: Vec<_> = both.map(|it| format!("broker {} is a controller too", it.id)).collect();
    let advice = "Load or a restart of such a broker also hits the quorum. Where that matters, run controllers as nodes of their own: see docs/cluster.md.";
    let is_known = cluster.brokers.iter().any(|broker| !broker.settings.is_empty());
    is_known.then(|| judge("roles", State::Warning, &evidence, "no broker is a controller", advice))
}

fn node_ids(cluster: &ClusterFacts, voters: &[Voter], node: Option<&NodeFile>) -> Finding {
    const CHECK: &str = "node ids";
    if let Some(NodeFile { node, cluster_id: Some(own), .. }) = node
        && let Some(other) = cluster.id.as_ref().filter(|id| *id != own)
    {
        let found = format!("node {node} of this host is formatted for cluster {own}, not {other}");
        let advice = "It cannot join this cluster. Give a broker of its own cluster with -b, or format empty directories with the id that `flowstone cluster id` prints.";
        return Finding::new(CHECK, State::Wrong, found, advice);
    }
    let is_voter = |id| voters.iter().any(|voter| voter.id == id);
    let is_broker = |id| cluster.brokers.iter().any(|broker| broker.id == id);
    let twice = cluster
        .brokers
        .iter()
        .filter(|it| it.setting("process.roles") == "broker" && is_voter(it.id));
    let twice =
        twice.map(|it| format!("a broker and another node, a controller, have the id {}", it.id));
    let stranger = node.map(|file| file.node).filter(|id| !is_voter(*id) && !is_broker(*id));
    let stranger =
        stranger.map(|id| format!("node {id} of this host is neither a broker nor a voter"));
    let evidence: Vec<_> = twice.chain(stranger).collect();
    let advice = "The cluster knows a node by its node.id alone. Give each its own, and add it as docs/cluster.md says.";
    judge(CHECK, State::Warning, &evidence, "each node has its own", advice)
}

/// Topics for which `is_bad` holds. The cluster's own count: no group reads without `__consumer_offsets`.
fn topics(cluster: &ClusterFacts, is_bad: impl Fn(&Topic) -> bool) -> Vec<String> {
    cluster.topics.iter().filter(|topic| is_bad(topic)).map(|topic| topic.name.clone()).collect()
}

fn copies(topic: &Topic) -> Option<usize> {
    topic.partitions.iter().map(|it| it.replicas.len()).min()
}

fn replicas(cluster: &ClusterFacts) -> Finding {
    const CHECK: &str = "copies of records";
    let single = topics(cluster, |topic| copies(topic) == Some(1));
    if !single.is_empty() {
        let advice = "If a disk or node fails, these records are unavailable, or lost if it cannot be repaired. Keep three \
             replicas on three nodes, or backups.";
        return Finding::new(CHECK, State::Warning, format!("one: {}", some_of(&single)), advice);
    }
    let few = topics(cluster, |topic| copies(topic).is_some_and(|count| count < REPLICAS_ADVISED));
    if !few.is_empty() {
        let advice = "While one broker is down for maintenance, a failure of the other stops these topics. Keep three replicas.";
        return Finding::new(CHECK, State::Warning, format!("two: {}", some_of(&few)), advice);
    }
    // Before production, most topics are still to come.
    let defaults = cluster.brokers.iter().flat_map(|broker| {
        let keys = ["default.replication.factor", "offsets.topic.replication.factor"];
        keys.into_iter().filter_map(move |key| {
            let count: usize = broker.setting(key).parse().ok()?;
            (count < REPLICAS_ADVISED).then(|| format!("broker {}: {key}={count}", broker.id))
        })
    });
    let advice = "New topics get too few replicas. Set the key to 3 on all nodes.";
    let good = if cluster.topics.is_empty() {
        "no topics are seen"
    } else {
        "three or more of each topic"
    };
    judge(CHECK, State::Warning, &defaults.collect::<Vec<_>>(), good, advice)
}

/// Topics with too few copies are named by [`replicas`]: no value is right for them.
fn acknowledgements(cluster: &ClusterFacts) -> Finding {
    let evidence = cluster.topics.iter().filter_map(|topic| {
        let copies = copies(topic).filter(|count| *count >= REPLICAS_ADVISED)?;
        let needed: usize = topic.settings.get("min.insync.replicas")?.parse().ok()?;
        (!(2..copies).contains(&needed))
            .then(|| format!("{}: {needed} of {copies} replicas", topic.name))
    });
    let advice = "With min.insync.replicas=1, an acknowledged record may be on a single disk. If it equals the replication \
         factor, each restart stops producers. Set min.insync.replicas=2.";
    let good = "no topic with three replicas requires only one in-sync replica, or all of them";
    judge("acknowledgements", State::Warning, &evidence.collect::<Vec<_>>(), good, advice)
}

fn racks(cluster: &ClusterFacts) -> Finding {
    const CHECK: &str = "racks";
    let without = cluster.brokers.iter().filter(|broker| broker.rack.is_none()).count();
    if cluster.brokers.len() < 2 || without == 0 {
        return Finding::good(CHECK, format!("brokers: {}", cluster.brokers.len()));
    }
    let advice =
        "All replicas of a partition may be in one rack and fail together. Set broker.rack.";
    Finding::new(CHECK, State::Warning, format!("{without} brokers without broker.rack"), advice)
}

fn spread(cluster: &ClusterFacts) -> Finding {
    let brokers: BTreeMap<i32, &Broker> = cluster.brokers.iter().map(|it| (it.id, it)).collect();
    let share = |replicas: &[i32], place: fn(&Broker) -> Option<&str>| {
        let mut places = replicas.iter().map(|id| place(brokers.get(id)?));
        let first = places.next().flatten();
        replicas.len() > 1 && first.is_some() && places.all(|other| other == first)
    };
    let evidence = topics(cluster, |topic| {
        topic.partitions.iter().any(|partition| {
            share(&partition.replicas, |broker| broker.rack.as_deref())
                || share(&partition.replicas, |broker| Some(host_of(&broker.address)))
        })
    });
    let advice = "These topics have partitions whose replicas are all in one rack or on one host, and fail together. Move \
         them with `flowstone cluster balance` or `flowstone partitions move`.";
    judge(
        "places of copies",
        State::Warning,
        &evidence,
        "no replicated partition has all its replicas in one place",
        advice,
    )
}
