//! WriteTxnMarkers. Written by `make messages`. Do not edit.

message! {
    message WriteTxnMarkersRequest = 27, versions 1..=2, flexible 1 {
        markers: Vec<WritableTxnMarker>,
    }
    struct WritableTxnMarker {
        producer_id: ProducerId,
        producer_epoch: i16,
        transaction_result: bool,
        topics: Vec<WritableTxnMarkerTopic>,
        coordinator_epoch: i32,
        transaction_version: i8 [since(2).ignorable()],
    }
    struct WritableTxnMarkerTopic {
        name: TopicName,
        partition_indexes: Vec<i32>,
    }
}

message! {
    message WriteTxnMarkersResponse = 27, versions 1..=2, flexible 1 {
        markers: Vec<WritableTxnMarkerResult>,
    }
    struct WritableTxnMarkerResult {
        producer_id: ProducerId,
        topics: Vec<WritableTxnMarkerTopicResult>,
    }
    struct WritableTxnMarkerTopicResult {
        name: TopicName,
        partitions: Vec<WritableTxnMarkerPartitionResult>,
    }
    struct WritableTxnMarkerPartitionResult {
        partition_index: i32,
        error_code: i16,
    }
}
