//! The keys that Kafka 4.4 has added, except the server keys that have an effect.
//!
//! Separate because those of topics and groups are described only while they are set. Tools copy what is described to other
//! clusters, and older nodes refuse these keys.

use super::{
    ANY, CLASSES, Fallback, Key, Kind, POOLS, Treatment, Updates, at_least, fallback, other_keys,
};

const STREAMS: &str = "streams groups use the sticky assignor, without warm-up tasks and rack tags";
const DECOMPRESSED: &str = "the decompressed size of a batch has a fixed limit";

other_keys! {
    /// The server keys.
    SERVER;
    Treatment::NotNeeded(POOLS) => {
        "group.consumer.assignor.offload.enable" Boolean = "true", ANY, ClusterWide,
            "Whether assignments of consumer groups are computed on background threads.";
        "group.share.assignor.offload.enable" Boolean = "true", ANY, ClusterWide,
            "Whether assignments of share groups are computed on background threads.";
        "group.streams.assignor.offload.enable" Boolean = "true", ANY, ClusterWide,
            "Whether assignments of streams groups are computed on background threads.";
    }
    Treatment::NotNeeded(STREAMS) => {
        "group.streams.assignors" List = "sticky", ANY, ReadOnly,
            "Assignors for streams groups, the default first.";
        "group.streams.num.warmup.replicas" Int = "2", at_least(0), ReadOnly,
            "Warm-up tasks of a streams group.";
        "group.streams.max.warmup.replicas" Int = "20", at_least(0), ReadOnly,
            "Most warm-up tasks that a streams group may set.";
        "group.streams.acceptable.recovery.lag" Long = "10000", at_least(0), ReadOnly,
            "Lag at which a warm-up task has caught up.";
        "group.streams.task.offset.interval.ms" Int = "60000", at_least(1), ReadOnly,
            "How often the members of a streams group report the offsets of their tasks.";
        "group.streams.min.task.offset.interval.ms" Int = "15000", at_least(1), ReadOnly,
            "Shortest interval of task offsets that a streams group may set.";
        "group.streams.rack.aware.assignment.tags" List = "", ANY, ReadOnly,
            "Client tags by which standby tasks are spread.";
    }
    Treatment::NotNeeded(CLASSES) => {
        "group.streams.topology.description.plugin.class" Class = none, ANY, ReadOnly,
            "Java class that keeps the descriptions of topologies.";
    }
    Treatment::NotNeeded(DECOMPRESSED) => {
        "max.decompressed.message.bytes" Int = "2147483639", at_least(1), ClusterWide,
            "Largest record after decompression.";
    }
    Treatment::Internal => {
        "group.share.dlq.manager.class.name" String =
            "org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager", ANY, ReadOnly,
            "Java class that writes dead-letter topics.";
    }
}

/// The topic keys that are fields of `TopicConfig`.
pub(super) const TOPIC_SETTINGS: [&str; 2] = ["remote.copy.lag.ms", "remote.copy.lag.bytes"];

other_keys! {
    /// The other topic keys.
    TOPIC;
    Treatment::Used => {
        "errors.deadletterqueue.group.enable" Boolean = "false", ANY, ClusterWide,
            "Whether share groups may use the topic as a dead-letter topic.";
    }
    Treatment::NotNeeded(DECOMPRESSED) => {
        "max.decompressed.message.bytes" Int = "2147483639", at_least(1), ClusterWide,
            "Largest record after decompression.";
    }
}

other_keys! {
    /// The group keys.
    GROUP;
    Treatment::NotNeeded(POOLS) => {
        "consumer.assignor.offload.enable" Boolean = "true", ANY, ClusterWide,
            "Whether assignments of the consumer group are computed on background threads.";
        "share.assignor.offload.enable" Boolean = "true", ANY, ClusterWide,
            "Whether assignments of the share group are computed on background threads.";
        "streams.assignor.offload.enable" Boolean = "true", ANY, ClusterWide,
            "Whether assignments of the streams group are computed on background threads.";
    }
    Treatment::NotNeeded(STREAMS) => {
        "streams.assignor.name" String = none, ANY, ClusterWide,
            "Assignor of the streams group.";
        "streams.num.warmup.replicas" Int = "2", at_least(0), ClusterWide,
            "Warm-up tasks of the streams group.";
        "streams.acceptable.recovery.lag" Long = "10000", at_least(0), ClusterWide,
            "Lag at which a warm-up task has caught up.";
        "streams.task.offset.interval.ms" Int = "60000", at_least(1), ClusterWide,
            "How often the members report the offsets of their tasks.";
        "streams.rack.aware.assignment.tags" List = "", ANY, ClusterWide,
            "Client tags by which standby tasks are spread.";
    }
    Treatment::Used => {
        "errors.deadletterqueue.topic.name" String = "", ANY, ClusterWide,
            "Dead-letter topic for the records that the share group rejects or gives up; needs share.version 2.";
        "errors.deadletterqueue.copy.record.enable" Boolean = "false", ANY, ClusterWide,
            "Whether the dead-letter topic gets keys and values too.";
    }
}
