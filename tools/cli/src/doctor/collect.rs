//! Asks the brokers, and reads what the host has. Whatever does not answer is noted, and the rest goes on.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use flowstone_config::{Config, File, Source};
use flowstone_health::quorum::{Description, SILENCE_MS_MAX};
use flowstone_health::{GROUPS_CHECK, log_directories_of};
use flowstone_types::AclPermission;
use flowstone_wire::messages::{DescribeClusterRequest, DescribeLogDirsRequest};
use flowstone_wire::nodes::{Node, Nodes};
use flowstone_wire::symptoms::Symptoms;

use super::{
    Broker, Certificate, ClusterFacts, Disk, Facts, FileProblem, Grant, Instead, LogDir, NodeFile,
    Quorum, Service, Setting, Target, Topic, certificates, secrets, target,
};
use crate::BOOTSTRAP;
use crate::client::{Cluster, Partition, Security};
use crate::commands::configs::{self, ResourceKind};
use crate::commands::format::examine;
use crate::commands::partitions::moves::in_progress;
use crate::commands::produce::now_ms;
use crate::commands::{self, acls};
use crate::failure::{Failure, check};
use crate::host::{self, Root};
use crate::lag::Question;
use crate::node_config::OUTSIDE;

/// How long one answer may take: a sick cluster has many that do not come.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
/// The keys of topics that the rules look at.
const TOPIC_KEYS: [&str; 11] = [
    "cleanup.policy",
    "flowstone.durability",
    "flowstone.mirror.state",
    "local.retention.bytes",
    "local.retention.ms",
    "min.insync.replicas",
    "remote.storage.enable",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "unclean.leader.election.enable",
];

/// Where to look.
#[derive(Clone, Debug)]
pub struct Sources {
    /// Brokers to ask first. Without any, the node of the file is asked.
    pub bootstrap: Option<String>,
    /// How long a request may take.
    pub timeout: Duration,
    /// How connections are secured.
    pub security: Security,
    /// The node's configuration file.
    pub file: Option<PathBuf>,
    /// The host.
    pub root: Root,
}

/// Collects everything.
pub fn collect(sources: &Sources) -> Facts {
    let file =
        sources.file.as_deref().map(|path| read_file(path, &sources.root, &sources.security));
    let dirs: Vec<String> = match &file {
        Some(Ok(file)) => file.dirs.iter().map(|dir| dir.path.clone()).collect(),
        _ => Vec::new(),
    };
    let timeout = sources.timeout.min(ANSWER_TIME_MAX);
    let target = match (&sources.bootstrap, &file) {
        (Some(address), _) => Target::Broker(address.clone()),
        (None, Some(Ok(file))) => file.target.clone(),
        (None, Some(Err(_)) | None) => Target::Broker(BOOTSTRAP.to_owned()),
    };
    let (address, cluster, instead) = match target {
        Target::Broker(address) => {
            let cluster = Cluster::connect(&address, timeout, sources.security.clone());
            let cluster = cluster.and_then(|mut cluster| ask(&mut cluster));
            (address, cluster.map_err(|failure| reason(&failure)), None)
        }
        Target::Controller(address) => {
            let why = "a dedicated controller knows nothing of topics; give the address of a broker with -b";
            let node = file.as_ref().and_then(|file| file.as_ref().ok());
            let instead = controller(&address, node.and_then(|it| it.metrics_login.as_deref()));
            (address, Err(why.to_owned()), Some(instead))
        }
        Target::Nobody(why) => {
            (String::new(), Err(why.to_owned()), Some(Instead::NotAsked(why.to_owned())))
        }
    };
    let node = file.as_ref().and_then(|file| file.as_ref().ok());
    Facts {
        certificates: node.filter(|node| node.has_tls).map(read_certificates),
        address,
        cluster,
        instead,
        file,
        daemon_runs: host::daemon_runs(&sources.root),
        service: service(&sources.root),
        host: host::check(&sources.root, &dirs),
    }
}

