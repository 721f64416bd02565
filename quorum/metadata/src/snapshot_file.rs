//! Files with metadata records: snapshots, `bootstrap.checkpoint`, and the 0-0 checkpoint of
//! `format --standalone`.

use crate::delta::Delta;
use crate::features::MetadataVersion;
use crate::image::Image;
use crate::load::LoadError;
use crate::log::LogError;
use crate::record::MetadataRecord;
use crate::records::PartitionRecord;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use flowstone_raft::SnapshotId;
use flowstone_raft::control::KraftVoters;
use flowstone_raft::snapshot::{SnapshotHead, SnapshotWriter, read_snapshot};
use flowstone_types::{LeaderEpoch, Timestamp, Uuid};

/// Writes a snapshot of `image` to `out`, in pieces. `last` is the time at which the last record before
/// `id.end` was appended. Fails if the records of the image's `metadata.version` cannot contain all of its
/// data.
pub fn write(
    image: &Image,
    id: SnapshotId,
    last: Timestamp,
    quorum: (i16, &KraftVoters),
    now: Timestamp,
    out: impl FnMut(Bytes),
) -> Result<(), LogError> {
    // At 0, the voters are configured and not in the log.
    let quorum = (quorum.0 >= 1).then_some(quorum);
    let version = image.metadata_version();
    if let Some(&loss) = image.losses_at(version).first() {
        return Err(LogError::NotTold { loss, version });
    }
    write_records(image.to_records(), version, id.epoch, last, quorum, now, out)
}

/// Reads the image from a snapshot file. An image with 1,000,000 partitions and three replicas each (119 MiB)
/// takes some 0.4 s on one core, and 220 MiB of memory in addition to the file (`benches/scale.rs`).
pub fn read(file: &Bytes) -> Result<(SnapshotHead, Image), LoadError> {
    let mut image = Image::default();
    // Apache Kafka writes the partitions of a topic in hash order. From 65,536 on, they are not sorted.
    let mut next = (Uuid::ZERO, 0);
    let mut early = Vec::new();
    let head = read_snapshot(file, |value| {
        let record = decode(&value)?;
        match &record {
            MetadataRecord::TopicRecord(topic) => next = (topic.topic_id, 0),
            MetadataRecord::PartitionRecord(partition) => {
                if place(partition) != next {
                    early.push(partition.clone());
                    return Ok(());
                }
                next.1 += 1;
            }
            _ => {}
        }
        // The delta is not needed, because everything is new.
        image.apply(record, &mut Delta::default())?;
        Ok::<_, LoadError>(())
    })?;
    early.sort_by_key(|partition| place(partition));
    for record in early {
        image.apply(MetadataRecord::PartitionRecord(record), &mut Delta::default())?;
    }
    Ok((head, image))
}

/// The partition's topic and index.
const fn place(partition: &PartitionRecord) -> (Uuid, i32) {
    (partition.topic_id, partition.partition_id)
}

/// The records of a snapshot file, for `bootstrap.checkpoint` and for tools.
pub fn read_records(file: &Bytes) -> Result<(SnapshotHead, Vec<MetadataRecord>), LoadError> {
    let mut records = Vec::new();
    let head = read_snapshot(file, |value| {
        records.push(decode(&value)?);
        Ok::<_, LoadError>(())
    })?;
    Ok((head, records))
}

/// The content of `bootstrap.checkpoint`: the records that the first controller writes to an empty log. Every
/// log directory has this file.
pub fn bootstrap(records: Vec<MetadataRecord>, now: Timestamp) -> Result<Bytes, LogError> {
    let mut file = BytesMut::new();
    let out = |part: Bytes| file.extend_from_slice(&part);
    let records = records.into_iter();
    let version = MetadataVersion::LATEST;
    write_records(records, version, LeaderEpoch(0), Timestamp(0), None, now, out)?;
    Ok(file.freeze())
}

/// The content of `00000000000000000000-0000000000.checkpoint`: the voters of a new quorum. If the node is
/// formatted as a voter, this file is in `__cluster_metadata-0`.
pub fn first_voters(kraft_version: i16, voters: &KraftVoters, now: Timestamp) -> Bytes {
    let mut file = BytesMut::new();
    let epoch = SnapshotId::BOOTSTRAP.epoch;
    let (writer, first) = SnapshotWriter::new(epoch, now, Some((kraft_version, voters)), now);
    file.extend_from_slice(&first);
    writer.finish().iter().for_each(|part| file.extend_from_slice(part));
    file.freeze()
}

fn write_records(
    records: impl Iterator<Item = MetadataRecord>,
    version: MetadataVersion,
    epoch: LeaderEpoch,
    last: Timestamp,
    quorum: Option<(i16, &KraftVoters)>,
    now: Timestamp,
    mut out: impl FnMut(Bytes),
) -> Result<(), LogError> {
    let (mut writer, first) = SnapshotWriter::new(epoch, last, quorum, now);
    out(first);
    for record in records {
        let value = record.encode(record.version_at(version))?;
        writer.push(&value).into_iter().for_each(&mut out);
    }
    writer.finish().into_iter().for_each(&mut out);
    Ok(())
}

fn decode(value: &Bytes) -> Result<MetadataRecord, LogError> {
    Ok(MetadataRecord::decode(value)?.0)
}
