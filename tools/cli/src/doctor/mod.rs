//! `flowstone doctor`: what is wrong with a node, its cluster and its host, and what to do first.
//!
//! `collect` asks and reads. The rules in `node`, `readiness` and the crate `flowstone_health` judge what it brought; they are pure.
//! `placement`, `room` and `security` are parts of `readiness`. `certificates` is a part of `node` and `readiness`. `bundle` makes the
//! file for support, and `secrets` keeps misplaced secrets out of it.

mod bundle;
mod certificates;
mod collect;
mod node;
mod placement;
mod readiness;
mod room;
mod secrets;
mod security;
mod target;
mod topic_rules;

pub use bundle::write as write_bundle;
pub use collect::{Sources, ask, ask_availability, ask_nodes, ask_quorum, ask_settings, collect};
pub use flowstone_health::{
    Broker, ClusterFacts, Disk, Grant, Quorum, Setting, Topic, Voter, can_stop, diagnose_cluster,
    health, health_for_maintenance, host_of, nodes_of_rack, some_of,
};
pub use target::{Target, of_node};

use std::collections::BTreeMap;
use std::net::IpAddr;

use certificates::Certificate;
use flowstone_health::{by_urgency, judge};

use crate::finding::{Finding, State};

/// What was collected.
#[derive(Debug)]
pub struct Facts {
    /// The address that was asked.
    pub address: String,
    /// What the cluster said, or why it did not answer.
    pub cluster: Result<ClusterFacts, String>,
    /// What there is instead, if the node of this host is none that can be asked about its cluster.
    pub instead: Option<Instead>,
    /// The node's configuration file, or its errors. `None` if no file was given.
    pub file: Option<Result<NodeFile, FileProblem>>,
    /// The certificates of the file's node, or why they are not known. `None` if it has no listener with TLS.
    pub certificates: Option<Result<Vec<Certificate>, String>>,
    /// Whether a `flowstoned` runs on this host.
    pub daemon_runs: bool,
    /// `flowstone.service`, where systemd has it.
    pub service: Option<Service>,
    /// What `host check` found.
    pub host: Vec<Finding>,
}

impl Facts {
    /// Whether a broker has answered, or a dedicated controller that knows the active controller.
    pub fn has_answer(&self) -> bool {
        self.cluster.is_ok() || self.instead == Some(Instead::Controller(Ok(())))
    }
}

/// What is known of a node that cannot be asked about its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Instead {
    /// Whether a dedicated controller is ready, or why not.
    Controller(Result<(), String>),
    /// A dedicated controller is ready, but knows no active controller. This is its state in the quorum.
    NoLeader(String),
    /// Why nobody was asked.
    NotAsked(String),
}

/// Why there is nothing to say about a configuration file.
#[derive(Clone, Debug)]
pub enum FileProblem {
    /// This user may not read it.
    Unreadable(String),
    /// The daemon would refuse it, for these reasons.
    Wrong(Vec<String>),
    /// These lines have a secret in the value of another key.
    Joined(Vec<String>),
}

/// What systemd says of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service {
    /// `ActiveState`, such as active or failed.
    pub state: String,
    /// `UnitFileState`, such as enabled.
    pub at_boot: String,
    /// How often systemd started it again by itself.
    pub restarts: u32,
}

/// A node's configuration file, and its log directories.
#[derive(Clone, Debug)]
pub struct NodeFile {
    /// `node.id`.
    pub node: i32,
    /// The cluster that its directories are formatted for.
    pub cluster_id: Option<String>,
    /// Whom to ask about it.
    pub target: Target,
    /// Where it serves its metrics, as seen from this host.
    pub metrics: Option<String>,
    /// The user and the password for them.
    pub metrics_login: Option<String>,
    /// Whether one of its listeners has TLS.
    pub has_tls: bool,
    /// The keys that the file sets. Secret values are `None`.
    pub set: BTreeMap<String, Option<String>>,
    /// What the daemon warns of at start.
    pub warnings: Vec<String>,
    /// The log directories.
    pub dirs: Vec<LogDir>,
}

/// A log directory of a configuration file.
#[derive(Clone, Debug)]
pub struct LogDir {
    /// Its path.
    pub path: String,
    /// Why a node cannot use it.
    pub problem: Option<String>,
    /// Whether its disks are encrypted, or why that cannot be said.
    pub encrypted: Result<bool, String>,
    /// The device number of its file system.
    pub device: Option<u64>,
}

/// What is wrong, most urgent first.
pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    let mut findings = node::check(facts);
    let mut host = facts.host.clone();
    if let Ok(cluster) = &facts.cluster {
        findings.extend(diagnose_cluster(cluster));
        findings.extend(topic_rules::check(cluster));
        if !cluster.disks.is_empty() {
            // The brokers have said how full their disks are.
            host.retain(|finding| finding.check != "free space");
        }
    }
    findings.extend(host);
    by_urgency(findings)
}

/// What to change before production. Points that are well are in it, too.
pub fn review(facts: &Facts) -> Vec<Finding> {
    by_urgency(readiness::check(facts))
}

/// Whether a warning fails `--strict`. A drain and an upgrade are asked for, and scripts run this check between their steps.
pub fn has_unplanned_warning(findings: &[Finding]) -> bool {
    let is_planned = |check: &str| ["maintenance", "versions"].contains(&check);
    findings.iter().any(|it| it.state == State::Warning && !is_planned(it.check))
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests;
