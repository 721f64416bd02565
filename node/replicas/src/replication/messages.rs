//! ListOffsets (key 2), as followers use it: versions 8 to 10, which have EARLIEST_LOCAL.

use flowstone_schema::{Request, schema};

schema! {
    /// Asks for offsets by timestamp.
    message ListOffsetsRequest = 2, versions 8..=10, flexible 6 {
        /// The follower. -1 for a consumer.
        replica_id: i32 = -1,
        /// For consumers only.
        isolation_level: i8,
        /// The topics.
        topics: Vec<AskedTopic>,
        /// For tiered storage only.
        timeout_ms: i32 [since(10).ignorable()],
    }

    /// A topic of [`ListOffsetsRequest`].
    struct AskedTopic {
        /// Its name.
        name: String,
        /// Its partitions.
        partitions: Vec<AskedPartition>,
    }

    /// A partition of [`ListOffsetsRequest`].
    struct AskedPartition {
        /// Its index.
        partition_index: i32,
        /// The leader epoch that the follower knows.
        current_leader_epoch: i32 = -1,
        /// The timestamp, or a negative value with a special meaning.
        timestamp: i64,
    }

    /// Answers [`ListOffsetsRequest`].
    message ListOffsetsResponse = 2, versions 8..=10, flexible 6 {
        /// How long the request was throttled.
        throttle_time_ms: i32,
        /// The topics.
        topics: Vec<FoundTopic>,
    }

    /// A topic of [`ListOffsetsResponse`].
    struct FoundTopic {
        /// Its name.
        name: String,
        /// Its partitions.
        partitions: Vec<FoundPartition>,
    }

    /// A partition of [`ListOffsetsResponse`].
    struct FoundPartition {
        /// Its index.
        partition_index: i32,
        /// The error.
        error_code: i16,
        /// The timestamp of the record.
        timestamp: i64 = -1,
        /// The offset.
        offset: i64 = -1,
        /// The leader epoch of the record.
        leader_epoch: i32 = -1,
    }
}

impl Request for ListOffsetsRequest {
    type Response = ListOffsetsResponse;
}
