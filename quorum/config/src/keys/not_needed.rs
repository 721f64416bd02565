//! Server keys of Kafka that are accepted and checked, but have no effect here.

use super::{
    ANY, AT_ONCE, CLASSES, COMPACTION, COORDINATOR, Fallback, Key, Kind, LINKS, MEMORY,
    METADATA_FIXED, METRICS, NON_EMPTY, ONE_CHECKPOINT, ONE_DIR, OWN_SESSION, PLAIN_OFFSETS, POOLS,
    REMOTE_METADATA, REPLICATION_WINDOW, SHARE, TRANSACTIONS, Treatment, Updates, at_least,
    fallback, other_keys, real,
};

other_keys! {
    /// Accepted keys without an effect. A warning lists those that are set, with the reason.
    NOT_NEEDED;
    Treatment::NotNeeded(REPLICATION_WINDOW) => {
        "replication.quota.window.num" Int = "11", at_least(1), ReadOnly,
            "Samples that replication quotas look back on.";
        "replication.quota.window.size.seconds" Int = "1", at_least(1), ReadOnly,
            "Length of a sample of replication quotas.";
        "alter.log.dirs.replication.quota.window.num" Int = "11", at_least(1), ReadOnly,
            "Samples that the quota of moves between directories looks back on.";
        "alter.log.dirs.replication.quota.window.size.seconds" Int = "1", at_least(1), ReadOnly,
            "Length of a sample of the quota of moves between directories.";
    }
    Treatment::NotNeeded(AT_ONCE) => {
        "controller.quorum.append.linger.ms" Int = "25", at_least(0), ReadOnly,
            "How long the quorum's leader gathers writes before it flushes them.";
    }
    Treatment::NotNeeded(LINKS) => {
        "controller.quorum.fetch.max.bytes" Int = "1048576", at_least(1), ReadOnly,
            "Most bytes of metadata records in one fetch.";
        "controller.quorum.fetch.snapshot.max.bytes" Int = "1048576", at_least(1), ReadOnly,
            "Most bytes of a snapshot in one fetch.";
        "request.timeout.ms" Int = "30000", ANY, ReadOnly,
            "How long a request to another node may take.";
        "socket.connection.setup.timeout.ms" Long = "10000", ANY, ReadOnly,
            "How long a connection to another node may take to be made.";
        "socket.connection.setup.timeout.max.ms" Long = "30000", ANY, ReadOnly,
            "How long a connection to another node may take to be made, after several failures.";
        "controller.socket.timeout.ms" Int = "30000", ANY, ReadOnly,
            "How long a request to the controller may take.";
        "num.replica.fetchers" Int = "1", at_least(1), ClusterWide,
            "Fetchers for each broker that is followed.";
        "replica.socket.receive.buffer.bytes" Int = "65536", ANY, ReadOnly,
            "Receive buffer of a follower's socket.";
    }
    Treatment::NotNeeded(METADATA_FIXED) => {
        "metadata.log.segment.bytes" Int = "1073741824", at_least(12), ReadOnly,
            "Size that closes a segment of the metadata log.";
        "metadata.log.segment.ms" Long = "604800000", ANY, ReadOnly,
            "Age that closes a segment of the metadata log.";
    }
    Treatment::NotNeeded(POOLS) => {
        "remote.log.manager.thread.pool.size" Int = "2", at_least(1), ReadOnly,
            "Threads for remote work.";
        "remote.log.manager.copier.thread.pool.size" Int = "10", at_least(-1), ClusterWide,
            "Threads that copy segments out.";
        "remote.log.manager.expiration.thread.pool.size" Int = "10", at_least(-1), ClusterWide,
            "Threads that delete remote segments.";
        "remote.log.manager.follower.thread.pool.size" Int = "2", at_least(1), ClusterWide,
            "Threads for remote work of followers.";
        "remote.log.reader.threads" Int = "10", at_least(1), ClusterWide,
            "Threads that read from remote storage.";
        "num.network.threads" Int = "3", at_least(1), ClusterWide,
            "Threads that read requests and write responses.";
        "num.io.threads" Int = "8", at_least(1), ClusterWide,
            "Threads that process requests.";
        "background.threads" Int = "10", at_least(1), ClusterWide,
            "Threads for background work.";
        "num.recovery.threads.per.data.dir" Int = "2", at_least(1), ClusterWide,
            "Threads that recover logs at start, for each data directory.";
        "num.replica.alter.log.dirs.threads" Int = none, ANY, ReadOnly,
            "Threads that move replicas between data directories.";
        "group.coordinator.threads" Int = "4", at_least(1), ReadOnly,
            "Threads of the group coordinator.";
        "group.coordinator.background.threads" Int = "2", at_least(1), ReadOnly,
            "Threads of the group coordinator's background work.";
        "share.coordinator.threads" Int = "1", at_least(1), ReadOnly,
            "Threads of the share coordinator.";
    }
    Treatment::NotNeeded(MEMORY) => {
        "remote.log.reader.max.pending.tasks" Int = "100", at_least(1), ReadOnly,
            "Most reads from remote storage that may wait.";
        "remote.log.index.file.cache.total.size.bytes" Long =
            "1073741824", at_least(1), ClusterWide,
            "Size of the cache of remote indexes.";
        "queued.max.requests" Int = "500", at_least(1), ReadOnly,
            "Requests that may wait before reading from connections pauses.";
        "queued.max.request.bytes" Long = "-1", ANY, ReadOnly,
            "Bytes of requests that may wait before reading from connections pauses; -1 is no limit.";
        "fetch.purgatory.purge.interval.requests" Int = "1000", ANY, ReadOnly,
            "After how many waiting fetches finished ones are swept out.";
        "producer.purgatory.purge.interval.requests" Int = "1000", ANY, ReadOnly,
            "After how many waiting produces finished ones are swept out.";
        "delete.records.purgatory.purge.interval.requests" Int = "1", ANY, ReadOnly,
            "After how many waiting DeleteRecords finished ones are swept out.";
        "share.fetch.purgatory.purge.interval.requests" Int = "1000", ANY, ReadOnly,
            "After how many waiting share fetches finished ones are swept out.";
        "offsets.load.buffer.size" Int = "5242880", at_least(1), ReadOnly,
            "Bytes read at a time when offsets are loaded.";
        "group.coordinator.cached.buffer.max.bytes" Int = "1048588", at_least(524_288), ClusterWide,
            "Largest buffer that the group coordinator keeps for its next write.";
    }
    Treatment::NotNeeded(ONE_DIR) => {
        "log.dir.failure.timeout.ms" Long = "30000", at_least(1), ReadOnly,
            "How long a broker with a failed directory waits for the controller to know.";
    }
    Treatment::NotNeeded(ONE_CHECKPOINT) => {
        "log.flush.start.offset.checkpoint.interval.ms" Int = "60000", at_least(0), ReadOnly,
            "How often the log start offset checkpoint is written.";
    }
    Treatment::NotNeeded(OWN_SESSION) => {
        "max.incremental.fetch.session.cache.slots" Int = "1000", at_least(0), ReadOnly,
            "Most incremental fetch sessions that are remembered.";
    }
    Treatment::NotNeeded(COMPACTION) => {
        "log.cleaner.io.buffer.size" Int = "524288", at_least(0), ClusterWide,
            "Memory for a compaction's reads and writes, over all threads.";
    }
    Treatment::NotNeeded(PLAIN_OFFSETS) => {
        "offsets.topic.compression.codec" Int = "0", ANY, ReadOnly,
            "Compression of the topic that keeps groups and their offsets; 0 is none.";
    }
    Treatment::NotNeeded(COORDINATOR) => {
        "group.coordinator.append.linger.ms" Int = "-1", at_least(-1), ReadOnly,
            "How long the group coordinator gathers writes; -1 adapts.";
    }
    Treatment::NotNeeded(SHARE) => {
        "group.share.assignors" List = "simple", ANY, ReadOnly,
            "Assignors for share groups.";
        "share.coordinator.state.topic.compression.codec" Int = "0", ANY, ReadOnly,
            "Compression of the topic that keeps share state.";
        "share.coordinator.append.linger.ms" Int = "-1", at_least(-1), ReadOnly,
            "How long the share coordinator gathers writes.";
        "share.coordinator.load.buffer.size" Int = "5242880", at_least(1), ReadOnly,
            "Bytes read at a time when share state is loaded.";
        "share.coordinator.cached.buffer.max.bytes" Int = "1048588", at_least(524_288), ClusterWide,
            "Largest buffer that the share coordinator keeps for its next write.";
    }
    Treatment::NotNeeded(TRANSACTIONS) => {
        "transaction.state.log.load.buffer.size" Int = "5242880", at_least(1), ReadOnly,
            "Bytes read at a time when transactions are loaded.";
        "transaction.abort.timed.out.transaction.cleanup.interval.ms" Int =
            "10000", at_least(1), ReadOnly,
            "How often timed out transactions are aborted.";
        "transaction.remove.expired.transaction.cleanup.interval.ms" Int =
            "3600000", at_least(1), ReadOnly,
            "How often expired transactional ids are removed.";
        "transaction.partition.verification.enable" Boolean = "true", ANY, ClusterWide,
            "Whether a transactional write is checked with the coordinator first.";
        "add.partitions.to.txn.retry.backoff.ms" Int = "20", at_least(1), ReadOnly,
            "Pause before a partition is added to a transaction again.";
        "add.partitions.to.txn.retry.backoff.max.ms" Int = "100", at_least(0), ReadOnly,
            "Longest pause before a partition is added to a transaction again.";
    }
    Treatment::NotNeeded(CLASSES) => {
        "remote.log.storage.manager.class.path" String = none, ANY, ReadOnly,
            "Where the Java class of the remote storage is.";
        "client.quota.callback.class" Class = none, ANY, ReadOnly,
            "Java class that decides quotas.";
    }
    Treatment::NotNeeded(METRICS) => {
        "metric.reporters" List = "org.apache.kafka.common.metrics.JmxReporter", ANY, ClusterWide,
            "Java classes that report metrics.";
        "kafka.metrics.reporters" List = "", ANY, ReadOnly,
            "Java classes that report metrics, the older kind.";
        "kafka.metrics.polling.interval.secs" Int = "10", at_least(1), ReadOnly,
            "How often older metrics reporters look.";
        "metrics.num.samples" Int = "2", at_least(1), ReadOnly,
            "Samples that a metric's rate is made of.";
        "metrics.sample.window.ms" Long = "30000", at_least(1), ReadOnly,
            "Length of a sample of a metric's rate.";
        "metrics.recording.level" String = "INFO", ANY, ReadOnly,
            "Which metrics are recorded: INFO, DEBUG or TRACE.";
        "telemetry.max.bytes" Int = "1048576", at_least(1), ReadOnly,
            "Largest push of client metrics.";
    }
    Treatment::NotNeeded(REMOTE_METADATA) => {
        "remote.log.metadata.manager.class.name" String =
            "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager",
            NON_EMPTY, ReadOnly,
            "Java class that keeps remote metadata.";
        "remote.log.metadata.manager.class.path" String = none, ANY, ReadOnly,
            "Where the Java class that keeps remote metadata is.";
        "remote.log.metadata.manager.impl.prefix" String = "rlmm.config.", NON_EMPTY, ReadOnly,
            "Prefix of the keys of the Java class that keeps remote metadata.";
        "remote.log.metadata.manager.listener.name" String = none, NON_EMPTY, ReadOnly,
            "Listener that the Java class which keeps remote metadata connects to.";
        "remote.log.metadata.custom.metadata.max.bytes" Int = "128", at_least(0), ReadOnly,
            "Largest custom metadata of a remote segment.";
    }
    Treatment::NotNeeded("the quotas of tiered storage look back on 11 seconds") => {
        "remote.log.manager.copy.quota.window.num" Int = "11", at_least(1), ReadOnly,
            "Samples that the quota of copies to remote storage looks back on.";
        "remote.log.manager.copy.quota.window.size.seconds" Int = "1", at_least(1), ReadOnly,
            "Length of a sample of the quota of copies to remote storage.";
        "remote.log.manager.fetch.quota.window.num" Int = "11", at_least(1), ReadOnly,
            "Samples that the quota of reads from remote storage looks back on.";
        "remote.log.manager.fetch.quota.window.size.seconds" Int = "1", at_least(1), ReadOnly,
            "Length of a sample of the quota of reads from remote storage.";
    }
    Treatment::Internal => {
        "internal.metadata.delete.delay.millis" Long = "60000", ANY, ReadOnly,
            "Delay before old metadata files are removed.";
        "internal.metadata.log.segment.bytes" Int = none, ANY, ReadOnly,
            "Metadata segment size for tests.";
        "internal.metadata.max.batch.size.in.bytes" Int = "8388608", ANY, ReadOnly,
            "Largest metadata batch.";
        "controller.performance.always.log.threshold.ms" Long = "2000", at_least(0), ReadOnly,
            "Controller events slower than this are always logged.";
        "controller.performance.sample.period.ms" Long = "60000", at_least(100), ReadOnly,
            "How often slow controller events are summed up.";
        "server.max.startup.time.ms" Long = "9223372036854775807", at_least(0), ReadOnly,
            "Longest time that a start may take.";
        "unstable.api.versions.enable" Boolean = "false", ANY, ReadOnly,
            "Serves API versions that are not released yet.";
        "unstable.feature.versions.enable" Boolean = "false", ANY, ReadOnly,
            "Allows feature levels that are not released yet.";
        "unclean.leader.election.interval.ms" Long = "300000", at_least(1), ReadOnly,
            "How often partitions without a leader are looked at.";
        "producer.id.expiration.check.interval.ms" Int = "600000", at_least(1), ReadOnly,
            "How often expired producer ids are looked for.";
        "log.initial.task.delay.ms" Long = "30000", at_least(0), ReadOnly,
            "Delay before the first retention and flush checks.";
        "group.share.initialize.retry.interval.ms" Int = "30000", at_least(1), ReadOnly,
            "Pause before share state is initialised again.";
        "group.share.persister.class.name" String =
            "org.apache.kafka.server.share.persister.DefaultStatePersister", ANY, ReadOnly,
            "Java class that keeps share state.";
        "share.coordinator.cold.partition.snapshot.interval.ms" Int =
            "300000", at_least(1), ReadOnly,
            "How often idle share partitions are written again.";
        "share.coordinator.state.topic.prune.interval.ms" Int = "300000", at_least(1), ReadOnly,
            "How often old share state is deleted.";
        "remote.log.manager.task.retry.backoff.ms" Long = "500", at_least(1), ReadOnly,
            "Pause before remote work is tried again.";
        "remote.log.manager.task.retry.backoff.max.ms" Long = "30000", at_least(1), ReadOnly,
            "Longest pause before remote work is tried again.";
        "remote.log.manager.task.retry.jitter" Double = "0.2", real(0.0, 0.5), ReadOnly,
            "Random part of the pause before remote work is tried again.";
        "remote.log.index.file.cache.ttl.ms" Long = "900000", at_least(-1), ReadOnly,
            "How long a remote index is cached.";
    }
}
