//! Takes what is left from the intact batches of a metadata log, also from those after a damaged one.
//!
//! Without them, one wrong bit would undo all later changes: a longer retention, a deleted topic, a deleted user.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_log::{FileKind, names};
use flowstone_metadata::log::{Entry, read_batch};
use flowstone_metadata::records::{PartitionChangeRecord, RemoveTopicRecord};
use flowstone_metadata::{Delta, Image, MetadataRecord};
use flowstone_raft::SnapshotId;
use flowstone_types::{LeaderEpoch, PartitionId};

use crate::disk::{Directory, DiskError};
use crate::saved::{Metadata, Registration};

/// Adds the log's deletions and registrations to `metadata`, and its batches after the damage.
pub fn collect(
    dir: &Directory<'_>,
    epoch_max: LeaderEpoch,
    metadata: &mut Metadata,
) -> Result<(), DiskError> {
    let mut deleted = BTreeSet::new();
    let mut registrations = BTreeMap::new();
    let mut later = Vec::new();
    for segment in dir.segments() {
        let mut rest = dir.bytes(&names::segment_file(segment.base, FileKind::Log))?;
        while let Some((header, batch, records)) = next_intact(&mut rest) {
            for record in records {
                match record {
                    MetadataRecord::RemoveTopicRecord(it) => _ = deleted.insert(it.topic_id),
                    MetadataRecord::TopicRecord(it) => _ = deleted.remove(&it.topic_id),
                    MetadataRecord::RegisterBrokerRecord(it) => {
                        let broker_epoch = it.broker_epoch;
                        let time_ms = header.max_timestamp.0;
                        let start = Registration { broker_epoch, time_ms, ..Default::default() };
                        registrations.insert(it.broker_id, start);
                    }
                    _ => {}
                }
            }
            let is_later = header.base_offset.0 >= metadata.end && header.leader_epoch <= epoch_max;
            if is_later {
                later.push((header.base_offset, header.last_offset().plus(1), batch));
            }
        }
    }
    // No checksum covers the offset of a batch, so a neighbour must confirm it. The last batch is the last one with any offset.
    for (at, (start, after, batch)) in later.iter().enumerate() {
        let follows = later[..at].last().is_some_and(|(_, before, _)| before == start);
        if follows || later.get(at + 1).is_none_or(|(next, ..)| next == after) {
            metadata.later_batches.push(batch.clone());
        }
    }
    // After a crash, the recovery point can be before the damage.
    metadata.is_damaged |= !metadata.later_batches.is_empty();
    metadata.deleted_topics = deleted.into_iter().collect();
    metadata.registrations = registrations.into_values().collect();
    Ok(())
}

/// Takes the next batch with a correct checksum out of `rest`, wherever it begins.
fn next_intact(rest: &mut Bytes) -> Option<(BatchHeader, Bytes, Vec<MetadataRecord>)> {
    let bytes: &[u8] = rest;
    let (after, found) = (0..bytes.len()).find_map(|at| {
        let after = at + BatchHeader::parse(&bytes[at..]).ok()?.total_len();
        let batch = rest.slice_ref(bytes.get(at..after)?);
        let (header, records) = records_of(&batch)?;
        Some((after, (header, batch, records)))
    })?;
    *rest = rest.slice(after..);
    Some(found)
}

fn records_of(batch: &Bytes) -> Option<(BatchHeader, Vec<MetadataRecord>)> {
    match read_batch(batch).ok()? {
        (header, Entry::Records(records)) => Some((header, records)),
        (header, Entry::Control(_)) => Some((header, Vec::new())),
    }
}

/// Applies the batches of damaged logs that come after `position`, where `image` is. One log can fill the gaps of another.
/// Returns the number of records that were applied.
pub fn apply(image: &mut Image, position: SnapshotId, all: &[&Metadata]) -> usize {
    let last = |metadata: &Metadata| {
        let header = BatchHeader::parse(metadata.later_batches.last()?).ok()?;
        Some((header.leader_epoch, header.last_offset().plus(1)))
    };
    // The end of a log with an earlier epoch may not be committed.
    let mut logs = all.to_vec();
    logs.retain(|log| last(log) > Some((position.epoch, position.end)));
    logs.sort_by_key(|log| last(log));
    let mut batches = BTreeMap::new();
    for (header, records) in logs.iter().flat_map(|it| &it.later_batches).filter_map(records_of) {
        let covered = header.base_offset..=header.last_offset();
        batches.extract_if(covered, |_, _| true).for_each(drop);
        batches.insert(header.base_offset, records);
    }
    let mut committed = Vec::new();
    let mut open = None;
    let mut next = position.end;
    for (base, records) in batches.split_off(&position.end) {
        // The end of a transaction may be in a gap.
        open = open.filter(|_| base == next);
        next = base.plus(records.len().max(1) as i64);
        for record in records {
            match record {
                MetadataRecord::BeginTransactionRecord(_) => open = Some(committed.len()),
                MetadataRecord::EndTransactionRecord(_) => open = None,
                MetadataRecord::AbortTransactionRecord(_) => {
                    committed.truncate(open.take().unwrap_or(usize::MAX));
                }
                record => committed.push(record),
            }
        }
    }
    committed.truncate(open.unwrap_or(usize::MAX));
    committed.into_iter().map(|record| usize::from(apply_one(image, record))).sum()
}

/// Applies a record, unless it needs one that is lost.
fn apply_one(image: &mut Image, record: MetadataRecord) -> bool {
    match &record {
        MetadataRecord::PartitionChangeRecord(change) if !fits(image, change) => return false,
        MetadataRecord::TopicRecord(new) => {
            // The deletion of an earlier topic with this name may be lost.
            if let Some(topic_id) = image.topics.named(&new.name).map(|old| old.id) {
                apply_one(image, RemoveTopicRecord { topic_id, ..Default::default() }.into());
            }
        }
        _ => {}
    }
    image.apply(record, &mut Delta::default()).is_ok()
}

/// Whether the lists of a partition name only its replicas after a change.
fn fits(image: &Image, change: &PartitionChangeRecord) -> bool {
    let id = PartitionId { topic: change.topic_id, index: change.partition_id };
    let after = image.topics.partition(id).and_then(|before| before.changed(change.clone()).ok());
    after.is_some_and(|it| {
        let lists = [&it.isr, &it.eligible, &it.last_known, &it.adding, &it.removing];
        lists.into_iter().flatten().all(|broker| it.replicas.contains(broker))
    })
}
