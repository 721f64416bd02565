//! DescribeProducers. Written by `make messages`. Do not edit.

message! {
    message DescribeProducersRequest = 61, versions 0..=0, flexible 0 {
        topics: Vec<TopicRequest>,
    }
    struct TopicRequest {
        name: TopicName,
        partition_indexes: Vec<i32>,
    }
}

message! {
    message DescribeProducersResponse = 61, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        topics: Vec<TopicResponse>,
    }
    struct TopicResponse {
        name: TopicName,
        partitions: Vec<PartitionResponse>,
    }
    struct PartitionResponse {
        partition_index: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        active_producers: Vec<ProducerState>,
    }
    struct ProducerState {
        producer_id: ProducerId,
        producer_epoch: i32,
        last_sequence: i32 = -1,
        last_timestamp: i64 = -1,
        coordinator_epoch: i32,
        current_txn_start_offset: i64 = -1,
    }
}