/// A dedicated controller is ready without a quorum, too. Its metrics tell whether it has a leader.
fn controller(address: &str, login: Option<&str>) -> Instead {
    let ready = target::is_ready(address);
    let metrics = ready.is_ok().then(|| target::get(address, "/metrics", login).ok()).flatten();
    let state = metrics.and_then(|it| state_without_leader(&String::from_utf8_lossy(&it.body)));
    state.map_or(Instead::Controller(ready), Instead::NoLeader)
}

/// The state of a node in the quorum, unless it is the leader or follows one.
fn state_without_leader(metrics: &str) -> Option<String> {
    const SERIES: &str = "kafka_server_raftmetrics_current_state{current_state=\"";
    let (state, _) = metrics.lines().find_map(|line| line.strip_prefix(SERIES))?.split_once('"')?;
    (!["leader", "follower", "observer"].contains(&state)).then(|| state.to_owned())
}

fn read_certificates(node: &NodeFile) -> Result<Vec<Certificate>, String> {
    let address = node.metrics.as_ref().ok_or("flowstone.metrics.listener is off")?;
    let metrics = target::get(address, "/metrics", node.metrics_login.as_deref());
    let metrics = metrics.map_err(|error| format!("{address}/metrics: {error:#}"))?;
    if metrics.status == 401 {
        return Err(format!("{address}/metrics refuses flowstone.metrics.password of this file"));
    }
    Ok(certificates::parse(&String::from_utf8_lossy(&metrics.body), now_ms() / 1000))
}

/// One line; the advice of the other commands is left out.
fn reason(failure: &Failure) -> String {
    match failure {
        Failure::Unreachable { address, cause } => format!("{address} does not answer: {cause}"),
        other => other.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}

fn read_file(path: &Path, root: &Root, security: &Security) -> Result<NodeFile, FileProblem> {
    let name = path.display().to_string();
    let bytes = fs::read(path).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => FileProblem::Unreadable(format!("{name}: {error}")),
        _ => FileProblem::Wrong(vec![format!("{name}: {error}")]),
    })?;
    let file = File { name: &name, bytes: &bytes };
    let joined = secrets::joined_lines(file);
    if !joined.is_empty() {
        return Err(FileProblem::Joined(joined));
    }
    let loaded = Config::load_with(Some(file), &[], OUTSIDE);
    let loaded = loaded.map_err(|problems| {
        FileProblem::Wrong(problems.0.iter().map(ToString::to_string).collect())
    })?;
    let set = loaded.config.describe_broker().into_iter();
    let set = set.filter(|key| key.source == Source::StaticBroker);
    let dirs = examine(&loaded.config);
    let cluster_id = dirs.iter().find_map(|dir| Some(dir.meta.as_ref()?.cluster_id.clone()));
    let mut listeners = loaded.config.listeners.iter().chain(&loaded.config.controller_listeners);
    let has_tls = listeners.any(|it| loaded.config.protocol_of(&it.listener).has_tls());
    let dirs = dirs.into_iter().map(|dir| {
        let path = dir.path.display().to_string();
        let encrypted = host::is_dir_encrypted(root, &path);
        let device = fs::metadata(&dir.path).ok().map(|metadata| metadata.dev());
        LogDir { path, problem: dir.problem, encrypted, device }
    });
    Ok(NodeFile {
        node: loaded.config.settings.node_id,
        target: target::of_node(&loaded.config, |protocol| security.is_for(protocol)),
        cluster_id,
        metrics: target::metrics_address(&loaded.config),
        metrics_login: loaded.config.metrics_login(),
        has_tls: has_tls || loaded.config.settings.metrics_tls,
        set: set.map(|key| (key.name, key.value)).collect(),
        warnings: loaded.warnings,
        dirs: dirs.collect(),
    })
}

