//! Finds settings that are valid but may be a mistake. The node starts, and logs a warning for each.

use crate::config::Config;
use crate::keys::{LISTENER_PREFIX, OPA_AUTHORIZER, RACK_AWARE_SELECTOR};
use crate::layers::Layers;
use crate::listeners::{METRICS_LISTENER, SecurityProtocol};
use crate::log_filter::LogFilter;
use crate::value::Value;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Warnings about settings that are valid but may be a mistake. One line each.
pub(crate) fn warnings(layers: &Layers) -> Vec<String> {
    let number = |name| layers.effective(name).and_then(i64::parse).unwrap_or_default();
    let beat = number("broker.heartbeat.interval.ms");
    let session = number("broker.session.timeout.ms");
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
    let beat = number("group.consumer.heartbeat.interval.ms");
    let session = number("group.consumer.session.timeout.ms");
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
    let key = "opa.authorizer.url";
    if layers.fixed.contains_key(key) && layers.effective(authorizer) != Some(OPA_AUTHORIZER) {
        warnings.push(format!("{key} has no effect, because {authorizer} is not {OPA_AUTHORIZER}"));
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
