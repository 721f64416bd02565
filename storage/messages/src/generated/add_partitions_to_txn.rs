//! AddPartitionsToTxn. Written by `make messages`. Do not edit.

message! {
    message AddPartitionsToTxnRequest = 24, versions 0..=5, flexible 3 {
        transactions: Vec<AddPartitionsToTxnTransaction> [since(4)],
        v3_and_below_transactional_id: TransactionalId [until(3)],
        v3_and_below_producer_id: ProducerId [until(3)],
        v3_and_below_producer_epoch: i16 [until(3)],
        v3_and_below_topics: Vec<AddPartitionsToTxnTopic> [until(3)],
    }
    struct AddPartitionsToTxnTransaction {
        transactional_id: TransactionalId,
        producer_id: ProducerId,
        producer_epoch: i16,
        verify_only: bool,
        topics: Vec<AddPartitionsToTxnTopic>,
    }
    struct AddPartitionsToTxnTopic {
        name: TopicName,
        partitions: Vec<i32>,
    }
}

message! {
    message AddPartitionsToTxnResponse = 24, versions 0..=5, flexible 3 {
        throttle_time_ms: i32,
        error_code: i16 [since(4).ignorable()],
        results_by_transaction: Vec<AddPartitionsToTxnResult> [since(4)],
        results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult> [until(3)],
    }
    struct AddPartitionsToTxnResult {
        transactional_id: TransactionalId,
        topic_results: Vec<AddPartitionsToTxnTopicResult>,
    }
    struct AddPartitionsToTxnTopicResult {
        name: TopicName,
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
    }
    struct AddPartitionsToTxnPartitionResult {
        partition_index: i32,
        partition_error_code: i16,
    }
}
