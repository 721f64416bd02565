//! The errors of storage.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_log::Refused;
use flowstone_types::{Offset, Uuid};
use thiserror::Error;

/// The file operation that was requested from the operating system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// To check whether a file or directory exists.
    Find,
    /// To list a directory.
    List,
    /// To open a file, or to create it if it is missing.
    Open,
    /// To read.
    Read,
    /// To make a directory.
    Make,
    /// To allocate disk space.
    Allocate,
    /// To write.
    Write,
    /// To cut a file, or lengthen it.
    Cut,
    /// To flush written data to stable storage.
    Flush,
    /// To rename.
    Rename,
    /// To remove.
    Remove,
}

impl Action {
    /// Whether the operation changes or flushes data on the disk.
    const fn is_write(self) -> bool {
        match self {
            Self::Find | Self::List | Self::Open | Self::Read => false,
            Self::Make
            | Self::Allocate
            | Self::Write
            | Self::Cut
            | Self::Flush
            | Self::Rename
            | Self::Remove => true,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Find => "find",
            Self::List => "list",
            Self::Open => "open",
            Self::Read => "read",
            Self::Make => "make",
            Self::Allocate => "allocate",
            Self::Write => "write",
            Self::Cut => "cut",
            Self::Flush => "flush",
            Self::Rename => "rename",
            Self::Remove => "remove",
        })
    }
}

/// A storage operation has failed. Clones share the cause.
#[derive(Clone, Debug, Error)]
pub enum StorageError {
    /// The operating system has returned an error.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation.
        action: Action,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// The operating system had no file descriptor or no memory. Nothing is wrong with the disk, so
    /// the operation is retried.
    #[error("cannot {action} {}: {source}. This is tried again{}", path.display(), how_to_provide(source))]
    Exhausted {
        /// The operation.
        action: Action,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// Older records are in tiered storage, which this broker does not have. As a leader, it would
    /// announce its local start as the log start offset, and the records below that offset would be
    /// deleted.
    #[error(
        "the topic has remote.storage.enable=true, and this broker has no tiered storage. The replica's files are kept. \
         Set remote.log.storage.system.enable=true and name the store, or turn tiered storage off for the topic (tiered.md)"
    )]
    Tiered,
    /// A checkpoint or an identity file is damaged.
    #[error("{} is damaged: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// A log ends before an offset that is known to have been on stable storage. The disk has lost
    /// the records, or somebody has removed them. The log's files are not truncated or moved.
    #[error(
        "{} is damaged at byte {position} ({why}): records from offset {offset} on are missing, although everything \
         below offset {known} was flushed. {}",
        path.display(), how_to_give_up()
    )]
    DamagedLog {
        /// The segment, or the directory if no segment is left.
        path: PathBuf,
        /// The position in the file at which the valid batches end.
        position: u64,
        /// The first missing offset.
        offset: Offset,
        /// The log is known to have held everything below this offset.
        known: Offset,
        /// What was found instead of the next batch.
        why: &'static str,
    },
    /// The log has records of Kafka before 0.11. They are whole, and stay as they are.
    #[error("{} {}", path.display(), old_format(*version))]
    OldFormat {
        /// The segment.
        path: PathBuf,
        /// The version of the message format: 0 or 1.
        version: u8,
    },
    /// A journal has lost flushed records, and it is unknown which logs they belong to. Nothing in
    /// the log directory is opened or changed.
    #[error(
        "journal {} is damaged at byte {position}: flushed records may be lost, from unknown partitions. \
         Restore the log directory from a copy, or create an empty file {} in it to accept the loss, then restart",
        path.display(), flowstone_log::names::CUT_ALLOWED
    )]
    DamagedJournal {
        /// The journal's file.
        path: PathBuf,
        /// The position of the damage in that file.
        position: u64,
    },
    /// Apache Kafka has run in this log directory since its journal was written. Nothing there is opened or changed.
    #[error(
        "Apache Kafka has run in {} since Flowstone was killed, and a replay of the journal would overwrite Kafka's records. \
         Move the files {}* out of the directory, then restart. If Kafka has not run, delete {} instead",
        .0.display(), flowstone_log::names::JOURNAL, crate::dir::KAFKA_CHECKPOINT
    )]
    JournalBeforeKafka(PathBuf),
    /// This log could not be read at startup, and the journal has records for it. The records stay
    /// in the journal.
    #[error(
        "{0}. The newest records of this partition are still in the journal: repair the file, then restart"
    )]
    NotRedone(Arc<Self>),
    /// The log was created before, but is in none of the available directories. A new, empty log
    /// would lack its records.
    #[error(
        "the partition's directory is missing: {}. Bring that log directory back and restart, or delete the topic to accept the loss",
        told(*directory)
    )]
    Missing {
        /// The id of the log's directory, if it is known.
        directory: Option<Uuid>,
    },
    /// Several log directories have a log of this partition, and the metadata names none of them.
    #[error(
        "the partition has a log in {} and another in {}, and it is not known which one is newer. Move the older one out of log.dirs, then restart",
        one.display(), other.display()
    )]
    Twice {
        /// One of the partition's directories.
        one: PathBuf,
        /// Another directory of the partition.
        other: PathBuf,
    },
    /// A read from the disk of this log does not end.
    #[error("reads of {} hang: fetches of records that are not in memory fail until the disk answers. Check the disk", .0.display())]
    ReadHangs(PathBuf),
    /// The partition is open already.
    #[error("{} is open already", .0.display())]
    AlreadyOpen(PathBuf),
    /// The store was shut down, or the log deleted.
    #[error("the log is closed")]
    Closed,
    /// The disk has no space for a write. The write is retried.
    #[error("no space left for {}", .0.display())]
    DiskFull(PathBuf),
}

