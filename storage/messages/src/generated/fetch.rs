//! Fetch. Written by `make messages`. Do not edit.

message! {
    message FetchRequest = 1, versions 4..=18, flexible 12 {
        cluster_id: Option<StrBytes> [since(12).tag(0).ignorable()],
        replica_id: BrokerId [until(14)] = BrokerId(-1),
        replica_state: ReplicaState [since(15).tag(1).ignorable()],
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        isolation_level: i8,
        session_id: i32 [since(7).ignorable()],
        session_epoch: i32 [since(7).ignorable()] = -1,
        topics: Vec<FetchTopic>,
        forgotten_topics_data: Vec<ForgottenTopic> [since(7)],
        rack_id: StrBytes [since(11).ignorable()],
    }
    struct ReplicaState {
        replica_id: BrokerId = BrokerId(-1),
        replica_epoch: i64 = -1,
    }
    struct FetchTopic {
        topic: TopicName [until(12).ignorable()],
        topic_id: Uuid [since(13).ignorable()],
        partitions: Vec<FetchPartition>,
    }
    struct FetchPartition {
        partition: i32,
        current_leader_epoch: i32 [since(9).ignorable()] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [since(12)] = -1,
        log_start_offset: i64 [since(5).ignorable()] = -1,
        partition_max_bytes: i32,
        replica_directory_id: Uuid [since(17).tag(0).ignorable()],
        high_watermark: i64 [since(18).tag(1).ignorable()] = i64::MAX,
    }
    struct ForgottenTopic {
        topic: TopicName [until(12).ignorable()],
        topic_id: Uuid [since(13).ignorable()],
        partitions: Vec<i32>,
    }
}

message! {
    message FetchResponse = 1, versions 4..=18, flexible 12 {
        throttle_time_ms: i32,
        error_code: i16 [since(7).ignorable()],
        session_id: i32 [since(7)],
        responses: Vec<FetchableTopicResponse>,
        node_endpoints: Vec<NodeEndpoint> [since(16).tag(0).ignorable()],
    }
    struct FetchableTopicResponse {
        topic: TopicName [until(12).ignorable()],
        topic_id: Uuid [since(13).ignorable()],
        partitions: Vec<PartitionData>,
    }
    struct PartitionData {
        partition_index: i32,
        error_code: i16,
        high_watermark: i64,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [since(5).ignorable()] = -1,
        diverging_epoch: EpochEndOffset [since(12).tag(0).ignorable()],
        current_leader: LeaderIdAndEpoch [since(12).tag(1).ignorable()],
        snapshot_id: SnapshotId [since(12).tag(2).ignorable()],
        aborted_transactions: Option<Vec<AbortedTransaction>> = Some(Vec::default()),
        preferred_read_replica: BrokerId [since(11)] = BrokerId(-1),
        records: Option<Bytes> = Some(Bytes::default()),
    }
    struct EpochEndOffset {
        epoch: i32 = -1,
        end_offset: i64 = -1,
    }
    struct LeaderIdAndEpoch {
        leader_id: BrokerId = BrokerId(-1),
        leader_epoch: i32 = -1,
    }
    struct SnapshotId {
        end_offset: i64 = -1,
        epoch: i32 = -1,
    }
    struct AbortedTransaction {
        producer_id: ProducerId,
        first_offset: i64,
    }
    struct NodeEndpoint {
        node_id: BrokerId,
        host: StrBytes,
        port: i32,
        rack: Option<StrBytes>,
    }
}
