//! Names of files and directories, as Kafka gives them.
//!
//! Separate because recovery, deletion and the tools must agree on what a name means.

use alloc::format;
use alloc::string::{String, ToString};
use flowstone_types::Offset;

/// What one file of a segment holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileKind {
    /// `.log`: the batches.
    Log,
    /// `.index`: offset to position.
    OffsetIndex,
    /// `.timeindex`: timestamp to offset.
    TimeIndex,
    /// `.txnindex`: aborted transactions.
    TransactionIndex,
    /// `.snapshot`: producer state at the offset in the name.
    Snapshot,
}

impl FileKind {
    /// All kinds, with the batches last. Removing files in this order never leaves batches that
    /// look sealed.
    pub const ALL: [Self; 5] =
        [Self::OffsetIndex, Self::TimeIndex, Self::TransactionIndex, Self::Snapshot, Self::Log];

    /// The suffix of such a file, with its dot.
    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Log => ".log",
            Self::OffsetIndex => ".index",
            Self::TimeIndex => ".timeindex",
            Self::TransactionIndex => ".txnindex",
            Self::Snapshot => ".snapshot",
        }
    }
}

/// Name of the file of `kind` at `base`: twenty digits and the suffix.
pub fn segment_file(base: Offset, kind: FileKind) -> String {
    format!("{:020}{}", base.0, kind.suffix())
}

/// Name of a journal's file with this number.
pub fn journal(number: u64) -> String {
    format!("{JOURNAL}{number:016x}")
}

/// The suffix of a file that will be removed.
pub const DELETED: &str = ".deleted";
/// The suffix of a file that compaction is still writing.
pub const CLEANED: &str = ".cleaned";
/// The suffix of a file that replaces another file once it is written.
pub const TEMPORARY: &str = ".tmp";
/// The suffix of a finished file of compaction that has not replaced the old files yet.
pub const SWAP: &str = ".swap";
/// The leader epochs of a log and where each began.
pub const EPOCHS: &str = "leader-epoch-checkpoint";
/// How far a log is compacted: see [`crate::compaction::Checkpoint`]. Kafka has no such file.
pub const CLEANER_CHECKPOINT: &str = "flowstone-cleaner-checkpoint";
/// In the directory of a compacted partition: records which tombstones were removed. Apache Kafka
/// and Flowstone 0.1.0 remove tombstones without updating this file. The suffix makes them delete
/// the file when they open the log, so it is never stale.
pub const TOMBSTONE_STATE: &str = "flowstone-tombstone-state.deleted";
/// In the directory of a partition whose segments may end before their flush: see [`crate::recovery::Plan::flushed_up_to`].
/// The suffix makes Apache Kafka and earlier releases delete the file when they open the log, so it is never stale.
pub const UNFLUSHED: &str = "flowstone-unflushed.deleted";
/// Which records of a log are only in tiered storage: see [`crate::RemotePart`]. Kafka has no such file.
pub const TIERED: &str = "flowstone-tiered";
/// A cache of the manifests of a log's remote segments. The file may be deleted. Kafka has no such
/// file.
pub const MANIFEST_CACHE: &str = "flowstone-remote";
/// The largest timestamp of the records that a log has only in tiered storage. The file may be
/// deleted. Kafka has no such file.
pub const REMOTE_TIME: &str = "flowstone-remote-time";
/// The topic id of a log.
pub const PARTITION_METADATA: &str = "partition.metadata";
/// Identity of a log directory.
pub const META_PROPERTIES: &str = "meta.properties";
/// Present after a clean shutdown only.
pub const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
/// Per partition: everything below is flushed.
pub const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
/// Per partition: the first offset that may be read.
pub const LOG_STARTS: &str = "log-start-offset-checkpoint";
/// Per partition: the high watermark.
pub const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";
/// Present if a write or a flush of this log has failed. The log's newest records may not be on the
/// disk, even if a later flush succeeded. Kafka has no such file.
pub const DISTRUSTED: &str = "flowstone-distrusted";
/// An operator creates this file to accept a loss. In a partition's directory, it allows truncating
/// a damaged log. In a log directory, it allows starting with a damaged journal. Kafka has no such
/// file.
pub const CUT_ALLOWED: &str = "flowstone-cut-allowed";
/// Shows after a crash which replicas of the broker were flushed. Kafka has no such file.
pub const FLUSHED: &str = "flowstone-flushed";
/// The time at which the node last ran. Kafka has no such file.
pub const CLOCK: &str = "flowstone-clock";
/// Marks the directory of a deleted topic's log that is kept for an undelete: see [`crate::KeptLog`]. Kafka has no such file.
pub const KEPT: &str = "flowstone-kept";
/// Locked in each log directory while a node runs, as in Kafka. Two processes on one directory would destroy its data.
pub const LOCK: &str = ".lock";
/// Holds disk space in a log directory for the steps that free a full disk. Kafka has no such file.
pub const RESERVE: &str = "flowstone-reserve";
/// The prefix of a journal's file, followed by a number. The journal is Flowstone's own: see
/// [`crate::journal`].
pub const JOURNAL: &str = "flowstone-journal-";
/// An empty directory in each log directory that has a journal. Apache Kafka refuses to start if
/// this directory exists, and prints its name.
/// The name has a version, because 0.5.0 does not remove the directory.
pub const JOURNAL_MARKER: &str =
    "flowstone-has-a-journal-so-start-and-stop-flowstone-0.6-or-later-before-kafka";
