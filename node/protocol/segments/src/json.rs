//! The JSON of a manifest.
//!
//! The plugin refuses unknown fields, so we add none. We ignore unknown fields in `remoteLogSegmentMetadata`, because
//! they depend on Kafka's version. Elsewhere they could change the meaning of the bytes.

use crate::chunks::{CHUNK_BYTES_MAX, Chunks, LISTED_CHUNKS_MAX, SEAL_BYTES, StoredAs};
use crate::error::{FormatError, damaged, require};
use crate::keyring::WrappedKey;
use crate::manifest::{Indexes, MANIFEST_BYTES_MAX, Manifest, SegmentMetadata};
use crate::names::SegmentId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, Uuid};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

impl Manifest {
    /// Reads a `.rsm-manifest` object, and checks that it describes the segment in the object's name.
    pub fn parse_of(
        bytes: &[u8],
        partition: PartitionId,
        segment: SegmentId,
    ) -> Result<Self, FormatError> {
        let manifest = Self::parse(bytes)?;
        let described = (manifest.metadata.partition, manifest.metadata.segment);
        require(described == (partition, segment), "it describes another segment")?;
        let has_index = manifest.has_aborted() || segment.admits_transactions(&[]);
        require(has_index, "it lacks the transaction index")?;
        Ok(manifest)
    }

    /// The name of the topic in a `.rsm-manifest` object. `None` if the object is damaged.
    pub fn topic_of(bytes: &[u8]) -> Option<String> {
        let id = serde_json::from_slice::<Json>(bytes).ok()?.remote_log_segment_metadata;
        Some(id.remote_log_segment_id.topic_id_partition.topic_partition.topic)
    }

    /// Reads a manifest.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        require(bytes.len() <= MANIFEST_BYTES_MAX, "it is too large")?;
        let json: Json = serde_json::from_slice(bytes).map_err(|error| {
            // The error quotes the input.
            FormatError::Manifest(error.to_string().escape_debug().take(200).collect())
        })?;
        require(json.version == VERSION, "its version is not 1")?;
        let key = json.encryption.map(|it| it.read().ok_or_else(|| damaged("its key is invalid")));
        Ok(Self {
            metadata: json.remote_log_segment_metadata.read()?,
            chunks: json.chunk_index.read(json.compression, key.is_some())?,
            indexes: json
                .segment_indexes
                .map(|it| u64::from(it.position)..u64::from(it.position) + u64::from(it.size)),
            key: key.transpose()?,
        })
    }

    /// The `.rsm-manifest` object: one line of JSON.
    pub fn to_json(&self, topic: &str) -> Vec<u8> {
        let json = Json {
            version: VERSION.to_owned(),
            chunk_index: ChunkIndex::of(&self.chunks),
            segment_indexes: self
                .indexes
                .map(|it| Place { position: it.start as u32, size: (it.end - it.start) as u32 }),
            compression: self.chunks.is_compressed(),
            encryption: self.key.as_ref().map(Encryption::of),
            remote_log_segment_metadata: Metadata::of(&self.metadata, topic),
        };
        serde_json::to_vec(&json).expect("JSON has all these types")
    }
}

const VERSION: &str = "1";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Json {
    version: String,
    chunk_index: ChunkIndex,
    segment_indexes: Indexes<Place>,
    compression: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption: Option<Encryption>,
    remote_log_segment_metadata: Metadata,
}

#[derive(Serialize, Deserialize)]
struct Place {
    position: u32,
    size: u32,
}

#[derive(Serialize, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ChunkIndex {
    r#type: String,
    original_chunk_size: u32,
    original_file_size: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    transformed_chunk_size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    final_transformed_chunk_size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transformed_chunks: Option<String>,
}

impl ChunkIndex {
    fn of(chunks: &Chunks) -> Self {
        let (added, listed) = match &chunks.stored {
            StoredAs::Plain => (Some(0), None),
            StoredAs::Encrypted => (Some(u64::from(SEAL_BYTES)), None),
            StoredAs::Compressed(ends) => (None, Some(write_sizes(ends))),
        };
        let full = added.map(|added| u64::from(chunks.chunk_bytes) + added);
        let before_last = chunks.count().saturating_sub(1) as u64;
        Self {
            r#type: if listed.is_some() { "variable" } else { "fixed" }.to_owned(),
            original_chunk_size: chunks.chunk_bytes,
            original_file_size: chunks.segment_bytes,
            transformed_chunk_size: full,
            final_transformed_chunk_size: full.map(|it| chunks.stored_bytes() - before_last * it),
            transformed_chunks: listed,
        }
    }

