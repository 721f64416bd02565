//! What only the running node can tell: its configs, its topics and its groups.

use flowstone_config::Config;
use flowstone_health::judge;
use flowstone_metadata::Image;
use flowstone_wire::messages::ListGroupsRequest;
use flowstone_wire::messages::list_groups_response::ListedGroup;

use super::effective::Effective;
use super::keys::is_ignored_plugin;
use super::{limits, release};
use crate::Common;
use crate::client::{Cluster, OwnNode};
use crate::commands::configs::{self, ResourceKind};
use crate::doctor::{self, ClusterFacts, some_of};
use crate::failure::{Failure, check as check_code};
use crate::finding::{Finding, State};

/// Asks the node of this configuration. `image` is its metadata, if that could be read.
pub fn check(
    common: &Common,
    config: &Config,
    image: Option<&Image>,
) -> Result<Vec<Finding>, Failure> {
    let id = config.settings.node_id;
    let cluster = &mut common.connect()?;
    let versions = release::ask(cluster, config)?;
    let version = release::judge_version(&versions);
    let Some(supported) = release::supported(&versions).filter(|_| version.state == State::Good)
    else {
        return Ok(vec![version]);
    };
    let effective = Effective::new(config, doctor::ask_settings(cluster, id)?);
    let mut findings = vec![version, effective.changed_defaults()];
    findings.extend(effective.other_values());
    findings.extend(release::zookeeper_move(&versions, image));
    if !config.roles.broker {
        return Ok(findings);
    }
    let facts = doctor::ask_availability(cluster)?;
    findings.push(release::old_clients(&versions));
    findings.extend(dynamic_configs(&effective));
    findings.extend(image.into_iter().flat_map(|image| effective.topics(image)));
    findings.extend(limits::check(&effective, limits::shards(config), facts.brokers.len()));
    findings.extend(advertised(common, config, &facts));
    findings.extend(tiered_topics(config, &facts));
    let listed = cluster.call(id, |_| ListGroupsRequest::default())?;
    check_code(|| format!("groups of broker {id}"), listed.error_code, None)?;
    match release::preview_groups(&listed.groups, supported) {
        Some(previews) => findings.push(previews),
        None => findings.extend(share_groups(cluster, &listed.groups)?),
    }
    findings.push(availability(&facts, id));
    Ok(findings)
}

/// Kafka does not tell secret values. The check of the keystores reads those from the metadata log.
fn dynamic_configs(effective: &Effective) -> Vec<Finding> {
    const CHECK: &str = "dynamic configs";
    let advice =
        "Flowstone would ignore this dynamic config. Put it into server.properties, or delete it.";
    let ignored =
        effective.ignored.iter().map(|why| Finding::new(CHECK, State::Wrong, why, advice));
    let mut findings: Vec<Finding> = ignored.collect();
    for (name, value) in effective.dynamic.iter().filter(|it| is_ignored_plugin(&it.0, &it.1)) {
        let advice = "Flowstone loads no Java class.";
        findings.push(Finding::new(CHECK, State::Warning, format!("{name}={value}"), advice));
    }
    if findings.is_empty() {
        let count = effective.dynamic.len();
        findings.push(Finding::good(CHECK, format!("Flowstone accepts all {count}")));
    }
    findings
}

/// For a listener without a host, Kafka advertises the canonical name, and Flowstone the kernel's. Only the node's own connection
/// uses the listener that can be compared.
fn advertised(common: &Common, config: &Config, facts: &ClusterFacts) -> Option<Finding> {
    let OwnNode { address: next, .. } = common.own_node.as_ref()?;
    let now = &facts.brokers.iter().find(|it| it.id == config.settings.node_id)?.address;
    let found = format!("the node advertises {now}, and Flowstone would advertise {next}");
    let advice = "Name the host in advertised.listeners.";
    (!now.eq_ignore_ascii_case(next))
        .then(|| Finding::new("listeners", State::Wrong, found, advice))
}

fn tiered_topics(config: &Config, facts: &ClusterFacts) -> Option<Finding> {
    let id = config.settings.node_id;
    let tiered = facts.topics.iter().filter(|topic| {
        let is_tiered = topic.settings.get("remote.storage.enable").is_some_and(|it| it == "true");
        is_tiered && topic.partitions.iter().any(|it| it.replicas.contains(&id))
    });
    let names: Vec<String> = tiered.map(|topic| topic.name.clone()).collect();
    let (state, advice) = if config.tiered.is_some() {
        (State::Warning, "Follow \"Tiered topics\" in docs/migration.md first.")
    } else {
        (
            State::Wrong,
            "Flowstone has no store for these topics, so their replicas would be offline.",
        )
    };
    (!names.is_empty()).then(|| Finding::new("tiered storage", state, some_of(&names), advice))
}

/// The share groups that this broker coordinates, and that start at the end of a partition.
fn share_groups(cluster: &mut Cluster, groups: &[ListedGroup]) -> Result<Option<Finding>, Failure> {
    let keys = ["share.auto.offset.reset".to_owned()];
    let mut names = Vec::new();
    for group in groups.iter().filter(|it| it.group_type.eq_ignore_ascii_case("share")) {
        let name = group.group_id.to_string();
        let reset = configs::describe(cluster, ResourceKind::Group, &name, Some(&keys), false)?;
        if reset.iter().any(|it| it.value.as_deref() == Some("latest")) {
            names.push(name);
        }
    }
    let advice = "With share.auto.offset.reset=latest, a new leader can skip records. Set earliest or by_duration for the migration.";
    Ok((!names.is_empty())
        .then(|| Finding::new("share groups", State::Warning, some_of(&names), advice)))
}

fn availability(facts: &ClusterFacts, id: i32) -> Finding {
    let gate = doctor::can_stop(facts, &[id], false).unwrap_or_default();
    let against = gate.iter().filter(|it| it.state != State::Good);
    let against: Vec<String> = against.map(|it| format!("{}: {}", it.check, it.found)).collect();
    let good = "the cluster can do without the node";
    let advice = "Clients would notice the node's restart. `flowstone cluster can-stop` says more.";
    judge("availability", State::Warning, &against, good, advice)
}
