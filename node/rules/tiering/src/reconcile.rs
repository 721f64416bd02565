//! Compares the objects of a partition with its leader's log. The leader and `flowstone tiered` both decide by this result.
//!
//! Invariant: each complete segment is part of the log, has expired, or is foreign. None is skipped.

use crate::segment::{History, RemoteSegment, Summary};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;
use flowstone_batch::BatchHeader;
use flowstone_segments::{SegmentId, StartMarker};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

/// What is known about the objects of one upload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// No fault is known.
    Sound,
    /// An object is missing, or the manifest was not read yet.
    Incomplete,
    /// Nobody will add its manifest.
    Abandoned,
    /// It is damaged, or cannot be decrypted.
    Unusable,
    /// It has other batches than the log, at the same offsets and in the same epochs.
    Different,
}

/// One upload in the store.
#[derive(Clone, Copy, Debug)]
pub struct StoredUpload<'a> {
    /// What names its objects.
    pub id: SegmentId,
    /// `None` without a readable manifest.
    pub summary: Option<&'a Summary>,
    /// Whether it can be used.
    pub condition: Condition,
}

/// The log of a leader. The listing must show each upload below `local_start` and `uploaded_end`.
#[derive(Clone, Copy, Debug)]
pub struct LeaderView<'a> {
    /// The log start offset.
    pub start: Offset,
    /// The first offset on the leader's disk.
    pub local_start: Offset,
    /// The store must have all offsets below this one too.
    pub uploaded_end: Offset,
    /// The leader epochs, and the log end offset.
    pub history: History<'a>,
    /// The epoch in which it leads.
    pub epoch: LeaderEpoch,
    /// Foreign segments of earlier epochs expire if all their records are older.
    pub expired_before: Option<Timestamp>,
}

/// The end of a store that has later records than the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ahead {
    /// The offset after the last record that was uploaded.
    pub end: Offset,
    /// The segment with that record. `None` if it has expired, and only a start marker is left.
    pub segment: Option<RemoteSegment>,
}

/// What the store has, and what it lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reconciliation {
    /// The log start offset, or a start marker between it and the local start.
    pub start: Offset,
    /// The segments that serve the log. Each begins and ends later than the one before it.
    pub counted: Vec<RemoteSegment>,
    /// The same with the segments that have a fault, if their manifests can be read. Retention goes by them.
    pub described: Vec<RemoteSegment>,
    /// The segments that the leader may delete, in the order of their ids.
    pub expired: Vec<SegmentId>,
    /// The other segments with records that are not the log's. One may also be counted, up to where it diverges.
    pub foreign: Vec<SegmentId>,
    /// The start markers that would delete records from the leader's disk.
    pub foreign_markers: Vec<StartMarker>,
    /// The offsets without a usable copy. From the local start on, the leader can upload them again.
    pub holes: Vec<Range<Offset>>,
    /// Set if the newest records in the store follow the log's end.
    pub ahead: Option<Ahead>,
    /// Set if the newest records in the store are not the log's, also if the log has taken others since.
    pub rival: Option<Ahead>,
    /// The highest leader epoch in the store.
    pub store_epoch: Option<LeaderEpoch>,
    /// Whether somebody else has used the leader's epoch or a later one, so that epochs no longer tell the two logs apart.
    pub is_epoch_reused: bool,
    /// Whether a segment is [`Condition::Different`].
    pub has_different: bool,
}

impl Reconciliation {
    /// Whether the leader may take records without a look at the store's records.
    pub const fn is_agreed(&self) -> bool {
        self.ahead.is_none() && !self.is_contested()
    }

    /// Whether another copy of the cluster has written to the partition.
    pub const fn is_contested(&self) -> bool {
        self.is_epoch_reused || self.has_different
    }

    /// The bytes of batches from the log start on.
    pub fn bytes(&self) -> u64 {
        let count = |(at, sum), it: &RemoteSegment| (it.end, sum + it.bytes_from(at));
        self.described.iter().fold((self.start, 0), count).1
    }

    /// Whether the log has taken its records `from` this offset on in the place of the store's. Older losses do not count.
    /// Nor does a store whose records were all deleted: the operator would have nothing to choose.
    pub fn is_replaced_from(&self, from: Offset, log: History<'_>) -> bool {
        from < log.end
            && self.rival.is_some_and(|it| it.segment.is_some() && it.end > from)
            && self.store_epoch >= log.epoch_before(from)
    }

    /// The first hole with an offset in this range.
    pub fn hole_in(&self, offsets: &Range<Offset>) -> Option<Range<Offset>> {
        let mut cut =
            self.holes.iter().map(|it| it.start.max(offsets.start)..it.end.min(offsets.end));
        cut.find(|hole| !hole.is_empty())
    }
}

