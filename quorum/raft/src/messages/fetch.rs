//! Fetch (key 1), as Raft replicas and the followers of partitions use it: versions 12 to 18, which are flexible. Topic ids exist since version
//! 13, the replica state since 15, endpoints since 16, directories since 17 (KIP-853), and the high watermark
//! since 18 (KIP-1166). All fields are declared, so that any request and response of these versions can be
//! decoded.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::schema;
use flowstone_types::Uuid;

schema! {
    /// Asks for the log from an offset on, and confirms that everything below it is stored.
    message FetchRequest = 1, versions 12..=18, flexible 12 {
        /// The cluster id. Null if it is unknown.
        cluster_id: Option<String> [tag(0).ignorable()],
        /// The fetching replica.
        replica_id: i32 [until(14).ignorable()] = -1,
        /// The fetching replica.
        replica_state: ReplicaEpoch [since(15).tag(1).ignorable()],
        /// How long the leader may wait for `min_bytes`.
        max_wait_ms: i32,
        /// The minimum number of bytes for an answer before the timeout.
        min_bytes: i32,
        /// Maximum number of bytes.
        max_bytes: i32 [ignorable()] = i32::MAX,
        /// For consumers only.
        isolation_level: i8 [ignorable()],
        /// For fetch sessions (KIP-227), which Raft does not use.
        session_id: i32 [ignorable()],
        /// For fetch sessions (KIP-227), which Raft does not use.
        session_epoch: i32 [ignorable()] = -1,
        /// One topic.
        topics: Vec<FetchTopic>,
        /// For fetch sessions (KIP-227), which Raft does not use.
        forgotten_topics_data: Vec<ForgottenTopic>,
        /// For consumers only.
        rack_id: String [ignorable()],
    }

    /// The fetching replica.
    struct ReplicaEpoch {
        /// Its node id. -1 for a consumer.
        replica_id: i32 = -1,
        /// Its broker epoch. -1 if it has none.
        replica_epoch: i64 = -1,
    }

    /// A topic of [`FetchRequest`].
    struct FetchTopic {
        /// Its name.
        topic: String [until(12).ignorable()],
        /// Its id.
        topic_id: Uuid [since(13).ignorable()],
        /// One partition.
        partitions: Vec<FetchPartition>,
    }

    /// A partition of [`FetchRequest`].
    struct FetchPartition {
        /// Always 0.
        partition: i32,
        /// The leader's epoch that the replica knows.
        current_leader_epoch: i32 [ignorable()] = -1,
        /// The end offset of its log.
        fetch_offset: i64,
        /// The epoch of its last batch.
        last_fetched_epoch: i32 = -1,
        /// The start offset of its log.
        log_start_offset: i64 [ignorable()] = -1,
        /// Maximum number of bytes.
        partition_max_bytes: i32,
        /// Its directory id.
        replica_directory_id: Uuid [since(17).tag(0).ignorable()],
        /// Its high watermark. -1 if it is unknown, and 2^63 - 1 if the replica does not send it.
        high_watermark: i64 [since(18).tag(1).ignorable()] = i64::MAX,
    }

    /// A topic that is removed from a session.
    struct ForgottenTopic {
        /// Its name.
        topic: String [until(12).ignorable()],
        /// Its id.
        topic_id: Uuid [since(13).ignorable()],
        /// Its partitions.
        partitions: Vec<i32>,
    }

    /// Answers [`FetchRequest`].
    message FetchResponse = 1, versions 12..=18, flexible 12 {
        /// How long the request was throttled.
        throttle_time_ms: i32 [ignorable()],
        /// The error of the whole request.
        error_code: i16 [ignorable()],
        /// For fetch sessions (KIP-227), which Raft does not use.
        session_id: i32,
        /// The topic.
        responses: Vec<FetchedTopic>,
        /// The endpoint of the leader.
        node_endpoints: Vec<FetchEndpoint> [since(16).tag(0).ignorable()],
    }

    /// A topic of [`FetchResponse`].
    struct FetchedTopic {
        /// Its name.
        topic: String [until(12).ignorable()],
        /// Its id.
        topic_id: Uuid [since(13).ignorable()],
        /// Its partition.
        partitions: Vec<FetchedPartition>,
    }

    /// A partition of [`FetchResponse`].
    struct FetchedPartition {
        /// Always 0.
        partition_index: i32,
        /// The error.
        error_code: i16,
        /// The leader's high watermark. -1 if it has none yet.
        high_watermark: i64,
        /// For consumers only.
        last_stable_offset: i64 [ignorable()] = -1,
        /// The start offset of the leader's log.
        log_start_offset: i64 [ignorable()] = -1,
        /// Where the logs diverge (KIP-595). The leader has none of the replica's records after this.
        diverging_epoch: EpochEndOffset [tag(0)],
        /// The leader that the answering node knows.
        current_leader: CurrentLeader [tag(1)],
        /// The snapshot to fetch if the log no longer has the records (KIP-630).
        snapshot_id: FetchedSnapshotId [tag(2)],
        /// For consumers only.
        aborted_transactions: Option<Vec<AbortedTransaction>> [ignorable()],
        /// For consumers only.
        preferred_read_replica: i32 = -1,
        /// Whole batches. The last one may be cut off.
        records: Option<Bytes>,
    }

    /// The end of an epoch.
    struct EpochEndOffset {
        /// The epoch. -1 for none.
        epoch: i32 = -1,
        /// Its end.
        end_offset: i64 = -1,
    }

    /// The leader.
    struct CurrentLeader {
        /// Its node id. -1 for none.
        leader_id: i32 = -1,
        /// Its epoch.
        leader_epoch: i32 = -1,
    }

    /// A snapshot.
    struct FetchedSnapshotId {
        /// The first offset that it does not cover. -1 for none.
        end_offset: i64 = -1,
        /// The epoch of the last batch that it contains.
        epoch: i32 = -1,
    }

    /// An aborted transaction.
    struct AbortedTransaction {
        /// The producer.
        producer_id: i64,
        /// Its first offset.
        first_offset: i64,
    }

    /// The endpoint of a node.
    struct FetchEndpoint {
        /// Its node id.
        node_id: i32,
        /// Its host.
        host: String,
        /// Its port.
        port: i32,
        /// Its rack.
        rack: Option<String>,
    }
}
