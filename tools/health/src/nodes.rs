//! The versions of the nodes, and the brokers that are drained or cordoned.

use std::collections::BTreeMap;

use flowstone_config::{MirrorState, Value};

use crate::facts::{Broker, ClusterFacts};
use crate::finding::{Finding, State, some_of};

/// The version of a node that is not Flowstone.
pub const APACHE_KAFKA: &str = "Apache Kafka";

impl ClusterFacts {
    /// The version of a node, where it is known.
    pub fn version(&self, id: i32) -> Option<&str> {
        self.nodes.get(&id).map(|node| &*node.software)
    }

    /// Whether a broker is drained.
    pub fn is_drained(&self, id: i32) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.is_drained)
    }

    /// Whether every voter would keep leaders off a drained broker.
    pub fn supports_drain(&self) -> bool {
        let supports = |id| self.nodes.get(&id).is_some_and(|node| node.supports_drain);
        !self.nodes.is_empty() && self.voter_ids().all(supports)
    }

    /// What an operator has taken a broker out of service with, if anything.
    pub fn maintenance(&self, broker: &Broker) -> Option<&'static str> {
        let is_cordoned = self.nodes.get(&broker.id).is_some_and(|node| node.is_cordoned)
            || !broker.setting("cordoned.log.dirs").is_empty();
        match (self.is_drained(broker.id), is_cordoned) {
            (true, true) => Some("drained and cordoned"),
            (true, false) => Some("drained"),
            (false, true) => Some("cordoned"),
            (false, false) => None,
        }
    }

    fn voter_ids(&self) -> impl Iterator<Item = i32> {
        self.quorum.iter().flat_map(|quorum| &quorum.voters).map(|voter| voter.id)
    }
}

/// Shows drains, cordons and versions. They are normal during maintenance, so a gate passes [`State::Good`] as `unfinished`.
pub fn check(cluster: &ClusterFacts, unfinished: State) -> impl Iterator<Item = Finding> {
    maintenance(cluster, unfinished).into_iter().chain(versions(cluster, unfinished))
}

/// The controller refuses a new mirror topic beside a broker of Apache Kafka, but such a broker can join later.
pub fn mirror_topics(cluster: &ClusterFacts) -> Option<Finding> {
    let is_of_kafka = |id: &&i32| cluster.version(**id) == Some(APACHE_KAFKA);
    let found = cluster.topics.iter().filter_map(|topic| {
        let state = MirrorState::parse(topic.settings.get(MirrorState::KEY)?.trim())?;
        let broker = topic.partitions.iter().flat_map(|it| &it.replicas).find(is_of_kafka)?;
        (!state.is_writable()).then(|| format!("{} has a replica on broker {broker}", topic.name))
    });
    let found: Vec<String> = found.collect();
    let advice = "That broker runs Apache Kafka, so it would accept producers for a read-only mirror topic. Move the replicas away with `flowstone partitions move`.";
    (!found.is_empty())
        .then(|| Finding::new("mirror topics", State::Wrong, some_of(&found), advice))
}

fn maintenance(cluster: &ClusterFacts, state: State) -> Option<Finding> {
    let brokers = cluster.brokers.iter();
    let found: Vec<String> = brokers
        .filter_map(|it| Some(format!("broker {} is {}", it.id, cluster.maintenance(it)?)))
        .collect();
    let advice = "A drained broker hands over its leaderships, and a cordoned log directory gets no new replicas. `flowstone cluster drain ID --undo` ends both.";
    (!found.is_empty()).then(|| Finding::new("maintenance", state, some_of(&found), advice))
}

fn versions(cluster: &ClusterFacts, if_mixed: State) -> Option<Finding> {
    // A controller that was removed from the quorum may still be registered.
    let is_member =
        |id| cluster.voter_ids().chain(cluster.brokers.iter().map(|it| it.id)).any(|it| it == id);
    let mut ids = BTreeMap::<&str, Vec<String>>::new();
    for node in cluster.nodes.values().filter(|node| is_member(node.id)) {
        ids.entry(&node.software).or_default().push(node.id.to_string());
    }
    if ids.len() <= 1 {
        return ids
            .keys()
            .next()
            .map(|version| Finding::good("versions", format!("all nodes run {version}")));
    }
    let found: Vec<String> =
        ids.iter().map(|(version, ids)| format!("{version} on {}", ids.join(", "))).collect();
    let advice = "Some features are refused until all nodes run the same version. Complete the upgrade: see docs/upgrade.md.";
    Some(Finding::new("versions", if_mixed, found.join("; "), advice))
}
