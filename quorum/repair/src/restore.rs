//! Decides what a restore takes from the backup, and what stays as in the latest metadata.
//!
//! Invariants: no old config deletes records. No old credential is valid again, and no new one is lost, unless the operator asks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use flowstone_config::{MirrorState, Overrides, listener_key, topic_key};
use flowstone_metadata::records::AccessControlEntryRecord as Acl;
use flowstone_metadata::{ConfigResource, Image, ResourceKind};
use flowstone_types::{AclPattern, AclResource};

/// An unclean election can truncate the other replicas.
pub const UNCLEAN_KEY: &str = "unclean.leader.election.enable";
/// The topic configs that decide which records are deleted.
const DELETING_KEYS: [&str; 7] = [
    "cleanup.policy",
    "retention.bytes",
    "retention.ms",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    UNCLEAN_KEY,
];

/// The latest metadata with the backup's configs, ACLs and quotas.
pub fn merge(latest: &Image, backup: &Image, restores_credentials: bool) -> Image {
    let mut image = Image { client_quotas: backup.client_quotas.clone(), ..latest.clone() };
    if restores_credentials {
        image.scram.clone_from(&backup.scram);
        image.delegation_tokens.clone_from(&backup.delegation_tokens);
    }
    for resource in latest.configs.keys().chain(backup.configs.keys()) {
        match configs(latest, backup, resource, restores_credentials) {
            none if none.is_empty() => image.configs.remove(resource),
            some => image.configs.insert(resource.clone(), Arc::new(some)),
        };
    }
    let changed_users = &users(backup) ^ &users(&image);
    // The backup knows nothing about the rights of a user that was created or deleted since.
    let is_of_changed_user = |acl: &Acl| {
        acl.principal.strip_prefix("User:").is_some_and(|user| changed_users.contains(user))
    };
    // A newer topic that can be undeleted counts too, unless a topic has its name.
    let mut is_newer: BTreeMap<&str, bool> = latest
        .kept
        .all()
        .filter(|it| it.released_by.is_none() && backup.kept.with_id(it.topic.id).is_none())
        .filter(|it| backup.topics.with_id(it.topic.id).is_none())
        .map(|it| (&*it.topic.name, true))
        .collect();
    // A topic that was created again is newer too.
    for topic in latest.topics.iter() {
        is_newer.insert(&topic.name, backup.topics.with_id(topic.id).is_none());
    }
    let stays = |acl: &Acl| {
        is_of_changed_user(acl)
            || is_of_newer_topics(acl, &is_newer)
            || is_of_mirror_topic(acl, latest)
    };
    let restored = backup.acls.values().filter(|acl| !stays(acl));
    let acls = restored.chain(latest.acls.values().filter(|acl| stays(acl)));
    let acls = acls.map(|acl| (acl.id, Arc::clone(acl))).collect();
    Image { acls, ..image }
}

/// Whether an ACL matches topics that the backup lacks, and no others.
fn is_of_newer_topics<'a>(acl: &'a Acl, is_newer: &BTreeMap<&'a str, bool>) -> bool {
    let pattern = acl.resource_name.as_str();
    let is_prefix = acl.pattern_type == AclPattern::Prefixed.number();
    let matches = |name: &str| if is_prefix { name.starts_with(pattern) } else { name == pattern };
    let mut topics = is_newer.range(pattern..).take_while(|(name, _)| matches(name)).peekable();
    acl.resource_type == AclResource::Topic.number()
        && topics.peek().is_some()
        && topics.all(|(_, is_newer)| *is_newer)
}

/// Whether an ACL has the name of a topic that follows a source. The mirror lists the ACLs that it has copied in a topic,
/// which stays as it is. So it would never remove one that the source has revoked since the backup.
fn is_of_mirror_topic(acl: &Acl, latest: &Image) -> bool {
    acl.resource_type == AclResource::Topic.number()
        && acl.pattern_type == AclPattern::Literal.number()
        && latest.config(&ConfigResource::topic(&acl.resource_name), MirrorState::KEY)
            == Some(MirrorState::Following.name())
}

fn users(image: &Image) -> BTreeSet<&str> {
    image.scram.keys().map(|(_, user)| user.as_str()).collect()
}

/// The configs of a resource after a restore.
pub fn configs(
    latest: &Image,
    backup: &Image,
    resource: &ConfigResource,
    restores_credentials: bool,
) -> Overrides {
    let stays = |key: &str| match resource.kind {
        // The mirror's keys say who has written the latest records, and those of tiered storage where the oldest ones are.
        ResourceKind::Topic => {
            DELETING_KEYS.contains(&key)
                || key.starts_with("flowstone.mirror.")
                || flowstone_config::is_tiering_key(key)
        }
        ResourceKind::Broker => {
            DELETING_KEYS.map(default_key).contains(&key)
                || key.starts_with("log.local.retention.")
                || key.starts_with("flowstone.undelete.")
                || [Image::DRAINED, "cordoned.log.dirs"].contains(&key)
                || (!restores_credentials && is_credential(key))
        }
        ResourceKind::Group | ResourceKind::ClientMetrics => false,
    };
    let restored = configs_of(backup, resource).into_iter().filter(|(key, _)| !stays(key));
    restored.chain(configs_of(latest, resource).into_iter().filter(|(key, _)| stays(key))).collect()
}

/// Whether a broker config is about keystores, truststores or SASL.
fn is_credential(key: &str) -> bool {
    let key = listener_key(key).map_or(key, |key| key.name);
    key.starts_with("ssl.") || key.starts_with("sasl.")
}

/// The configs that an image has for a resource.
pub fn configs_of(image: &Image, resource: &ConfigResource) -> Overrides {
    image.configs.get(resource).map_or_default(|it| Overrides::clone(it))
}

/// Whether the backup would delete other records of a topic, by the topic's configs or by the brokers' defaults.
pub fn has_other_retention(latest: &Image, backup: &Image, topic: &ConfigResource) -> bool {
    let differs = |resource: &_, key| backup.config(resource, key) != latest.config(resource, key);
    DELETING_KEYS.into_iter().any(|key| {
        let brokers = latest.brokers.keys().map(|id| ConfigResource::broker(*id));
        let mut defaults = brokers.chain([ConfigResource::all_brokers()]);
        let default = default_key(key);
        differs(topic, key)
            || (latest.config(topic, key).is_none() && defaults.any(|it| differs(&it, default)))
    })
}

/// The broker config that has the default of a topic config, and can be changed while the broker runs.
pub fn default_key(key: &str) -> &'static str {
    topic_key(key).expect("it is a topic config").synonyms[0]
}
