//! Corrects a log's leader epoch checkpoint from its batches, if the checkpoint lacks epochs or has
//! too many.
//!
//! This module is separate from recovery, which collects the epochs of the segments that it scans.
//! The checkpoint is written when a segment is stored. If a crash came before that write, and the
//! segment was still trusted, the checkpoint lacks the epochs that began in the segment. The next
//! known epoch then starts with a later segment. So only the segment before such a start is
//! checked, which takes one read if the checkpoint is right. If the checkpoint is wrong, the
//! segment before that one is checked too.

use std::path::Path;

use flowstone_batch::BatchHeader;
use flowstone_log::{Epochs, FileKind, OffsetIndex, Scanner, Segment, names};
use flowstone_runtime::{File, OpenOptions, fs};
use flowstone_types::Offset;
use tracing::{info, warn};

use crate::error::{Action, StorageError};
use crate::home::write_file;
use crate::scan::SegmentScan;

/// Adds the missing epochs, and removes the epochs that began at the log's `end` or later. Those
/// lost their batches in a crash or never had any, and the next batch may have another epoch.
/// `sealed` are the segments of the log at `path` before the segment at `active`. `is_empty` says
/// whether the active segment is empty. Segments that were already scanned know their largest
/// timestamp.
pub(crate) async fn complete(
    path: &Path,
    sealed: &[Segment],
    (active, is_empty): (Offset, bool),
    end: Offset,
    epochs: &mut Epochs,
) -> Result<(), StorageError> {
    let nexts = sealed.iter().skip(1).map(|segment| segment.base).chain([active]);
    let mut is_changed = epochs.truncate_from_end(end);
    let segments: Vec<(&Segment, Offset)> = sealed.iter().zip(nexts).collect();
    // Begin with the newest segment, because an epoch that is added makes the previous segment
    // suspect.
    for (segment, next) in segments.into_iter().rev() {
        let is_suspect = epochs.starts_at(next) || (next == active && is_empty);
        if !is_suspect || segment.largest.is_some() {
            continue;
        }
        match look(path, segment, next, epochs).await {
            Ok(changed) => is_changed |= changed,
            // A reader of this segment gets the error itself.
            Err(error) => {
                warn!(log = %path.display(), %error, "cannot check the leader epochs of this log");
            }
        }
    }
    if is_changed && let Some(text) = epochs.take_dirty() {
        match write_file(path, names::EPOCHS, text).await {
            Err(error) if error.may_pass() => epochs.mark_dirty(),
            written => return written,
        }
    }
    Ok(())
}

/// Whether the epoch of the segment's last batch differs from the checkpoint. If so, all epochs of
/// the segment are added.
async fn look(
    path: &Path,
    segment: &Segment,
    next: Offset,
    epochs: &mut Epochs,
) -> Result<bool, StorageError> {
    let index = path.join(names::segment_file(segment.base, FileKind::OffsetIndex));
    let index = fs::read(&index).await.map_err(StorageError::io(Action::Read, &index))?;
    let index = OffsetIndex::decode(segment.base, &index, segment.bytes);
    let near_end = index.map_or(0, |index| u64::from(index.last_position()));
    let mut last = None;
    let mut before = None;
    let file = (segment.base, segment.bytes);
    each_header(path, file, near_end, |header| before = last.replace(header)).await?;
    if before.is_none() && near_end > 0 && last.is_some_and(|last| epochs.contradict(&last)) {
        // The batch before the last one decides, and the index has skipped it.
        each_header(path, file, 0, |header| before = last.replace(header)).await?;
    }
    let is_missing =
        |it: &BatchHeader| (epochs.of(it.base_offset)..epochs.of(next)).contains(&it.leader_epoch);
    let last =
        last.filter(|last| is_missing(last) || epochs.is_outweighed_by(before.as_ref(), last));
    correct(path, file, last, epochs).await
}

/// Takes the epochs of the segment with this base offset and size from its batches, if its `last` batch contradicts the checkpoint.
/// Returns whether it did.
pub(crate) async fn correct(
    path: &Path,
    (base, bytes): (Offset, u64),
    last: Option<BatchHeader>,
    epochs: &mut Epochs,
) -> Result<bool, StorageError> {
    if last.is_none_or(|last| epochs.of(last.base_offset) == last.leader_epoch) {
        return Ok(false);
    }
    info!(log = %path.display(), segment = %base, "leader epoch checkpoint was incomplete: epochs added from this segment");
    each_header(path, (base, bytes), 0, |header| {
        epochs.found(header.leader_epoch, header.base_offset);
    })
    .await?;
    Ok(true)
}

/// Goes through a segment's batches from `position` on.
async fn each_header(
    path: &Path,
    (base, bytes): (Offset, u64),
    position: u64,
    mut take: impl FnMut(BatchHeader),
) -> Result<(), StorageError> {
    let log = path.join(names::segment_file(base, FileKind::Log));
    let file = File::open(&log, OpenOptions::default()).await;
    let file = file.map_err(StorageError::io(Action::Open, &log))?;
    let scanner = Scanner::new(base, position, base, bytes, true);
    let mut scan = SegmentScan::open(file, log, scanner);
    while let Some((header, _)) = scan.next().await? {
        take(header);
    }
    Ok(())
}
