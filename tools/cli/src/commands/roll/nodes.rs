//! The nodes of a roll, their order, and the command for each.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_health::quorum::SILENCE_MS_MAX;

use crate::client::Cluster;
use crate::commands::quorum;
use crate::doctor::{ClusterFacts, host_of};
use crate::failure::Failure;

/// A broker, a voter, or both.
#[derive(Clone)]
pub struct Node {
    pub id: i32,
    pub is_broker: bool,
    pub is_voter: bool,
    /// A broker's advertised listener, or else the controller listener.
    pub address: String,
}

impl Node {
    /// As in `process.roles`.
    pub fn roles(&self) -> Vec<&'static str> {
        let roles = [self.is_broker.then_some("broker"), self.is_voter.then_some("controller")];
        roles.into_iter().flatten().collect()
    }

    /// Brokers come first. The active controller comes last, so that it changes once.
    fn rank(&self, facts: &ClusterFacts) -> (bool, bool, i32) {
        (self.is_voter, facts.quorum.as_ref().is_some_and(|it| it.leader == self.id), self.id)
    }

    /// The template with this node's id and host. The shell's `${id}` and `${host}` stay.
    ///
    /// The host comes from the cluster. No quoting holds within the operator's own quotes and in the second shell of ssh, so a
    /// host that would need it is refused.
    pub fn command(&self, template: &str) -> Result<String, Failure> {
        let id = self.id.to_string();
        let host = host_of(&self.address);
        let is_plain = host.starts_with(|it| it != '-')
            && host.bytes().all(|it| it.is_ascii_alphanumeric() || b"._:-".contains(&it));
        if !is_plain && template.split("${").any(|part| part.contains("{host}")) {
            return Err(Failure::Usage(format!(
                "node {id} advertises {host:?}, which is not a plain host name. Correct its advertised.listeners, or use {{id}} in the command"
            )));
        }
        let parts =
            template.split("${").map(|part| part.replace("{id}", &id).replace("{host}", host));
        Ok(parts.collect::<Vec<_>>().join("${"))
    }
}

/// All brokers and voters.
pub fn all(cluster: &mut Cluster, facts: &ClusterFacts) -> Result<Vec<Node>, Failure> {
    let brokers = facts.brokers.iter().map(|it| {
        (it.id, Node { id: it.id, is_broker: true, is_voter: false, address: it.address.clone() })
    });
    let mut all: BTreeMap<i32, Node> = brokers.collect();
    for voter in quorum::describe(cluster)?.voters() {
        let id = voter.id;
        if let Some(broker) = all.get_mut(&id) {
            broker.is_voter = true;
            continue;
        }
        // Before Kafka 3.9, only controller.quorum.voters has the addresses.
        let address = match quorum::address_of(voter) {
            None => {
                quorum::controllers(cluster)?.into_iter().find(|it| it.1 == Some(id)).map(|it| it.0)
            }
            told => told,
        };
        all.insert(
            id,
            Node { id, is_broker: false, is_voter: true, address: address.unwrap_or_default() },
        );
    }
    Ok(all.into_values().collect())
}

/// The ids of the brokers and voters that do not run.
pub fn down(facts: &ClusterFacts) -> Vec<i32> {
    let voters = facts.quorum.iter().flat_map(|it| &it.voters);
    let voters =
        voters.filter(|it| it.lag.is_none() || it.silent_ms > SILENCE_MS_MAX).map(|it| it.id);
    let brokers = facts.brokers.iter().filter(|it| !it.serves()).map(|it| it.id);
    voters.chain(brokers).collect::<BTreeSet<_>>().into_iter().collect()
}

/// By rank, but a node that is down comes first: no other one may stop before it runs.
pub fn sort(nodes: &mut [Node], facts: &ClusterFacts) {
    let down = down(facts);
    nodes.sort_by_key(|it| (!down.contains(&it.id), it.rank(facts)));
}

/// Fails if two nodes have the same command. It would restart both at once, or one of them twice.
pub fn check_commands_differ(nodes: &[Node], template: &str) -> Result<(), Failure> {
    let mut commands = BTreeMap::new();
    for node in nodes {
        let command = node.command(template)?;
        if let Some(other) = commands.insert(command.clone(), node.id) {
            return Err(Failure::Usage(format!(
                "the nodes {other} and {} have the same command, so it cannot restart them one at a time: {command}\nUse {{id}} in the command, or roll these nodes separately with --nodes",
                node.id
            )));
        }
    }
    Ok(())
}

/// The cluster as if it did not have these nodes, nor their replicas.
pub fn without(facts: &ClusterFacts, ids: &[i32]) -> ClusterFacts {
    let mut facts = facts.clone();
    facts.brokers.retain(|it| !ids.contains(&it.id));
    if let Some(quorum) = &mut facts.quorum {
        quorum.voters.retain(|it| !ids.contains(&it.id));
    }
    for topic in &mut facts.topics {
        topic.partitions.retain_mut(|partition| {
            partition.replicas.retain(|id| !ids.contains(id));
            partition.isr.retain(|id| !ids.contains(id));
            !partition.replicas.is_empty()
        });
    }
    facts
}

/// The value of `--nodes`.
pub fn ids(nodes: &[Node]) -> String {
    nodes.iter().map(|it| it.id.to_string()).collect::<Vec<_>>().join(",")
}

#[test]
fn only_a_plain_host_enters_the_command() {
    let command = |host: &str, template| {
        Node { id: 4, is_broker: true, is_voter: false, address: format!("{host}:9092") }
            .command(template)
            .ok()
    };
    assert_eq!(
        command("b-4.example", "ssh {host} up {id} ${id}").unwrap(),
        "ssh b-4.example up 4 ${id}"
    );
    assert_eq!(command("[::1]", "{host}").unwrap(), "::1");
    for host in ["", "-v", "a b", "a;b", "$(a)", "`a`", "a'b", "a\nb", "*"] {
        assert_eq!(
            (command(host, "ssh '{host}'"), command(host, "{id}")),
            (None, Some("4".to_owned()))
        );
    }
}
