//! Decides from a partition's files which segments must be read again.
//!
//! Pure: a listing comes in, a plan goes out. After a clean shutdown, a segment is trusted if its indexes are
//! there. After a crash, only sealed segments that were stored are trusted. All others are read.
//!
//! The producer snapshot at a segment's end proves that the segment was stored, because the
//! snapshot is written last, and segments are stored in order. Index files prove nothing: a clean
//! shutdown may have written them before the segment grew. The recovery point proves nothing
//! either: it only shows which batches were flushed, in segments or in the journal.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_batch::HEADER_LEN;
use flowstone_types::{Offset, Timestamp};

use crate::index::{OffsetIndex, TimeIndex};
use crate::names::{FileKind, Named, classify, segment_file};
use crate::transactions::TransactionIndex;

/// One file of the directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// Its name.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// When it was last written.
    pub modified: Timestamp,
}

/// A segment to load, or to scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlannedSegment {
    /// The offset in its name.
    pub base: Offset,
    /// Length of its `.log` file, which may be more than its batches take.
    pub file_bytes: u64,
    /// When it was last written.
    pub modified: Timestamp,
    /// Whether the segment has a transaction index that is not empty.
    pub has_aborted: bool,
    /// Whether its batches must be read again, one by one.
    pub scan: bool,
}

/// What to do with a partition's directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// Files to remove first: leftovers, and files of segments that no longer exist.
    pub remove: Vec<String>,
    /// The segments, by base offset.
    pub segments: Vec<PlannedSegment>,
    /// Offsets at which a producer snapshot exists, ascending.
    pub snapshots: Vec<Offset>,
}

/// Plans the recovery from the files of a partition's directory. `clean` says whether the directory
/// was shut down cleanly. Everything below `recovery_point` is known to be flushed. Everything
/// below `start` was deleted.
///
/// Interrupted swaps of compaction must be finished first: see [`crate::compaction::swap`].
///
/// A power cut can undo the removal of some files below `start` and not of others. Those files have gaps, so producer
/// state cannot be read from them. They are not read, and retention removes them again.
pub fn plan(files: &[Found], clean: bool, recovery_point: Offset, start: Offset) -> Plan {
    let mut plan = Plan::default();
    let mut logs: BTreeMap<Offset, (u64, Timestamp)> = BTreeMap::new();
    let mut indexes: BTreeMap<(Offset, bool), u64> = BTreeMap::new();
    let mut aborted: BTreeMap<Offset, u64> = BTreeMap::new();
    for file in files {
        match classify(&file.name) {
            Named::Leftover => plan.remove.push(file.name.clone()),
            Named::Segment(base, FileKind::Log) => {
                logs.insert(base, (file.bytes, file.modified));
            }
            Named::Segment(base, FileKind::OffsetIndex) => {
                indexes.insert((base, false), file.bytes);
            }
            Named::Segment(base, FileKind::TimeIndex) => {
                indexes.insert((base, true), file.bytes);
            }
            Named::Segment(base, FileKind::Snapshot) => plan.snapshots.push(base),
            Named::Segment(base, FileKind::TransactionIndex) => {
                aborted.insert(base, file.bytes);
            }
            Named::Swap | Named::Other => {}
        }
    }
    for file in files {
        if let Named::Segment(base, kind) = classify(&file.name)
            && !matches!(kind, FileKind::Log | FileKind::Snapshot)
            && !logs.contains_key(&base)
        {
            plan.remove.push(file.name.clone());
        }
    }
    plan.snapshots.sort_unstable();

    let sized = |base: Offset, is_time: bool, entry: usize| {
        indexes.get(&(base, is_time)).is_some_and(|bytes| bytes.is_multiple_of(entry as u64))
    };
    let has_snapshot = |end: &&Offset| plan.snapshots.binary_search(end).is_ok();
    let ends = logs.keys().skip(1).take_while(|end| **end <= recovery_point);
    let stored_end = ends.filter(has_snapshot).last().copied();
    let nexts = logs.keys().skip(1).map(|next| Some(*next)).chain([None]);
    for ((base, (file_bytes, modified)), next) in logs.iter().zip(nexts) {
        let indexed = sized(*base, false, OffsetIndex::ENTRY_BYTES)
            && sized(*base, true, TimeIndex::ENTRY_BYTES);
        let aborted = aborted.get(base).copied().unwrap_or(0);
        // A sealed segment may have been shortened. Its transaction index then has more entries than the file has markers.
        let marker_bytes =
            |next: Offset| (next.0 - base.0).unsigned_abs().saturating_mul(HEADER_LEN as u64);
        let log_bytes = next.map_or(*file_bytes, marker_bytes);
        let indexed = indexed && TransactionIndex::check_len(aborted, log_bytes).is_ok();
        let stored = clean || (next.is_some() && next <= stored_end);
        plan.segments.push(PlannedSegment {
            base: *base,
            file_bytes: *file_bytes,
            modified: *modified,
            has_aborted: aborted > 0,
            scan: !(indexed && stored || next.is_some_and(|next| next <= start)),
        });
    }
    plan
}

