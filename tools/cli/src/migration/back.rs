//! The way back: what would stop working on Apache Kafka, and which configs Kafka must not keep. Pure.

use flowstone_config::{Config, Overrides, Source, TopicTiering, Treatment, topic_key};
use flowstone_health::some_of;
use flowstone_metadata::features::{
    self, ELR_VERSION, GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION,
};
use flowstone_metadata::{ConfigResource, Image, MetadataVersion, ResourceKind};
use flowstone_types::NodeId;

use super::effective::UNLIMITED;
use super::release::{KAFKA_4_0, KAFKA_4_1};
use crate::finding::{Finding, State};

/// Each feature, and the first release that has a level of it.
const FEATURES_SINCE: [(&str, MetadataVersion); 5] = [
    (GROUP_VERSION, KAFKA_4_0),
    (TRANSACTION_VERSION, KAFKA_4_0),
    (ELR_VERSION, KAFKA_4_0),
    (SHARE_VERSION, KAFKA_4_1),
    (STREAMS_VERSION, KAFKA_4_1),
];
/// `permission_type` of an ACL that denies.
const DENY: i8 = 2;

/// Judges a node of Flowstone with its metadata. `release` is the highest level of the Kafka that takes over, if it is known.
pub fn check(file: &Config, image: &Image, release: Option<MetadataVersion>) -> Vec<Finding> {
    let set = |resource| image.configs.get(&resource).map(|set| &**set);
    let own = set(ConfigResource::broker(NodeId(file.settings.node_id)));
    let (config, _) = file.with_dynamic(set(ConfigResource::all_brokers()), own);
    let mut findings = Vec::new();
    let mut add = |check, state, found: Vec<String>, advice| {
        if !found.is_empty() {
            findings.push(Finding::new(check, state, some_of(&found), advice));
        }
    };
    let topics = |has: &dyn Fn(&Overrides) -> bool| -> Vec<String> {
        let all = image.configs.iter().filter(|(it, _)| it.kind == ResourceKind::Topic);
        all.filter(|(_, own)| has(own)).map(|(it, _)| it.name.clone()).collect()
    };

    let levels = release.map_or_default(|release| unknown_levels(image, release));
    let advice =
        "That release of Kafka does not start with these levels. Install a newer one first.";
    add("features", State::Wrong, levels, advice);

    let is_mirrored = |own: &Overrides| !config.topic(Some(own)).mirror_state.is_writable();
    let advice = "Kafka lets producers write to these topics, and the mirror cannot continue them. Promote them first.";
    add("mirror topics", State::Warning, topics(&is_mirrored), advice);

    let is_validated = |own: &Overrides| config.topic(Some(own)).validation().is_some();
    let advice = "Kafka does not check their records against schemas.";
    add("validated topics", State::Warning, topics(&is_validated), advice);

    let advice = "Kafka skips the records that Flowstone has tiered, unless `flowstone tiered export --check` passes.";
    add("tiered topics", State::Warning, topics(&TopicTiering::is_set), advice);

    let kept = image.kept.all().filter(|kept| kept.released_by.is_none());
    let advice = "These deleted topics can no longer be undeleted on Kafka. Undelete those that you need first.";
    add(
        "deleted topics",
        State::Warning,
        kept.map(|it| it.topic.name.to_string()).collect(),
        advice,
    );

    let advice =
        "Kafka ignores these revocation lists, and accepts the revoked certificates again.";
    add("revocation", State::Warning, revocation_keys(&config), advice);

    let advice =
        "Kafka takes no principals from the claims of tokens, so these ACLs deny nothing there.";
    add("ACLs", State::Warning, denied_claims(&config, image), advice);

    add("services", State::Warning, services(&config), "Kafka does not have them.");

    let is_kafka_3 = release.is_some_and(|release| release < KAFKA_4_0);
    let advice = "Kafka 3.9 has no limit by default. Set the key to keep it.";
    add(
        "defaults",
        State::Warning,
        Vec::from_iter(default_limit(&config).filter(|_| is_kafka_3)),
        advice,
    );

    if findings.is_empty() {
        findings.push(Finding::good("way back", "nothing that is in use stops working on Kafka"));
    }
    findings
}

