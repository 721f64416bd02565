//! The two requests that brokers send each other for transactions: AddPartitionsToTxn from version 4 on, and WriteTxnMarkers.
//!
//! kafka-protocol lacks version 2 of WriteTxnMarkers, which adds TransactionVersion to each marker. Its message type has no
//! field for that, so a decoded marker keeps it in a tag that cannot occur on the wire.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use flowstone_schema::{answered, schema};
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{ProducerId, WriteTxnMarkersRequest};

use crate::{Api, newest, topic_name};

/// The tag that stands for TransactionVersion.
const TRANSACTION_VERSION: i32 = -1;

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

/// The TransactionVersion of a decoded marker. It is 0 in version 1 of the request.
pub fn transaction_version(marker: &WritableTxnMarker) -> i8 {
    let tag = marker.unknown_tagged_fields.get(&TRANSACTION_VERSION);
    tag.and_then(|tag| tag.first()).map_or(0, |version| *version as i8)
}

/// Decodes a WriteTxnMarkers of either version, whose shape was checked.
pub(crate) fn markers(version: i16, body: &mut Bytes) -> Result<WriteTxnMarkersRequest, String> {
    let read: MarkersRequest = newest::read(Api::WriteTxnMarkers, version, body)?;
    let topic = |topic: TopicPartitions| {
        WritableTxnMarkerTopic::default()
            .with_name(topic_name(&topic.name))
            .with_partition_indexes(topic.partitions)
    };
    let marker = |entry: MarkerEntry| {
        let mut marker = WritableTxnMarker::default()
            .with_producer_id(ProducerId(entry.producer_id))
            .with_producer_epoch(entry.producer_epoch)
            .with_transaction_result(entry.is_commit)
            .with_topics(entry.topics.into_iter().map(topic).collect())
            .with_coordinator_epoch(entry.coordinator_epoch);
        if entry.transaction_version != 0 {
            let version = Bytes::copy_from_slice(&entry.transaction_version.to_be_bytes());
            marker.unknown_tagged_fields.insert(TRANSACTION_VERSION, version);
        }
        marker
    };
    Ok(WriteTxnMarkersRequest::default()
        .with_markers(read.markers.into_iter().map(marker).collect()))
}

/// Encodes a WriteTxnMarkers of either version.
pub(crate) fn put_markers(
    request: &WriteTxnMarkersRequest,
    version: i16,
    buffer: &mut BytesMut,
) -> Result<(), String> {
    let topic = |topic: &WritableTxnMarkerTopic| TopicPartitions {
        name: topic.name.to_string(),
        partitions: topic.partition_indexes.clone(),
        ..TopicPartitions::default()
    };
    let entry = |marker: &WritableTxnMarker| MarkerEntry {
        producer_id: marker.producer_id.0,
        producer_epoch: marker.producer_epoch,
        is_commit: marker.transaction_result,
        topics: marker.topics.iter().map(topic).collect(),
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: transaction_version(marker),
        ..MarkerEntry::default()
    };
    let markers = request.markers.iter().map(entry).collect();
    newest::put(&MarkersRequest { markers, ..MarkersRequest::default() }, version, buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_keeps_its_transaction_version() {
        let marker = [&[0, 0, 0, 0, 0, 0, 0, 7, 0, 3, 1][..], &[2, 2, b't', 2, 0, 0, 0, 4, 0]];
        let sent = Bytes::from([&[2][..], &marker.concat(), &[0, 0, 0, 9, 2, 0, 0]].concat());
        let request = markers(2, &mut sent.clone()).unwrap();
        let marker = &request.markers[0];
        assert_eq!((marker.producer_id.0, marker.producer_epoch), (7, 3));
        assert_eq!((marker.coordinator_epoch, transaction_version(marker)), (9, 2));
        let mut written = BytesMut::new();
        put_markers(&request, 2, &mut written).unwrap();
        assert_eq!(written, sent);
    }

    #[test]
    fn version_1_has_no_transaction_version() {
        let marker = [0, 0, 0, 0, 0, 0, 0, 7, 0, 3, 1, 1, 0, 0, 0, 9];
        let mut sent = Bytes::from([&[2][..], &marker, &[2, 0, 0]].concat());
        let request = crate::RequestBody::WriteTxnMarkers(markers(2, &mut sent).unwrap());
        let mut written = BytesMut::new();
        request.encode(1, &mut written).unwrap();
        assert_eq!(written, [&[2][..], &marker, &[0, 0]].concat());
    }
}