fn service(root: &Root) -> Option<Service> {
    if root.0 != Path::new("/") {
        return None; // systemctl speaks of this host only.
    }
    let keys = "--property=LoadState,ActiveState,UnitFileState,NRestarts";
    let shown =
        Command::new("systemctl").args(["show", "flowstone.service", keys]).output().ok()?;
    parse_service(&String::from_utf8_lossy(&shown.stdout))
}

fn parse_service(text: &str) -> Option<Service> {
    let value = |key: &str| {
        let lines = text.lines().filter_map(|line| line.split_once('='));
        lines.into_iter().find(|(name, _)| *name == key).map(|(_, value)| value.to_owned())
    };
    (value("LoadState")? == "loaded").then_some(Service {
        state: value("ActiveState")?,
        at_boot: value("UnitFileState")?,
        restarts: value("NRestarts")?.parse().ok()?,
    })
}

/// The brokers, their log directories, the quorum, the topics and their moves. Fails only if the brokers cannot be listed.
pub fn ask_availability(cluster: &mut Cluster) -> Result<ClusterFacts, Failure> {
    availability(cluster, commands::quorum::describe_settled)
}

/// Asks for the state of the quorum.
type Describe = fn(&mut Cluster) -> Result<Description, Failure>;

fn availability(cluster: &mut Cluster, describe: Describe) -> Result<ClusterFacts, Failure> {
    cluster.refresh(None)?;
    let id = cluster.id.clone();
    let mut facts = ClusterFacts { id, brokers: brokers(cluster)?, ..ClusterFacts::default() };
    let mut answers: BTreeMap<_, _> =
        facts.serving().into_iter().map(|id| (id, disks(cluster, id))).collect();
    // The broker that was asked first may have old metadata. Its address does not tell which broker that is.
    let is_current = |broker: &&Broker| {
        let answer = answers.get(&broker.id).and_then(|it| it.as_ref().ok());
        answer.is_some_and(|(_, symptoms)| symptoms.metadata_problem.is_empty())
    };
    let has_doubts = facts.brokers.iter().any(|it| it.serves() && !is_current(&it));
    let source = facts.brokers.iter().find(is_current).filter(|_| has_doubts);
    let mut source = source.map(|it| cluster.through(&it.address)).transpose()?;
    if let Some(source) = &mut source {
        source.refresh(None)?;
        facts.brokers = brokers(source)?;
    }
    let cluster = source.as_mut().unwrap_or(cluster);
    facts.nodes = ask_nodes(cluster, &facts.serving());
    let mut unanswered = Vec::new();
    let mut note = |what: &str, failure: &Failure| {
        unanswered.push(format!("{what}: {}", reason(failure)));
    };
    match quorum(cluster, describe, &facts.serving()) {
        Ok(quorum) => facts.quorum = Some(quorum),
        Err(failure) => {
            // Only a leader answers this. Without one, the broker waits for it.
            facts.quorum = failure.may_pass().then(|| Quorum { leader: -1, voters: Vec::new() });
            note("quorum", &failure);
        }
    }
    add_moves(cluster, &mut facts);
    for topic in cluster.topics().values() {
        facts.topics.push(Topic {
            name: topic.name.clone(),
            internal: topic.internal,
            partitions: topic.partitions.clone(),
            settings: BTreeMap::new(),
        });
    }
    if let Err(failure) = topic_settings(cluster, &mut facts.topics) {
        note("configs of topics", &failure);
    }
    for broker in facts.serving() {
        match answers.remove(&broker).unwrap_or_else(|| disks(cluster, broker)) {
            Ok((disks, symptoms)) => {
                facts.disks.extend(disks);
                facts.add_symptoms(broker, symptoms);
            }
            Err(failure) => note(&log_directories_of(broker), &failure),
        }
    }
    facts.unanswered = unanswered;
    Ok(facts)
}

