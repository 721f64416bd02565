//! Copies the journaled records of offline logs to a separate journal file, which the next start
//! replays.
//!
//! This module is separate from the replay, which only reads the journal. The old journal must be
//! removed, because the other logs get new writes. Invariant: a copy that a crash has interrupted
//! reads as torn, never as damaged. The old journal still exists in that case.

use std::collections::BTreeSet;
use std::path::Path;

use flowstone_log::journal::{
    Content, FRAME_ALIGN_BYTES, FRAME_HEAD_BYTES, MARK_BYTES, Place, Stamp, checksum, seal_frame,
    seal_marked_frame,
};
use flowstone_log::names;
use flowstone_runtime::{Buffer, File, OpenOptions, random_u64};
use flowstone_types::PartitionId;

use crate::error::{Action, StorageError};
use crate::home::flush_names;
use crate::journal::pieces::{Partition, Piece, Pieces, end_of, index};

/// Copies the pieces of these partitions from a journal's file. Their logs are offline.
pub(crate) async fn keep_of(
    journal: &Path,
    partitions: &BTreeSet<Partition>,
) -> Result<(), StorageError> {
    let mut pieces = Pieces::new();
    if let Some(position) = index(journal, &mut pieces).await? {
        return Err(StorageError::DamagedJournal { path: journal.to_owned(), position });
    }
    pieces.retain(|partition, _| partitions.contains(partition));
    match journal.parent() {
        Some(dir) if !pieces.is_empty() => keep(dir, &pieces).await,
        _ => Ok(()),
    }
}

/// Copies these pieces. They are on stable storage when this returns.
pub(crate) async fn keep(dir: &Path, partitions: &Pieces) -> Result<(), StorageError> {
    crate::dir::mark_journal(dir).await.map_err(StorageError::io(Action::Make, dir))?;
    let path = dir.join(names::journal(random_u64()));
    let options = OpenOptions { create_new: true, write: true, ..OpenOptions::default() };
    let file = File::open(&path, options).await.map_err(StorageError::io(Action::Open, &path))?;
    let mut stamp = Stamp { generation: random_u64(), number: 0, settled: 0 };
    let mut at = 0;
    let mut put = async |frame: Buffer| {
        let len = frame.len() as u64;
        let written = file.write_at(vec![frame.freeze()], at).await;
        at += len;
        written.map_err(StorageError::io(Action::Write, &path))
    };
    put(empty_frame(stamp)).await?;
    // The frames are stamped as one append, so a missing frame reads as torn.
    stamp.settled = 1;
    for (partition, pieces) in partitions {
        for piece in pieces {
            stamp.number += 1;
            put(frame(partition, piece, stamp).await?).await?;
        }
    }
    file.sync().await.map_err(StorageError::io(Action::Flush, &path))?;
    // This frame records that the earlier frames were on stable storage. From now on, a missing
    // frame reads as damaged.
    stamp.number += 1;
    stamp.settled = stamp.number;
    put(empty_frame(stamp)).await?;
    file.sync().await.map_err(StorageError::io(Action::Flush, &path))?;
    flush_names(dir).await
}

fn empty_frame(stamp: Stamp) -> Buffer {
    let mut frame = Buffer::with_capacity(FRAME_ALIGN_BYTES);
    frame.extend_with_zeros(FRAME_HEAD_BYTES);
    seal_frame(&mut frame, FRAME_HEAD_BYTES, stamp, 0);
    frame.extend_with_zeros(FRAME_ALIGN_BYTES);
    frame
}

/// A frame with one piece.
async fn frame(
    (topic, index, topic_id): &Partition,
    piece: &Piece,
    stamp: Stamp,
) -> Result<Buffer, StorageError> {
    let batches = piece.read().await?;
    let segment = piece.segment;
    let position = piece.position;
    let place = Place { topic_id: *topic_id, topic, index: *index, segment, position };
    let mark = piece.missing.mark();
    let heads = FRAME_HEAD_BYTES + place.head_bytes() + mark.map_or(0, |_| MARK_BYTES);
    let len = heads + batches.len();
    let right = checksum(&batches);
    let content = Content {
        bytes: heads..len,
        // A damaged piece keeps a wrong checksum.
        checksum: if piece.lost.is_some() { !right } else { right },
        end: piece.lost.or_else(|| end_of(&batches)).unwrap_or(segment),
    };
    let mut frame = Buffer::with_capacity(len.next_multiple_of(FRAME_ALIGN_BYTES));
    frame.extend_with_zeros(FRAME_HEAD_BYTES);
    place.write_head(&content, |part| frame.extend_from_slice(part));
    if let Some(mark) = mark {
        frame.extend_from_slice(&mark.encode(PartitionId { topic: *topic_id, index: *index }));
        seal_marked_frame(&mut frame, len, stamp, 1);
    } else {
        seal_frame(&mut frame, len, stamp, 1);
    }
    frame.extend_from_slice(&batches);
    frame.extend_with_zeros(len.next_multiple_of(FRAME_ALIGN_BYTES));
    Ok(frame)
}
