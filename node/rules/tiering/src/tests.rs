//! The rules, against a store in memory that counts its calls.

use crate::{
    ABANDONED_AFTER_MS, Catalogue, Depth, History, LeaderView, Listed, LocalSegments, Missing,
    Reconciliation, RemoteSegment, Summary, Undated, Wanted, retained_start,
};
use flowstone_config::TopicTiering;
use flowstone_log::{LogConfig, Segment};
use flowstone_segments::{Object, Part, SegmentId, StartMarker};
use flowstone_types::{LeaderEpoch, Offset, Timestamp, Uuid};
use std::collections::BTreeMap;

const END: Offset = Offset(i64::MAX);
const ONE_EPOCH: History<'static> = History { epochs: &[(LeaderEpoch(0), Offset(0))], end: END };
/// Epoch 1 was lost in an unclean election.
const UNCLEAN: History<'static> = History {
    epochs: &[(LeaderEpoch(0), Offset(0)), (LeaderEpoch(2), Offset(15))],
    end: Offset(99),
};
const KEEP: TopicTiering = TopicTiering {
    local_retention_ms: -1,
    local_retention_bytes: -1,
    copy_lag_ms: 0,
    copy_lag_bytes: -1,
    is_copy_disabled: false,
};

/// Each offset has one byte, and its own number as its timestamp.
#[derive(Default)]
struct Sut {
    store: BTreeMap<SegmentId, (Summary, &'static [Part])>,
    catalogue: Catalogue,
    now: Timestamp,
    /// Round trips to the store.
    calls: usize,
}

impl Sut {
    fn with(segments: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let mut sut = Self::default();
        for (base, end) in segments {
            sut.put(&[(0, base)], end, &Part::ALL);
        }
        sut
    }

    fn put(&mut self, epochs: &[(i32, i64)], end: i64, parts: &'static [Part]) -> SegmentId {
        let id = SegmentId {
            start: Offset(epochs[0].1),
            id: Uuid(u128::MAX - self.store.len() as u128),
        };
        let summary = Summary {
            end: Offset(end),
            bytes: (end - id.start.0) as u64,
            stored_bytes: 2,
            largest_timestamp: Timestamp(end - 1),
            has_aborted: false,
            epochs: epochs.iter().map(|it| (LeaderEpoch(it.0), Offset(it.1))).collect(),
        };
        self.store.insert(id, (summary, parts));
        id
    }

    fn ask<T>(&mut self, question: impl Fn(&Catalogue) -> Result<T, Missing>) -> T {
        loop {
            match question(&self.catalogue) {
                Ok(answer) => return answer,
                Err(Missing::Manifests(ids)) => {
                    for id in ids {
                        self.catalogue.read(id, self.store.get(&id).map(|it| it.0.clone()));
                    }
                }
                Err(Missing::Listing(start)) => {
                    let mut rest = self.store.range(SegmentId { start, id: Uuid::ZERO }..);
                    let page = rest.by_ref().take(333).flat_map(|(id, (_, parts))| {
                        parts.iter().map(move |part| Object::Segment(*id, *part))
                    });
                    let page: Vec<_> = page
                        .map(|object| Listed { object, bytes: 1, modified: Timestamp(0) })
                        .collect();
                    self.catalogue.listed(
                        start..rest.next().map_or(END, |it| it.0.start),
                        &page,
                        self.now,
                    );
                }
            }
            self.calls += 1;
        }
    }

    fn segment(&mut self, offset: Offset) -> Option<RemoteSegment> {
        self.ask(|it| it.find(offset, Wanted::Records, Depth::All, ONE_EPOCH))
    }

    fn near(
        &mut self,
        offset: i64,
        wanted: Wanted<'_>,
        history: History<'_>,
    ) -> Option<(i64, i64)> {
        self.ask(|it| it.find(Offset(offset), wanted, Depth::Near, history))
            .map(|it| (it.base.0, it.end.0))
    }

    /// Lists all, for a leader of epoch 2 whose local segments begin at 30.
    fn reconcile(&mut self, start: i64) -> Reconciliation {
        let mut from = Offset::ZERO;
        while from < END {
            from = self.ask(|it| it.known_from(from));
        }
        self.catalogue.reconcile(&LeaderView {
            start: Offset(start),
            local_start: Offset(30),
            uploaded_end: Offset::ZERO,
            history: ONE_EPOCH,
            epoch: LeaderEpoch(2),
            expired_before: None,
        })
    }

