//! The metadata of a schema, and the bytes that metadata and rule sets add to a GUID.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

/// The property in which Confluent's clients keep a schema's version.
pub const VERSION: &str = "confluent:version";

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize)]
pub struct Metadata {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    sensitive: BTreeSet<String>,
}

impl Metadata {
    pub fn of(value: &Value) -> Self {
        let tags = members(&value["tags"]).map(|(path, tags)| (path.clone(), strings(tags)));
        let properties = members(&value["properties"]);
        let properties = properties.filter_map(|(name, it)| Some((name.clone(), string(it)?)));
        Self {
            tags: tags.collect(),
            properties: properties.collect(),
            sensitive: strings(&value["sensitive"]),
        }
    }

    pub fn parse(raw: &RawValue) -> Self {
        Self::of(&tree(raw))
    }

    pub fn raw(&self) -> Box<RawValue> {
        serde_json::value::to_raw_value(self).expect("all keys are strings")
    }

    /// The entries of `other` replace those with the same name.
    pub fn merged(mut self, other: Self) -> Self {
        self.tags.extend(other.tags);
        self.properties.extend(other.properties);
        self.sensitive.extend(other.sensitive);
        self
    }

    /// Whether a request with this metadata means a stored version. Either side may lack [`VERSION`].
    pub fn finds(&self, mut stored: Self, version: u32) -> bool {
        if self.properties.contains_key(VERSION) {
            stored.properties.entry(VERSION.to_owned()).or_insert_with(|| version.to_string());
        } else {
            stored.properties.remove(VERSION);
        }
        *self == stored
    }

    pub fn hashed(&self) -> String {
        let tags = self.tags.iter().flat_map(|(path, tags)| [path].into_iter().chain(tags));
        let properties = self.properties.iter().flat_map(|(name, value)| [name, value]);
        tags.chain(properties).chain(&self.sensitive).map(String::as_str).collect()
    }
}

/// Everything in a rule set that has a meaning, in Confluent's order. It is empty if there is no rule.
pub fn hashed_rules(rule_set: &Value) -> String {
    let lists = ["migrationRules", "domainRules", "encodingRules"];
    let mut hashed = String::new();
    for rule in lists.iter().filter_map(|list| rule_set[list].as_array()).flatten() {
        hashed.extend(
            ["name", "doc", "kind", "mode", "type"].iter().filter_map(|it| string(&rule[it])),
        );
        hashed.extend(strings(&rule["tags"]));
        for (name, value) in members(&rule["params"]) {
            hashed.push_str(name);
            hashed.extend(string(value));
        }
        hashed.extend(["expr", "onSuccess", "onFailure"].iter().filter_map(|it| string(&rule[it])));
        hashed.extend((rule["disabled"] == true).then_some('\u{1}'));
    }
    hashed.extend(string(&rule_set["enableAt"]));
    hashed
}

/// Whether a rule set has a rule. A list of an unknown kind counts, because its rules may encrypt fields too.
pub fn has_rules(rule_set: &Value) -> bool {
    members(rule_set).any(|(_, list)| list.as_array().is_some_and(|rules| !rules.is_empty()))
}

pub fn tree(raw: &RawValue) -> Value {
    serde_json::from_str(raw.get()).unwrap_or_default()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Confluent's registry reads a number or a boolean as its text.
fn string(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

fn strings(value: &Value) -> BTreeSet<String> {
    value.as_array().into_iter().flatten().filter_map(string).collect()
}