impl Plan {
    /// For a log with the file [`crate::names::UNFLUSHED`], which holds the offset `marked`. All
    /// segments that end at or below the result were flushed. A gap before any later segment means
    /// lost records, and the log ends there. In such a log, only compaction makes a valid gap, and
    /// compaction takes only stored segments.
    pub fn flushed_up_to(&self, marked: Offset, recovery_point: Offset) -> Offset {
        marked.max(recovery_point).max(self.snapshots.last().copied().unwrap_or(marked))
    }

    /// Marks each segment with records from `start` on for a scan.
    pub fn scan_all(&mut self, start: Offset) {
        let gone = self.segments.iter().skip(1).take_while(|next| next.base <= start).count();
        self.segments[gone..].iter_mut().for_each(|segment| segment.scan = true);
    }
}

/// The text of the file [`crate::names::UNFLUSHED`]: its version, and the base offset of the first segment that may end before its flush.
pub fn encode_unflushed(base: Offset) -> String {
    format!("0\n{base}\n")
}

/// The offset in that file. `None` if the file is damaged.
pub fn decode_unflushed(text: &[u8]) -> Option<Offset> {
    let base = str::from_utf8(text).ok()?.strip_prefix("0\n")?.strip_suffix('\n')?;
    base.parse().ok().map(Offset)
}

/// The producer snapshot to start from, when batches are read again from `scan_from` on. This is
/// the newest snapshot at or below `scan_from`. The segments between the two offsets must be read
/// too.
pub fn snapshot_for(snapshots: &[Offset], scan_from: Offset) -> Option<Offset> {
    snapshots.iter().rev().find(|at| **at <= scan_from).copied()
}

