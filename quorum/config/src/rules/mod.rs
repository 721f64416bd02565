//! Rules between several keys: those that Kafka checks at start, and the limits of a single node.

mod network;
#[cfg(test)]
mod tests;
mod warnings;

pub(crate) use warnings::{warn_of_own_links, warnings};

use crate::config::Roles;
use crate::keys::{OPA_AUTHORIZER, STANDARD_AUTHORIZER, Settings};
use crate::layers::Layers;
use crate::listeners::{self, Endpoint, METRICS_LISTENER, SecurityProtocol};
use crate::log_filter::LogFilter;
use crate::value::Value;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_types::{CLUSTER_METADATA, is_internal_topic, valid_topic_name};
use network::{Network, advertise_wildcards, connections, network};

/// The parts of the configuration that need several keys.
pub(crate) struct Parts {
    pub roles: Roles,
    pub listeners: Vec<Endpoint>,
    pub controller_listeners: Vec<Endpoint>,
    pub advertised: Vec<Endpoint>,
    pub inter_broker_listener: String,
    pub protocols: Vec<(String, SecurityProtocol)>,
    pub connections_per_ip: Vec<(String, i32)>,
    pub static_voters: Vec<(i32, String, u16)>,
    pub bootstrap_servers: Vec<(String, u16)>,
    pub metrics_address: Option<(String, u16)>,
}