/// The suffix of a partition directory that will be removed.
pub const DELETE_DIR: &str = "-delete";
/// The suffix of a future replica's directory, which is the copy during a move to another log
/// directory (KIP-113).
pub const FUTURE_DIR: &str = "-future";
/// The suffix of a partition directory that belongs to no known topic.
pub const STRAY_DIR: &str = "-stray";

/// What a file of a partition directory is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Named {
    /// A file of the segment (or the snapshot) at this offset.
    Segment(Offset, FileKind),
    /// A file that is marked for removal, or an unfinished temporary file.
    Leftover,
    /// A finished file of compaction that has not replaced the old files yet.
    Swap,
    /// A file that recovery must leave alone.
    Other,
}

/// Classifies a file name. KRaft's snapshots (`.checkpoint`) belong to the quorum, so they are
/// `Other`.
pub fn classify(name: &str) -> Named {
    if name.contains(".checkpoint") || matches!(name, TOMBSTONE_STATE | UNFLUSHED) {
        return Named::Other;
    }
    if let Some(whole) = name.strip_suffix(TEMPORARY) {
        let is_ours =
            matches!(whole, EPOCHS | PARTITION_METADATA | CLEANER_CHECKPOINT | TOMBSTONE_STATE)
                || matches!(whole, TIERED | MANIFEST_CACHE | REMOTE_TIME | UNFLUSHED)
                || matches!(classify(whole), Named::Segment(..));
        return if is_ours { Named::Leftover } else { Named::Other };
    }
    if name.ends_with(DELETED) || name.ends_with(CLEANED) {
        return Named::Leftover;
    }
    if name.ends_with(SWAP) {
        return Named::Swap;
    }
    let Some((digits, suffix)) = name.split_at_checked(20) else { return Named::Other };
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Named::Other;
    }
    let Ok(base) = digits.parse() else { return Named::Other };
    FileKind::ALL
        .into_iter()
        .find(|kind| kind.suffix() == suffix)
        .map_or(Named::Other, |kind| Named::Segment(Offset(base), kind))
}

/// Name of a partition's directory.
pub fn partition_dir(topic: &str, partition: i32) -> String {
    format!("{topic}-{partition}")
}

/// The topic and the partition in a directory's name. `None` if it is not the name of a partition
/// directory.
pub fn parse_partition_dir(name: &str) -> Option<(&str, i32)> {
    let (topic, partition) = name.rsplit_once('-')?;
    let index: i32 = partition.parse().ok()?;
    // "+1" and "01" parse as numbers, yet Kafka never writes them.
    (index >= 0 && index.to_string() == partition && flowstone_types::valid_topic_name(topic))
        .then_some((topic, index))
}

/// The longest file name that all supported file systems allow.
const FILE_NAME_BYTES_MAX: usize = 255;

/// The name of a partition's directory that is marked for removal, or as stray. `suffix` is
/// [`DELETE_DIR`] or [`STRAY_DIR`]. As in Kafka, the topic's name is shortened if the whole name
/// would be too long.
pub fn retired_dir(topic: &str, partition: i32, unique: u128, suffix: &str) -> String {
    let tail = format!("-{partition}.{unique:032x}{suffix}");
    let keep = topic.len().min(FILE_NAME_BYTES_MAX - tail.len());
    format!("{}{tail}", &topic[..keep])
}