    /// The log start after retention by bytes and by ms, with local segments from 30 to 50, at the time 100.
    fn retain(
        &mut self,
        start: i64,
        [retention_bytes, retention_ms]: [i64; 2],
        lost_end: i64,
    ) -> i64 {
        let config = LogConfig { retention_ms, retention_bytes, ..LogConfig::default() };
        let found = self.reconcile(start);
        let segments = segments(&[30, 40, 50]);
        let tiers = (&found, &local(&segments, 40));
        retained_start(&config, tiers, Offset(lost_end), Timestamp(100)).0
    }

    fn expired(&mut self, start: i64) -> Vec<i64> {
        self.reconcile(start).expired.iter().map(|id| id.start.0).collect()
    }
}

/// The segments between these offsets.
fn segments(bounds: &[i64]) -> Vec<Segment> {
    let segment = |it: &[i64]| Segment {
        base: Offset(it[0]),
        bytes: (it[1] - it[0]) as u64,
        largest: Some(None),
        modified: Timestamp(it[1]),
        created: Timestamp(it[0]),
        has_aborted: false,
    };
    bounds.windows(2).map(segment).collect()
}

fn local(segments: &[Segment], decided: i64) -> LocalSegments<'_> {
    let active = segments.last().unwrap();
    LocalSegments { segments, end: active.base.plus(active.bytes as i64), decided: Offset(decided) }
}

/// KAFKA-15241.
#[test]
fn a_segment_counts_only_where_its_epochs_agree_with_the_log() {
    let mut sut = Sut::with([(0, 10)]);
    sut.put(&[(0, 10), (1, 17)], 20, &Part::ALL);
    sut.put(&[(1, 20)], 30, &Part::ALL);
    assert_eq!(
        [9, 14, 15, 25].map(|at| sut.near(at, Wanted::Records, UNCLEAN)),
        [Some((0, 10)), Some((10, 15)), None, None]
    );
    assert_eq!(sut.near(10, Wanted::Copy, UNCLEAN), None, "the new leader uploads from here");
    sut.put(&[(0, 8), (2, 15)], 28, &Part::ALL);
    sut.catalogue.outdate();
    assert_eq!([10, 25].map(|at| sut.near(at, Wanted::Copy, UNCLEAN)), [Some((8, 28)); 2]);
}

/// KAFKA-16890, KAFKA-16511.
#[test]
fn overlapping_segments_neither_lower_the_log_start_nor_leak() {
    let mut sut = Sut::with([(0, 20), (5, 12), (12, 18), (15, 35)]);
    assert_eq!([0, 6, 19, 25].map(|start| sut.retain(start, [-1, 80], 0)), [20, 20, 20, 25]);
    assert_eq!(sut.expired(20), [0, 5, 12]);
    assert_eq!(sut.retain(20, [-1, 1], 0), 30, "not into the local segments");
}

/// KAFKA-15479, KAFKA-17062.
#[test]
fn the_size_counts_each_offset_once_and_no_failed_upload() {
    let mut sut = Sut::with([(0, 10), (0, 10), (5, 20), (20, 30)]);
    sut.put(&[(0, 30)], 40, &[Part::Log, Part::Indexes]);
    let found = sut.reconcile(0);
    assert_eq!((found.bytes(), found.described.len()), (30, 3));
}

/// KAFKA-20732.
#[test]
fn retention_by_size_counts_one_tier() {
    let mut sut = Sut::with([(0, 10), (10, 20), (20, 30), (30, 40)]);
    assert_eq!([50, 41, 40, 30, 0].map(|bytes| sut.retain(0, [bytes, -1], 0)), [0, 0, 10, 20, 30]);
}

#[test]
fn a_hole_expires_with_its_manifest_or_with_the_next_segment() {
    let mut sut = Sut::with([(10, 20), (20, 30)]);
    assert_eq!([85, 80].map(|ms| sut.retain(0, [-1, ms], 10)), [0, 20]);
    assert_eq!(sut.retain(0, [30, -1], 10), 20);
    assert_eq!(sut.retain(0, [30, 80], 0), 0, "the listing may be late");
    sut.put(&[(0, 0)], 10, &[Part::Manifest]);
    sut.catalogue.outdate();
    assert_eq!([95, 85].map(|ms| sut.retain(0, [-1, ms], 0)), [0, 10]);
    assert_eq!(Sut::with([(0, 10), (30, 40)]).retain(0, [-1, 1], 30), 30, "before the local start");
}

