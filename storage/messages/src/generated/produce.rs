//! Produce. Written by `make messages`. Do not edit.

message! {
    message ProduceRequest = 0, versions 3..=13, flexible 9 {
        transactional_id: Option<TransactionalId>,
        acks: i16,
        timeout_ms: i32,
        topic_data: Vec<TopicProduceData>,
    }
    struct TopicProduceData {
        name: TopicName [until(12).ignorable()],
        topic_id: Uuid [since(13).ignorable()],
        partition_data: Vec<PartitionProduceData>,
    }
    struct PartitionProduceData {
        index: i32,
        records: Option<Bytes> = Some(Bytes::default()),
    }
}

message! {
    message ProduceResponse = 0, versions 3..=13, flexible 9 {
        responses: Vec<TopicProduceResponse>,
        throttle_time_ms: i32,
        node_endpoints: Vec<NodeEndpoint> [since(10).tag(0).ignorable()],
    }
    struct TopicProduceResponse {
        name: TopicName [until(12).ignorable()],
        topic_id: Uuid [since(13).ignorable()],
        partition_responses: Vec<PartitionProduceResponse>,
    }
    struct PartitionProduceResponse {
        index: i32,
        error_code: i16,
        base_offset: i64,
        log_append_time_ms: i64 = -1,
        log_start_offset: i64 [since(5).ignorable()] = -1,
        record_errors: Vec<BatchIndexAndErrorMessage> [since(8).ignorable()],
        error_message: Option<StrBytes> [since(8).ignorable()],
        current_leader: LeaderIdAndEpoch [since(10).tag(0).ignorable()],
    }
    struct BatchIndexAndErrorMessage {
        batch_index: i32,
        batch_index_error_message: Option<StrBytes>,
    }
    struct LeaderIdAndEpoch {
        leader_id: BrokerId = BrokerId(-1),
        leader_epoch: i32 = -1,
    }
    struct NodeEndpoint {
        node_id: BrokerId,
        host: StrBytes,
        port: i32,
        rack: Option<StrBytes>,
    }
}
