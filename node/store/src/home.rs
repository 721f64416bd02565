//! Creates a partition's directory, makes it durable, and finds which topic it belongs to.
//!
//! This module is separate from opening the log, because the journal's replay must also know the
//! topic of a directory. Invariant: a directory whose damaged id may be this topic's id is never
//! treated as another topic's directory.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_log::scheduling::Class;
use flowstone_log::{FileKind, encode_partition_metadata, names};
use flowstone_runtime::{Buffer, File, OpenOptions, fs};
use flowstone_types::{Offset, Uuid};

use crate::dir::LogDir;
use crate::error::{Action, StorageError};

/// Creates the directory of a new partition, which `dir` already counts. The directory is not
/// flushed before the first write ([`make_durable`]). If a power cut removes it, a replay or the
/// next open creates it again.
pub(crate) async fn create(
    dir: &LogDir,
    path: &Path,
    topic: &str,
    index: i32,
    id: Uuid,
    class: Class,
) -> Result<(), StorageError> {
    // A deleted partition of this name may have left offsets. With a log start above this log's end, recovery
    // would delete the log.
    dir.forget_offsets(topic, index);
    let create = async || {
        if !dir.is_forgotten() {
            dir.checkpoint().await?;
        }
        let make = async {
            fs::create_dir_all(path).await.map_err(StorageError::io(Action::Make, path))?;
            write_partition_metadata(path, id).await
        };
        dir.drive().turn(class, 0).await.run(dir.beside_reserve(path, make)).await
    };
    let made = dir.with_space(create).await;
    if made.is_err() {
        dir.forget(topic, index); // The next attempt may choose another directory.
    }
    made
}

/// Writes `partition.metadata`, not flushed.
pub(crate) async fn write_partition_metadata(path: &Path, id: Uuid) -> Result<(), StorageError> {
    let file = path.join(names::PARTITION_METADATA);
    let text = Bytes::from(encode_partition_metadata(id));
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    let write = async {
        let metadata = File::open(&file, options).await?;
        // Do not truncate to 0. If a file was truncated to 0, ext4 writes it to the disk as soon as
        // it is closed (`auto_da_alloc`).
        metadata.set_len(text.len() as u64).await?;
        metadata.write_at(vec![text], 0).await
    };
    write.await.map_err(StorageError::io(Action::Write, &file))
}

/// Writes this topic's id into a directory that has none. If the directory has segments, the id is
/// made durable, as [`make_durable`] does before the first segment.
pub(crate) async fn adopt(path: &Path, id: Uuid) -> Result<(), StorageError> {
    if !has_segments(path).await? {
        return write_partition_metadata(path, id).await;
    }
    write_file(path, names::PARTITION_METADATA, encode_partition_metadata(id)).await
}

/// Flushes everything that a first batch needs: the topic id, the names of the partition's files,
/// and the name of its directory. The topic id is written again: an earlier process may have failed
/// to flush it, and a later flush that succeeds proves nothing then (fsyncgate).
pub(crate) async fn make_durable(dir: &LogDir, path: &Path, id: Uuid) -> Result<(), StorageError> {
    write_file(path, names::PARTITION_METADATA, encode_partition_metadata(id)).await?;
    dir.sync().await
}

/// Which topic a partition's directory belongs to, by its `partition.metadata`.
pub(crate) enum Owner {
    /// The topic that was asked for.
    This,
    /// The topic that was asked for, but a few bits of the id are damaged.
    DamagedId(StorageError),
    /// Another topic.
    Other(Uuid),
    /// There is no topic id: Kafka before 2.8 made the directory, or nothing was ever written in it.
    Nobody,
    /// The file cannot be parsed, and does not resemble that topic's file.
    Unreadable(StorageError),
}

/// The size of one read of a segment.
const READ_BYTES: usize = 1 << 20;

/// A `partition.metadata` that differs from the expected text in at most this many bits counts as a
/// damaged copy of that text. Ids are random, so the files of two topics differ in about sixty
/// bits. Only one pair in 10^15 differs in this few bits.
const DAMAGED_BITS_MAX: u32 = 16;

