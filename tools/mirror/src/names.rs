//! MirrorMaker 2's replication policies and filters: which topics are copied, and their names in the target.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use flowstone_protect::patterns::{entries, is_name};
use flowstone_tls::java_regex::Pattern;

/// The topic of heartbeats.
pub const HEARTBEATS: &str = "heartbeats";

/// The beginning of a fork topic's name. MirrorMaker 2 takes the topic for one of its own, and does not copy it.
const FORK: &str = "mm2-fork.";

/// The topic that keeps the records which a returned original had beyond its fork.
pub fn fork_topic(original: &str) -> String {
    format!("{FORK}{original}.internal")
}

/// Whether a mirror keeps its own state or a fork in this topic, whatever the separator of its file.
pub fn is_of_mirror(topic: &str) -> bool {
    topic.starts_with("mm2") && topic.ends_with("internal")
}

/// Kafka Streams deletes the records of its repartition topics as soon as it has read them.
pub fn is_purged(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

/// The original of a fork topic.
pub fn original_of_fork(topic: &str) -> Option<&str> {
    topic.strip_prefix(FORK)?.strip_suffix(".internal")
}

/// `replication.policy.*`.
#[derive(Clone, Debug)]
pub struct Policy {
    /// `IdentityReplicationPolicy`: topics keep their names, except those of heartbeats.
    pub is_identity: bool,
    pub separator: String,
    /// The separator in the names of internal topics.
    pub internal_separator: String,
    /// The aliases of the file. They may contain the separator.
    pub aliases: Vec<String>,
}

impl Policy {
    /// The name of a topic of the cluster `alias` in the target.
    pub fn remote(&self, alias: &str, topic: &str) -> String {
        if self.keeps_name(topic) {
            topic.to_owned()
        } else {
            format!("{alias}{}{topic}", self.separator)
        }
    }

    /// The cluster from which a topic was copied, and its name there, if its name says so.
    pub fn origin<'a>(&self, topic: &'a str) -> Option<(&'a str, &'a str)> {
        let known = self.aliases.iter().filter_map(|alias| {
            self.without(alias, topic).map(|rest| (&topic[..alias.len()], rest))
        });
        let parts =
            known.max_by_key(|(alias, _)| alias.len()).or(topic.split_once(&self.separator));
        parts.filter(|(_, rest)| !rest.is_empty() && !self.keeps_name(topic))
    }

    /// The topic's name in the cluster `alias`, if its name says that its records have been there.
    pub fn name_in<'a>(&self, alias: &str, topic: &'a str) -> Option<&'a str> {
        let (_, rest) = self.origin(topic)?;
        self.without(alias, topic).or_else(|| self.name_in(alias, rest))
    }

    pub fn has_passed(&self, alias: &str, topic: &str) -> bool {
        self.name_in(alias, topic).is_some()
    }

    fn without<'a>(&self, alias: &str, topic: &'a str) -> Option<&'a str> {
        topic.strip_prefix(alias)?.strip_prefix(&self.separator).filter(|rest| !rest.is_empty())
    }

    pub fn is_heartbeats(&self, topic: &str) -> bool {
        self.origin(topic).map_or(topic == HEARTBEATS, |(_, name)| self.is_heartbeats(name))
    }

    /// Whether it is a topic of Kafka or of the mirror itself. These are never copied.
    pub fn is_internal(&self, topic: &str) -> bool {
        (is_of_mirror(topic) && topic.ends_with(&format!("{}internal", self.internal_separator)))
            || topic.starts_with(FORK)
            || topic.starts_with("__")
            || topic.starts_with('.')
            || topic.ends_with(&self.checkpoints(""))
    }

    /// The topic with the checkpoints of the cluster `alias`.
    pub fn checkpoints(&self, alias: &str) -> String {
        [alias, "checkpoints", "internal"].join(&self.internal_separator)
    }

    /// The topic with the `topics.exclude` of all flows into a cluster.
    pub fn exclusions(&self) -> String {
        ["mm2-exclusions", "internal"].join(&self.internal_separator)
    }

    /// The topic that lists the copied ACLs and group offsets of all copies in a cluster.
    pub fn copied_acls(&self) -> String {
        ["mm2-acls", "internal"].join(&self.internal_separator)
    }

    /// With an empty separator, the source's alias is empty too.
    fn keeps_name(&self, topic: &str) -> bool {
        self.separator.is_empty() || (self.is_identity && !topic.ends_with(HEARTBEATS))
    }
}

/// Names and Java regular expressions, separated by commas.
#[derive(Clone, Debug)]
pub struct Patterns {
    /// The sorted items, joined by `|`.
    pub text: String,
    /// The file does not have the list.
    pub is_default: bool,
    /// The items in their own order, which matters for flags and groups. `None` without items.
    pub expression: Option<String>,
    /// The compiled expression. That of a default is compiled when it is needed: most commands need few of them.
    pattern: Rc<OnceCell<Pattern>>,
    /// Each entry, with its own pattern unless it is a plain name.
    entries: BTreeMap<String, Option<Pattern>>,
}