fn unknown_levels(image: &Image, release: MetadataVersion) -> Vec<String> {
    let version = image.metadata_version();
    let newer =
        FEATURES_SINCE.iter().filter(|(name, since)| release < *since && image.feature(name) > 0);
    let newer = newer.map(|(name, _)| format!("{name}={}", image.feature(name)));
    (version > release)
        .then(|| format!("metadata.version={version}"))
        .into_iter()
        .chain(newer)
        .collect()
}

fn revocation_keys(config: &Config) -> Vec<String> {
    let described = config.describe_broker().into_iter();
    let lists = described.filter(|it| it.name.ends_with("flowstone.ssl.crl.location"));
    let set = lists.filter(|it| it.sensitive || it.value.as_ref().is_some_and(|it| !it.is_empty()));
    set.map(|it| it.name).collect()
}

fn denied_claims(config: &Config, image: &Image) -> Vec<String> {
    let is_of_claim = |principal: &str| {
        let kind = principal.split_once(':').map(|(kind, _)| kind);
        config.settings.claim_principals().any(|(of_claim, _)| Some(of_claim) == kind)
    };
    let acls =
        image.acls.values().filter(|it| it.permission_type == DENY && is_of_claim(&it.principal));
    acls.map(|it| format!("{} on {}", it.principal, it.resource_name)).collect()
}

fn services(config: &Config) -> Vec<String> {
    let settings = &config.settings;
    let has_audit = !settings.audit_dir.is_empty() || settings.audit_topic.is_some();
    let has_policy =
        config.server_text("flowstone.opa.policy.path").is_some_and(|it| !it.is_empty());
    let all = [
        (!settings.registry_listener.is_empty(), "the schema registry"),
        (has_audit, "the audit log"),
        (has_policy, "the policies of flowstone.opa.policy.path"),
    ];
    all.into_iter().filter(|(is_used, _)| *is_used).map(|(_, name)| name.to_owned()).collect()
}

/// The limit on future timestamps, if only Flowstone's default sets it.
fn default_limit(config: &Config) -> Option<String> {
    const KEY: &str = "log.message.timestamp.after.max.ms";
    let limit = config.describe_broker().into_iter().find(|it| it.name == KEY)?;
    let value = limit.value.filter(|it| limit.source == Source::Default && it != UNLIMITED)?;
    Some(format!("{KEY}={value}"))
}

/// The nodes that are registered as Flowstone. A controller stays registered after it has left, so only `voters` count.
pub fn flowstone_nodes(image: &Image, voters: &[i32]) -> Vec<String> {
    let brokers = image.brokers.iter().filter(|(_, it)| features::is_flowstone(&it.features));
    let controllers = image.controllers.iter().filter(|(id, _)| voters.contains(&id.0));
    let controllers = controllers.filter(|(_, it)| features::version(&it.features).is_some());
    let brokers = brokers.map(|(id, _)| format!("broker {id}"));
    brokers.chain(controllers.map(|(id, _)| format!("controller {id}"))).collect()
}

