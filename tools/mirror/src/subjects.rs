//! The schemas of a registry, as the records of `_schemas` tell them. The mirror and the restore compare two registries.
//!
//! A record names its schema by an id. In another registry, that id may name another schema, now or later.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::mirror::SCHEMAS;
use flowstone_client::{Cluster, Error, Network};
use serde::Deserialize;

use crate::topics::read_internal;

/// The versions of all subjects. That of a record which cannot be read is `None`.
#[derive(Default, Debug)]
pub struct Subjects(BTreeMap<VersionKey, Option<Schema>>);

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
struct VersionKey {
    keytype: String,
    subject: String,
    version: i64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
struct Schema {
    id: i64,
    schema: String,
}

impl Subjects {
    /// Reads a cluster's `_schemas`.
    pub async fn read(cluster: &mut Cluster<impl Network>) -> Result<Self, Error> {
        let mut subjects = Self::default();
        for (key, value) in read_internal(cluster, SCHEMAS).await? {
            subjects.add(&key, Some(&value));
        }
        Ok(subjects)
    }

    /// Takes the next record of `_schemas`.
    pub fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        let key = serde_json::from_slice::<VersionKey>(key).ok();
        let Some(key) = key.filter(|it| it.keytype == "SCHEMA") else { return };
        match value {
            Some(value) => self.0.insert(key, serde_json::from_slice(value).ok()),
            None => self.0.remove(&key),
        };
    }

    /// The topics that have a schema which the `other` registry lacks under the same id.
    pub fn topics_that_differ(&self, other: &Self) -> BTreeSet<&str> {
        let known: BTreeSet<(&str, Option<&Schema>)> = other
            .0
            .iter()
            .map(|(key, schema)| (key.context_and_name().0, schema.as_ref()))
            .collect();
        let differing = self.0.iter().filter(|(key, schema)| {
            schema.is_none() || !known.contains(&(key.context_and_name().0, schema.as_ref()))
        });
        differing.filter_map(|(key, _)| key.topic()).collect()
    }
}

impl VersionKey {
    /// Each context has its own ids.
    fn context_and_name(&self) -> (&str, &str) {
        let qualified = self.subject.strip_prefix(":.").and_then(|it| it.split_once(':'));
        qualified.unwrap_or(("", &self.subject))
    }

    /// Serializers name a subject `TOPIC-key`, `TOPIC-value` or `TOPIC-RECORD`.
    fn topic(&self) -> Option<&str> {
        Some(self.context_and_name().1.rsplit_once('-')?.0)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each version is `SUBJECT=ID=SCHEMA`, or `SUBJECT` for a tombstone.
    fn subjects(versions: &str) -> Subjects {
        let mut subjects = Subjects::default();
        for version in versions.split_whitespace() {
            let parts: Vec<&str> = version.split('=').collect();
            let key = json!({ "keytype": "SCHEMA", "subject": parts[0], "version": 1, "magic": 1 });
            let id = parts.get(1).map(|id| id.parse::<i64>().unwrap());
            let value = id.map(|id| json!({ "id": id, "schema": parts[2] }).to_string());
            subjects.add(key.to_string().as_bytes(), value.as_deref().map(str::as_bytes));
        }
        subjects
    }

    #[test]
    fn a_topic_differs_unless_the_other_registry_has_each_of_its_ids() {
        for (ours, theirs, expected) in [
            ("pay-value=1=amount", "users-value=1=user", "pay"),
            ("pay-value=1=amount", "", "pay"),
            ("pay-value=1=amount", "pay-value=2=amount", "pay"),
            ("pay-value=1=amount", "a.pay-value=1=amount", ""),
            ("pay-eu-key=1=id pay-shop.Order=2=order", "", "pay pay-eu"),
            (":.eu:pay-value=1=amount", "pay-value=1=amount", "pay"),
            (":.eu:pay-value=1=amount", ":.eu:pay-value=1=amount", ""),
            ("pay-value=1=amount pay-value", "", ""),
            ("shop.Order=1=order", "", ""),
        ] {
            let own = subjects(ours);
            let found = Vec::from_iter(own.topics_that_differ(&subjects(theirs)));
            assert_eq!(found.join(" "), expected, "{ours} / {theirs}");
        }
    }
}