impl Patterns {
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut patterns = Self { is_default: false, ..Self::by_default(list) };
        let Some(expression) = &patterns.expression else { return Ok(patterns) };
        let whole = Pattern::new(expression)?;
        for entry in entries(list) {
            let own = match &entry {
                it if is_name(it) => None,
                it if it == expression => Some(whole.clone()),
                it => Pattern::new(it).ok(),
            };
            patterns.entries.insert(entry, own);
        }
        Ok(Self { pattern: Rc::new(whole.into()), ..patterns })
    }

    pub fn by_default(list: &str) -> Self {
        let mut items: Vec<&str> =
            list.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
        let expression = (!items.is_empty()).then(|| items.join("|"));
        items.sort_unstable();
        let text = items.join("|");
        let pattern = Rc::default();
        let entries = BTreeMap::new();
        Self { text, is_default: true, expression, pattern, entries }
    }

    /// Whether an entry is exactly this name.
    pub fn names(&self, name: &str) -> bool {
        self.entries.contains_key(name) || self.entries.contains_key(&name.replace('.', r"\."))
    }

    /// The entries that match none of these topics.
    pub fn unmatched<T>(&self, topics: &BTreeMap<String, T>) -> Vec<&str> {
        // In a name, a dot matches any character. An earlier entry may have the flag `(?i)`.
        let is_like = |entry: &str, name: &str| {
            entry.len() == name.len()
                && entry
                    .bytes()
                    .zip(name.bytes())
                    .all(|(a, b)| a == b'.' || a.eq_ignore_ascii_case(&b))
                && self.matches(name) == Some(true)
        };
        let unmatched = self.entries.iter().filter(|(entry, own)| match own {
            Some(pattern) => !topics.keys().any(|name| pattern.matches(name) == Ok(true)),
            None => !topics.contains_key(*entry) && !topics.keys().any(|name| is_like(entry, name)),
        });
        unmatched.map(|(entry, _)| entry.as_str()).collect()
    }

    /// `None` if the search has reached its limit of steps.
    pub fn matches(&self, name: &str) -> Option<bool> {
        let Some(expression) = &self.expression else { return Some(false) };
        let compile = || Pattern::new(expression).expect("a default is valid");
        self.pattern.get_or_init(compile).matches(name).ok()
    }
}

/// Selects names. An exclusion is stronger than an inclusion.
#[derive(Clone, Debug)]
pub struct Filter {
    pub include: Patterns,
    pub exclude: Patterns,
}

impl Filter {
    pub fn selects(&self, name: &str) -> bool {
        self.include.matches(name) == Some(true) && !self.excludes(name)
    }

    pub fn excludes(&self, name: &str) -> bool {
        self.exclude.matches(name) != Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(is_identity: bool, separator: &str) -> Policy {
        Policy {
            is_identity,
            separator: separator.to_owned(),
            internal_separator: separator.to_owned(),
            aliases: Vec::new(),
        }
    }

    #[test]
    fn names_are_those_of_mirror_maker() {
        let default = policy(false, "_");
        let identity = policy(true, ".");
        assert_eq!(default.remote("a", "orders"), "a_orders");
        assert_eq!(default.checkpoints("a"), "a_checkpoints_internal");
        assert_eq!(identity.remote("a", "orders"), "orders");
        assert_eq!(identity.remote("a", "device-heartbeats"), "a.device-heartbeats");
        assert!(
            identity.is_heartbeats("b.a.heartbeats")
                && !identity.is_heartbeats("device-heartbeats")
        );
        for internal in ["__consumer_offsets", "mm2-offsets.a.internal", "a.checkpoints.internal"] {
            assert!(identity.is_internal(internal), "{internal}");
        }
        assert!(!identity.is_internal("orders.internal"));
        assert!(default.is_internal(&fork_topic("orders")), "it has no field rule");
    }

    #[test]
    fn a_name_tells_where_a_topic_has_been() {
        let default = policy(false, ".");
        let identity = policy(true, ".");
        assert!(default.has_passed("a", "b.a.orders") && !default.has_passed("a", "b.a"));
        assert!(identity.has_passed("a", "a.heartbeats") && !identity.has_passed("a", "a.orders"));
    }

    #[test]
    fn filters_match_whole_names() {
        let patterns = |list| Patterns::parse(list).unwrap();
        let filter =
            Filter { include: patterns(r"orders, (?!secret)s.*"), exclude: patterns("sx,") };
        let selected =
            ["orders", "orders2", "sensors", "secret", "sx"].map(|name| filter.selects(name));
        assert_eq!(selected, [true, false, true, false, false]);
    }
}
