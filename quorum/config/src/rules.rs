//! Rules between several keys: those that Kafka checks at start, and the limits of a single node.

use crate::config::{Config, Roles};
use crate::keys::{
    LISTENER_PREFIX, OPA_AUTHORIZER, RACK_AWARE_SELECTOR, STANDARD_AUTHORIZER, Settings,
};
use crate::layers::Layers;
use crate::listeners::{
    self, Endpoint, METRICS_LISTENER, SecurityProtocol, check_distinct, parse_all,
};
use crate::log_filter::LogFilter;
use crate::sasl;
use crate::value::Value;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_types::{CLUSTER_METADATA, is_internal_topic, valid_topic_name};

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
    replication(layers, &mut found);
    access(settings, &protocols, &mut found);
    audit_topic(settings, &mut found);
    keys_of_clients(layers, &protocols, &mut found);
    log_filter(layers, &mut found);
    if settings.metrics_tls && protocols.iter().any(|(name, _)| name == METRICS_LISTENER) {
        let text = format!(
            "flowstone.metrics.tls uses the name {METRICS_LISTENER}: give that listener another one"
        );
        found.push(("flowstone.metrics.tls", text));
    }
    if settings.data_buffered && !is_dev {
        let text = "flowstone.data.buffered is for flowstoned dev: a server needs direct I/O";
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

/// Warnings about settings that are valid but may be a mistake. One line each.
pub(crate) fn warnings(layers: &Layers) -> Vec<String> {
    let number = |name| layers.effective(name).and_then(i64::parse).unwrap_or_default();
    let (beat, session) =
        (number("broker.heartbeat.interval.ms"), number("broker.session.timeout.ms"));
    let mut warnings = Vec::new();
    if beat * 2 > session {
        warnings.push(format!(
            "broker.heartbeat.interval.ms ({beat}) should be at most half of \
             broker.session.timeout.ms ({session})"
        ));
    }
    let names = ["listeners", "controller.listener.names", "inter.broker.listener.name"]
        .map(|key| layers.effective(key));
    let names = names.into_iter().flatten().collect::<Vec<_>>().join(",").to_lowercase();
    for key in layers.fixed.keys().filter_map(|key| key.strip_prefix(LISTENER_PREFIX)) {
        let listener = key.split('.').next().unwrap_or(key);
        let is_it = |name: &str| name.split("://").next().map(str::trim) == Some(listener);
        let is_of_metrics = listener.eq_ignore_ascii_case(METRICS_LISTENER)
            && layers.effective("flowstone.metrics.tls").and_then(bool::parse) == Some(true);
        if !names.split(',').any(is_it) && !is_of_metrics {
            warnings.push(format!(
                "{LISTENER_PREFIX}{key} has no effect: no listener of this node has the name {listener}"
            ));
        }
    }
    if let Some(class) = layers.effective("replica.selector.class")
        && !matches!(class, "" | RACK_AWARE_SELECTOR)
    {
        warnings.push(format!(
            "replica.selector.class is {class}: Java classes cannot be loaded, so clients read from leaders"
        ));
    }
    warn_of_access(layers, &mut warnings);
    warn_of_consumer_groups(layers, &mut warnings);
    let filter = "flowstone.log.filter";
    let (_, wrong) = LogFilter::read(layers.effective(filter).unwrap_or_default());
    warnings.extend(wrong.iter().map(|part| {
        format!(
            "{filter}: {part:?} has no effect, because it is neither a level (off, error, warn, info, debug, trace) \
             nor MODULE=LEVEL"
        )
    }));
    // A cluster with one node cannot have several replicas. A node with both roles that names no other controller is
    // probably one.
    let several = |name| layers.effective(name).is_some_and(|list: &str| list.contains(','));
    let is_one = !several("controller.quorum.voters")
        && !several("controller.quorum.bootstrap.servers")
        && several("process.roles");
    for (key, what) in [
        ("offsets.topic.replication.factor", "no consumer group will work"),
        ("default.replication.factor", "topics cannot be created without saying how many replicas"),
    ] {
        if is_one && number(key) > 1 {
            warnings.push(format!(
                "{key} is {}: if this node is the only one, {what}; set it to 1 then",
                number(key)
            ));
        }
    }
    warnings
}

fn warn_of_consumer_groups(layers: &Layers, warnings: &mut Vec<String>) {
    let number = |name| layers.effective(name).and_then(i64::parse).unwrap_or_default();
    let (beat, session) = (
        number("group.consumer.heartbeat.interval.ms"),
        number("group.consumer.session.timeout.ms"),
    );
    if beat >= session {
        warnings.push(format!(
            "group.consumer.heartbeat.interval.ms ({beat}) should be below \
             group.consumer.session.timeout.ms ({session}): members of consumer groups will time out"
        ));
    }
    for name in layers.effective("group.consumer.assignors").unwrap_or_default().split(',') {
        let name = name.trim();
        let class = name.strip_prefix("org.apache.kafka.coordinator.group.assignor.");
        if !matches!(name, "" | "uniform" | "range")
            && !matches!(class, Some("UniformAssignor" | "RangeAssignor"))
        {
            warnings.push(format!(
                "group.consumer.assignors has {name}: Java classes cannot be loaded, so only uniform and range work"
            ));
        }
    }
}

fn warn_of_access(layers: &Layers, warnings: &mut Vec<String>) {
    let authorizer = "authorizer.class.name";
    let has_authorizer = layers.effective(authorizer).is_some_and(|class| !class.is_empty());
    for key in [
        "super.users",
        "allow.everyone.if.no.acl.found",
        "early.start.listeners",
        "flowstone.claims.principals",
    ] {
        if layers.fixed.contains_key(key) && !has_authorizer {
            warnings.push(format!(
                "{key} has no effect, because {authorizer} is not set: every client may do everything"
            ));
        }
    }
    for key in ["opa.authorizer.url", "flowstone.opa.policy.path"] {
        if layers.fixed.contains_key(key) && layers.effective(authorizer) != Some(OPA_AUTHORIZER) {
            warnings
                .push(format!("{key} has no effect, because {authorizer} is not {OPA_AUTHORIZER}"));
        }
    }
    let users = layers.effective("super.users").unwrap_or_default();
    if users.contains(",User:") || users.contains(", User:") {
        warnings.push(
            "super.users: principals are separated by semicolons; a comma belongs to a name"
                .to_owned(),
        );
    }
}

/// The principal of requests that come in without a login or a certificate.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Warns if other nodes will refuse the requests of this one.
pub(crate) fn warn_of_own_links(config: &Config) -> Option<String> {
    if !config.settings.has_authorizer()
        || config.settings.has_policy()
        || config.may_be_alone()
        || config.settings.super_users().contains(&ANONYMOUS)
    {
        return None;
    }
    let own = config.roles.broker.then(|| config.inter_broker_listener.clone());
    let mut names = core::iter::once(config.controller_listener_name()).chain(own);
    let asks_nobody = |name: &String| match config.protocol_of(name) {
        SecurityProtocol::Plaintext => Some("PLAINTEXT"),
        SecurityProtocol::Ssl => {
            let asks = config.listener_text(name, "ssl.client.auth").unwrap_or("none");
            asks.eq_ignore_ascii_case("none").then_some("SSL with ssl.client.auth=none")
        }
        SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => None,
    };
    let (name, how) = names.find_map(|name| asks_nobody(&name).map(|how| (name, how)))?;
    Some(format!(
        "nodes use the listener {name}, which is {how}, so their requests come from {ANONYMOUS}: other nodes \
         refuse them, because super.users does not have that principal. Give {name} SASL, or SSL with \
         ssl.client.auth=required"
    ))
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
                format!("{key}: the type User is for logins; choose another, such as Group"),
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

struct Network {
    listeners: Vec<Endpoint>,
    controller_listeners: Vec<Endpoint>,
    advertised: Vec<Endpoint>,
    inter_broker_listener: String,
    protocols: Vec<(String, SecurityProtocol)>,
}

fn network(settings: &Settings, roles: Roles, layers: &Layers, found: &mut Found) -> Network {
    let upper = |name: &String| name.trim().to_uppercase();
    let controller_names: Vec<String> =
        settings.controller_listener_names.0.iter().map(upper).collect();
    let mut problems = Vec::new();
    let all = parse_all(&settings.listeners.0, &mut problems);
    check_distinct(&all, true, &mut problems);
    found.extend(problems.drain(..).map(|text| ("listeners", text)));

    let is_controllers = |endpoint: &Endpoint| controller_names.contains(&endpoint.listener);
    let (controllers, clients): (Vec<_>, Vec<_>) = all.iter().cloned().partition(is_controllers);
    if controller_names.is_empty() {
        let text = "controller.listener.names must name at least one listener";
        found.push(("controller.listener.names", text.to_owned()));
    } else if roles.controller && controllers.is_empty() && !all.is_empty() {
        let text = format!(
            "a controller must listen where controller.listener.names says: \
             add {}://:9093 to listeners",
            controller_names[0]
        );
        found.push(("listeners", text));
    }
    if !roles.controller && !controllers.is_empty() {
        let text = "a broker without the role controller cannot have a controller's listener";
        found.push(("listeners", text.to_owned()));
    }
    if !roles.broker && !clients.is_empty() {
        let text = "a controller without the role broker can have controllers' listeners only";
        found.push(("listeners", text.to_owned()));
    }

    let advertised = advertised(settings, roles, &all, &clients, found);

    let by_name = settings.inter_broker_listener_name.as_ref().map(upper);
    let protocol_was_set = layers.fixed.contains_key("security.inter.broker.protocol");
    if by_name.is_some() && protocol_was_set {
        let text = "set only one of inter.broker.listener.name and security.inter.broker.protocol";
        found.push(("inter.broker.listener.name", text.to_owned()));
    }
    let inter_broker = by_name.unwrap_or_else(|| settings.security_inter_broker_protocol.clone());
    let of_brokers = (!roles.broker && settings.audit_topic.is_some()).then_some(&inter_broker);
    let protocols = protocols(settings, &all, &controller_names, of_brokers, layers, found);
    if roles.broker && !advertised.is_empty() {
        if controller_names.contains(&inter_broker) {
            let text = format!("{inter_broker} is a controllers' listener, not for brokers");
            found.push(("inter.broker.listener.name", text));
        } else if !advertised.iter().any(|endpoint| endpoint.listener == inter_broker) {
            let text = format!(
                "brokers use the listener {inter_broker} among themselves, so it must be advertised; \
                 set inter.broker.listener.name to one that is"
            );
            found.push(("inter.broker.listener.name", text));
        }
    }
    sasl::check(layers, &all, &protocols, roles.broker.then_some(&*inter_broker), found);
    Network {
        listeners: clients,
        controller_listeners: controllers,
        advertised,
        inter_broker_listener: inter_broker,
        protocols,
    }
}

/// The security protocol of each listener. `of_brokers` is the one to which a controller connects, if it does.
fn protocols(
    settings: &Settings,
    all: &[Endpoint],
    controller_names: &[String],
    of_brokers: Option<&String>,
    layers: &Layers,
    found: &mut Found,
) -> Vec<(String, SecurityProtocol)> {
    let key = "listener.security.protocol.map";
    let map = match listeners::parse_protocols(&settings.listener_security_protocol_map) {
        Ok(map) => map,
        Err(text) => {
            found.push((key, text));
            return Vec::new();
        }
    };
    // If the map is not set and no other listener is secured, controller listeners may be missing in it. They
    // are then PLAINTEXT.
    let secured = |name: &str| matches!(name, "SSL" | "SASL_PLAINTEXT" | "SASL_SSL");
    let names = || all.iter().map(|e| &e.listener).chain(controller_names);
    let lenient = !layers.fixed.contains_key(key) && !names().any(|name| secured(name));
    let mut asked: Vec<(String, SecurityProtocol)> = Vec::new();
    for name in names().chain(of_brokers) {
        if asked.iter().any(|(known, _)| known == name) {
            continue;
        }
        let protocol = map.iter().find(|(known, _)| known == name).map(|(_, protocol)| *protocol);
        asked.push((name.clone(), protocol.unwrap_or(SecurityProtocol::Plaintext)));
        match protocol {
            Some(_) => {}
            None if lenient && controller_names.contains(name) => {}
            None => {
                let text =
                    format!("listener {name} has no protocol: add {name}:PLAINTEXT to {key}");
                found.push((key, text));
            }
        }
    }
    asked
}

fn advertised(
    settings: &Settings,
    roles: Roles,
    all: &[Endpoint],
    clients: &[Endpoint],
    found: &mut Found,
) -> Vec<Endpoint> {
    let key = "advertised.listeners";
    let mut problems = Vec::new();
    let (mut advertised, of_controllers) = match &settings.advertised_listeners {
        Some(list) if !list.0.is_empty() => {
            let mut advertised = parse_all(&list.0, &mut problems);
            // One template may serve all roles. As in Kafka, the listeners of a role that this node lacks are ignored.
            advertised.retain(|endpoint| {
                let mut names = settings.controller_listener_names.0.iter();
                let of_controllers = names.any(|it| it.trim().to_uppercase() == endpoint.listener);
                if of_controllers { roles.controller } else { roles.broker }
            });
            // KIP-291: advertised ports may be equal, because they may belong to a load balancer.
            check_distinct(&advertised, false, &mut problems);
            for endpoint in &advertised {
                if !all.iter().any(|known| known.listener == endpoint.listener) {
                    let name = &endpoint.listener;
                    problems.push(format!("{name} is advertised, but is not one of the listeners"));
                }
            }
            let of_clients = |endpoint: &Endpoint| {
                clients.iter().any(|known| known.listener == endpoint.listener)
            };
            advertised.into_iter().partition(of_clients)
        }
        Some(_) | None => (clients.to_vec(), Vec::new()),
    };
    let is_of_all = |endpoint: &Endpoint| endpoint.host.as_deref() == Some("0.0.0.0");
    if advertised.iter().any(is_of_all) {
        let text = "nobody can connect to 0.0.0.0: set advertised.listeners to a name or address \
                    that clients can reach";
        problems.push(text.to_owned());
    }
    if roles.broker && advertised.is_empty() && problems.is_empty() && !all.is_empty() {
        problems.push("a broker must advertise at least one listener to clients".to_owned());
    }
    if problems.is_empty() {
        advertised.extend(of_controllers.into_iter().filter(|endpoint| !is_of_all(endpoint)));
    }
    found.extend(problems.into_iter().map(|text| (key, text)));
    advertised
}

/// Adds an address for each controller listener that binds all interfaces and is not in `advertised.listeners`. As in Kafka, the
/// first listener has this node's address in `controller.quorum.voters`. Otherwise it is the name of the host.
fn advertise_wildcards(
    settings: &Settings,
    controller_listeners: &[Endpoint],
    voters: &[(i32, String, u16)],
    advertised: &mut Vec<Endpoint>,
) {
    let is_wildcard =
        |host: &str| host.parse().is_ok_and(|ip: core::net::IpAddr| ip.is_unspecified());
    let first = settings.controller_listener_names.0.first();
    let as_voter =
        voters.iter().find(|(id, host, _)| *id == settings.node_id && !is_wildcard(host));
    for own in controller_listeners {
        let is_advertised = advertised.iter().any(|told| told.listener == own.listener);
        if is_advertised || !own.host.as_deref().is_none_or(is_wildcard) {
            continue;
        }
        let is_first = first.is_some_and(|first| first.trim().eq_ignore_ascii_case(&own.listener));
        let (host, port) = match as_voter.filter(|_| is_first) {
            Some((_, host, port)) => (Some(host.clone()), *port),
            None => (None, own.port),
        };
        advertised.push(Endpoint { listener: own.listener.clone(), host, port });
    }
}

fn connections(settings: &Settings, layers: &Layers, found: &mut Found) -> Vec<(String, i32)> {
    let all = "max.connections";
    let in_file = layers.fixed.get(all).and_then(|text| i32::parse(text.trim()));
    if settings.connections_max == 0 && in_file != Some(0) {
        let text = format!("{all} must be at least 1: nobody could connect to change it back");
        found.push((all, text));
    }
    let key = "max.connections.per.ip.overrides";
    let text = &settings.connections_per_ip_overrides;
    let mut overrides = Vec::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        // Split at the last colon, because the host may be an IPv6 address.
        let parsed = pair.rsplit_once(':').and_then(|(host, count)| {
            let count = i32::parse(count.trim()).filter(|count| *count >= 0)?;
            (!host.trim().is_empty()).then(|| (host.trim().to_owned(), count))
        });
        match parsed {
            Some(pair) => overrides.push(pair),
            None => found.push((key, format!("{pair:?} is no host:number"))),
        }
    }
    if settings.connections_per_ip_max == 0 && overrides.is_empty() {
        let text = "max.connections.per.ip can be 0 only if max.connections.per.ip.overrides lets \
                    someone in";
        found.push(("max.connections.per.ip", text.to_owned()));
    }
    overrides
}

fn logs(settings: &Settings, layers: &Layers, found: &mut Found) {
    let dirs = settings.log_dirs.as_ref().filter(|dirs| !dirs.0.is_empty());
    let (key, dirs) = match dirs {
        Some(dirs) => ("log.dirs", dirs),
        None => ("log.dir", &settings.log_dir),
    };
    if dirs.0.is_empty() || dirs.0.iter().any(String::is_empty) {
        found.push((key, format!("{key} must name a folder")));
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
    let (min, max) = (settings.group_session_timeout_ms_min, settings.group_session_timeout_ms_max);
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

#[cfg(test)]
mod tests {
    use crate::config::{Config, File, Loaded};
    use crate::problem::Problems;

    const SAMPLE: &str = "\
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/var/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
";

    /// Kafka: "the sample config/server.properties is the drop-in target".
    #[test]
    fn kafkas_own_sample_runs() {
        let Loaded { config, warnings } = load(&[]).unwrap();
        assert_eq!(config.listeners.len(), 1);
        assert_eq!(config.controller_listeners[0].port, 9093);
        assert_eq!(config.advertised[0].to_string(), "PLAINTEXT://localhost:9092");
        assert_eq!(config.advertised[1].to_string(), "CONTROLLER://localhost:9093");
        assert_eq!(config.inter_broker_listener, "PLAINTEXT");
        assert_eq!(config.data_dirs, ["/var/kraft-combined-logs"]);
        assert_eq!(config.metadata_dir, config.data_dirs[0]);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("num.io.threads"), "{warnings:?}");
    }

    /// `KafkaConfig.effectiveAdvertisedControllerListeners`.
    #[test]
    fn a_controller_on_all_interfaces_advertises_its_address_as_a_voter() {
        let advertised = |listener: &str, voters: &str| {
            let listeners = format!("listeners=PLAINTEXT://:9092,CONTROLLER://{listener}");
            let voters = format!("controller.quorum.voters={voters}");
            let set = [&*listeners, &*voters, "advertised.listeners=PLAINTEXT://b1:9092"];
            let config = load(&set).unwrap().config;
            let told = config.advertised.iter().find(|told| told.listener == "CONTROLLER");
            let told = told.unwrap_or(&config.controller_listeners[0]);
            (told.host.clone().unwrap_or_default(), told.port)
        };
        for wildcard in ["0.0.0.0:9093", ":9093", "[::]:9093"] {
            assert_eq!(advertised(wildcard, "2@c2:1,1@c1:19093"), ("c1".to_owned(), 19093));
            assert_eq!(advertised(wildcard, ""), (String::new(), 9093), "the name of the host");
        }
        assert_eq!(advertised("h:9093", "1@c1:19093"), ("h".to_owned(), 9093));
    }

    /// Cruise Control deletes the throttles after a reassignment, and waits until they have no value.
    #[test]
    fn replication_throttles_are_described_only_while_they_are_set() {
        for key in ["leader.replication.throttled.rate", "follower.replication.throttled.rate"] {
            let is_listed =
                |config: &Config| config.describe_broker().iter().any(|it| it.name == key);
            let config = load(&[]).unwrap().config;
            assert!(!is_listed(&config));
            let set = crate::Overrides::from([(key.to_owned(), "7".to_owned())]);
            assert!(is_listed(&config.with_dynamic(None, Some(&set)).0));
            assert!(is_listed(&config.with_dynamic(Some(&set), None).0));
        }
    }

    #[test]
    fn kafkas_refusals_are_ours() {
        for (set, want) in [
            ("broker.id=2", "must be the same as node.id"),
            ("process.roles=", "process.roles"),
            ("controller.quorum.bootstrap.servers=", "set controller.quorum.bootstrap.servers"),
            ("controller.quorum.bootstrap.servers=localhost", "expected host:port"),
            ("controller.quorum.voters=localhost:9093", "expected id@host:port"),
            ("controller.quorum.voters=2@localhost:9093", "must be among the voters"),
            ("process.roles=broker controller.quorum.voters=1@h:1", "cannot be a voter"),
            ("process.roles=broker", "cannot have a controller's listener"),
            (
                "process.roles=broker controller.quorum.auto.join.enable=true",
                "only a controller can join",
            ),
            ("process.roles=controller", "controllers' listeners only"),
            ("controller.listener.names=", "at least one listener"),
            ("listeners=PLAINTEXT://:9092", "a controller must listen where"),
            ("listeners=PLAINTEXT://:9092,CONTROLLER://:9092", "different port"),
            ("listeners=PLAINTEXT://:1,PLAINTEXT://:2,CONTROLLER://:9093", "different name"),
            ("listeners=nonsense", "is no listener"),
            ("listeners=OTHER://:9092,CONTROLLER://:9093", "listener OTHER has no protocol"),
            ("advertised.listeners=OTHER://h:1", "not one of the listeners"),
            ("advertised.listeners=PLAINTEXT://0.0.0.0:9092", "nobody can connect to 0.0.0.0"),
            ("advertised.listeners=CONTROLLER://h:1", "must advertise at least one"),
            ("inter.broker.listener.name=OTHER", "must be advertised"),
            ("inter.broker.listener.name=CONTROLLER", "controllers' listener, not for brokers"),
            ("security.inter.broker.protocol=PLAINTEXT", "set only one of"),
            (
                "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_SSL",
                "but no JAAS line",
            ),
            ("listener.security.protocol.map=PLAINTEXT:TLS", "no security protocol"),
            ("max.connections.per.ip=0", "only if"),
            ("max.connections.per.ip.overrides=host", "no host:number"),
            ("log.retention.ms=0", "at least 1"),
            ("log.retention.hours=0", "at least 1"),
            ("log.dirs=/a,,/b", "must name a folder"),
            ("log.retention.hours=168  # a week", "a comment needs a line of its own"),
            ("log.cleanup.policy=keep", "compact, delete"),
            (
                "group.min.session.timeout.ms=9 group.max.session.timeout.ms=8",
                "no member could join",
            ),
            ("authorizer.class.name=com.acme.Authorizer", "StandardAuthorizer is built in"),
            (
                "super.users=User:a;bob authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                "\"bob\" is no principal",
            ),
            ("authorizer.class.name=org.openpolicyagent.kafka.OpaAuthorizer", "needs one of"),
            ("flowstone.claims.principals=groups", "as TYPE:CLAIM"),
            ("flowstone.claims.principals=Group:groups,User:email", "User is for logins"),
            ("early.start.listeners=OTHER", "not one of the listeners"),
            ("replica.fetch.wait.max.ms=40000", "must not be above replica.socket.timeout.ms"),
            ("queued.max.request.bytes=5", "at least socket.request.max.bytes"),
            ("flowstone.data.buffered=true", "for flowstoned dev"),
            ("flowstone.metrics.listener=9644", "expected host:port"),
            ("log.dirs=/a,/b/ flowstone.audit.dir=/b/audit", "is in the log directory /b/"),
            ("flowstone.audit.dir=/a flowstone.audit.events=reads", "Invalid value reads"),
            ("flowstone.audit.topic=audit", "set flowstone.audit.dir"),
            (
                "flowstone.audit.dir=/a flowstone.audit.topic=__consumer_offsets",
                "no name for a topic",
            ),
            ("num.partitions=0", "Value must be at least 1"),
            ("log.segment.bytes=1000", "Value must be at least 1048576"),
        ] {
            let set: Vec<&str> =
                if set.contains('#') { vec![set] } else { set.split(' ').collect() };
            let refused = load(&set).expect_err(want).to_string();
            assert!(refused.contains(want), "{set:?}: {refused}");
        }
    }

    #[test]
    fn what_is_allowed_is_allowed() {
        for set in [
            "max.connections.per.ip=0 max.connections.per.ip.overrides=127.0.0.1:5,::1:7",
            "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://[::1]:9092",
            "listeners=PLAINTEXT://:0,CONTROLLER://:0",
            "advertised.listeners=",
            "log.retention.ms=-1",
            "log.retention.ms=",
            "log.retention.ms=-2",
            "log.retention.ms=5 log.retention.hours=0",
            "queued.max.request.bytes=0",
            "client.quota.callback.class=io.strimzi.kafka.quotas.StaticQuotaCallback client.quota.callback.static.fetch=1",
            "metric.reporters=com.acme.Reporter com.acme.interval=5",
            "broker.id=1",
            "log.roll.ms=0 log.roll.jitter.ms=-1", // A released version takes these.
            "log.dirs=/a,/a process.roles=broker,controller,broker",
            "min.insync.replicas=2",
            "allow.everyone.if.no.acl.found=true super.users=User:admin",
            "ssl.endpoint.identification.algorithm=HTTPS",
            "metric.reporters=com.acme.Reporter replica.selector.class=com.acme.Selector",
            "controller.quorum.voters=1@localhost:9093 controller.quorum.bootstrap.servers=",
            "flowstone.metrics.listener=",
            "log.dirs=/a,/b flowstone.audit.dir=/b2",
            "log.cleanup.policy=",
            "ssl.client.auth=none",
            "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:SSL ssl.keystore.location=/k",
            "listener.name.plaintext.ssl.keystore.password=x",
            "metric.reporters=",
        ] {
            let set: Vec<&str> = set.split(' ').collect();
            assert!(load(&set).is_ok(), "{set:?}: {:?}", load(&set));
        }
    }

    /// Java's plugins read keys of their own. What looks like a misspelled key is refused also beside them.
    #[test]
    fn keys_of_plugins_are_passed_over() {
        let plugin = "client.quota.callback.class=com.acme.Quotas";
        let warnings = load(&[plugin, "client.quota.callback.static.produce=5"]).unwrap().warnings;
        let told = "client.quota.callback.static.produce (for a Java class";
        assert!(warnings.iter().any(|warning| warning.contains(told)), "{warnings:?}");
        assert!(load(&[plugin, "num.partition=5"]).is_err());
        assert!(load(&["client.quota.callback.static.produce=5"]).is_err());
        assert!(load(&["metric.reporters=", "com.acme.interval=5"]).is_err());
    }

    #[test]
    fn an_unmapped_controller_listener_is_plaintext_by_default() {
        let text: String = SAMPLE
            .lines()
            .filter(|l| !l.starts_with("listener.security"))
            .map(|l| l.to_owned() + "\n")
            .collect();
        assert!(Config::load(Some(File { name: "f", bytes: text.as_bytes() }), &[]).is_ok());
    }

    #[test]
    fn a_late_heartbeat_is_warned_about() {
        let loaded = load(&["broker.heartbeat.interval.ms=5000"]).unwrap();
        assert!(loaded.warnings[0].contains("at most half"), "{:?}", loaded.warnings);
    }

    #[test]
    fn an_authorizer_that_shuts_out_other_nodes_is_warned_about() {
        const ACLS: &str =
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let warned = |set: &[&str], text: &str| {
            let warnings = load(set).unwrap().warnings;
            warnings.iter().any(|warning| warning.contains(text))
        };
        let several = "controller.quorum.bootstrap.servers=a:1,b:1";
        let shut_out = "their requests come from User:ANONYMOUS";
        assert!(warned(&[ACLS, several], shut_out));
        assert!(!warned(&[ACLS], shut_out), "there is no other node");
        assert!(!warned(&[several], shut_out), "nothing is refused");
        assert!(!warned(&[ACLS, several, "super.users=User:a; User:ANONYMOUS"], shut_out));
        let tls = "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:SSL";
        let tls = [ACLS, several, tls, "ssl.keystore.location=/k", "ssl.client.auth=none"];
        assert!(warned(&tls, shut_out), "nobody shows a certificate");
        let [acls, several, map, store, _] = tls;
        assert!(!warned(&[acls, several, map, store, "ssl.client.auth=required"], shut_out));
        assert!(warned(&["super.users=admin"], "authorizer.class.name is not set"));
        assert!(warned(&[ACLS, "super.users=User:a,User:b"], "separated by semicolons"));
        assert!(!warned(&[ACLS, "super.users=User:CN=a,O=b"], "separated by semicolons"));
    }

    #[test]
    fn replicas_that_cannot_be_are_warned_about() {
        let warnings = |set: &[&str]| load(set).unwrap().warnings;
        assert_eq!(warnings(&["min.insync.replicas=2"]), warnings(&[]), "one replica is enough");
        let bare: String = SAMPLE
            .lines()
            .filter(|l| !l.starts_with("offsets."))
            .map(|l| l.to_owned() + "\n")
            .collect();
        let loaded = Config::load(Some(File { name: "f", bytes: bare.as_bytes() }), &[]).unwrap();
        assert!(loaded.warnings[0].contains("offsets.topic.replication.factor is 3"));
    }

    #[test]
    fn keys_for_a_listener_that_is_not_there_are_warned_about() {
        let warned = |listener: &str| {
            let set = format!("listener.name.{listener}.ssl.client.auth=required");
            let warnings = load(&[&set]).unwrap().warnings;
            warnings.iter().any(|line| line.contains("has no effect"))
        };
        assert_eq!(["plaintext", "controller", "external"].map(warned), [false, false, true]);
    }

    /// Whatever is written, it is taken or refused: reading a checked text cannot fail.
    #[test]
    fn no_value_of_a_used_key_is_a_panic() {
        let used = crate::keys::server_keys().filter(|key| key.treatment == crate::Treatment::Used);
        for key in used {
            for value in ["", " ", "0", "-1", "2147483647", "a,b", "a:1", "x://:1", "nonsense"] {
                if let Ok(loaded) = load(&[&format!("{}={value}", key.name)]) {
                    loaded.config.topic(None);
                }
            }
        }
    }

    fn load(set: &[&str]) -> Result<Loaded, Problems> {
        let set: Vec<_> = set
            .iter()
            .map(|pair| pair.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned())).unwrap())
            .collect();
        Config::load(Some(File { name: "server.properties", bytes: SAMPLE.as_bytes() }), &set)
    }
}
