//! The tagged fields that Flowstone adds to Kafka's messages and metadata records (KIP-482). Apache Kafka skips them.
//!
//! Their tags are far above those that Kafka assigns. A tag is unique only within its struct, and
//! never changes once it is released.
//! The tagged fields in docs/reference-apis.md are generated from this table.

use alloc::string::String;
use core::fmt::Write;

/// One tagged field.
struct Extension {
    tag: u32,
    /// The message or record, and the struct within it.
    within: &'static str,
    meaning: &'static str,
}

macro_rules! extensions {
    ($( $name:ident = $tag:literal, $within:literal, $meaning:literal; )+) => {
        $(
            #[doc = concat!("`", $within, "`: ", $meaning)]
            pub const $name: u32 = $tag;
        )+

        const ALL: &[Extension] = &[$( Extension { tag: $name, within: $within, meaning: $meaning }, )+];
    };
}

extensions! {
    MIRROR_WRITE = 0x4653, "Produce request, partition",
        "For a mirror topic: the source and the first offset of the batches, or the request to make the topic writable. The schema registry's requests to the leader of `_schemas` use it too.";
    // Up to 0.5.0, Fetch requests, their partitions and Fetch responses had other fields with the tag 0x4653.
    FETCH_ACKNOWLEDGEMENT = 0x4654, "Fetch request",
        "Which earlier responses the follower has received, and which of their records are durable there.";
    FETCH_PIPELINING = 0x4654, "Fetch response",
        "The leader knows the field above, and says whether the request has waited for records.";
    FETCH_EXPIRED_BELOW = 0x4653, "Fetch response, partition",
        "The offset after the last tombstone or marker that the leader has removed.";
    THROTTLED_CONSUMERS = 0x4680, "DescribeLogDirs request and response",
        "The consumers that a quota has just throttled, for `flowstone groups`.";
    NEXT_RECORDS = 0x4680, "ListOffsets request and response, partition",
        "The timestamps of the records at some offsets, for the lag in seconds.";
    UNCHANGED_SINCE = 0x4680, "OffsetFetch request, group, and its partitions in the response",
        "When the group has first committed its present offset.";
    USAGE = 0x4653, "DescribeLogDirs request and response",
        "The producers and consumers of each topic.";
    SYMPTOMS = 0x4654, "DescribeLogDirs request and response",
        "The broker's recent problems, for `flowstone doctor` and `flowstone cluster health`.";
    KEPT_LOGS = 0x4660, "DescribeLogDirs request and response",
        "The logs of deleted topics that the broker keeps.";
    TIERED_STATUS = 0x4661, "DescribeLogDirs request and response",
        "The state of the broker's tiered storage.";
    TRAFFIC = 0x4662, "DescribeLogDirs request and response",
        "The records and bytes that each topic has taken and served, for the console.";
    NODES = 0x4655, "DescribeCluster request and response",
        "The versions and states of all nodes.";
    UNDELETE = 0x4660, "CreateTopics request, topic",
        "Undeletes the topic from the logs that the brokers keep. The request has 0 partitions, so Apache Kafka refuses it.";
    RESTORE_TOPIC = 0x4661, "CreateTopics request, topic",
        "Restores the topic from tiered storage, with the id of its objects and a later leader epoch. The request has 0 partitions, so Apache Kafka refuses it.";
    CONNECTIONS = 0x4690, "DescribeLogDirs request and response",
        "The broker's connections that a filter selects.";
    END_CONNECTIONS = 0x4690, "AlterReplicaLogDirs request and response",
        "Ends the clients' connections that a filter selects. The request names no directory, so Apache Kafka does nothing.";
    FOR_RESTORE = 0x4690, "CreatePartitions request and IncrementalAlterConfigs request",
        "A restore from tiered storage changes an existing topic. The rules for topics do not apply if the client has Alter on the cluster.";
    FLUSHED_BROKER_EPOCH = 10_000, "BrokerRegistration request",
        "The broker epoch of the last run, if that run acknowledged only flushed records.";
    UNFLUSHED_TOPICS = 10_001, "BrokerRegistration request",
        "The topics that had a weaker durability in that run.";
    UNREACHABLE_BROKERS = 10_000, "BrokerHeartbeat request",
        "The other brokers to which the broker has no connection.";
    REACHED_VOTERS = 10_001, "BrokerHeartbeat request",
        "The voters that have just answered the broker.";
    RECOVERED_LOGS = 10_002, "BrokerHeartbeat request",
        "The ends of the unflushed logs that the broker has recovered after a crash, while their partitions have no leader.";
    WALL_CLOCK = 10_003, "BrokerHeartbeat request",
        "The time that the broker believes, with which the active controller compares its clock.";
    WANTS_REACHED_VOTERS = 10_000, "BrokerHeartbeat response",
        "The controller asks for the field above.";
    SUCCESSORS = 10_000, "AlterPartition request, partition",
        "In a leader's hand-over: the followers that have all records.";
    HAS_WAITING = 10_001, "AlterPartition request, partition",
        "In a leader's hand-over: whether producers still wait for acknowledgements.";
    RECOVERED_END = 10_002, "AlterPartition request, partition",
        "After an unclean election in a topic that is not flushed: where the leader's log ended.";
    EXPIRED_TOPICS = 10_000, "AssignReplicasToDirs request",
        "The deleted topics whose `flowstone.undelete.ms` is over.";
    RELEASED_TOPICS = 10_001, "AssignReplicasToDirs request",
        "The deleted topics whose disk space the broker needs.";
    SLOW_DIRECTORIES = 10_002, "AssignReplicasToDirs request",
        "The log directories whose writes are slow.";
    MAY_LEAVE = 10_003, "AssignReplicasToDirs request",
        "The replicas on slow disks for which the broker asks whether they could leave their ISRs.";
    LEAVE = 10_004, "AssignReplicasToDirs request",
        "The replicas on slow disks that are to leave their ISRs.";
    ANSWERING_BROKERS = 10_005, "AssignReplicasToDirs request",
        "The other brokers that have just answered this broker.";
    HIGHEST_SCHEMA_ID = 10_020, "AssignReplicasToDirs request",
        "The highest id that the broker has seen in `_schemas`. The controller keeps it in a config of the group `__flowstone_registry`.";
    GRANTED = 10_000, "AssignReplicasToDirs response",
        "The controller's decision for each replica on a slow disk.";
    CLAIMS = 10_000, "Envelope request",
        "The claims of the client's OAuth token, as JSON.";
    KEPT_TOPIC = 10_000, "RemoveTopicRecord and NoOpRecord",
        "A topic is soft-deleted, or its time for an undelete has expired.";
    HAND_OVER = 10_001, "NoOpRecord",
        "The controller asks the leaders of these partitions for their hand-over.";
    RECOVERED_ENDS = 10_000, "PartitionRecord and PartitionChangeRecord",
        "The leader epochs that began with a recovered log or an unclean election, and where that log ended.";
    UNCLEAN_EPOCH = 10_001, "PartitionRecord and PartitionChangeRecord",
        "For a tiered topic: the leader epoch of the last unclean election.";
    COMMITTED_IN_EPOCH = 10_000, "OffsetCommitValue",
        "For a topic that is not flushed: the leader epoch in which the committed position was valid.";
    INSPECTED_EPOCH = 10_100, "RegisterBrokerRecord",
        "The broker epoch that a repair of the metadata has found on the broker's disks.";
}

/// The table in Markdown.
pub fn markdown() -> String {
    let mut table = String::from("| message or record | tag | content |\n|---|---:|---|\n");
    for Extension { tag, within, meaning } in ALL {
        writeln!(table, "| {within} | {tag} | {meaning} |").expect("a String takes all");
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn no_struct_has_a_tag_twice_or_one_that_kafka_may_give_out() {
        let mut seen = BTreeSet::new();
        for Extension { tag, within, .. } in ALL {
            assert!(*tag >= 10_000, "{within}");
            for within in within.split(" and ").filter(|it| *it != "response") {
                assert!(seen.insert((within, tag)), "{within} has tag {tag} twice");
            }
        }
    }
}