/// The registered nodes, by id. During an upgrade only some brokers tell them, so `others` are asked until one does. Empty if
/// none does.
pub fn ask_nodes(cluster: &mut Cluster, others: &[i32]) -> BTreeMap<i32, Node> {
    let request = |_| Nodes::ask(DescribeClusterRequest::default());
    let first = cluster.call_any(request).ok().and_then(|it| Nodes::of(&it));
    // This is worth one timeout at most.
    let mut responses = others.iter().map_while(|id| cluster.call(*id, request).ok());
    let told = first.or_else(|| responses.find_map(|it| Nodes::of(&it)));
    told.into_iter().flat_map(|it| it.all).map(|node| (node.id, node)).collect()
}

/// Only the quorum, from a dedicated controller.
pub fn ask_quorum(controller: &mut Cluster) -> Result<ClusterFacts, Failure> {
    Ok(ClusterFacts {
        quorum: Some(quorum(controller, commands::quorum::describe_settled, &[])?),
        ..ClusterFacts::default()
    })
}

/// What [`ask_availability`] gives, and the brokers' configs, the ACLs and the groups.
pub fn ask(cluster: &mut Cluster) -> Result<ClusterFacts, Failure> {
    // The diagnosis allows a voter a long silence, so it need not wait for the next fetch of each.
    let mut facts = availability(cluster, commands::quorum::describe)?;
    let mut unanswered = std::mem::take(&mut facts.unanswered);
    let mut note = |what: &str, failure: &Failure| {
        unanswered.push(format!("{what}: {}", reason(failure)));
    };
    for broker in facts.brokers.iter_mut().filter(|broker| broker.serves()) {
        match ask_settings(cluster, broker.id) {
            Ok(settings) => broker.settings = settings,
            Err(failure) => note(&format!("configs of broker {}", broker.id), &failure),
        }
        if broker.setting("remote.log.storage.system.enable") == "true" {
            match crate::survey::tiered(cluster, broker.id) {
                Ok(status) => facts.tiered.extend(status.map(|it| (broker.id, it))),
                Err(failure) => note("tiered storage", &failure),
            }
        }
    }
    if facts.brokers.iter().any(|broker| !broker.setting("authorizer.class.name").is_empty()) {
        match grants(cluster) {
            Ok(grants) => facts.grants = Some(grants),
            Err(failure) => note("ACLs", &failure),
        }
    }
    facts.unanswered = unanswered;
    add_groups(cluster, &mut facts);
    Ok(facts)
}

/// All brokers, and whether each answers. The cluster's metadata must be fresh.
fn brokers(cluster: &mut Cluster) -> Result<Vec<Broker>, Failure> {
    let mut brokers: Vec<Broker> = cluster
        .brokers
        .values()
        .map(|broker| Broker {
            id: broker.id,
            address: broker.address.clone(),
            rack: broker.rack.clone(),
            fenced: false,
            reached: Ok(()),
            settings: BTreeMap::new(),
        })
        .collect();
    for broker in &mut brokers {
        broker.reached = cluster.node(broker.id).map(|_| ()).map_err(|failure| match failure {
            Failure::Unreachable { cause, .. } => cause,
            other => reason(&other),
        });
    }
    // Fenced brokers are in no metadata; brokers before Kafka 4.0 do not list them.
    if cluster.any()?.version::<DescribeClusterRequest>().is_ok_and(|version| version >= 2) {
        let all = cluster
            .call_any(|_| DescribeClusterRequest::default().with_include_fenced_brokers(true))?;
        check(|| "cluster".to_owned(), all.error_code, all.error_message.as_deref())?;
        brokers.extend(all.brokers.iter().filter(|broker| broker.is_fenced).map(|broker| Broker {
            id: broker.broker_id.0,
            address: format!("{}:{}", &*broker.host, broker.port),
            rack: broker.rack.as_ref().map(ToString::to_string),
            fenced: true,
            reached: Ok(()),
            settings: BTreeMap::new(),
        }));
    }
    Ok(brokers)
}