impl StorageError {
    /// Adds the operation and the path to an I/O error.
    pub fn io(action: Action, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| {
            if out_of_space(&source) {
                return Self::DiskFull(path);
            }
            let lacks = lacks_files(&source) || (passes(&source) && action != Action::Flush);
            let source = Arc::new(source);
            if lacks {
                return Self::Exhausted { action, path, source };
            }
            Self::Io { action, path, source }
        }
    }

    /// Whether the disk has failed a write or a flush. Other writes that it has accepted and not
    /// flushed may then be lost too.
    pub(crate) const fn is_failed_write(&self) -> bool {
        match self {
            Self::Io { action, .. } => action.is_write(),
            Self::Exhausted { .. }
            | Self::Damaged { .. }
            | Self::DamagedLog { .. }
            | Self::OldFormat { .. }
            | Self::DamagedJournal { .. }
            | Self::JournalBeforeKafka(_)
            | Self::NotRedone(_)
            | Self::Missing { .. }
            | Self::Twice { .. }
            | Self::Tiered
            | Self::ReadHangs(_)
            | Self::AlreadyOpen(_)
            | Self::Closed
            | Self::DiskFull(_) => false,
        }
    }

    /// Whether the error is a temporary lack of space, file descriptors or memory. The operation
    /// works again once they are available.
    pub const fn may_pass(&self) -> bool {
        matches!(self, Self::DiskFull(_) | Self::Exhausted { .. })
    }
}

/// Where a missing log is.
fn told(directory: Option<Uuid>) -> String {
    match directory {
        Some(id) => format!(
            "it is in the log directory of directory.id={id}, which is offline or not in log.dirs"
        ),
        None => "it may be in the log directory that is offline".to_owned(),
    }
}

/// What to do about records of an old format.
fn old_format(version: u8) -> String {
    format!(
        "has records of message format v{version}, which Flowstone does not support. Nothing is damaged, and nothing was changed. \
         Apache Kafka 4 reads them: start it on this log directory, copy the topic to a new one, which gets format v2, and delete the old one"
    )
}

