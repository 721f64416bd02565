//! The two requests that brokers send each other for transactions: AddPartitionsToTxn from version 4 on, and WriteTxnMarkers.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_schema::{answered, schema};

schema! {
    /// AddPartitionsToTxn of a broker.
    message AddRequest = 24, versions 4..=5, flexible 3 {
        /// The transactions.
        transactions: Vec<AddTransaction>,
    }

    /// The partitions that a producer writes to.
    struct AddTransaction {
        /// The `transactional.id`.
        transactional_id: String,
        /// The producer's id.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// Whether the coordinator only tells if they were added.
        verify_only: bool,
        /// The partitions.
        topics: Vec<TopicPartitions>,
    }

    /// Partitions of one topic.
    struct TopicPartitions {
        /// The topic's name.
        name: String,
        /// The indexes.
        partitions: Vec<i32>,
    }

    /// The response to [`AddRequest`].
    message AddResponse = 24, versions 4..=5, flexible 3 {
        /// How long the broker is throttled.
        throttle_time_ms: i32,
        /// The error of the whole request.
        error_code: i16,
        /// By transaction.
        results: Vec<AddResult>,
    }

    /// The result of one transaction.
    struct AddResult {
        /// The `transactional.id`.
        transactional_id: String,
        /// By topic.
        topics: Vec<TopicErrors>,
    }

    /// The results of one topic.
    struct TopicErrors {
        /// The topic's name.
        name: String,
        /// By partition.
        partitions: Vec<PartitionError>,
    }

    /// The result of one partition.
    struct PartitionError {
        /// Its index.
        index: i32,
        /// Its error.
        error_code: i16,
    }

    /// WriteTxnMarkers.
    message MarkersRequest = 27, versions 1..=2, flexible 1 {
        /// By transaction.
        markers: Vec<MarkerEntry>,
    }

    /// The marker of one transaction.
    struct MarkerEntry {
        /// The producer's id.
        producer_id: i64,
        /// The producer's epoch.
        producer_epoch: i16,
        /// Whether it commits or aborts.
        is_commit: bool,
        /// The partitions that get it.
        topics: Vec<TopicPartitions>,
        /// The leader epoch of the coordinator's partition.
        coordinator_epoch: i32,
        /// The transaction's protocol.
        transaction_version: i8 [since(2).ignorable()],
    }

    /// The response to [`MarkersRequest`].
    message MarkersResponse = 27, versions 1..=2, flexible 1 {
        /// By producer.
        results: Vec<MarkerResult>,
    }

    /// The result of one producer's marker.
    struct MarkerResult {
        /// The producer's id.
        producer_id: i64,
        /// By topic.
        topics: Vec<TopicErrors>,
    }
}

answered!(AddRequest by AddResponse, MarkersRequest by MarkersResponse);

/// Partitions as these requests list them.
pub fn topics_of(partitions: &BTreeMap<impl AsRef<str>, BTreeSet<i32>>) -> Vec<TopicPartitions> {
    let topics = partitions.iter().map(|(name, indexes)| TopicPartitions {
        name: name.as_ref().to_owned(),
        partitions: indexes.iter().copied().collect(),
        ..TopicPartitions::default()
    });
    topics.collect()
}
