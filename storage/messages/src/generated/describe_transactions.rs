//! DescribeTransactions. Written by `make messages`. Do not edit.

message! {
    message DescribeTransactionsRequest = 65, versions 0..=0, flexible 0 {
        transactional_ids: Vec<TransactionalId>,
    }
}

message! {
    message DescribeTransactionsResponse = 65, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        transaction_states: Vec<TransactionState>,
    }
    struct TransactionState {
        error_code: i16,
        transactional_id: TransactionalId,
        transaction_state: StrBytes,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: ProducerId,
        producer_epoch: i16,
        topics: Vec<TopicData>,
    }
    struct TopicData {
        topic: TopicName,
        partitions: Vec<i32>,
    }
}
