//! The keys of the cluster's rules for topics.

use super::{Durability, Fallback, Key, Kind, Range, Treatment, Updates};
use super::{at_least, fallback, other_keys};

other_keys! {
    /// The keys of the rules for topics. A rule without a value is off.
    TOPIC_RULES;
    Treatment::Used => {
        "flowstone.topic.rule.min.replicas" Int = none, at_least(1), ClusterWide,
            "Lowest replication factor that a client may give a topic.";
        "flowstone.topic.rule.min.insync.replicas" Int = none, at_least(1), ClusterWide,
            "Lowest min.insync.replicas that a client may give a topic.";
        "flowstone.topic.rule.max.partitions" Int = none, at_least(1), ClusterWide,
            "Most partitions that a client may give a topic.";
        "flowstone.topic.rule.max.retention.ms" Long = none, at_least(1), ClusterWide,
            "Longest retention.ms that a client may give a topic. It does not apply if cleanup.policy is only compact.";
        "flowstone.topic.rule.min.durability" String = none, Range::OneOf(Durability::NAMES), ClusterWide,
            "Weakest flowstone.durability that a client may give a topic.";
        "flowstone.topic.rule.name.pattern" String = none, Range::Pattern, ClusterWide,
            "Regular expression that the whole name of a new topic must match.";
    }
}
