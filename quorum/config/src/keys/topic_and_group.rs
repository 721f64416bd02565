//! The keys of topics, of groups, and of subscriptions to client metrics.

use alloc::string::String;

use super::{
    ANY, CLIENT_MATCH, CleanupPolicy, CompressedCheck, CompressionType, Durability, Fallback,
    GZIP_LEVEL, KIP_714, Key, Kind, List, MirrorState, OFFSET_RESET, PREALLOCATE, Range,
    SubjectNameStrategy, THROTTLED, TimestampType, Treatment, Updates, Value, ValueValidation,
    at_least, between, fallback, other_keys, real, typed_keys,
};

typed_keys! {
    /// The topic configs that have an effect, with typed and checked values.
    TopicConfig, TOPIC_SETTINGS;
    "cleanup.policy" cleanup_policy: CleanupPolicy =
        "delete", Range::EachOf(&["compact", "delete"]), ClusterWide by ["log.cleanup.policy"],
        "What happens to old records: delete, compact, or both.";
    "compression.type" compression_type: CompressionType =
        "producer", Range::OneOf(CompressionType::NAMES), ClusterWide by ["compression.type"],
        "How records are compressed in the log; producer keeps them as they came.";
    "compression.gzip.level" compression_gzip_level: i32 =
        "-1", GZIP_LEVEL, ClusterWide by ["compression.gzip.level"],
        "Level of gzip compression; -1 is its default.";
    "compression.lz4.level" compression_lz4_level: i32 =
        "9", between(1, 17), ClusterWide by ["compression.lz4.level"],
        "Level of lz4 compression, for Kafka's sake: our compressor has one level only, a fast one.";
    "compression.zstd.level" compression_zstd_level: i32 =
        "3", between(-131_072, 22), ClusterWide by ["compression.zstd.level"],
        "Level of zstd compression.";
    "max.message.bytes" max_message_bytes: i32 =
        "1048588", at_least(0), ClusterWide by ["message.max.bytes"],
        "Largest record batch, after compression.";
    "message.timestamp.type" timestamp_type: TimestampType =
        "CreateTime",
        Range::OneOf(TimestampType::NAMES), ClusterWide by ["log.message.timestamp.type"],
        "Whose time a record carries: CreateTime or LogAppendTime.";
    "message.timestamp.before.max.ms" timestamp_before_ms_max: i64 =
        "9223372036854775807", at_least(0), ClusterWide by ["log.message.timestamp.before.max.ms"],
        "How far a record's timestamp may be behind the broker's clock.";
    "message.timestamp.after.max.ms" timestamp_after_ms_max: i64 =
        "3600000", at_least(0), ClusterWide by ["log.message.timestamp.after.max.ms"],
        "How far a record's timestamp may be ahead of the broker's clock.";
    "min.insync.replicas" min_insync_replicas: i32 =
        "1", at_least(1), ClusterWide by ["min.insync.replicas"],
        "Replicas that must be in sync before a write with acks=all is taken.";
    "unclean.leader.election.enable" unclean_leader_election: bool =
        "false", ANY, ClusterWide by ["unclean.leader.election.enable"],
        "Whether a replica that is not in sync may lead when no other can, at the price of records.";
    "retention.ms" retention_ms: i64 =
        "604800000",
        at_least(-1), ClusterWide
        by ["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
        "Time that records are kept; -1 is for ever.";
    "retention.bytes" retention_bytes: i64 = "-1", ANY, ClusterWide by ["log.retention.bytes"],
        "Size above which a partition's oldest segments are deleted; -1 is no limit.";
    "segment.bytes" segment_bytes: i32 =
        "1073741824", at_least(1_048_576), ClusterWide by ["log.segment.bytes"],
        "Size that closes a segment.";
    "segment.ms" segment_ms: i64 =
        "604800000", at_least(1), ClusterWide by ["log.roll.ms", "log.roll.hours"],
        "Age that closes a segment, by its records' timestamps.";
    "segment.jitter.ms" segment_jitter_ms: i64 =
        "0", at_least(0), ClusterWide by ["log.roll.jitter.ms", "log.roll.jitter.hours"],
        "Most that is taken off segment.ms at random, so that segments do not all close at once.";
    "segment.index.bytes" segment_index_bytes: i32 =
        "10485760", at_least(4), ClusterWide by ["log.index.size.max.bytes"],
        "Largest offset index of a segment.";
    "index.interval.bytes" index_interval_bytes: i32 =
        "4096", at_least(0), ClusterWide by ["log.index.interval.bytes"],
        "Bytes of records between two entries of the offset index.";
    "file.delete.delay.ms" file_delete_delay_ms: i64 =
        "60000", at_least(0), ClusterWide by ["log.segment.delete.delay.ms"],
        "Time a deleted segment's files stay under their .deleted names.";
    "flush.messages" flush_messages: i64 =
        "9223372036854775807", at_least(1), ClusterWide by ["log.flush.interval.messages"],
        "Records after which a partition is flushed, in the weaker durability modes.";
    "flush.ms" flush_ms: i64 =
        "9223372036854775807",
        at_least(0), ClusterWide by ["log.flush.interval.ms", "log.flush.scheduler.interval.ms"],
        "Longest time that a record stays unflushed, in the weaker durability modes.";
    "delete.retention.ms" delete_retention_ms: i64 =
        "86400000", at_least(0), ClusterWide by ["log.cleaner.delete.retention.ms"],
        "Time that tombstones are kept.";
    "min.compaction.lag.ms" min_compaction_lag_ms: i64 =
        "0", at_least(0), ClusterWide by ["log.cleaner.min.compaction.lag.ms"],
        "Time that a record stays uncompacted at least.";
    "max.compaction.lag.ms" max_compaction_lag_ms: i64 =
        "9223372036854775807", at_least(1), ClusterWide by ["log.cleaner.max.compaction.lag.ms"],
        "Time after which a record is compacted at the latest.";
    "min.cleanable.dirty.ratio" min_cleanable_dirty_ratio: f64 =
        "0.5", real(0.0, 1.0), ClusterWide by ["log.cleaner.min.cleanable.ratio"],
        "Share of uncompacted bytes from which the log is compacted.";
    "remote.storage.enable" remote_storage_enable: bool = "false", ANY, ClusterWide by [],
        "Whether closed segments are uploaded to tiered storage.";
    "remote.log.copy.disable" remote_copy_disable: bool = "false", ANY, ClusterWide by [],
        "Whether uploads stop. Remote records can still be read.";
    "remote.log.delete.on.disable" remote_delete_on_disable: bool = "false", ANY, ClusterWide by [],
        "Whether remote.storage.enable may be turned off, which deletes the remote records.";
    "local.retention.ms" local_retention_ms: i64 =
        "-2", at_least(-2), ClusterWide by ["log.local.retention.ms"],
        "Time that records stay here when they are remote too; -2 is the retention time.";
    "local.retention.bytes" local_retention_bytes: i64 =
        "-2", at_least(-2), ClusterWide by ["log.local.retention.bytes"],
        "Bytes that stay here when they are remote too; -2 is the retention size.";
    "remote.copy.lag.ms" remote_copy_lag_ms: i64 =
        "0", at_least(-1), ClusterWide by ["log.remote.copy.lag.ms"],
        "Age at which a closed segment is uploaded; -1 is the local retention time.";
    "remote.copy.lag.bytes" remote_copy_lag_bytes: i64 =
        "-1", at_least(-1), ClusterWide by ["log.remote.copy.lag.bytes"],
        "Newer bytes at which a closed segment is uploaded, whatever its age; -1 is the local retention size.";
    "flowstone.durability" durability: Durability =
        "flushed", Range::OneOf(Durability::NAMES), ClusterWide by ["flowstone.durability"],
        "When a write is acknowledged: flushed to stable storage, written to the page cache as in Apache Kafka, or in memory.";
    "follower.replication.throttled.replicas" follower_throttled: List =
        "", THROTTLED, ClusterWide by [],
        "Replicas whose incoming replication is throttled, as partition:broker, or * for all.";
    "leader.replication.throttled.replicas" leader_throttled: List =
        "", THROTTLED, ClusterWide by [],
        "Replicas whose outgoing replication is throttled, as partition:broker, or * for all.";
    "flowstone.compressed.check" compressed_check: CompressedCheck =
        "full",
        Range::OneOf(CompressedCheck::NAMES), ClusterWide by ["flowstone.compressed.check"],
        "What is checked of a compressed batch: full opens it as Kafka does, header trusts its producer.";
    "flowstone.mirror.state" mirror_state: MirrorState =
        "none", Range::OneOf(MirrorState::NAMES), ClusterWide by [],
        "Set by flowstone mirror. A topic that is following or promoting refuses producers.";
    "flowstone.mirror.source" mirror_source: String =
        "", ANY, ClusterWide by [],
        "Set by flowstone mirror: the cluster id and the topic id of a mirror topic's source.";
    "flowstone.registry.owner" registry_owner: bool = "false", ANY, ClusterWide by [],
        "Whether Flowstone's schema registry is the only writer of _schemas. Other topics ignore it.";
    "confluent.key.schema.validation" key_schema_validation: bool = "false", ANY, ClusterWide by [],
        "Whether each key must name a schema that is registered in its subject.";
    "confluent.value.schema.validation" value_schema_validation: bool =
        "false", ANY, ClusterWide by [],
        "Whether each value must name a schema that is registered in its subject.";
    "confluent.key.subject.name.strategy" key_subject_strategy: SubjectNameStrategy =
        "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        Range::OneOf(SubjectNameStrategy::NAMES), ClusterWide by [],
        "How the subject of a key is named: after the topic, the record, or both.";
    "confluent.value.subject.name.strategy" value_subject_strategy: SubjectNameStrategy =
        "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        Range::OneOf(SubjectNameStrategy::NAMES), ClusterWide by [],
        "How the subject of a value is named: after the topic, the record, or both.";
    "flowstone.value.validation" value_validation: ValueValidation =
        "off", Range::OneOf(ValueValidation::NAMES), ClusterWide by [],
        "Whether each whole value is checked against its schema: off, report, or refuse.";
}

other_keys! {
    /// The topic configs that have no effect here.
    TOPIC_OTHERS;
    Treatment::NotNeeded(PREALLOCATE) => {
        "preallocate" Boolean = "false", ANY, ClusterWide by ["log.preallocate"],
            "Whether a segment's file has its full size from the start.";
    }
    Treatment::Internal => {
        "internal.segment.bytes" Int = none, ANY, ClusterWide by [],
            "Segment size for tests, below what segment.bytes allows.";
    }
}

other_keys! {
    /// The configs of a subscription to client metrics (KIP-714).
    CLIENT_METRICS_KEYS;
    Treatment::NotNeeded(KIP_714) => {
        "metrics" List = "", ANY, ClusterWide by [],
            "Prefixes of the names of the metrics that clients push; * for all.";
        "interval.ms" Int = "300000", between(100, 3_600_000), ClusterWide by [],
            "How often clients push them.";
        "match" List = "", CLIENT_MATCH, ClusterWide by [],
            "Which clients push them, as name=regular expression, of what they say of themselves; all without.";
    }
}

other_keys! {
    /// A group's configs (KIP-848, KIP-932, KIP-1071).
    GROUP_KEYS;
    Treatment::Used => {
        "consumer.session.timeout.ms" Int =
            "45000", at_least(1), ClusterWide by ["group.consumer.session.timeout.ms"],
            "Session timeout of the consumer group.";
        "consumer.heartbeat.interval.ms" Int =
            "5000", at_least(1), ClusterWide by ["group.consumer.heartbeat.interval.ms"],
            "Heartbeat interval of the consumer group.";
        "consumer.assignment.interval.ms" Int =
            "1000", at_least(0), ClusterWide by ["group.consumer.assignment.interval.ms"],
            "Shortest time between two assignments of the consumer group.";
        "share.session.timeout.ms" Int =
            "45000", at_least(1), ClusterWide by ["group.share.session.timeout.ms"],
            "Session timeout of the share group.";
        "share.heartbeat.interval.ms" Int =
            "5000", at_least(1), ClusterWide by ["group.share.heartbeat.interval.ms"],
            "Heartbeat interval of the share group.";
        "share.assignment.interval.ms" Int =
            "1000", at_least(0), ClusterWide by ["group.share.assignment.interval.ms"],
            "Shortest time between two assignments of the share group.";
        "share.record.lock.duration.ms" Int =
            "30000", at_least(1000), ClusterWide by ["group.share.record.lock.duration.ms"],
            "How long a record is locked for the consumer that got it.";
        "share.delivery.count.limit" Int =
            "5", at_least(2), ClusterWide by ["group.share.delivery.count.limit"],
            "How often a record is delivered at most.";
        "share.partition.max.record.locks" Int =
            "2000", at_least(100), ClusterWide by ["group.share.partition.max.record.locks"],
            "Most records locked in one partition.";
        "share.auto.offset.reset" String = "latest", OFFSET_RESET, ClusterWide by [],
            "Where a new share group starts: latest, earliest, or by_duration: and an ISO 8601 duration.";
        "share.isolation.level" String =
            "read_uncommitted",
            Range::OneOf(&["read_committed", "read_uncommitted"]), ClusterWide by [],
            "Whether records of open transactions are delivered.";
        "share.renew.acknowledge.enable" Boolean = "true", ANY, ClusterWide by [],
            "Whether consumers may renew the lock of a record.";
    }
    Treatment::Used => {
        "streams.session.timeout.ms" Int =
            "45000", at_least(1), ClusterWide by ["group.streams.session.timeout.ms"],
            "Session timeout of the streams group.";
        "streams.heartbeat.interval.ms" Int =
            "5000", at_least(1), ClusterWide by ["group.streams.heartbeat.interval.ms"],
            "Heartbeat interval of the streams group.";
        "streams.num.standby.replicas" Int =
            "0", at_least(0), ClusterWide by ["group.streams.num.standby.replicas"],
            "Standby replicas of each task.";
        "streams.initial.rebalance.delay.ms" Int =
            "3000", at_least(0), ClusterWide by ["group.streams.initial.rebalance.delay.ms"],
            "How long the empty streams group waits for more members.";
        "streams.assignment.interval.ms" Int =
            "1000", at_least(0), ClusterWide by ["group.streams.assignment.interval.ms"],
            "Shortest time between two assignments of the streams group.";
    }
}
