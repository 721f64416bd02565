//! Lists the configs, users, ACLs and quotas of an image, and compares those of a repair with its sources.
//!
//! Invariant: no text of this file has a credential, or the value of a sensitive config.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Debug;
use flowstone_config::{Key, listener_key, server_key};
use flowstone_controller::REPAIR_PENDING_KEY;
use flowstone_metadata::records::UserScramCredentialRecord;
use flowstone_metadata::{Image, LoadError, ResourceKind, snapshot_file};
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};

use crate::saved::Backup;
use crate::sources::Sources;

/// The kind of an [`Item`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ItemKind {
    /// A topic.
    Topic,
    /// A config.
    Config,
    /// A SCRAM credential.
    User,
    /// A delegation token.
    Token,
    /// An ACL.
    Acl,
    /// A client quota.
    Quota,
}

/// One thing that the metadata has a value for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Item {
    /// Its kind.
    pub kind: ItemKind,
    /// The resource, user or principal.
    pub name: String,
    /// The config, mechanism or permission.
    pub key: String,
}

/// What a repair does to an item of the latest metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// It appears.
    Added,
    /// It disappears.
    Removed,
    /// It gets another value.
    Changed,
    /// It stays as it is, although the backup differs.
    NotRestored,
    /// It gives or denies access, and may have been changed in metadata that is lost.
    Unverified,
}

/// A row of the plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// What it is about.
    pub item: Item,
    /// What happens.
    pub change: Change,
    /// The value in the latest metadata.
    pub before: Option<String>,
    /// The value in the backup.
    pub backup: Option<String>,
    /// The value after the repair.
    pub after: Option<String>,
}

#[derive(PartialEq, Eq)]
enum Value<'a> {
    Plain(String),
    Secret(&'a [u8]),
}

impl Value<'_> {
    fn text(&self) -> String {
        match self {
            Self::Plain(text) => text.clone(),
            Self::Secret(_) => "(secret)".into(),
        }
    }
}

/// The items of a backup with their values.
pub fn contents(backup: &Backup) -> Result<Vec<(Item, String)>, LoadError> {
    let (_, image) = snapshot_file::read(&backup.metadata.snapshot)?;
    Ok(items(&image).into_iter().map(|(item, value)| (item, value.text())).collect())
}

/// The SCRAM credentials in a backup.
pub fn scram_credentials(backup: &Backup) -> Result<Vec<UserScramCredentialRecord>, LoadError> {
    let (_, image) = snapshot_file::read(&backup.metadata.snapshot)?;
    Ok(image.scram.values().map(|it| (**it).clone()).collect())
}

/// The rows for a repair whose result is `image`. Topics have rows of their own.
pub fn compare(sources: &Sources<'_>, image: &Image) -> Vec<Difference> {
    let (before, after) = (items(&sources.latest), items(image));
    let backup = sources.backup.as_ref().map_or_default(items);
    let all: BTreeSet<&Item> = before.keys().chain(after.keys()).chain(backup.keys()).collect();
    let row = |item: &Item| {
        let before = before.get(item);
        let backup = backup.get(item);
        let after = after.get(item);
        let is_access = matches!(item.kind, ItemKind::User | ItemKind::Token | ItemKind::Acl);
        let change = match (before, after) {
            (None, Some(_)) => Change::Added,
            (Some(_), None) => Change::Removed,
            _ if before != after => Change::Changed,
            (_, Some(_)) if is_access && sources.may_be_outdated => Change::Unverified,
            _ if sources.backup.is_some() && backup != after => Change::NotRestored,
            _ => return None,
        };
        let [before, backup, after] = [before, backup, after].map(|it| it.map(Value::text));
        Some(Difference { item: item.clone(), change, before, backup, after })
    };
    all.into_iter().filter(|item| item.kind != ItemKind::Topic).filter_map(row).collect()
}

fn items(image: &Image) -> BTreeMap<Item, Value<'_>> {
    let mut all = BTreeMap::new();
    let mut add = |kind, name: &str, key: &str, value| {
        all.insert(Item { kind, name: name.into(), key: key.into() }, value);
    };
    let present = || Value::Plain("present".into());
    for topic in image.topics.iter() {
        add(ItemKind::Topic, &topic.name, "id", Value::Plain(topic.id.to_string()));
    }
    for (resource, configs) in &image.configs {
        let name = match (resource.kind, resource.name.as_str()) {
            (ResourceKind::Topic, name) => format!("topic {name}"),
            (ResourceKind::Broker, "") => "all brokers".into(),
            (ResourceKind::Broker, name) => format!("broker {name}"),
            (ResourceKind::Group, name) => format!("group {name}"),
            (ResourceKind::ClientMetrics, name) => format!("client metrics {name}"),
        };
        for (key, text) in configs.iter().filter(|(key, _)| *key != REPAIR_PENDING_KEY) {
            // As in DescribeConfigs, an unknown key may be the password of a plugin.
            let is_secret = resource.kind == ResourceKind::Broker
                && server_key(key).or_else(|| listener_key(key)).is_none_or(Key::is_sensitive);
            let value =
                if is_secret { Value::Secret(text.as_bytes()) } else { Value::Plain(text.clone()) };
            add(ItemKind::Config, &name, key, value);
        }
    }
    for user in image.scram.values() {
        let mechanism = if user.mechanism == 1 { "SCRAM-SHA-256" } else { "SCRAM-SHA-512" };
        add(ItemKind::User, &user.name, mechanism, Value::Secret(&user.stored_key));
    }
    for token in image.delegation_tokens.values() {
        let expiry = Value::Plain(format!("expires at {} ms", token.expiration_timestamp));
        add(ItemKind::Token, &token.owner, &token.token_id, expiry);
    }
    for acl in image.acls.values() {
        let key = format!(
            "{} {} on {}:{}:{} from {}",
            name(acl.permission_type, AclPermission::from_number),
            name(acl.operation, AclOperation::from_number),
            name(acl.resource_type, AclResource::from_number),
            name(acl.pattern_type, AclPattern::from_number),
            acl.resource_name,
            acl.host,
        );
        add(ItemKind::Acl, &acl.principal, &key, present());
    }
    for (entity, quotas) in &image.client_quotas {
        let part = |(kind, name): &(String, Option<String>)| match name {
            Some(name) => format!("{kind} {name}"),
            None => format!("default {kind}"),
        };
        let entity = entity.iter().map(part).collect::<Vec<_>>().join(", ");
        for (key, value) in quotas.iter() {
            add(ItemKind::Quota, &entity, key, Value::Plain(value.to_string()));
        }
    }
    all
}

fn name<T: Debug>(number: i8, known: fn(i8) -> Option<T>) -> String {
    known(number).map_or_else(|| number.to_string(), |value| format!("{value:?}"))
}