/// The snapshots that no recovery needs, because they are not at the base offset of a segment. The
/// snapshot at the log's end stays.
pub fn stray_snapshots(
    snapshots: &[Offset],
    segments: &[PlannedSegment],
    log_end: Offset,
) -> Vec<String> {
    snapshots
        .iter()
        .filter(|at| **at != log_end && segments.iter().all(|segment| segment.base != **at))
        .map(|at| segment_file(*at, FileKind::Snapshot))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::borrow::ToOwned;
    use alloc::vec;

    fn found(names: &[&str]) -> Vec<Found> {
        let file =
            |name: &&str| Found { name: (*name).to_owned(), bytes: 24, modified: Timestamp(5) };
        names.iter().map(file).collect()
    }

    const THREE: [&str; 11] = [
        "00000000000000000000.log",
        "00000000000000000000.index",
        "00000000000000000000.timeindex",
        "00000000000000000100.log",
        "00000000000000000100.index",
        "00000000000000000100.timeindex",
        "00000000000000000200.log",
        "00000000000000000200.index",
        "00000000000000000200.timeindex",
        "00000000000000000100.snapshot",
        "00000000000000000200.snapshot",
    ];

    fn scans(files: &[&str], clean: bool, recovery_point: i64) -> Vec<bool> {
        plan(&found(files), clean, Offset(recovery_point), Offset(0))
            .segments
            .iter()
            .map(|s| s.scan)
            .collect()
    }

    #[test]
    fn only_what_was_not_sealed_is_scanned() {
        assert_eq!(scans(&THREE, true, 0), [false, false, false]);
        assert_eq!(scans(&THREE, false, 200), [false, false, true]);
        assert_eq!(scans(&THREE, false, 199), [false, true, true], "ends above the recovery point");
        assert_eq!(scans(&THREE, false, 9999), [false, false, true], "the last one always");
    }

    /// A clean shutdown stores the indexes of the active segment, which then grows on, and ends. The recovery point is
    /// above its end once the journal was redone, or where it was noted just before the segment ended.
    #[test]
    fn indexes_without_the_snapshot_at_the_segments_end_are_not_believed() {
        assert_eq!(scans(&THREE[..10], false, 9999), [false, true, true]);
        assert_eq!(scans(&THREE[..10], false, 200), [false, true, true]);
        assert_eq!(
            scans(&THREE[..10], true, 200),
            [false, false, false],
            "a clean shutdown stored them"
        );
        // Kafka before 2.8 kept the newest snapshots only.
        let newest = [&THREE[..9], &THREE[10..]].concat();
        assert_eq!(scans(&newest, false, 9999), [false, false, true]);
    }

    #[test]
    fn missing_and_crooked_indexes_are_built_again() {
        assert_eq!(scans(&THREE[..8], true, 0), [false, false, true]);
        let mut files = found(&THREE);
        files[1].bytes = 23;
        assert!(plan(&files, true, Offset(0), Offset(0)).segments[0].scan);
        let aborted = |bytes: u64| {
            let mut files = found(&[&THREE[..], &["00000000000000000100.txnindex"]].concat());
            files[3].bytes = 100; // The second segment.
            files.last_mut().unwrap().bytes = bytes;
            let second = plan(&files, true, Offset(0), Offset(0)).segments[1];
            (second.has_aborted, second.scan)
        };
        assert_eq!(aborted(0), (false, false));
        assert_eq!(aborted(34), (true, false));
        assert_eq!(aborted(33), (true, true), "a part of an entry");
        assert_eq!(aborted(101 * 34), (true, true), "more than the segment can have");
    }

    #[test]
    fn a_shortened_segment_keeps_its_transaction_index() {
        for bytes in [0, 100] {
            let mut files = found(&[&THREE[..], &["00000000000000000100.txnindex"]].concat());
            files[3].bytes = bytes;
            files[11].bytes = 68;
            let second = plan(&files, true, Offset(0), Offset(0)).segments[1];
            assert_eq!((second.has_aborted, second.scan), (true, false));
        }
    }

    #[test]
    fn segments_below_the_log_start_are_not_read_again() {
        let files = found(&[
            "00000000000000000000.log",
            "00000000000000000100.log",
            "00000000000000000200.log",
        ]);
        let scans = |start: i64| -> Vec<bool> {
            plan(&files, false, Offset(0), Offset(start)).segments.iter().map(|s| s.scan).collect()
        };
        assert_eq!(scans(99), [true, true, true]);
        assert_eq!(scans(100), [false, true, true]);
        assert_eq!(scans(9999), [false, false, true], "the last one always");
        let mut plan = plan(&files, true, Offset(0), Offset(150));
        plan.segments.iter_mut().for_each(|segment| segment.scan = false);
        plan.scan_all(Offset(150));
        assert_eq!(plan.segments.iter().map(|s| s.scan).collect::<Vec<_>>(), [false, true, true]);
    }

    #[test]
    fn the_marker_the_recovery_point_and_a_snapshot_each_prove_a_flush() {
        let plan = plan(&found(&THREE[..10]), false, Offset(0), Offset(0));
        let flushed = |marked, point| plan.flushed_up_to(Offset(marked), Offset(point)).0;
        assert_eq!([flushed(0, 0), flushed(200, 0), flushed(0, 150)], [100, 200, 150]);
        assert_eq!(encode_unflushed(Offset(200)), "0\n200\n");
        assert_eq!(decode_unflushed(b"0\n200\n"), Some(Offset(200)));
        for damaged in ["", "0\n20", "1\n200\n", "0\n2x0\n"] {
            assert_eq!(decode_unflushed(damaged.as_bytes()), None, "{damaged:?}");
        }
    }

    #[test]
    fn leftovers_and_orphans_go_and_strangers_stay() {
        let plan = plan(
            &found(&[
                "00000000000000000000.log.deleted",
                "00000000000000000007.cleaned",
                "00000000000000000300.index",
                "00000000000000000300.snapshot",
                "00000000000000000042-0000000001.checkpoint",
                "quorum-state",
            ]),
            false,
            Offset(0),
            Offset(0),
        );
        assert_eq!(plan.remove.len(), 3);
        assert_eq!(plan.remove[2], "00000000000000000300.index");
        assert_eq!(plan.snapshots, vec![Offset(300)]);
    }

    #[test]
    fn the_newest_snapshot_not_behind_the_scan_is_used() {
        let at = [Offset(100), Offset(200), Offset(300)];
        assert_eq!(snapshot_for(&at, Offset(250)), Some(Offset(200)));
        assert_eq!(snapshot_for(&at, Offset(200)), Some(Offset(200)));
        assert_eq!(snapshot_for(&at, Offset(99)), None);
    }
}
