//! Replays the journal after a crash: writes its batches to their segments, which may lack them.
//!
//! Runs before any log of the directory is opened, so that recovery finds the segments as if they had been
//! written directly.
//!
//! Invariants:
//! - The journal's files are removed only when all their batches are flushed in the segments, or copied for a log that
//!   cannot be read now (`keep.rs`).
//! - A second replay changes nothing.
//! - A missing file is created only if all its pieces are marked as written before the file was
//!   durable. Any other piece shows that the file was deleted.
//! - Damage to flushed batches is never silent. If their log is known, its recovery point records
//!   that it held them. If their log is unknown, the directory is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use flowstone_log::journal::Missing;
use flowstone_log::{FileKind, encode_partition_metadata, names};
use flowstone_runtime::{DirEntry, File, OpenOptions, fs};
use flowstone_types::{Offset, PartitionId};
use tracing::{info, warn};

use crate::error::{Action, StorageError};
use crate::gather::{gather, gather_bounded};
use crate::home::{Owner, flush_names, has_segments, missing, owner, segment_files, write_file};
use crate::journal::pieces::{Partition, Piece, Pieces, end_of, index};
use crate::keep::keep;
use crate::load::remove;

/// Partitions that are worked on at once.
const AT_ONCE: usize = 32;
/// The size of one write of consecutive pieces.
const WRITE_BYTES: usize = 1 << 20;
/// Most pieces of one write. They are read at once, and each takes at least a page of memory.
const WRITE_PIECES_MAX: usize = 64;

/// Partitions whose pieces are still in the journal, and why.
pub(crate) type NotRedone = BTreeMap<Partition, StorageError>;

/// The result of a replay.
pub(crate) struct Redone {
    /// For each log, the end of its durable records in the journal. The intact records are in the
    /// segments now.
    pub ends: BTreeMap<(String, i32), Offset>,
    /// The names of the journal's files, which may now be removed.
    pub files: Vec<String>,
    /// Logs that could not be read. A separate journal file has their records, for the next start.
    pub offline: NotRedone,
}

/// Replays the journal's files among the `entries` of the directory `dir`. [`drop_journal`] removes
/// them afterwards. Fails if a file is damaged and the affected logs are unknown, unless an
/// operator has accepted the loss.
///
/// A power failure can undo the creation or the allocation of a segment. So this may need space.
pub(crate) async fn redo(dir: &Path, entries: &[DirEntry]) -> Result<Redone, StorageError> {
    let journals = entries.iter().filter(|entry| entry.name.starts_with(names::JOURNAL));
    let journals: Vec<String> = journals.map(|entry| entry.name.clone()).collect();
    let may_lose = entries.iter().any(|entry| entry.name == names::CUT_ALLOWED);
    let mut pieces = Pieces::new();
    for path in journals.iter().map(|name| dir.join(name)) {
        if let Some(position) = index(&path, &mut pieces).await? {
            let error = StorageError::DamagedJournal { path, position };
            if !may_lose {
                return Err(error);
            }
            warn!(%error, "loss accepted by the operator: partitions may lack acknowledged records");
        }
    }
    let partitions = pieces.len();
    let dir_path = Rc::<Path>::from(dir);
    // Create the directories first. The pieces of a deleted topic of the same name must find a
    // directory that does not change.
    let not_created = create_directories(&dir_path, entries, &pieces).await;
    let redone =
        gather_bounded(pieces.into_iter().collect(), AT_ONCE, |(partition, mut pieces)| {
            let dir = dir_path.clone();
            let error = not_created.get(&partition).cloned();
            async move {
                // The sort is stable. Pieces that were journaled twice for one position have the
                // same bytes.
                pieces.sort_by_key(|piece| (piece.segment, piece.position));
                let done = match error {
                    Some(error) => Err(error),
                    None => redo_partition(&dir, &partition, &pieces).await,
                };
                (partition, pieces, done)
            }
        });
    let mut bytes = 0;
    let mut ends = BTreeMap::new();
    let mut offline = NotRedone::new();
    let mut kept = Pieces::new();
    for (partition, pieces, outcome) in redone.await {
        match outcome {
            Ok(done) => {
                bytes += done.bytes;
                ends.extend(done.end.map(|end| ((partition.0, partition.1), end)));
            }
            // The disk has failed or is full, which affects more than this log.
            Err(error) if error.is_failed_write() || error.may_pass() => return Err(error),
            Err(cause) => {
                offline.insert(partition.clone(), StorageError::NotRedone(Arc::new(cause)));
                kept.insert(partition, pieces);
            }
        }
    }
    if !kept.is_empty() {
        keep(dir, &kept).await?;
    }
    if !journals.is_empty() {
        info!(dir = %dir.display(), partitions, bytes, "journal replayed into the segments");
    }
    Ok(Redone { ends, files: journals, offline })
}

/// Removes the files of a replayed journal, and the operator's file that accepts a loss. The
/// directory is flushed even if there are no files. A killed process may have removed them, and a
/// power cut could bring them back after new records were written.
pub(crate) async fn drop_journal(dir: &Path, files: &[String]) -> Result<(), StorageError> {
    remove(dir, files).await?;
    remove(dir, &[names::CUT_ALLOWED.to_owned()]).await
}