/// KAFKA-15351, KAFKA-15352.
#[test]
fn a_new_leader_adopts_the_markers_of_its_history_and_spares_later_epochs() {
    let mut sut = Sut::with([(0, 10)]);
    let marker = |offset, epoch| StartMarker { offset: Offset(offset), epoch: LeaderEpoch(epoch) };
    for (found, start) in
        [(marker(10, 0), 10), (marker(30, 1), 15), (marker(18, 3), 15), (marker(20, 2), 20)]
    {
        sut.catalogue.marked(found);
        assert_eq!(sut.catalogue.marked_start(LeaderEpoch(2), UNCLEAN), Offset(start));
    }
    assert_eq!(sut.catalogue.take_markers_before(marker(20, 2)), [marker(10, 0)]);
    sut.put(&[(0, 10), (3, 12)], 18, &Part::ALL);
    sut.put(&[(1, 17)], 20, &[Part::Manifest]);
    assert_eq!(sut.expired(20), [0, 17]);
}

/// RP 29674.
#[test]
fn only_a_new_listing_of_all_three_objects_lets_a_local_segment_go() {
    let mut sut = Sut::default();
    let id = sut.put(&[(0, 0)], 10, &[]);
    sut.catalogue.uploaded(id, sut.store[&id].0.clone(), sut.now);
    let mut check = |parts: &'static [Part]| {
        sut.store.get_mut(&id).unwrap().1 = parts;
        sut.catalogue.outdate_near(Offset(0));
        [Wanted::SeenCopy, Wanted::Copy].map(|wanted| sut.near(0, wanted, ONE_EPOCH).is_some())
    };
    assert_eq!(check(&[]), [false, true], "a late listing causes no duplicate");
    assert_eq!(check(&Part::ALL), [true, true]);
    assert_eq!(check(&[Part::Log, Part::Manifest]), [false, false], "it is uploaded again");
    assert_eq!(check(&Part::ALL), [true, true]);
    sut.catalogue.condemn(&[id]);
    sut.catalogue.outdate();
    assert_eq!(sut.near(0, Wanted::SeenCopy, ONE_EPOCH), None);
}

#[test]
fn an_upload_that_ends_during_its_deletion_is_no_copy() {
    let mut sut = Sut::default();
    let id = sut.put(&[(0, 0)], 10, &Part::ALL);
    sut.catalogue.condemn(&[id]);
    sut.catalogue.uploaded(id, sut.store[&id].0.clone(), sut.now);
    assert_eq!([Wanted::SeenCopy, Wanted::Copy].map(|it| sut.near(0, it, ONE_EPOCH)), [None; 2]);
}

#[test]
fn an_unfinished_upload_goes_after_a_day_unless_it_may_be_the_only_copy() {
    let mut sut = Sut::with([(0, 10), (10, 15), (25, 30)]);
    let [needless, _only, finished] =
        [0, 15, 30].map(|at| sut.put(&[(0, at)], at + 10, &[Part::Log]));
    sut.reconcile(0);
    sut.store.get_mut(&finished).unwrap().1 = &Part::ALL;
    for (now, orphans) in [(ABANDONED_AFTER_MS, vec![]), (ABANDONED_AFTER_MS + 1, vec![needless])] {
        sut.now = Timestamp(now);
        sut.catalogue.outdate();
        assert_eq!(sut.reconcile(0).expired, orphans);
    }
}

#[test]
fn an_offset_among_100_000_segments_takes_a_few_calls() {
    let even: fn(i64) -> i64 = |at| at * 1000;
    let growing: fn(i64) -> i64 = |at| at + (at - 50_000).max(0) * 1_000_000;
    let shrinking: fn(i64) -> i64 = |at| at + at.min(50_000) * 1_000_000;
    // Where segments become a million times larger or smaller, the search is a bisection of 20 steps.
    for (base, calls_max) in [(even, 3), (growing, 24), (shrinking, 24)] {
        let mut sut = Sut::with((0..100_000).map(|at| (base(at), base(at + 1))));
        for at in [0, 400, 49_999, 50_000, 50_100, 77_777, 99_999] {
            sut.catalogue = Catalogue::default();
            sut.calls = 0;
            assert_eq!(
                sut.near(base(at + 1) - 1, Wanted::Records, ONE_EPOCH),
                Some((base(at), base(at + 1)))
            );
            assert!(sut.calls <= calls_max, "{} calls for segment {at}", sut.calls);
        }
        assert_eq!(sut.near(base(100_000), Wanted::Copy, ONE_EPOCH), None);
        assert!(sut.calls <= 2 * calls_max, "{} calls for the end", sut.calls);
    }
}

#[test]
fn a_large_segment_is_found_behind_many_small_ones() {
    let mut sut = Sut::with((0..2000).map(|at| (at, at + 1)).chain([(700, 3000)]));
    assert_eq!(sut.segment(Offset(2500)).unwrap().base, Offset(700));
}