/// Whether the partition at `path` belongs to the topic `id`.
pub(crate) async fn owner(path: &Path, id: Uuid) -> Result<Owner, StorageError> {
    let file = path.join(names::PARTITION_METADATA);
    let bytes = match fs::read(&file).await {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Owner::Nobody),
        Err(error) => return Err(StorageError::io(Action::Read, &file)(error)),
    };
    let right = encode_partition_metadata(id);
    let found = flowstone_log::decode_partition_metadata(&String::from_utf8_lossy(&bytes));
    let damaged = |what: String| StorageError::Damaged {
        path: file.clone(),
        what: format!(
            "{what}. The partition is offline, and nothing was changed. The right text is {right:?}"
        ),
    };
    match found {
        Ok(found) if found == id => Ok(Owner::This),
        // The file was created but not flushed, and is incomplete. No records were ever written
        // here.
        Err(_) if !has_segments(path).await? => Ok(Owner::Nobody),
        _ if bits_apart(&bytes, right.as_bytes()) <= DAMAGED_BITS_MAX => {
            Ok(Owner::DamagedId(damaged(format!("its topic id differs from {id} in a few bits"))))
        }
        Ok(found) => Ok(Owner::Other(found)),
        Err(error) => Ok(Owner::Unreadable(damaged(format!(
            "{error}. If the records are those of a deleted topic of this name, move the directory away instead of repairing the file"
        )))),
    }
}

/// The error for a partition that has records of the topic `id`, but no `partition.metadata`.
pub(crate) fn missing(path: &Path, id: Uuid) -> StorageError {
    let text = encode_partition_metadata(id);
    let what = format!(
        "it is missing. The partition is offline, and nothing was changed. The right text is {text:?}"
    );
    StorageError::Damaged { path: path.join(names::PARTITION_METADATA), what }
}

/// How many bits of two texts differ; a newline at the end does not count.
fn bits_apart(one: &[u8], other: &[u8]) -> u32 {
    let one = one.trim_ascii_end();
    let other = other.trim_ascii_end();
    if one.len() != other.len() {
        return u32::MAX;
    }
    one.iter().zip(other).map(|(a, b)| (a ^ b).count_ones()).sum()
}

/// Writes a file atomically. After a crash, it has either the old or the new content.
pub async fn write_file(
    dir: &Path,
    name: &str,
    bytes: impl Into<Vec<u8>>,
) -> Result<(), StorageError> {
    let file = dir.join(name);
    fs::write_atomic(&file, bytes.into()).await.map_err(StorageError::io(Action::Write, &file))
}

/// Puts the names in a directory on stable storage.
pub(crate) async fn flush_names(path: &Path) -> Result<(), StorageError> {
    fs::sync_dir(path).await.map_err(StorageError::io(Action::Flush, path))
}

/// The files of segments in a partition's directory.
pub(crate) async fn segment_files(path: &Path) -> Result<Vec<(Offset, FileKind)>, StorageError> {
    let entries = fs::read_dir(path).await.map_err(StorageError::io(Action::List, path))?;
    let segment = |name: &str| match names::classify(name) {
        names::Named::Segment(base, kind) => Some((base, kind)),
        _ => None,
    };
    Ok(entries.iter().filter_map(|entry| segment(&entry.name)).collect())
}

/// The segments of a partition that take space.
async fn segments(path: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let entries = fs::read_dir(path).await.map_err(StorageError::io(Action::List, path))?;
    let is_log =
        |name: &str| matches!(names::classify(name), names::Named::Segment(_, FileKind::Log));
    let segments = entries.iter().filter(|entry| is_log(&entry.name) && entry.len > 0);
    Ok(segments.map(|entry| path.join(&entry.name)).collect())
}

/// Whether a partition has segments that take space.
pub(crate) async fn has_segments(path: &Path) -> Result<bool, StorageError> {
    Ok(!segments(path).await?.is_empty())
}

/// Whether nothing in a partition's directory takes space, except `partition.metadata`.
pub(crate) async fn is_unused(path: &Path) -> Result<bool, StorageError> {
    let entries = fs::read_dir(path).await.map_err(StorageError::io(Action::List, path))?;
    Ok(entries.iter().all(|entry| entry.len == 0 || entry.name == names::PARTITION_METADATA))
}

/// Whether anything was ever written to a partition's segments. Space that was only allocated reads as zeros.
pub(crate) async fn is_written(path: &Path) -> Result<bool, StorageError> {
    for segment in segments(path).await? {
        let read = async {
            let file = File::open(&segment, OpenOptions::default()).await?;
            let mut at = 0;
            loop {
                let (result, buffer) = file.read_at(Buffer::with_capacity(READ_BYTES), at).await;
                let read = result?;
                if read == 0 || buffer.iter().any(|byte| *byte != 0) {
                    return Ok(read > 0);
                }
                at += read as u64;
            }
        };
        if read.await.map_err(StorageError::io(Action::Read, &segment))? {
            return Ok(true);
        }
    }
    Ok(false)
}
