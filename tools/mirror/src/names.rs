//! MirrorMaker 2's replication policies and filters: which topics are copied, and their names in the target.

use flowstone_tls::java_regex::Pattern;

/// The topic of heartbeats.
pub const HEARTBEATS: &str = "heartbeats";

/// The beginning of a fork topic's name. MirrorMaker 2 takes the topic for one of its own, and does not copy it.
const FORK: &str = "mm2-fork.";

/// The topic that keeps the records which a returned original had beyond its fork.
pub fn fork_topic(original: &str) -> String {
    format!("{FORK}{original}.internal")
}

/// `replication.policy.*`.
#[derive(Clone, Debug)]
pub struct Policy {
    /// `IdentityReplicationPolicy`: topics keep their names, except those of heartbeats.
    pub is_identity: bool,
    pub separator: String,
    /// The separator in the names of internal topics.
    pub internal_separator: String,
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
        let parts = topic.split_once(&self.separator).filter(|(_, rest)| !rest.is_empty());
        parts.filter(|_| !self.keeps_name(topic))
    }

    /// Whether the name says that the topic's records have been in the cluster `alias`.
    pub fn has_passed(&self, alias: &str, topic: &str) -> bool {
        self.origin(topic).is_some_and(|(from, name)| from == alias || self.has_passed(alias, name))
    }

    pub fn is_heartbeats(&self, topic: &str) -> bool {
        self.origin(topic).map_or(topic == HEARTBEATS, |(_, name)| self.is_heartbeats(name))
    }

    /// Whether it is a topic of Kafka or of the mirror itself. These are never copied.
    pub fn is_internal(&self, topic: &str) -> bool {
        let is_of_mirror = topic.starts_with("mm2")
            && topic.ends_with(&format!("{}internal", self.internal_separator));
        is_of_mirror
            || topic.starts_with(FORK)
            || topic.starts_with("__")
            || topic.starts_with('.')
            || topic.ends_with(&self.checkpoints(""))
    }

    /// The topic with the checkpoints of the cluster `alias`.
    pub fn checkpoints(&self, alias: &str) -> String {
        [alias, "checkpoints", "internal"].join(&self.internal_separator)
    }

    /// Whether ordinary topics keep their names. With an empty separator, the source's alias is empty too.
    pub const fn keeps_names(&self) -> bool {
        self.is_identity || self.separator.is_empty()
    }

    fn keeps_name(&self, topic: &str) -> bool {
        self.separator.is_empty() || (self.is_identity && !topic.ends_with(HEARTBEATS))
    }
}

/// Names and Java regular expressions, separated by commas.
#[derive(Clone, Debug)]
pub struct Patterns {
    /// The sorted items, joined by `|`.
    pub text: String,
    pattern: Option<Pattern>,
}

impl Patterns {
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut items: Vec<&str> =
            list.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
        let pattern = (!items.is_empty()).then(|| Pattern::new(&items.join("|"))).transpose()?;
        items.sort_unstable();
        Ok(Self { text: items.join("|"), pattern })
    }

    /// The items that are names of topics, and need not be read as regular expressions.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let is_legal = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
        self.text.split('|').filter(move |item| !item.is_empty() && item.bytes().all(is_legal))
    }

    /// `None` if the search has reached its limit of steps.
    fn matches(&self, name: &str) -> Option<bool> {
        self.pattern.as_ref().map_or(Some(false), |pattern| pattern.matches(name).ok())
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
        self.include.matches(name) == Some(true) && self.exclude.matches(name) == Some(false)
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
        }
    }

    #[test]
    fn names_are_those_of_mirror_maker() {
        let (default, identity) = (policy(false, "_"), policy(true, "."));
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
        let (default, identity) = (policy(false, "."), policy(true, "."));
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