/// The configs that only Flowstone knows. Before 4.3, Kafka refuses each change of a topic that has one. `kafka_knows` tells
/// whether the cluster's release has a key of topics.
pub fn foreign_configs(
    image: &Image,
    kafka_knows: impl Fn(&str) -> bool,
) -> Vec<(ConfigResource, Overrides)> {
    // Kafka describes none of its internal keys.
    let is_newer = |key: &str| {
        topic_key(key).is_some_and(|it| it.treatment != Treatment::Internal) && !kafka_knows(key)
    };
    // Kafka changes the configs of a node only through that node's broker.
    let is_changeable = |resource: &ConfigResource| {
        let is_registered =
            || image.brokers.keys().any(|id| *resource == ConfigResource::broker(*id));
        resource.kind != ResourceKind::Broker || resource.name.is_empty() || is_registered()
    };
    let changeable = image.configs.iter().filter(|(resource, _)| is_changeable(resource));
    let foreign = changeable.map(|(resource, own)| {
        let is_topic = resource.kind == ResourceKind::Topic;
        let mut own = Overrides::clone(own);
        own.retain(|key, _| key.starts_with("flowstone.") || is_topic && is_newer(key));
        (resource.clone(), own)
    });
    foreign.filter(|(_, own)| !own.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use flowstone_config::MirrorState;
    use flowstone_metadata::features::METADATA_VERSION;
    use flowstone_metadata::records::{AccessControlEntryRecord, RegisterBrokerRecord};
    use flowstone_types::Uuid;

    use super::*;
    use crate::migration::effective::tests::{config, pairs};
    use crate::migration::release::KAFKA_3_9;

    fn image(topic_configs: &str) -> Image {
        let mut image = Image::default();
        image.features.insert(METADATA_VERSION.to_owned(), KAFKA_3_9.0);
        image.configs.insert(ConfigResource::topic("t"), pairs(topic_configs).into());
        image
    }

    fn checks(lines: &str, image: &Image, release: Option<MetadataVersion>) -> Vec<&'static str> {
        check(&config(lines), image, release).into_iter().map(|it| it.check).collect()
    }

    #[test]
    fn each_lost_feature_of_a_topic_is_named() {
        let following = format!("{}=following", MirrorState::KEY);
        let promoted = format!("{}=promoted", MirrorState::KEY);
        for (own, expected) in [
            ("flowstone.durability=written", "way back"),
            (&promoted, "way back"),
            (&following, "mirror topics"),
            ("flowstone.value.validation=refuse", "validated topics"),
            ("confluent.key.schema.validation=true", "validated topics"),
            ("remote.storage.enable=true", "tiered topics"),
        ] {
            assert_eq!(checks("", &image(own), None), [expected], "{own}");
        }
    }

    #[test]
    fn each_lost_protection_is_named() {
        let mut image = image("");
        assert_eq!(checks("flowstone.ssl.crl.location=/c", &image, None), ["revocation"]);
        assert_eq!(checks("flowstone.audit.dir=/a", &image, None), ["services"]);
        let claims = "flowstone.claims.principals=Group:groups";
        for (principal, permission_type, expected) in
            [("User:a", DENY, "way back"), ("Group:a", 3, "way back"), ("Group:a", DENY, "ACLs")]
        {
            let principal = principal.to_owned();
            let acl = AccessControlEntryRecord { principal, permission_type, ..Default::default() };
            image.acls.insert(Uuid::ZERO, acl.into());
            assert_eq!(checks(claims, &image, None), [expected]);
        }
    }

    #[test]
    fn kafka_3_lacks_newer_levels_and_the_limit_on_timestamps() {
        let mut image = image("");
        let kept = format!("log.message.timestamp.after.max.ms={UNLIMITED}");
        assert_eq!(checks(&kept, &image, Some(KAFKA_3_9)), ["way back"]);
        assert_eq!(checks("", &image, Some(KAFKA_3_9)), ["defaults"]);
        image.features.insert(METADATA_VERSION.to_owned(), KAFKA_4_0.0);
        image.features.insert(GROUP_VERSION.to_owned(), 1);
        assert_eq!(
            unknown_levels(&image, KAFKA_3_9),
            ["metadata.version=4.0-IV3", "group.version=1"]
        );
        assert_eq!(checks("", &image, Some(KAFKA_4_0)), ["way back"]);
    }

    #[test]
    fn only_configs_that_kafka_lacks_are_removed() {
        let foreign = "flowstone.durability=written confluent.key.schema.validation=true";
        let mut image = image(&format!("{foreign} retention.ms=5 message.format.version=2.8"));
        let broker = ConfigResource::broker(NodeId(1));
        image.brokers.insert(NodeId(1), RegisterBrokerRecord::default().into());
        let retired = ConfigResource::broker(NodeId(2));
        image.configs.insert(retired, pairs("flowstone.drained=true").into());
        image
            .configs
            .insert(broker.clone(), pairs("flowstone.drained=true log.retention.ms=5").into());
        let expected = [
            (ConfigResource::topic("t"), pairs(foreign)),
            (broker, pairs("flowstone.drained=true")),
        ];
        assert_eq!(foreign_configs(&image, |key| key == "retention.ms"), expected);
    }

    #[test]
    fn a_broker_of_flowstone_is_found_by_its_registration() {
        let mut image = image("");
        let features = features::supported_by_broker();
        image.brokers.insert(NodeId(1), RegisterBrokerRecord::default().into());
        image
            .brokers
            .insert(NodeId(2), RegisterBrokerRecord { features, ..Default::default() }.into());
        assert_eq!(flowstone_nodes(&image, &[]), ["broker 2"]);
    }
}
