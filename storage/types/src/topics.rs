//! Names of topics: which are valid, and which are the cluster's own.

/// The topic of groups and their offsets.
pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";

/// The topic of transactional ids and their transactions.
pub const TRANSACTION_STATE: &str = "__transaction_state";

/// The topic of the share coordinator.
pub const SHARE_GROUP_STATE: &str = "__share_group_state";

/// The topic of the schema registry. It is no internal topic, because another registry may write to it.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// The log of the metadata quorum: no topic to anyone.
pub const CLUSTER_METADATA: &str = "__cluster_metadata";

/// Whether brokers keep their own state in a topic: clients may read it, not write it.
pub fn is_internal_topic(name: &str) -> bool {
    matches!(name, CONSUMER_OFFSETS | TRANSACTION_STATE | SHARE_GROUP_STATE)
}

/// Whether an internal topic is compacted. [`SHARE_GROUP_STATE`] never is: it has many updates under one key, and needs all.
pub fn is_compacted_internal_topic(name: &str) -> bool {
    is_internal_topic(name) && name != SHARE_GROUP_STATE
}

/// The limits of a topic's name (`[a-zA-Z0-9._-]{1,249}`, neither `.` nor `..`).
pub fn valid_topic_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= TOPIC_NAME_BYTES_MAX
        && name != "."
        && name != ".."
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
}

/// Longest name a topic may have: its directory `<topic>-<partition>` must fit a file name.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_follow_kafka() {
        assert!(valid_topic_name("orders.v1_eu-west"));
        for bad in ["", ".", "..", "a b", "a/b", "ä", &"x".repeat(250)] {
            assert!(!valid_topic_name(bad), "{bad}");
        }
    }
}