/// Makes the directories of new partitions durable. Returns the partitions for which that has failed.
async fn create_directories(dir: &Rc<Path>, entries: &[DirEntry], pieces: &Pieces) -> NotRedone {
    let names: BTreeSet<&str> = entries.iter().map(|entry| &*entry.name).collect();
    let is_new = |((topic, index, id), pieces): &(&Partition, &Vec<Piece>)| {
        let soft_deleted = names::kept_dir(topic, PartitionId { topic: *id, index: *index });
        pieces.iter().all(|piece| piece.missing == Missing::Directory)
            && !names.contains(&*soft_deleted)
    };
    let new = pieces.iter().filter(is_new).map(|(partition, _)| partition.clone()).collect();
    let create = |partition: Partition| {
        let dir = dir.clone();
        async move { create_directory(&dir, &partition).await.err().map(|error| (partition, error)) }
    };
    gather_bounded(new, AT_ONCE, create).await.into_iter().flatten().collect()
}

async fn create_directory(dir: &Path, (topic, index, id): &Partition) -> Result<(), StorageError> {
    let path = dir.join(names::partition_dir(topic, *index));
    fs::create_dir_all(&path).await.map_err(StorageError::io(Action::Make, &path))?;
    match owner(&path, *id).await? {
        Owner::This => {}
        Owner::Nobody if !has_segments(&path).await? => {}
        Owner::Nobody | Owner::DamagedId(_) | Owner::Other(_) | Owner::Unreadable(_) => {
            return Ok(());
        }
    }
    write_file(&path, names::PARTITION_METADATA, encode_partition_metadata(*id)).await?;
    flush_names(dir).await
}

/// The result of replaying one partition.
#[derive(Default)]
struct RedonePartition {
    bytes: u64,
    /// The offset after the partition's last batch in the journal.
    end: Option<Offset>,
}

/// Writes and flushes the pieces of one partition. They must be sorted by segment and position.
async fn redo_partition(
    dir: &Path,
    (topic, index, id): &Partition,
    pieces: &[Piece],
) -> Result<RedonePartition, StorageError> {
    let path = dir.join(names::partition_dir(topic, *index));
    // The directory was on stable storage, with its topic id. If it is missing, or belongs to
    // another topic, this topic was deleted.
    if !fs::exists(&path).await.map_err(StorageError::io(Action::Find, &path))? {
        return Ok(RedonePartition::default());
    }
    match owner(&path, *id).await? {
        Owner::This | Owner::DamagedId(_) => {}
        // The topic id was on stable storage before the first segment took space, so somebody has
        // removed the id.
        Owner::Nobody if has_segments(&path).await? => return Err(missing(&path, *id)),
        Owner::Other(_) | Owner::Nobody => return Ok(RedonePartition::default()),
        Owner::Unreadable(error) => return Err(error),
    }
    let mut done =
        RedonePartition { bytes: pieces.iter().map(|piece| piece.len as u64).sum(), end: None };
    for of_segment in pieces.chunk_by(|a, b| a.segment == b.segment) {
        let segment = of_segment[0].segment;
        let log = path.join(names::segment_file(segment, FileKind::Log));
        let is_new = of_segment.iter().all(|piece| piece.missing != Missing::Nothing);
        // Segments become durable in order, and retention deletes one only when the next one is durable.
        let is_later =
            |(base, kind): &(Offset, FileKind)| *kind == FileKind::Log && *base > segment;
        let create = is_new && !segment_files(&path).await?.iter().any(is_later);
        let options = OpenOptions { create, write: true, ..OpenOptions::default() };
        let file = match File::open(&log, options).await {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                info!(segment = %log.display(), "retention deleted this segment: its journaled records are skipped");
                continue;
            }
            Err(error) => return Err(StorageError::io(Action::Open, &log)(error)),
        };
        let follows = |a: &Piece, b: &Piece| {
            a.lost.is_none() && b.lost.is_none() && a.position + a.len as u64 == b.position
        };
        let mut reach = 0;
        for row in of_segment.chunk_by(follows) {
            if let Piece { lost: Some(end), position, len, .. } = row[0] {
                // The segment may hold these batches. If not, the file must be long enough that recovery finds a hole, not
                // the end of the log.
                done.end = done.end.max(Some(end));
                reach = reach.max(position + len as u64);
            } else {
                done.end = done.end.max(write_row(&file, &log, row).await?);
            }
        }
        // A failed flush may have lost the file's size, even if no marker records the failure. A
        // later flush covers the size only if the size changes.
        let resize = async {
            let len = file.len().await?.max(reach);
            // Change the size by only one byte. A crash between the two calls then leaves less than
            // a batch, which readers skip.
            file.set_len(len + 1).await?;
            file.set_len(len).await
        };
        resize.await.map_err(StorageError::io(Action::Cut, &log))?;
        file.sync().await.map_err(StorageError::io(Action::Flush, &log))?;
        if is_new {
            flush_names(&path).await?;
        }
    }
    Ok(done)
}

/// Writes consecutive pieces. Returns the offset after their last batch.
async fn write_row(
    file: &File,
    path: &Path,
    mut row: &[Piece],
) -> Result<Option<Offset>, StorageError> {
    let mut end = None;
    while let Some(first) = row.first() {
        let candidates = row.iter().take(WRITE_PIECES_MAX);
        let pieces: Vec<Piece> = candidates
            .take_while(|piece| piece.position - first.position < WRITE_BYTES as u64)
            .cloned()
            .collect();
        row = &row[pieces.len()..];
        let parts = gather(pieces, |piece| async move { piece.read().await }).await;
        let parts = parts.into_iter().collect::<Result<Vec<_>, _>>()?;
        end = parts.iter().rev().find_map(|part| end_of(part)).or(end);
        let written = file.write_at(parts, first.position).await;
        written.map_err(StorageError::io(Action::Write, path))?;
    }
    Ok(end)
}