#[test]
fn the_cache_file_saves_calls_for_reads_but_proves_no_copy() {
    let mut sut = Sut::with((0..20).map(|at| (at * 10, at * 10 + 10)));
    let found = sut.reconcile(0);
    let segment = sut.segment(Offset(55));
    let mut file = sut.catalogue.take_cache().unwrap();
    assert!(sut.catalogue.take_cache().is_none() && found.counted.len() == 20);
    let mut next = Sut { catalogue: Catalogue::from_cache(&file).unwrap(), ..Sut::default() };
    assert_eq!((next.segment(Offset(55)), next.calls), (segment, 0));
    assert_eq!(next.near(55, Wanted::Copy, ONE_EPOCH), None);
    file[20] ^= 1;
    assert!(
        [&file[..], &file[..8], &[]].iter().all(|bytes| Catalogue::from_cache(bytes).is_none())
    );
}

/// A follower asks for all segments at each retention check, as long as a hole hides the largest timestamp.
#[test]
fn a_lost_manifest_at_the_log_start_does_not_keep_a_follower_listing() {
    let mut sut = Sut::with([(10, 20), (20, 30)]);
    sut.put(&[(0, 0)], 10, &[Part::Log, Part::Indexes]);
    sut.reconcile(5);
    let calls = [5, 5, 5, 20, 20].map(|start| {
        sut.calls = 0;
        sut.catalogue.forget_below(Offset(start));
        sut.reconcile(start);
        sut.calls
    });
    assert_eq!(calls, [1, 0, 0, 2, 0]);
}

#[test]
fn the_memory_follows_the_segments_and_their_epochs() {
    let mut sut = Sut::with((0..100).map(|at| (at, at + 1)));
    sut.reconcile(0);
    let before = sut.catalogue.memory();
    assert!((100 * 200..100 * 400).contains(&before), "{before}");
    let cached = Catalogue::from_cache(&sut.catalogue.take_cache().unwrap()).unwrap();
    assert_eq!(cached.memory(), before);
    let epochs: Vec<_> = (0..1_000).map(|at| (at, 100 + i64::from(at))).collect();
    let id = sut.put(&epochs, 1_100, &Part::ALL);
    for _ in 0..2 {
        sut.catalogue.uploaded(id, sut.store[&id].0.clone(), sut.now);
        assert_eq!((sut.catalogue.memory() - before) / 1_000, 16);
    }
    sut.catalogue.forget_below(END);
    assert_eq!(sut.catalogue.memory(), 0);
}

/// KIP-405, and the lags of KIP-1241.
#[test]
fn a_segment_is_uploaded_once_it_is_decided_and_either_lag_is_reached() {
    let mut segments = segments(&[0, 10, 20, 25]);
    let next = |decided, tiered_end, copy_lag_ms, copy_lag_bytes| {
        let config = TopicTiering { copy_lag_ms, copy_lag_bytes, ..KEEP };
        local(&segments, decided)
            .to_upload(Offset(tiered_end), &config, Timestamp(30))
            .unwrap()
            .map(|it| it.0)
    };
    assert_eq!(
        [(9, 0), (10, 9), (19, 10), (20, 10), (25, 20)].map(|it| next(it.0, it.1, 0, -1)),
        [None, Some(0), None, Some(10), None]
    );
    let lags = [(21, 16), (21, -1), (-1, 16), (20, 16), (21, 15), (21, 0), (-1, -1)];
    assert_eq!(
        lags.map(|it| next(20, 0, it.0, it.1).is_some()),
        [false, false, false, true, true, true, true]
    );
    segments[0].largest = None;
    let config = TopicTiering { copy_lag_ms: 1, ..KEEP };
    assert_eq!(
        local(&segments, 20).to_upload(Offset(0), &config, Timestamp(30)),
        Err(Undated(Offset(0)))
    );
}

/// KAFKA-15047, KAFKA-15272.
#[test]
fn local_retention_reaches_the_active_segment_of_a_quiet_partition() {
    let end = |bounds: &[i64], local_retention_ms, local_retention_bytes| {
        let config = TopicTiering { local_retention_ms, local_retention_bytes, ..KEEP };
        local(&segments(bounds), 20).expired_end(&config, Timestamp(30)).unwrap().map(|it| it.0)
    };
    let limits = [(-1, -1), (20, 16), (19, -1), (-1, 5), (4, -1), (-1, 0)];
    assert_eq!(
        limits.map(|it| end(&[0, 10, 20, 25], it.0, it.1)),
        [None, None, Some(10), Some(20), Some(25), Some(25)]
    );
    assert_eq!(end(&[25, 25], 0, 0), None, "an empty segment is not rolled");
}