/// `segments` are in the order of their ids.
pub fn reconcile(
    log: &LeaderView<'_>,
    segments: &[StoredUpload<'_>],
    markers: &[StartMarker],
) -> Reconciliation {
    // A trim may have passed the local start during the listing.
    let log = &LeaderView { local_start: log.local_start.max(log.start), ..*log };
    let mut found = Reconciliation::default();
    let mut usable = Vec::new();
    let mut described = Vec::new();
    for stored in segments {
        let Some(summary) = stored.summary else { continue };
        let epoch = summary.last_epoch();
        found.store_epoch = found.store_epoch.max(Some(epoch));
        if summary.end <= log.start {
            let list = if epoch <= log.epoch { &mut found.expired } else { &mut found.foreign };
            list.push(stored.id);
            continue;
        }
        let by_epochs = log.history.agrees_until(summary);
        // The difference is over once the log has deleted its own batches.
        let is_different = stored.condition == Condition::Different && by_epochs > Some(log.start);
        let agreed = by_epochs.filter(|_| !is_different);
        let own_end = agreed.filter(|end| *end > stored.id.start.max(log.start));
        let own = own_end.map(|end| summary.up_to(stored.id, end));
        usable.extend(own.filter(|_| stored.condition == Condition::Sound));
        described.extend(own);
        if agreed == Some(summary.end) {
            continue;
        }
        let is_old = epoch < log.epoch && Some(summary.largest_timestamp) < log.expired_before;
        if is_old && own_end.is_none() && !is_different {
            found.expired.push(stored.id);
        } else {
            found.foreign.push(stored.id);
            found.has_different |= is_different;
            found.is_epoch_reused |= epoch >= log.epoch && summary.end > log.local_start;
        }
    }
    found.start = log.start;
    for marker in markers {
        found.store_epoch = found.store_epoch.max(Some(marker.epoch));
        found.start = found.start.max(log.history.start_by(*marker).min(log.local_start));
        if marker.offset > log.local_start {
            found.foreign_markers.push(*marker);
            found.is_epoch_reused |= marker.epoch >= log.epoch;
        }
    }
    (found.counted, found.holes) =
        cover(usable, found.start..log.local_start.max(log.uploaded_end));
    found.described = cover(described, found.start..found.start).0;
    for (at, stored) in segments.iter().enumerate().filter(|it| it.1.summary.is_none()) {
        // Only a manifest tells where a segment ends. Somebody may have deleted that of an only copy.
        let base = stored.id.start;
        let next = segments[at..].iter().find(|it| it.id.start > base && it.summary.is_some());
        let end = next.map_or(log.local_start, |it| it.id.start.min(log.local_start));
        let is_needless = match stored.condition {
            Condition::Unusable => base < log.start && end <= log.start,
            Condition::Abandoned => found.hole_in(&(base..end)).is_none(),
            Condition::Sound | Condition::Incomplete | Condition::Different => false,
        };
        found.expired.extend(is_needless.then_some(stored.id));
    }
    found.expired.sort_unstable();
    if let Some((epoch, last)) = store_end(segments, markers) {
        let own = log.history;
        // If the log has records of a later epoch, it has left the store's history.
        found.ahead =
            (last.end > own.end && Some(epoch) >= own.epoch_before(own.end)).then_some(last);
        let is_rival = last.segment.map_or_else(
            || {
                last.end > log.start
                    && own.start_by(StartMarker { offset: last.end, epoch }) < last.end
            },
            |segment| found.foreign.contains(&segment.segment_id()),
        );
        found.rival = is_rival.then_some(last);
    }
    found
}

/// Whether two whole batches show that their logs differ. Compaction may have rewritten a batch on only one replica, and other
/// epochs tell the difference themselves.
pub fn contradict(one: &BatchHeader, other: &BatchHeader) -> bool {
    let is_as_produced = |it: &BatchHeader| {
        it.count - 1 == it.last_offset_delta && !it.attributes.has_delete_horizon()
    };
    let overlap =
        one.base_offset.max(other.base_offset) <= one.last_offset().min(other.last_offset());
    overlap
        && one.leader_epoch == other.leader_epoch
        && is_as_produced(one)
        && is_as_produced(other)
        && (one.base_offset, one.crc) != (other.base_offset, other.crc)
}

/// The segments that cover the offsets from `needed.start` on, and the holes up to the last segment or to `needed.end`.
fn cover(
    mut usable: Vec<RemoteSegment>,
    needed: Range<Offset>,
) -> (Vec<RemoteSegment>, Vec<Range<Offset>>) {
    usable.sort_by_key(|it| (it.base, Reverse(it.end)));
    let mut holes = Vec::new();
    let mut reached = needed.start;
    usable.retain(|segment| {
        let is_needed = segment.end > reached;
        if is_needed && segment.base > reached {
            holes.push(reached..segment.base);
        }
        reached = reached.max(segment.end);
        is_needed
    });
    holes.extend((reached < needed.end).then_some(reached..needed.end));
    (usable, holes)
}

/// The store's own history ends with the object of the latest epoch.
fn store_end(
    segments: &[StoredUpload<'_>],
    markers: &[StartMarker],
) -> Option<(LeaderEpoch, Ahead)> {
    let complete = segments.iter().filter(|it| it.condition != Condition::Incomplete);
    let last_segment = complete
        .filter_map(|it| {
            Some((it.summary?.last_epoch(), it.summary?.up_to(it.id, it.summary?.end)))
        })
        .max_by_key(|(epoch, segment)| (*epoch, segment.end));
    let is_last = |marker: &&StartMarker| {
        last_segment
            .is_none_or(|(epoch, segment)| marker.epoch >= epoch && marker.offset >= segment.end)
    };
    match markers.iter().filter(is_last).max_by_key(|it| (it.epoch, it.offset)) {
        Some(marker) => Some((marker.epoch, Ahead { end: marker.offset, segment: None })),
        None => last_segment.map(|(epoch, it)| (epoch, Ahead { end: it.end, segment: Some(it) })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::Uuid;

    /// A segment: its epochs with their first offsets, its end, and its condition. Its timestamp is its end.
    type Upload<'a> = (&'a [(i32, i64)], i64, Condition);

    fn epochs(list: &[(i32, i64)]) -> Vec<(LeaderEpoch, Offset)> {
        list.iter().map(|it| (LeaderEpoch(it.0), Offset(it.1))).collect()
    }

    /// The log has these epochs, and leads in the last of them. Segments of lost histories expire below the time 35.
    fn run(
        [start, local_start, end]: [i64; 3],
        own: &[(i32, i64)],
        uploads: &[Upload<'_>],
        markers: &[(i64, i32)],
    ) -> Reconciliation {
        let summary = |(list, end, _): &Upload<'_>| Summary {
            end: Offset(*end),
            bytes: 1,
            stored_bytes: 2,
            largest_timestamp: Timestamp(*end),
            has_aborted: false,
            epochs: epochs(list).into(),
        };
        let summaries: Vec<_> = uploads.iter().map(summary).collect();
        let stored =
            uploads.iter().zip(&summaries).zip(0..).map(|((upload, summary), id)| StoredUpload {
                id: SegmentId { start: Offset(upload.0[0].1), id: Uuid(id) },
                summary: (upload.1 >= 0).then_some(summary),
                condition: upload.2,
            });
        let own = epochs(own);
        let log = LeaderView {
            start: Offset(start),
            local_start: Offset(local_start),
            uploaded_end: Offset::ZERO,
            history: History { epochs: &own, end: Offset(end) },
            epoch: own.last().unwrap().0,
            expired_before: Some(Timestamp(35)),
        };
        let marker =
            |it: &(i64, i32)| StartMarker { offset: Offset(it.0), epoch: LeaderEpoch(it.1) };
        reconcile(
            &log,
            &stored.collect::<Vec<_>>(),
            &markers.iter().map(marker).collect::<Vec<_>>(),
        )
    }

    fn bases(ids: &[SegmentId]) -> Vec<i64> {
        ids.iter().map(|id| id.start.0).collect()
    }

    const FIRST: Upload<'static> = (&[(0, 0)], 10, Condition::Sound);
    const LATER: Upload<'static> = (&[(0, 10), (1, 15)], 50, Condition::Sound);

    #[test]
    fn a_store_is_ahead_until_the_log_has_records_of_a_later_epoch() {
        let ahead = |end, own: &[(i32, i64)]| {
            let found = run([0, 0, end], own, &[FIRST, LATER], &[]);
            (found.ahead.map(|it| it.end.0), found.is_epoch_reused)
        };
        assert_eq!(ahead(0, &[(2, 0)]), (Some(50), false), "a lost directory");
        assert_eq!(ahead(15, &[(0, 0), (1, 15)]), (Some(50), true), "restored disks");
        assert_eq!(ahead(20, &[(0, 0), (1, 15)]), (Some(50), true), "which have taken records");
        assert_eq!(ahead(15, &[(0, 0), (2, 15)]), (Some(50), false), "an unclean election");
        assert_eq!(ahead(16, &[(0, 0), (2, 15)]), (None, false), "whose leader has taken a record");
        assert_eq!(ahead(50, &[(0, 0), (1, 15)]), (None, false));
    }

    #[test]
    fn records_in_the_place_of_the_stores_are_told_from_an_older_loss() {
        let own = [(0, 0), (1, 15), (2, 20)];
        let found = run([0, 0, 25], &own, &[FIRST, LATER], &[]);
        assert_eq!((found.ahead, found.rival.map(|it| it.end)), (None, Some(Offset(50))));
        let log = History { epochs: &epochs(&own), end: Offset(25) };
        let is_replaced = [0, 20, 22, 25].map(|from| found.is_replaced_from(Offset(from), log));
        assert_eq!(is_replaced, [true, true, false, false]);
        let own_upload = (&[(2, 20)][..], 24, Condition::Sound);
        assert_eq!(run([0, 0, 25], &own, &[FIRST, LATER, own_upload], &[]).rival, None);
        assert_eq!(run([0, 0, 25], &own, &[], &[(18, 1)]).rival, None, "a former leader's trim");
        assert!(run([0, 0, 25], &own, &[], &[(40, 1)]).rival.is_some());
    }

    #[test]
    fn a_log_that_began_anew_replaces_nothing_in_an_emptied_store() {
        let own = [(2, 0)];
        let found = run([0, 0, 25], &own, &[], &[(40, 1)]);
        let log = History { epochs: &epochs(&own), end: Offset(25) };
        assert!(found.is_agreed() && !found.is_replaced_from(Offset::ZERO, log));
        assert_eq!(found.start, Offset::ZERO);
    }

    #[test]
    fn a_marker_of_a_later_run_is_ahead_or_foreign() {
        let own = [(0, 0), (1, 15)];
        let found = run([0, 10, 15], &own, &[], &[(50, 1)]);
        assert_eq!(found.ahead, Some(Ahead { end: Offset(50), segment: None }));
        let found = run([0, 10, 60], &own, &[], &[(50, 1)]);
        assert!(
            found.is_epoch_reused && found.foreign_markers.len() == 1 && found.holes.is_empty()
        );
        assert!(run([0, 10, 60], &own, &[FIRST], &[(10, 1)]).is_agreed());
        assert!(run([20, 10, 60], &own, &[], &[(20, 1)]).is_agreed(), "its own trim");
    }

    #[test]
    fn only_a_sound_segment_is_a_copy() {
        for condition in [Condition::Incomplete, Condition::Unusable, Condition::Different] {
            let found =
                run([0, 20, 60], &[(0, 0), (1, 15)], &[FIRST, (LATER.0, 50, condition)], &[]);
            assert_eq!(found.hole_in(&(Offset(0)..Offset(60))), Some(Offset(10)..Offset(20)));
            assert_eq!(found.has_different, condition == Condition::Different);
        }
    }

    #[test]
    fn a_lost_history_expires_by_age_but_not_where_the_log_needs_it() {
        let sound = |list: &'static [(i32, i64)], end| (list, end, Condition::Sound);
        let uploads = [FIRST, sound(&[(0, 10)], 20), sound(&[(0, 20)], 30), sound(&[(0, 30)], 40)];
        let found = run([10, 15, 16], &[(0, 10), (2, 15)], &uploads, &[]);
        assert_eq!((bases(&found.expired), bases(&found.foreign)), (vec![0, 20], vec![10, 30]));
        assert!(found.is_agreed() && found.holes.is_empty());
    }

    #[test]
    fn an_unreadable_segment_expires_once_the_log_start_has_reached_the_next_one() {
        let uploads = [(FIRST.0, -1, Condition::Unusable), LATER];
        let expired =
            |start| bases(&run([start, 50, 50], &[(0, start), (1, 15)], &uploads, &[]).expired);
        assert_eq!([9, 10].map(expired), [vec![], vec![0]]);
    }

    #[test]
    fn only_batches_of_one_epoch_that_compaction_has_spared_contradict_each_other() {
        let batch = |base, epoch, value: &[u8]| {
            let mut batch = BatchBuilder::new(Offset(base)).leader_epoch(LeaderEpoch(epoch));
            (0..2).for_each(|_| batch.push(Timestamp(0), None, Some(value), &[]));
            BatchHeader::parse(&batch.build()).unwrap()
        };
        let compacted = BatchHeader { count: 1, ..batch(4, 0, b"b") };
        let others = [
            batch(4, 0, b"a"),
            batch(4, 0, b"b"),
            batch(5, 0, b"a"),
            batch(6, 0, b"b"),
            batch(4, 1, b"b"),
            compacted,
        ];
        assert_eq!(
            others.map(|it| contradict(&batch(4, 0, b"a"), &it)),
            [false, true, true, false, false, false]
        );
    }
}
