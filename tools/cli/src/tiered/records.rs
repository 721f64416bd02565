//! The records of `__remote_log_metadata`, where Apache Kafka keeps its list of remote segments (KIP-405).

use anyhow::bail;
use bytes::Bytes;
use flowstone_client::partition_of;
use flowstone_schema::{Message, schema};
use flowstone_segments::Manifest;
use flowstone_types::{PartitionId, Timestamp, Uuid};

pub const TOPIC: &str = "__remote_log_metadata";

/// The states of a segment, in their order.
pub const COPY_STARTED: i8 = 0;
pub const COPY_FINISHED: i8 = 1;
pub const DELETE_STARTED: i8 = 2;
pub const DELETE_FINISHED: i8 = 3;

/// A value begins with this byte, the record's type, and its version.
const FRAME_VERSION: u8 = 1;

schema! {
    /// A new segment.
    message RemoteLogSegmentMetadataRecord = 0, versions 0..=0, flexible 0 {
        /// The segment.
        segment: SegmentEntry,
        /// Its first offset.
        start_offset: i64,
        /// Its last offset.
        end_offset: i64,
        /// The broker that uploaded it.
        broker_id: i32,
        /// Its largest timestamp.
        max_timestamp_ms: i64,
        /// The time of the upload.
        event_timestamp_ms: i64,
        /// Its leader epochs.
        epochs: Vec<EpochEntry>,
        /// Its size on a broker's disk.
        size: i32,
        /// The plugin needs none.
        custom_metadata: Option<Bytes>,
        /// Always COPY_SEGMENT_STARTED.
        state: i8,
        /// Whether it has no aborted transaction.
        txn_index_empty: bool [since(0).tag(0)],
    }

    /// The id of a segment.
    struct SegmentEntry {
        /// The partition.
        partition: PartitionEntry,
        /// The id of the upload.
        id: Uuid,
    }

    /// A partition.
    struct PartitionEntry {
        /// The topic's name.
        name: String,
        /// The topic's id.
        id: Uuid,
        /// The partition's index.
        index: i32,
    }

    /// A leader epoch of a segment.
    struct EpochEntry {
        /// The epoch.
        epoch: i32,
        /// Its first offset in the segment.
        offset: i64,
    }
}

schema! {
    /// The next state of a segment.
    message RemoteLogSegmentMetadataUpdateRecord = 1, versions 0..=0, flexible 0 {
        /// The segment.
        segment: SegmentEntry,
        /// The broker that made the change.
        broker_id: i32,
        /// The time of the change.
        event_timestamp_ms: i64,
        /// The plugin needs none.
        custom_metadata: Option<Bytes>,
        /// The new state.
        state: i8,
    }
}

/// The value that adds a segment in the state [`COPY_STARTED`].
pub fn added(topic: &str, manifest: &Manifest) -> Vec<u8> {
    let metadata = &manifest.metadata;
    let epochs = metadata.epochs.iter();
    let epochs =
        epochs.map(|it| EpochEntry { epoch: it.0.0, offset: it.1.0, ..Default::default() });
    value(&RemoteLogSegmentMetadataRecord {
        segment: entry(topic, metadata.partition, metadata.segment.id),
        start_offset: metadata.segment.start.0,
        end_offset: metadata.end.0 - 1,
        broker_id: metadata.broker.0,
        max_timestamp_ms: metadata.max_timestamp.0,
        event_timestamp_ms: metadata.uploaded.0,
        epochs: epochs.collect(),
        size: manifest.chunks.segment_bytes() as i32,
        custom_metadata: None,
        state: COPY_STARTED,
        txn_index_empty: !manifest.has_aborted(),
        ..Default::default()
    })
}

/// The value that changes the state of a segment.
pub fn changed(
    topic: &str,
    partition: PartitionId,
    id: Uuid,
    state: i8,
    now: Timestamp,
) -> Vec<u8> {
    value(&RemoteLogSegmentMetadataUpdateRecord {
        segment: entry(topic, partition, id),
        broker_id: -1,
        event_timestamp_ms: now.0,
        custom_metadata: None,
        state,
        ..Default::default()
    })
}

/// The segment of a value, and its state. `None` for the deletion of a whole partition.
pub fn read(value: &[u8]) -> anyhow::Result<Option<(PartitionId, Uuid, i8)>> {
    let (segment, state) = match value {
        [FRAME_VERSION, 0, 0, body @ ..] => {
            RemoteLogSegmentMetadataRecord::decode(0, body).map(|it| (it.segment, it.state))?
        }
        [FRAME_VERSION, 1, 0, body @ ..] => RemoteLogSegmentMetadataUpdateRecord::decode(0, body)
            .map(|it| (it.segment, it.state))?,
        [FRAME_VERSION, 2, 0, ..] => return Ok(None),
        _ => bail!("Apache Kafka 4.4 has no such record"),
    };
    let partition = PartitionId { topic: segment.partition.id, index: segment.partition.index };
    Ok(Some((partition, segment.id, state)))
}

/// Where Kafka looks for the records of a partition: it hashes Java's `Objects.hash` of both halves of the id, and the index.
pub fn place_of(partition: PartitionId, partitions: usize) -> i32 {
    let of_long = |half: u64| (half ^ (half >> 32)) as i32;
    let parts = [
        of_long(partition.topic.0 as u64),
        of_long((partition.topic.0 >> 64) as u64),
        partition.index,
    ];
    let hash = parts.into_iter().fold(1_i32, |hash, part| hash.wrapping_mul(31).wrapping_add(part));
    partition_of(&hash.to_be_bytes(), partitions)
}

fn entry(topic: &str, partition: PartitionId, id: Uuid) -> SegmentEntry {
    let name = topic.to_owned();
    let index = partition.index;
    let partition = PartitionEntry { name, id: partition.topic, index, ..Default::default() };
    SegmentEntry { partition, id, ..Default::default() }
}

fn value<M: Message>(record: &M) -> Vec<u8> {
    let mut out = vec![FRAME_VERSION, M::KEY as u8, 0];
    record.encode(0, &mut out).expect("a topic's name is short");
    out
}