/// Whether the name marks a directory for removal.
pub fn is_retired_dir(name: &str) -> bool {
    name.ends_with(DELETE_DIR)
        && name.len() > 33 + DELETE_DIR.len()
        && name.as_bytes()[name.len() - 33 - DELETE_DIR.len()] == b'.'
}

/// Name of the directory of a log that is kept for an undelete. Without the file [`KEPT`], the
/// directory is just marked for removal.
pub fn kept_dir(topic: &str, id: flowstone_types::PartitionId) -> String {
    retired_dir(topic, id.index, id.topic.0, DELETE_DIR)
}

/// The partition of such a directory; `None` for a name of another form.
pub fn parse_kept_dir(name: &str) -> Option<flowstone_types::PartitionId> {
    let (partition, id) = name.strip_suffix(DELETE_DIR)?.rsplit_once('.')?;
    let topic = flowstone_types::Uuid(u128::from_str_radix(id, 16).ok()?);
    Some(flowstone_types::PartitionId { topic, index: parse_partition_dir(partition)?.1 })
}

/// The name of a future replica's directory. `None` if the name would be too long, because Kafka
/// does not shorten it.
pub fn future_dir(topic: &str, partition: i32, unique: u128) -> Option<String> {
    let name = format!("{topic}-{partition}.{unique:032x}{FUTURE_DIR}");
    (name.len() <= FILE_NAME_BYTES_MAX).then_some(name)
}

/// The topic and the partition of a future replica's directory. `None` for any other name.
pub fn parse_future_dir(name: &str) -> Option<(&str, i32)> {
    let (partition, _) = name.strip_suffix(FUTURE_DIR)?.rsplit_once('.')?;
    parse_partition_dir(partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_kafkas() {
        assert_eq!(segment_file(Offset(42), FileKind::TimeIndex), "00000000000000000042.timeindex");
        for kind in FileKind::ALL {
            assert_eq!(classify(&segment_file(Offset(7), kind)), Named::Segment(Offset(7), kind));
        }
        assert_eq!(classify("00000000000000000042.log.deleted"), Named::Leftover);
        for unfinished in ["00000000000000000042.index.tmp", "leader-epoch-checkpoint.tmp"] {
            assert_eq!(classify(unfinished), Named::Leftover);
        }
        assert_eq!(classify("00000000000000000042.log.swap"), Named::Swap);
        for other in
            ["leader-epoch-checkpoint", "00000000000000000042-0000000001.checkpoint", "x", ""]
        {
            assert_eq!(classify(other), Named::Other, "{other}");
        }
    }

    /// Kafka's `LogLoader` and all builds of 0.1.0 delete each `*.deleted` file that is no KRaft snapshot.
    #[test]
    fn only_programs_that_update_the_tombstone_state_keep_it() {
        assert!(TOMBSTONE_STATE.ends_with(DELETED) && !TOMBSTONE_STATE.contains(".checkpoint"));
        assert_eq!(classify(TOMBSTONE_STATE), Named::Other);
        assert_eq!(classify(&format!("{TOMBSTONE_STATE}{TEMPORARY}")), Named::Leftover);
    }

    #[test]
    fn directories_go_there_and_back() {
        assert_eq!(parse_partition_dir("my-topic-12"), Some(("my-topic", 12)));
        for bad in ["topic", "topic-", "topic-+1", "topic-01", "-1", "topic-0.0123-delete"] {
            assert_eq!(parse_partition_dir(bad), None, "{bad}");
        }
        let long = "t".repeat(249);
        let retired = retired_dir(&long, 12, 7, DELETE_DIR);
        assert_eq!(retired.len(), 255);
        assert!(is_retired_dir(&retired));
        assert!(!is_retired_dir("orders-delete"));
        assert_eq!(parse_partition_dir(&retired), None);
        let future = future_dir("a.b-1", 12, 0xab).unwrap();
        assert_eq!(future, "a.b-1-12.000000000000000000000000000000ab-future");
        assert_eq!(parse_future_dir(&future), Some(("a.b-1", 12)));
        assert_eq!((parse_future_dir("a-1-future"), future_dir(&long, 12, 7)), (None, None));
    }
}
