//! Reads a node's `__cluster_metadata-0` up to its end, or up to the first damage.

use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use flowstone_log::End;
use flowstone_metadata::features::METADATA_VERSION;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_metadata::log::LogError;
use flowstone_metadata::records::AbortTransactionRecord;
use flowstone_metadata::{Image, LoadError, Loader, snapshot_file};
use flowstone_raft::SnapshotId;
use flowstone_raft::control::KraftVoters;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use crate::disk::{Directory, Disk, segments_from};
use crate::inspect::InspectError;
use crate::salvage;
use crate::saved::Metadata;

/// A part of the metadata log from its start, as far as it was read.
pub struct Prefix {
    loader: Loader,
    /// The end of the part, and the epoch of its last batch.
    pub id: SnapshotId,
}

impl Prefix {
    pub fn empty() -> Self {
        let loader = Loader::new(None, KraftVoters::default(), Vec::new());
        Self { loader, id: SnapshotId::BOOTSTRAP }
    }

    pub fn of_snapshot(id: SnapshotId, file: &Bytes) -> Result<Self, LoadError> {
        let mut prefix = Self { id, ..Self::empty() };
        prefix.loader.snapshot(id, file)?;
        Ok(prefix)
    }

    /// Applies a batch. `id` is the position after the batch.
    pub fn append(&mut self, batch: &Bytes, id: SnapshotId) -> Result<(), LoadError> {
        self.loader.batch(batch)?;
        self.id = id;
        Ok(())
    }

    /// The metadata, without the records of an unfinished transaction.
    pub fn finish(self) -> Result<Metadata, LoadError> {
        let (mut replay, stored) = self.loader.finish();
        if replay.in_transaction() {
            replay.apply(AbortTransactionRecord::default().into())?;
        }
        let (image, _) = replay.publish().expect("no transaction is open");
        let epoch = self.id.epoch.0;
        let end = self.id.end.0;
        let mut metadata = Metadata { epoch, end, ..Metadata::default() };
        if image.features.contains_key(METADATA_VERSION) {
            let quorum = stored.quorum.last();
            let quorum = (quorum.kraft_version, &quorum.voters);
            metadata.snapshot = snapshot(&image, self.id, quorum, Timestamp(0))?;
        }
        Ok(metadata)
    }
}

/// The content of a snapshot file.
pub fn snapshot(
    image: &Image,
    id: SnapshotId,
    quorum: (i16, &KraftVoters),
    time: Timestamp,
) -> Result<Bytes, LogError> {
    let mut file = BytesMut::new();
    snapshot_file::write(image, id, time, quorum, time, |part| file.extend_from_slice(&part))?;
    Ok(file.freeze())
}

/// The metadata that a node has in `metadata_dir`, with the records that are not committed yet. The node may run.
pub fn read_image(disk: &dyn Disk, metadata_dir: &str) -> Result<Image, InspectError> {
    let dir = Directory::open(disk, metadata_dir)?.child(METADATA_LOG_DIR)?;
    let metadata = read(&dir, Offset::ZERO, LeaderEpoch(i32::MAX))?;
    let loaded = snapshot_file::read(&metadata.snapshot);
    let unreadable = |error| InspectError::Metadata { path: dir.path.clone(), error };
    Ok(loaded.map_err(unreadable)?.1)
}

/// Reads the newest snapshot that is whole, and the batches after it. The log was flushed below `flushed`.
/// No checksum covers the epoch of a batch, but the node has seen none above `epoch_max`.
pub fn read(
    dir: &Directory<'_>,
    flushed: Offset,
    epoch_max: LeaderEpoch,
) -> Result<Metadata, InspectError> {
    let unreadable = |error| InspectError::Metadata { path: dir.path.clone(), error };
    let ids = dir.entries.iter().filter_map(|entry| SnapshotId::from_file_name(&entry.name));
    let ids: Vec<SnapshotId> = ids.collect();
    let mut prefix = Prefix::empty();
    for id in ids.iter().rev() {
        let file = dir.bytes(&alloc::format!("{id}"))?;
        match Prefix::of_snapshot(*id, &file) {
            Ok(loaded) => {
                prefix = loaded;
                break;
            }
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(unreadable(error)),
        }
    }
    let segments = dir.segments();
    let mut has_ended = false;
    let mut has_unreadable_end = false;
    for segment in segments_from(&segments, prefix.id.end) {
        // Damage in a part that the snapshot covers does not matter. Other damage leaves a gap before the next segment.
        let mut last = segment.base;
        let end = dir.each_batch(*segment, |header, batch| {
            let id = SnapshotId { end: header.last_offset().plus(1), epoch: header.leader_epoch };
            last = id.end;
            if has_ended || id.end <= prefix.id.end || id.epoch > epoch_max {
                return Ok(());
            }
            match prefix.append(&batch, id) {
                Err(error) if error.is_damage() => has_ended = true,
                appended => appended.map_err(unreadable)?,
            }
            Ok::<_, InspectError>(())
        })?;
        has_unreadable_end = end != End::Clean || last > prefix.id.end || last < flushed;
    }
    let known = ids.last().map_or(flushed, |newest| newest.end.max(flushed));
    let is_damaged = prefix.id.end < known;
    let mut metadata =
        Metadata { is_damaged, has_unreadable_end, ..prefix.finish().map_err(unreadable)? };
    salvage::collect(dir, epoch_max, &mut metadata)?;
    Ok(metadata)
}
