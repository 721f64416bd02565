//! What only the running node can tell: its version, the requests that it accepts, its dynamic configs and its topics.

use flowstone_config::{Config, Overrides, Source};
use flowstone_health::judge;
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::features::METADATA_VERSION;
use flowstone_wire::Api;
use flowstone_wire::messages::{ApiVersionsResponse, ListGroupsRequest};

use super::keys::is_ignored_plugin;
use crate::Common;
use crate::client::{Cluster, OwnNode};
use crate::commands::configs::{self, ResourceKind};
use crate::doctor::{self, ClusterFacts, some_of};
use crate::failure::{Failure, check as check_code};
use crate::finding::{Finding, State};

/// Asks the node of this configuration.
pub fn check(common: &Common, config: &Config) -> Result<Vec<Finding>, Failure> {
    let id = config.settings.node_id;
    let cluster = &mut common.connect()?;
    if !config.roles.broker {
        return Ok(vec![version(cluster.any()?.api_versions())]);
    }
    let facts = doctor::ask_availability(cluster)?;
    let versions = cluster.node(id)?.api_versions().clone();
    let mut findings = vec![version(&versions), old_clients(&versions)];
    findings.extend(dynamic_configs(cluster, config)?);
    findings.extend(advertised(common, config, &facts));
    findings.extend(tiered_topics(config, &facts));
    findings.extend(share_groups(cluster, id)?);
    findings.push(availability(&facts, id));
    Ok(findings)
}

/// The highest `metadata.version` that a node supports tells its release.
fn version(versions: &ApiVersionsResponse) -> Finding {
    const CHECK: &str = "version";
    let supported = versions.supported_features.iter().find(|it| &*it.name == METADATA_VERSION);
    let finalized = versions.finalized_features.iter().find(|it| &*it.name == METADATA_VERSION);
    let upgrade = "Upgrade the cluster to Apache Kafka 4.3 in KRaft mode first.";
    let (Some(supported), Some(finalized)) = (supported, finalized) else {
        return Finding::new(CHECK, State::Wrong, "the node tells no metadata.version", upgrade);
    };
    let highest = MetadataVersion(supported.max_version);
    let level = MetadataVersion(finalized.max_version_level);
    let found =
        format!("the node supports metadata.version {highest}, and the cluster has {level}");
    if highest < MetadataVersion::LATEST {
        Finding::new(CHECK, State::Wrong, found, upgrade)
    } else if level > MetadataVersion::MAX {
        let advice = format!("This Flowstone supports at most {}.", MetadataVersion::MAX);
        Finding::new(CHECK, State::Wrong, found, &advice)
    } else {
        Finding::good(CHECK, found)
    }
}

/// A node does not tell which versions its clients use. But no client can use one that the node refuses.
fn old_clients(versions: &ApiVersionsResponse) -> Finding {
    let older = versions.api_keys.iter().filter_map(|api| {
        let row = Api::from_key(api.api_key)?.row();
        let is_older = api.min_version < row.advertised_lowest;
        is_older.then(|| format!("{} before version {}", row.name, row.lowest))
    });
    let good = "Flowstone accepts each old request version that this node accepts";
    let advice = "The node accepts these requests, and Flowstone does not. See \"Old clients\" in docs/apis.md.";
    judge("old clients", State::Warning, &older.collect::<Vec<_>>(), good, advice)
}

/// Kafka does not tell secret values. The check of the keystores reads those from the metadata log.
fn dynamic_configs(cluster: &mut Cluster, config: &Config) -> Result<Vec<Finding>, Failure> {
    const CHECK: &str = "dynamic configs";
    let settings = doctor::ask_settings(cluster, config.settings.node_id)?;
    let of = |source: Source| -> Overrides {
        let set = settings.iter().filter(|(_, it)| it.source == source as i8);
        set.map(|(name, it)| (name.clone(), it.value.clone().unwrap_or_default())).collect()
    };
    let of_all = of(Source::DynamicDefaultBroker);
    let own = of(Source::DynamicBroker);
    let (_, ignored) = config.with_dynamic(Some(&of_all), Some(&own));
    let advice =
        "Flowstone would ignore this dynamic config. Put it into server.properties, or delete it.";
    let ignored = ignored.into_iter().map(|why| Finding::new(CHECK, State::Wrong, why, advice));
    let mut findings: Vec<Finding> = ignored.collect();
    for (name, value) in of_all.iter().chain(&own).filter(|it| is_ignored_plugin(it.0, it.1)) {
        let advice = "Flowstone loads no Java class.";
        findings.push(Finding::new(CHECK, State::Warning, format!("{name}={value}"), advice));
    }
    if findings.is_empty() {
        let count = of_all.len() + own.len();
        findings.push(Finding::good(CHECK, format!("Flowstone accepts all {count}")));
    }
    Ok(findings)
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
fn share_groups(cluster: &mut Cluster, id: i32) -> Result<Option<Finding>, Failure> {
    let listed = cluster.call(id, |_| ListGroupsRequest::default())?;
    check_code(|| format!("groups of broker {id}"), listed.error_code, None)?;
    let keys = ["share.auto.offset.reset".to_owned()];
    let mut names = Vec::new();
    for group in listed.groups.iter().filter(|it| it.group_type.eq_ignore_ascii_case("share")) {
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

#[cfg(test)]
mod tests {
    use flowstone_wire::messages::api_versions_response::{
        ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
    };
    use flowstone_wire::string;

    use super::*;

    #[test]
    fn a_node_needs_kafka_4_3_and_a_level_that_flowstone_knows() {
        let state = |highest, level| {
            let name = || string(METADATA_VERSION);
            let supported = SupportedFeatureKey::default().with_name(name());
            let finalized = FinalizedFeatureKey::default().with_name(name());
            let versions = ApiVersionsResponse::default()
                .with_supported_features(vec![supported.with_max_version(highest)])
                .with_finalized_features(vec![finalized.with_max_version_level(level)]);
            version(&versions).state
        };
        let states = [state(29, 29), state(30, 21), state(40, 33), state(40, 34)];
        assert_eq!(states, [State::Wrong, State::Good, State::Good, State::Wrong]);
        assert_eq!(version(&ApiVersionsResponse::default()).state, State::Wrong);
    }

    #[test]
    fn requests_that_only_kafka_accepts_are_named() {
        let api = |key| ApiVersion::default().with_api_key(key).with_min_version(0);
        let produce_and_fetch = ApiVersionsResponse::default().with_api_keys(vec![api(0), api(1)]);
        assert_eq!(old_clients(&produce_and_fetch).found, "Fetch before version 4");
    }
}