/// Voters among the `brokers` are asked for their roles.
fn quorum(cluster: &mut Cluster, describe: Describe, brokers: &[i32]) -> Result<Quorum, Failure> {
    let quorum = describe(cluster)?;
    Ok(quorum.facts(|id| brokers.contains(&id) && commands::quorum::is_only_broker(cluster, id)))
}

fn grants(cluster: &mut Cluster) -> Result<Vec<Grant>, Failure> {
    let all = acls::all(cluster)?.into_iter();
    let allowing = all.filter(|acl| acl.permission == AclPermission::Allow.number());
    Ok(allowing
        .map(|it| Grant { principal: it.principal, host: it.host, resource: it.name })
        .collect())
}

/// The configs of a running broker.
pub fn ask_settings(
    cluster: &mut Cluster,
    broker: i32,
) -> Result<BTreeMap<String, Setting>, Failure> {
    let all = configs::describe(cluster, ResourceKind::Broker, &broker.to_string(), None, false)?;
    let all = all.into_iter().map(|config| {
        let value = config.value.filter(|_| !config.is_sensitive).map(|value| value.to_string());
        (config.name.to_string(), Setting { value, source: config.config_source })
    });
    Ok(all.collect())
}

fn topic_settings(cluster: &mut Cluster, topics: &mut [Topic]) -> Result<(), Failure> {
    let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
    let mut all = configs::of_topics(cluster, &names, &TOPIC_KEYS)?;
    for topic in topics {
        topic.settings = all.remove(&topic.name).unwrap_or_default();
    }
    Ok(())
}

fn disks(cluster: &mut Cluster, broker: i32) -> Result<(Vec<Disk>, Symptoms), Failure> {
    // Without any topic: only the directories are needed.
    let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
    let response = cluster.call(broker, |_| Symptoms::ask(request))?;
    check(|| format!("broker {broker}"), response.error_code, None)?;
    Ok((Disk::all_of(broker, &response), Symptoms::of(&response).unwrap_or_default()))
}

/// Asks only if a replica is out of sync, and the active controller has just answered. The request would wait for a lost one.
fn add_moves(cluster: &mut Cluster, facts: &mut ClusterFacts) {
    let works = |quorum: &Quorum| {
        quorum.voters.iter().any(|it| it.id == quorum.leader && it.silent_ms <= SILENCE_MS_MAX)
    };
    let lags = |it: &Partition| it.isr.len() < it.replicas.len();
    if cluster.topics().values().flat_map(|topic| &topic.partitions).any(lags)
        && facts.quorum.as_ref().is_some_and(works)
        && let Ok(moves) = in_progress(cluster)
    {
        let added = moves.into_iter().map(|(place, change)| (place, change.added().collect()));
        facts.adding = added.collect();
        // A move may have ended since the topics were read. After a failure, the earlier topics stay.
        let _ = cluster.refresh(None);
    }
}

/// Also notes the groups and the lags that are missing.
fn add_groups(cluster: &mut Cluster, facts: &mut ClusterFacts) {
    let silent = facts.brokers.iter().filter(|broker| broker.reached.is_err());
    let silent: Vec<i32> = silent.map(|broker| broker.id).collect();
    let missing: Vec<String> = match (Question { silent: &silent, ..Question::ALL }).ask(cluster) {
        Ok(answer) => {
            let missing = answer.gaps().map(ToString::to_string).chain(answer.doubts()).collect();
            facts.groups = answer.groups;
            missing
        }
        Err(failure) => vec![reason(&failure)],
    };
    facts.unanswered.extend(missing.iter().map(|why| format!("{GROUPS_CHECK}: {why}")));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_says_how_a_service_stands() {
        let text = "LoadState=loaded\nActiveState=failed\nUnitFileState=enabled\nNRestarts=7\n";
        let state = "failed".to_owned();
        let at_boot = "enabled".to_owned();
        assert_eq!(parse_service(text), Some(Service { state, at_boot, restarts: 7 }));
        assert_eq!(parse_service(&text.replace("loaded", "not-found")), None);
        assert_eq!(parse_service(""), None);
    }
}
