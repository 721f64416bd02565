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
    /// Every kind, the batches last: whoever removes in this order never leaves batches behind
    /// that look sealed.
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

/// Ends the name of a file that waits for its removal.
pub const DELETED: &str = ".deleted";
/// Ends the name of an unfinished result of compaction.
pub const CLEANED: &str = ".cleaned";
/// Ends the name of a file that is written, and then takes the place of another one.
pub const TEMPORARY: &str = ".tmp";
/// Ends the name of a finished result of compaction that is not in its place yet.
pub const SWAP: &str = ".swap";
/// The leader epochs of a log and where each began.
pub const EPOCHS: &str = "leader-epoch-checkpoint";
/// How far a log is compacted: see [`crate::compaction::Checkpoint`]. Kafka has no such file.
pub const CLEANER_CHECKPOINT: &str = "flowstone-cleaner-checkpoint";
/// In the directory of a compacted partition: which tombstones its log lacks. Apache Kafka and Flowstone 0.1.0 remove tombstones
/// without updating it. The suffix makes them delete the file when they open the log, so it is never stale.
pub const TOMBSTONE_STATE: &str = "flowstone-tombstone-state.deleted";
/// In the directory of a partition whose segments may end before their flush: see [`crate::recovery::Plan::flushed_up_to`].
/// The suffix makes Apache Kafka and earlier releases delete the file when they open the log, so it is never stale.
pub const UNFLUSHED: &str = "flowstone-unflushed.deleted";
/// Which records of a log are only in tiered storage: see [`crate::RemotePart`]. Kafka has no such file.
pub const TIERED: &str = "flowstone-tiered";
/// What the manifests of a log's remote segments say. It may be deleted. Kafka has no such file.
pub const MANIFEST_CACHE: &str = "flowstone-remote";
/// The largest timestamp of the records that a log has only in tiered storage. It may be deleted. Kafka has no such file.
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
/// Present where a write or flush of this log failed: its newest records may not be on the disk, even if a later flush
/// succeeded. Kafka has no such file.
pub const DISTRUSTED: &str = "flowstone-distrusted";
/// An operator creates it to accept a loss: in a partition's directory, to truncate a damaged log; in a log directory, to
/// start with a damaged journal. Kafka has no such file.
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
/// Begins the name of a journal's file (our own: see [`crate::journal`]); a number follows.
pub const JOURNAL: &str = "flowstone-journal-";
/// An empty directory in each log directory that has a journal. Apache Kafka refuses to start beside it, and prints its name.
/// The name has a version, because 0.5.0 does not remove the directory.
pub const JOURNAL_MARKER: &str =
    "flowstone-has-a-journal-so-start-and-stop-flowstone-0.6-or-later-before-kafka";
/// Ends the name of a partition directory that waits for its removal.
pub const DELETE_DIR: &str = "-delete";
/// Ends the name of the copy of a partition directory that moves to another log directory (KIP-113).
pub const FUTURE_DIR: &str = "-future";
/// Ends the name of a partition directory that belongs to no topic we know.
pub const STRAY_DIR: &str = "-stray";

/// What a file of a partition directory is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Named {
    /// A file of the segment (or the snapshot) at this offset.
    Segment(Offset, FileKind),
    /// A file that waits for its removal, or an unfinished temporary one.
    Leftover,
    /// A result of compaction that waits for its place.
    Swap,
    /// Something that is not ours to touch.
    Other,
}

/// Reads a file name. KRaft's snapshots (`.checkpoint`) belong to the quorum: not ours.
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

/// Topic and partition of a directory's name; `None` for a name that is no partition's.
pub fn parse_partition_dir(name: &str) -> Option<(&str, i32)> {
    let (topic, partition) = name.rsplit_once('-')?;
    let index: i32 = partition.parse().ok()?;
    // "+1" and "01" parse as numbers, yet Kafka never writes them.
    (index >= 0 && index.to_string() == partition && flowstone_types::valid_topic_name(topic))
        .then_some((topic, index))
}

/// Longest name a file may have on every file system we run on.
const FILE_NAME_BYTES_MAX: usize = 255;

/// Name under which a partition's directory waits for its removal (`suffix` is [`DELETE_DIR`] or
/// [`STRAY_DIR`]); the topic's part is cut where the whole would be too long, as Kafka cuts it.
pub fn retired_dir(topic: &str, partition: i32, unique: u128, suffix: &str) -> String {
    let tail = format!("-{partition}.{unique:032x}{suffix}");
    let keep = topic.len().min(FILE_NAME_BYTES_MAX - tail.len());
    format!("{}{tail}", &topic[..keep])
}

/// Whether a directory's name says that it only waits for its removal.
pub fn is_retired_dir(name: &str) -> bool {
    name.ends_with(DELETE_DIR)
        && name.len() > 33 + DELETE_DIR.len()
        && name.as_bytes()[name.len() - 33 - DELETE_DIR.len()] == b'.'
}

/// Name of the directory of a log that is kept for an undelete. Without the file [`KEPT`], it only waits for its removal.
pub fn kept_dir(topic: &str, id: flowstone_types::PartitionId) -> String {
    retired_dir(topic, id.index, id.topic.0, DELETE_DIR)
}

/// The partition of such a directory; `None` for a name of another form.
pub fn parse_kept_dir(name: &str) -> Option<flowstone_types::PartitionId> {
    let (partition, id) = name.strip_suffix(DELETE_DIR)?.rsplit_once('.')?;
    let topic = flowstone_types::Uuid(u128::from_str_radix(id, 16).ok()?);
    Some(flowstone_types::PartitionId { topic, index: parse_partition_dir(partition)?.1 })
}

/// Name of the copy of a partition's directory that moves. `None` where it would be too long: Kafka does not cut it.
pub fn future_dir(topic: &str, partition: i32, unique: u128) -> Option<String> {
    let name = format!("{topic}-{partition}.{unique:032x}{FUTURE_DIR}");
    (name.len() <= FILE_NAME_BYTES_MAX).then_some(name)
}

/// Topic and partition of such a copy; `None` for any other name.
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