/// What an operator can do about a damaged log.
pub(crate) fn how_to_give_up() -> String {
    let name = flowstone_log::names::CUT_ALLOWED;
    format!(
        "Restore the partition's directory from a copy, or create an empty file {name} in it to accept the loss of all \
         records from the damage on, then restart. If another replica has the records, elect that replica first \
         (\"Damaged files\" in docs/repair.md)"
    )
}

/// Whether an error is about space (or a quota), not about the disk.
pub(crate) fn out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether the process, or the system, has too many open files. A flush of an open file never
/// returns this error, so it always comes from opening the file.
fn lacks_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE))
}

/// Whether the system had no memory, or kept deferring the operation although the runtime retried
/// it. Such an error does not indicate a bad disk. A flush is the exception, because the disk's own
/// result may have been lost.
fn passes(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, OutOfMemory, WouldBlock};
    matches!(error.kind(), OutOfMemory | Interrupted | WouldBlock)
}

/// Whether an error is a temporary lack of resources in the process or the system.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    lacks_files(error) || passes(error)
}

fn how_to_provide(error: &io::Error) -> &'static str {
    if lacks_files(error) {
        ". Raise the limit of open files (systemd LimitNOFILE, ulimit -n)"
    } else {
        ""
    }
}

/// Linux's numbers, for which `io::ErrorKind` has no name.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// Why a batch was not appended. No part of the batch is in the log.
#[derive(Clone, Debug, Error)]
pub enum AppendError {
    /// The batch breaks a rule of the log.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The disk is full, the process has too many open files, or the log is being truncated. Reads
    /// continue. Writes resume once the cause is gone.
    #[error(
        "the log cannot be written now: its disk is full, the broker has too many open files, or the log is being truncated"
    )]
    DiskFull,
    /// A write or flush has failed, so the log accepts no more batches (KAFKA_STORAGE_ERROR).
    #[error("the log is offline: {0}")]
    Offline(StorageError),
    /// The log was deleted, or the store shut down.
    #[error("the log is closed")]
    Closed,
}

/// Why nothing was read.
#[derive(Clone, Debug, Error)]
pub enum ReadError {
    /// The offset is below the local start.
    #[error("offset {0} has moved to tiered storage")]
    NotLocal(Offset),
    /// The offset is below the log's start or above its end.
    #[error("offset {offset} is out of range: the log starts at {start} and ends at {end}")]
    OutOfRange {
        /// The offset asked for.
        offset: Offset,
        /// The log's first offset.
        start: Offset,
        /// The offset after the log's last record.
        end: Offset,
    },
    /// The disk has failed to return the stored data.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The records there are of message format v0 or v1.
    #[error("{} {}", path.display(), old_format(*version))]
    OldFormat {
        /// The segment's file.
        path: PathBuf,
        /// The version.
        version: u8,
    },
    /// The bytes on disk are not a batch of this log. They are never served.
    #[error("corrupt batch near offset {offset}, at byte {position} of {}", path.display())]
    Corrupt {
        /// The segment's file.
        path: PathBuf,
        /// The position in that file.
        position: u64,
        /// The requested offset.
        offset: Offset,
    },
    /// The log was deleted, or the store shut down.
    #[error("the log is closed")]
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_say_nothing_about_the_disk_take_no_directory_offline() {
        let [eintr, eio, eagain, enomem, erofs] = [4, 5, 11, 12, 30];
        for (number, write_passes, flush_passes) in [
            (eintr, true, false),
            (eagain, true, false),
            (enomem, true, false),
            (ENFILE, true, true),
            (EMFILE, true, true),
            (eio, false, false),
            (erofs, false, false),
        ] {
            for (action, passes) in [(Action::Write, write_passes), (Action::Flush, flush_passes)] {
                let source = io::Error::from_raw_os_error(number);
                let error = StorageError::io(action, Path::new("/data"))(source);
                assert_eq!(
                    (error.may_pass(), error.is_failed_write()),
                    (passes, !passes),
                    "{error}"
                );
            }
        }
    }
}