    fn read(&self, compressed: bool, encrypted: bool) -> Result<Chunks, FormatError> {
        const SIZES: &str = "its chunk sizes do not match the segment";
        let chunk_bytes = self.original_chunk_size;
        let segment_bytes = self.original_file_size;
        require(chunk_bytes > 0, SIZES)?;
        let bytes = chunk_bytes.min(segment_bytes);
        if (compressed || encrypted) && bytes > CHUNK_BYTES_MAX {
            return Err(FormatError::ChunksTooLarge(bytes));
        }
        let stored = if encrypted { StoredAs::Encrypted } else { StoredAs::Plain };
        let mut chunks = Chunks { chunk_bytes, segment_bytes, stored };
        if compressed {
            require(chunks.count() <= LISTED_CHUNKS_MAX, "it has too many chunks")?;
            let size_max = zstd::zstd_safe::compress_bound(bytes as usize) as u32 + SEAL_BYTES;
            let listed = self.transformed_chunks.as_ref().filter(|_| self.r#type == "variable");
            let ends = listed.and_then(|text| read_sizes(text, chunks.count(), size_max));
            chunks.stored = StoredAs::Compressed(ends.ok_or_else(|| damaged(SIZES))?);
        } else {
            require(*self == Self::of(&chunks), SIZES)?;
        }
        Ok(chunks)
    }
}

/// The sizes of compressed chunks, in zstd and base64. The list has their count, then all but the last as differences
/// from the smallest, and then the last. The differences follow that smallest size, and a byte with their width.
fn write_sizes(ends: &[u32]) -> String {
    let starts = std::iter::once(&0).chain(ends);
    let mut sizes: Vec<u32> = ends.iter().zip(starts).map(|(end, start)| end - start).collect();
    let mut list = (sizes.len() as u32).to_be_bytes().to_vec();
    let last = sizes.pop();
    if let (Some(base), Some(largest)) = (sizes.iter().min(), sizes.iter().max()) {
        let unused = ((largest - base).leading_zeros() as usize / 8).min(3);
        list.extend(base.to_be_bytes());
        list.push(4 - unused as u8);
        for size in &sizes {
            list.extend(&(size - base).to_be_bytes()[unused..]);
        }
    }
    list.extend(last.into_iter().flat_map(u32::to_be_bytes));
    STANDARD.encode(zstd::bulk::compress(&list, 0).expect("zstd compresses any bytes"))
}

/// Returns where each of the `count` chunks ends.
fn read_sizes(text: &str, count: usize, size_max: u32) -> Option<Vec<u32>> {
    let list = zstd::bulk::decompress(&STANDARD.decode(text).ok()?, 9 + 4 * count).ok()?;
    let mut rest = list.as_slice();
    let mut number = |width: usize| {
        Some(rest.split_off(..width)?.iter().fold(0, |sum, &byte| (sum << 8) | u32::from(byte)))
    };
    let listed = number(4)? as usize;
    let (base, width) = if count > 1 { (number(4)?, number(1)? as usize) } else { (0, 4) };
    if listed != count || !(1..=4).contains(&width) {
        return None;
    }
    let mut ends = Vec::with_capacity(count);
    let mut end = 0_u32;
    for left in (0..count).rev() {
        let size = if left == 0 { number(4) } else { number(width)?.checked_add(base) };
        end = end.checked_add(size.filter(|size| (1..=size_max).contains(size))?)?;
        ends.push(end);
    }
    rest.is_empty().then_some(ends)
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Encryption {
    data_key: String,
    aad: String,
}

impl Encryption {
    fn of(key: &WrappedKey) -> Self {
        let data_key = format!("{}:{}", key.pair, STANDARD.encode(&key.wrapped));
        Self { data_key, aad: STANDARD.encode(&key.context) }
    }

    fn read(&self) -> Option<WrappedKey> {
        let (pair, wrapped) = self.data_key.split_once(':')?;
        Some(WrappedKey {
            pair: pair.to_owned(),
            wrapped: STANDARD.decode(wrapped).ok()?,
            context: STANDARD.decode(&self.aad).ok()?,
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    remote_log_segment_id: Id,
    start_offset: i64,
    end_offset: i64,
    max_timestamp_ms: i64,
    broker_id: i32,
    event_timestamp_ms: i64,
    segment_leader_epochs: BTreeMap<i32, i64>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Id {
    topic_id_partition: TopicIdPartition,
    id: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TopicIdPartition {
    topic_id: String,
    topic_partition: TopicPartition,
}

#[derive(Serialize, Deserialize)]
struct TopicPartition {
    topic: String,
    partition: i32,
}

impl Metadata {
    fn of(metadata: &SegmentMetadata, topic: &str) -> Self {
        let SegmentMetadata { partition, segment, epochs, .. } = metadata;
        let topic_id_partition = TopicIdPartition {
            topic_id: partition.topic.to_string(),
            topic_partition: TopicPartition { topic: topic.to_owned(), partition: partition.index },
        };
        Self {
            remote_log_segment_id: Id { topic_id_partition, id: segment.id.to_string() },
            start_offset: segment.start.0,
            end_offset: metadata.end.0 - 1,
            max_timestamp_ms: metadata.max_timestamp.0,
            broker_id: metadata.broker.0,
            event_timestamp_ms: metadata.uploaded.0,
            segment_leader_epochs: epochs.iter().map(|(epoch, start)| (epoch.0, start.0)).collect(),
        }
    }

    fn read(&self) -> Result<SegmentMetadata, FormatError> {
        let uuid = |text: &str| text.parse::<Uuid>().map_err(|_| damaged("an id is invalid"));
        let Id { topic_id_partition: partition, id } = &self.remote_log_segment_id;
        let start = self.start_offset;
        let last = self.end_offset;
        let epochs = &self.segment_leader_epochs;
        require((0..=last).contains(&start) && last < i64::MAX, "its offsets are invalid")?;
        require(
            epochs.values().is_sorted() && epochs.values().max().is_some_and(|it| *it <= last + 1),
            "its leader epochs do not match its offsets",
        )?;
        Ok(SegmentMetadata {
            partition: PartitionId {
                topic: uuid(&partition.topic_id)?,
                index: partition.topic_partition.partition,
            },
            segment: SegmentId { start: Offset(start), id: uuid(id)? },
            end: Offset(last + 1),
            max_timestamp: Timestamp(self.max_timestamp_ms),
            broker: NodeId(self.broker_id),
            uploaded: Timestamp(self.event_timestamp_ms),
            epochs: epochs
                .iter()
                .map(|(&epoch, &first)| (LeaderEpoch(epoch), Offset(first.max(start))))
                .collect(),
        })
    }
}