/// Errors, each with its key.
pub(crate) type Found = Vec<(&'static str, String)>;

/// Checks rules between keys: those of `KafkaConfig.validateValues`, then our own limits.
pub(crate) fn check(settings: &Settings, layers: &Layers, is_dev: bool) -> Result<Parts, Found> {
    let mut found = Found::new();
    let roles = Roles {
        broker: settings.process_roles.0.iter().any(|role| role == "broker"),
        controller: settings.process_roles.0.iter().any(|role| role == "controller"),
    };
    let (static_voters, bootstrap_servers) = quorum(settings, roles, &mut found);
    let Network {
        listeners,
        controller_listeners,
        mut advertised,
        inter_broker_listener,
        protocols,
    } = network(settings, roles, layers, &mut found);
    advertise_wildcards(settings, &controller_listeners, &static_voters, &mut advertised);
    let connections_per_ip = connections(settings, layers, &mut found);
    logs(settings, layers, &mut found);
    if settings.remote_storage_enable {
        crate::tiered::check_defaults(layers, &mut found);
    }
    replication(layers, &mut found);
    access(settings, &protocols, &mut found);
    audit_topic(settings, &mut found);
    coordinator_memory(settings, &mut found);
    keys_of_clients(layers, &protocols, &mut found);
    log_filter(layers, &mut found);
    if settings.metrics_tls && protocols.iter().any(|(name, _)| name == METRICS_LISTENER) {
        let text = format!(
            "flowstone.metrics.tls uses the name {METRICS_LISTENER}: give that listener another one"
        );
        found.push(("flowstone.metrics.tls", text));
    }
    if layers.fixed.get("flowstone.drained").and_then(|it| bool::parse(it)) == Some(true) {
        let text = "flowstone.drained cannot be set in this file, which the controller does not read: use flowstone cluster drain";
        found.push(("flowstone.drained", text.to_owned()));
    }
    if settings.data_buffered && !is_dev {
        let text =
            "flowstone.data.buffered is for flowstoned dev: a server uses direct I/O where it can";
        found.push(("flowstone.data.buffered", text.to_owned()));
    }
    let metrics_address = match settings.metrics_listener.as_str() {
        "" => None,
        address => match listeners::parse_address(address) {
            Ok(address) => Some(address),
            Err(text) => {
                found.push(("flowstone.metrics.listener", text));
                None
            }
        },
    };
    if !found.is_empty() {
        return Err(found);
    }
    Ok(Parts {
        roles,
        listeners,
        controller_listeners,
        advertised,
        inter_broker_listener,
        protocols,
        connections_per_ip,
        static_voters,
        bootstrap_servers,
        metrics_address,
    })
}

/// Checks that the coordinators leave memory for requests and responses.
fn coordinator_memory(settings: &Settings, found: &mut Found) {
    const PERCENT_MAX: f64 = 60.0;
    let sum = settings.memory_groups_percent + settings.memory_transactions_percent;
    if sum > PERCENT_MAX {
        let text = format!(
            "flowstone.memory.groups.percent and flowstone.memory.transactions.percent add up to {sum}, but may be at most {PERCENT_MAX}: lower one, and raise flowstone.memory.bytes instead"
        );
        found.push(("flowstone.memory.transactions.percent", text));
    }
}

/// Checks the keys of the authorizer.
fn access(settings: &Settings, protocols: &[(String, SecurityProtocol)], found: &mut Found) {
    let class = settings.authorizer_class_name.as_str();
    if settings.has_authorizer() && class != STANDARD_AUTHORIZER && !settings.has_policy() {
        let text = format!(
            "authorizer.class.name is {class}: Java classes cannot be loaded. {STANDARD_AUTHORIZER} is built in, and so is {OPA_AUTHORIZER}"
        );
        found.push(("authorizer.class.name", text));
    }
    if settings.has_policy() && settings.opa_url.is_some() == settings.opa_policy_path.is_some() {
        let text = format!(
            "{OPA_AUTHORIZER} needs one of opa.authorizer.url and flowstone.opa.policy.path"
        );
        found.push(("authorizer.class.name", text));
    }
    let key = "flowstone.opa.policy.path";
    if !settings.has_policy() && settings.opa_policy_path.as_ref().is_some_and(|it| !it.is_empty())
    {
        let text = format!(
            "{key} is set, but no request would be checked against that policy: set authorizer.class.name={OPA_AUTHORIZER}, or remove the key"
        );
        found.push((key, text));
    }
    for (kind, claim) in settings.claim_principals() {
        let key = "flowstone.claims.principals";
        if kind.is_empty() || claim.is_empty() {
            found.push((
                key,
                format!("{key}: write each entry as TYPE:CLAIM, such as Group:groups"),
            ));
        } else if kind == "User" {
            found.push((
                key,
                format!(
                    "{key}: the type User is for authenticated users; choose another, such as Group"
                ),
            ));
        }
    }
    // Without an authorizer, nothing reads them.
    for user in settings.super_users().into_iter().filter(|_| settings.has_authorizer()) {
        if !user.contains(':') {
            let text = format!(
                "super.users: {user:?} is no principal; write it as User:name, and separate principals with ;"
            );
            found.push(("super.users", text));
        }
    }
    for name in settings.early_start_listeners.iter().flat_map(|names| &names.0) {
        if !protocols.iter().any(|(known, _)| *known == name.trim().to_uppercase()) {
            let text =
                format!("early.start.listeners has {name}, which is not one of the listeners");
            found.push(("early.start.listeners", text));
        }
    }
}

/// A server's file may have these keys for tools. They must not suggest a protection that no listener has.
fn keys_of_clients(layers: &Layers, protocols: &[(String, SecurityProtocol)], found: &mut Found) {
    let protocol = layers.effective("security.protocol").filter(|name| !name.is_empty());
    let protocol = protocol.map(|name| SecurityProtocol::named(&name.to_uppercase()));
    let sasl = layers.effective("sasl.mechanism").filter(|name| !name.is_empty());
    let sasl = sasl.map(|_| Some(SecurityProtocol::SaslPlaintext));
    for (key, wanted) in [("security.protocol", protocol), ("sasl.mechanism", sasl)] {
        let is_there = |wanted: SecurityProtocol| {
            protocols.iter().any(|(_, it)| {
                (it.has_tls() || !wanted.has_tls()) && (it.has_sasl() || !wanted.has_sasl())
            })
        };
        if wanted.is_some_and(|wanted| !wanted.is_some_and(is_there)) {
            let text = format!(
                "{key} is for clients, and no listener of this node has that protection; a listener gets its protocol from \
                 listener.security.protocol.map"
            );
            found.push((key, text));
        }
    }
}

/// Other loggers mean either debug or trace by `verbose`. Other unknown levels only cause a warning.
fn log_filter(layers: &Layers, found: &mut Found) {
    let key = "flowstone.log.filter";
    let (_, wrong) = LogFilter::read(layers.effective(key).unwrap_or_default());
    let mut levels = wrong.iter().filter_map(|part| part.rsplit('=').next());
    if levels.any(|level| level.trim().eq_ignore_ascii_case("verbose")) {
        found.push((
            key,
            format!("{key}: verbose is not a level; use off, error, warn, info, debug or trace"),
        ));
    }
}

fn audit_topic(settings: &Settings, found: &mut Found) {
    let key = "flowstone.audit.topic";
    let Some(topic) = &settings.audit_topic else { return };
    if settings.audit_dir.is_empty() {
        found.push((
            key,
            format!("{key} gets a copy of the files of the audit log: set flowstone.audit.dir"),
        ));
    }
    if !valid_topic_name(topic) || is_internal_topic(topic) || topic == CLUSTER_METADATA {
        found.push((key, format!("{key}: {topic:?} is no name for a topic of your own")));
    }
}

/// The voters in `controller.quorum.voters`: id, host and port.
type Voters = Vec<(i32, String, u16)>;
/// `controller.quorum.bootstrap.servers`: host and port.
type Servers = Vec<(String, u16)>;

fn quorum(settings: &Settings, roles: Roles, found: &mut Found) -> (Voters, Servers) {
    let id = settings.node_id;
    if settings.broker_id != -1 && settings.broker_id != id {
        let text = format!("broker.id ({}) must be the same as node.id ({id})", settings.broker_id);
        found.push(("broker.id", text));
    }
    if !roles.broker && !roles.controller {
        let text = "process.roles must name broker, controller, or both";
        found.push(("process.roles", text.to_owned()));
    }
    let voters = &settings.controller_quorum_voters.0;
    let servers = &settings.controller_quorum_bootstrap_servers.0;
    if voters.is_empty() && servers.is_empty() {
        let text = "set controller.quorum.bootstrap.servers to where the controllers are \
                    (host:port), or controller.quorum.voters (id@host:port)";
        found.push(("controller.quorum.bootstrap.servers", text.to_owned()));
    }
    let mut addresses = Vec::new();
    for server in servers {
        match listeners::parse_address(server) {
            Ok(address) => addresses.push(address),
            Err(text) => found.push(("controller.quorum.bootstrap.servers", text)),
        }
    }
    let mut parsed = Vec::new();
    for voter in voters {
        let split = voter.split_once('@').and_then(|(id, address)| {
            let (host, port) = listeners::parse_address(address).ok()?;
            Some((i32::parse(id).filter(|id| *id >= 0)?, host, port))
        });
        if let Some(voter) = split {
            parsed.push(voter);
        } else {
            let text = format!("{voter:?} is no voter: expected id@host:port");
            found.push(("controller.quorum.voters", text));
        }
    }
    if parsed.len() == voters.len() && !parsed.is_empty() {
        let is_voter = parsed.iter().any(|(voter, ..)| *voter == id);
        if roles.controller && !is_voter {
            let text = format!("node {id} has the role controller, so it must be among the voters");
            found.push(("controller.quorum.voters", text));
        }
        if !roles.controller && is_voter {
            let text = format!("node {id} lacks the role controller, so it cannot be a voter");
            found.push(("controller.quorum.voters", text));
        }
    }
    if settings.quorum_auto_join && !roles.controller {
        let text = "only a controller can join the quorum by itself";
        found.push(("controller.quorum.auto.join.enable", text.to_owned()));
    }
    (parsed, addresses)
}

fn logs(settings: &Settings, layers: &Layers, found: &mut Found) {
    let dirs = settings.log_dirs.as_ref().filter(|dirs| !dirs.0.is_empty());
    let (key, dirs) = match dirs {
        Some(dirs) => ("log.dirs", dirs),
        None => ("log.dir", &settings.log_dir),
    };
    if dirs.0.is_empty() || dirs.0.iter().any(String::is_empty) {
        found.push((key, format!("{key} must name a directory")));
    }
    // Everything in a log directory is taken for a partition.
    let audit = settings.audit_dir.trim_end_matches('/');
    let has_audit = |dir: &&String| {
        let behind = audit.strip_prefix(dir.trim_end_matches('/'));
        behind.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    if let Some(dir) = dirs.0.iter().find(has_audit).filter(|_| !audit.is_empty()) {
        let text = format!("{audit} is in the log directory {dir}: choose one outside of log.dirs");
        found.push(("flowstone.audit.dir", text));
    }
    // Only the first one that is set counts. Each negative time means for ever.
    let times = ["log.retention.ms", "log.retention.minutes", "log.retention.hours"].into_iter();
    let mut times = times.filter_map(|key| Some((key, i64::parse(layers.effective(key)?.trim())?)));
    if let Some((key, 0)) = times.next() {
        found.push((key, format!("{key} must be -1 (for ever), or at least 1")));
    }
    let min = settings.group_session_timeout_ms_min;
    let max = settings.group_session_timeout_ms_max;
    if min > max {
        let text = format!(
            "group.min.session.timeout.ms ({min}) is above group.max.session.timeout.ms ({max}): no \
             member could join"
        );
        found.push(("group.min.session.timeout.ms", text));
    }
}

fn replication(layers: &Layers, found: &mut Found) {
    let number = |name| layers.effective(name).and_then(i64::parse).unwrap_or_default();
    let wait = number("replica.fetch.wait.max.ms");
    for above in ["replica.socket.timeout.ms", "replica.lag.time.max.ms"] {
        if wait > number(above) {
            let text = format!("replica.fetch.wait.max.ms ({wait}) must not be above {above}");
            found.push(("replica.fetch.wait.max.ms", text));
        }
    }
    let queued = number("queued.max.request.bytes");
    if queued > 0 && queued < number("socket.request.max.bytes") {
        let text =
            "queued.max.request.bytes must be -1 (no limit), or at least socket.request.max.bytes";
        found.push(("queued.max.request.bytes", text.to_owned()));
    }
}
