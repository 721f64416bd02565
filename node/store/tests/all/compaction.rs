//! Compaction on a simulated disk: crashes at every step, and races with all that changes a log.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use bytes::Bytes;
use flowstone_batch::{
    BatchBuilder, ControlType, EndTxnMarker, Limits, Rules, batches, check, records,
};
use flowstone_log::names;
use flowstone_runtime::local::oneshot;
use flowstone_runtime::sim::{DiskOperation, Image, Moment, Rng, World};
use flowstone_runtime::{deadline, fs, now, sleep, spawn, wall_clock};
use flowstone_store::{
    Cleaner, CleanerSettings, Compaction, Log, LogConfig, LogDir, LogState, ReadError, Store,
    StoreConfig,
};
use flowstone_types::{Instant, LeaderEpoch, Offset, ProducerId, Timestamp, Uuid};

const DATA: &str = "/data";
const KEYS: i64 = 7;
const RETENTION_MS: i64 = 60_000;
/// Lets a pass over a few segments take seconds.
const SLOW: f64 = 8_192.0;

fn config(segment_bytes: u32) -> LogConfig {
    let compaction = Compaction {
        delete_retention_ms: RETENTION_MS,
        min_dirty_ratio: 0.0,
        ..Compaction::default()
    };
    let compaction = Some(compaction);
    LogConfig {
        segment_bytes,
        index_interval_bytes: 256,
        delete: false,
        compaction,
        ..LogConfig::default()
    }
}

/// What the one record at an offset is. Every ten offsets, a transaction of one record ends.
enum Entry {
    Value,
    Tombstone,
    Aborted,
    Marker,
}

fn entry(offset: i64) -> Entry {
    match offset % 10 {
        3 => Entry::Tombstone,
        5 => Entry::Aborted,
        6 => Entry::Marker,
        _ => Entry::Value,
    }
}

fn batch_at(offset: i64) -> Bytes {
    let batch = BatchBuilder::new(Offset(offset)).leader_epoch(LeaderEpoch(0));
    let in_transaction =
        |sequence| batch.clone().producer(ProducerId(1), 0, sequence).transactional();
    let mut batch = match entry(offset) {
        Entry::Value | Entry::Tombstone => batch.clone(),
        Entry::Aborted => in_transaction(offset as i32 / 10),
        Entry::Marker => in_transaction(-1),
    };
    let (key, value) = ([(offset % KEYS) as u8], [offset as u8; 100]);
    match entry(offset) {
        Entry::Value | Entry::Aborted => batch.push(wall_clock(), Some(&key), Some(&value), &[]),
        Entry::Tombstone => batch.push(wall_clock(), Some(&key), None, &[]),
        Entry::Marker => {
            let marker = EndTxnMarker { coordinator_epoch: 0 }.value();
            batch.push_control(wall_clock(), ControlType::Abort, &marker);
        }
    }
    batch.build()
}

/// The offsets of the last values of all keys, among these records.
fn live_values(offsets: impl IntoIterator<Item = i64>) -> Vec<i64> {
    let mut table = BTreeMap::new();
    for offset in offsets {
        match entry(offset) {
            Entry::Value => table.insert(offset % KEYS, offset),
            Entry::Tombstone => table.remove(&(offset % KEYS)),
            Entry::Aborted | Entry::Marker => None,
        };
    }
    table.into_values().collect()
}

/// The offsets that a `read_committed` consumer gets.
async fn consume(log: &Log) -> Result<Vec<i64>, ReadError> {
    let mut found = Vec::new();
    let mut next = log.log_start();
    let end = log.first_undecided().unwrap_or(log.log_end()).min(log.log_end());
    while next < end {
        let out = log.read(next, end, 500, true).await?;
        assert!(out.bytes > 0, "a batch follows {next}");
        let aborted = log.aborted(next..out.next).await?;
        next = out.next;
        let bytes = out.joined();
        for (at, header, whole) in batches(&bytes).map(Result::unwrap) {
            let offset = header.base_offset;
            let is_aborted = aborted.iter().any(|it| (it.first..it.last).contains(&offset));
            if header.attributes.is_control() || is_aborted {
                continue;
            }
            for record in records(&bytes.slice(at..at + whole.len()), &Limits::default()).unwrap() {
                let record = record.unwrap();
                assert!(!matches!(entry(offset.0), Entry::Aborted), "{offset} was aborted");
                assert_eq!(record.key.unwrap()[..], [(offset.0 % KEYS) as u8]);
                assert!(record.value.is_none_or(|value| value[..] == [offset.0 as u8; 100]));
                found.push(offset.0);
            }
        }
    }
    Ok(found)
}

/// Returns how many records a consumer gets.
async fn assert_whole(log: &Log) -> usize {
    let found = consume(log).await.unwrap();
    let end = log.first_undecided().unwrap_or(log.log_end());
    assert_eq!(live_values(found.clone()), live_values(log.log_start().0..end.0));
    found.len()
}

#[derive(Clone)]
struct Node {
    dir: LogDir,
    store: Store,
    cleaner: Cleaner,
    log: Log,
    ear: Rc<Ear>,
}

impl Node {
    async fn start(config: LogConfig) -> Self {
        Self::start_in(Path::new(DATA), config).await
    }

    async fn start_in(path: &Path, config: LogConfig) -> Self {
        let cleaner = Cleaner::default();
        cleaner.set_metadata_as_of(Instant::NEVER);
        let (dir, store) = store_with(path, |config| {
            config.journal_bytes = 2 << 20;
            config.cleaner = cleaner.clone();
        })
        .await;
        Self::with(dir, store, cleaner, 0, config).await
    }

    async fn with(
        dir: LogDir,
        store: Store,
        cleaner: Cleaner,
        index: i32,
        config: LogConfig,
    ) -> Self {
        let (log, ear) = open_at(&store, "topic", index, config).await;
        log.set_fully_replicated(true);
        log.set_high_watermark(log.log_end());
        Self { dir, store, cleaner, log, ear }
    }

    /// Appends one batch after the other, so that they go through the journal.
    async fn fill(&self, end: i64) {
        for offset in self.log.log_end().0..end {
            self.log.append_as_follower(batch_at(offset), LeaderEpoch(0), wall_clock()).unwrap();
            self.ear.until_durable(offset + 1).await;
            self.log.set_high_watermark(Offset(offset + 1));
        }
    }

    /// The same, and waits until the sealed segments are stored.
    async fn fill_and_rest(&self, end: i64) {
        self.fill(end).await;
        sleep(Duration::from_secs(1)).await;
    }

    /// Appends and commits one record.
    async fn put(&self, key: u64, value: Option<&[u8]>, time: Timestamp) {
        let mut batch = BatchBuilder::new(Offset(0));
        batch.push(time, Some(&key.to_be_bytes()), value, &[]);
        let end = append(&self.log, checked(batch.build())).last_offset.plus(1);
        self.ear.until_durable(end.0).await;
        self.log.set_high_watermark(end);
    }

    async fn keys(&self) -> Vec<u64> {
        numbers(&read_all(&self.log, 1 << 20).await)
    }

    async fn clean(&self, retentions_later: i64) {
        self.store.clean(Timestamp(wall_clock().0 + retentions_later * RETENTION_MS)).await;
    }

    /// Begins the passes that are due. The future resolves at their end.
    fn begin_clean(&self, retentions_later: i64) -> impl Future<Output = ()> + use<> {
        let node = self.clone();
        let (done, ended) = oneshot();
        spawn(async move {
            node.clean(retentions_later).await;
            let _ = done.send(());
        });
        async move { ended.await.unwrap() }
    }

    fn limit(&self, bytes_per_second: f64) {
        self.cleaner.reconfigure(CleanerSettings { bytes_per_second, ..self.cleaner.settings() });
    }

    async fn stop(self) {
        self.store.shutdown().await.unwrap();
        self.dir.close(-1).await.unwrap();
    }

    async fn assert_no_unfinished_files(&self) {
        for file in fs::read_dir(&self.log.path()).await.unwrap() {
            let is_unfinished =
                [names::SWAP, names::CLEANED].iter().any(|it| file.name.ends_with(it));
            assert!(!is_unfinished, "{}", file.name);
        }
    }
}

/// Starts on a disk, and checks that the log has all records below `promised`. Returns the moments of the recovery.
fn judge(image: &Image, promised: i64) -> Vec<Moment> {
    let world = World::new(1);
    let machine = world.machine("node");
    world.insert_disk(machine, image);
    world.record(machine);
    live_on(&world, machine, move || async move {
        let node = Node::start(config(2_000)).await;
        assert!(node.log.log_end().0 >= promised);
        assert_eq!(node.log.log_start(), Offset::ZERO);
        assert_whole(&node.log).await;
        node.assert_no_unfinished_files().await;
    });
    world.recorded(machine)
}

#[test]
fn a_crash_at_any_step_of_a_swap_loses_nothing() {
    let moments = {
        let world = World::new(3);
        let control = world.control();
        let machine = world.machine("node");
        live_on(&world, machine, move || {
            let control = control.clone();
            async move {
                let node = Node::start(config(2_000)).await;
                node.fill_and_rest(10).await; // The journal is made meanwhile.
                node.fill_and_rest(30).await;
                assert!(
                    node.store.usage().commits.journaled >= 15,
                    "the journal has the old segments"
                );
                control.mark(machine, 30);
                control.record(machine);
                node.clean(0).await;
                assert_eq!(node.log.segment_count(), 3);
                // The second pass merges the cleaned segments and removes tombstones, while appends go on.
                node.log.reconfigure(config_with(2_000, |it| it.min_dirty_ratio = -1.0).into());
                let cleaned = node.begin_clean(2);
                node.fill(34).await;
                control.mark(machine, 34);
                cleaned.await;
                assert_eq!((node.log.segment_count(), node.cleaner.stats().passes), (2, 2));
                assert!(assert_whole(&node.log).await < 16);
            }
        });
        world.recorded(machine)
    };
    let mut rng = Rng::new(3);
    let mut interrupted = 0;
    for moment in &moments {
        let promised = moment.mark as i64;
        for image in endings(moment, &mut rng).iter().step_by(3) {
            judge(image, promised);
        }
        // A kill, and then a power cut during the recovery.
        let image = moment.image();
        let recovery = judge(&image, promised);
        if image.paths().iter().any(|path| path.to_string_lossy().ends_with(names::SWAP)) {
            interrupted += 1;
            let is_swapping = |it: &&Moment| {
                it.image().paths().iter().any(|path| path.to_string_lossy().ends_with(names::SWAP))
            };
            for again in recovery.iter().filter(is_swapping) {
                if rng.chance(0.2) {
                    judge(&endings(again, &mut rng)[2], promised);
                }
            }
        }
    }
    assert!(interrupted >= 20, "{interrupted} of {}", moments.len());
}

/// KAFKA-20036. Delete horizons make the tombstones larger. The same limit keeps a cleaned segment below 2 GiB.
#[test]
fn a_crash_leaves_a_segment_that_grows_whole_or_split() {
    const RECORDS: u64 = 4 * 40;
    async fn segments_of_whole(log: &Log) -> usize {
        let bytes = read_all(log, 1 << 20).await;
        let counts = batches(&bytes).map(|found| found.unwrap().1.count as u64);
        assert_eq!((counts.sum::<u64>(), log.log_end().0 as u64), (RECORDS, RECORDS));
        log.segment_count()
    }
    let world = World::new(3);
    let control = world.control();
    let machine = world.machine("node");
    live_on(&world, machine, move || {
        let control = control.clone();
        async move {
            let node = Node::start(config(2_200)).await;
            for first in (0..RECORDS).step_by(40) {
                let mut batch = BatchBuilder::new(Offset(0));
                for key in first..first + 40 {
                    batch.push(wall_clock(), Some(&key.to_be_bytes()), None, &[]);
                }
                append(&node.log, checked(batch.build()));
            }
            node.ear.until_durable(RECORDS as i64).await;
            node.log.set_high_watermark(node.log.log_end());
            sleep(Duration::from_secs(1)).await;
            assert_eq!(segments_of_whole(&node.log).await, 2);
            control.record(machine);
            node.clean(0).await;
            assert_eq!(segments_of_whole(&node.log).await, 3);
        }
    });
    let moments = world.recorded(machine);
    drop(world); // Another one begins.
    let mut rng = Rng::new(3);
    let mut seen = BTreeSet::new();
    for moment in &moments {
        let endings = endings(moment, &mut rng);
        for image in endings.iter().step_by(3).chain([&moment.image()]) {
            let world = World::new(1);
            let machine = world.machine("node");
            world.insert_disk(machine, image);
            live_on(&world, machine, || async {
                let node = Node::start(config(2_200)).await;
                segments_of_whole(&node.log).await;
                node.assert_no_unfinished_files().await;
            });
            let files = world.files(machine);
            seen.insert(
                files.keys().filter(|it| it.extension().is_some_and(|it| it == "log")).count(),
            );
        }
    }
    assert_eq!(seen, BTreeSet::from([2, 3]));
}

/// KAFKA-7322.
#[test]
fn a_change_of_the_policy_or_retention_during_a_pass_loses_nothing() {
    for is_compacted in [false, true] {
        live_in(1, move |_, _| async move {
            let node = Node::start(config(2_000)).await;
            node.fill_and_rest(60).await;
            node.limit(SLOW);
            let cleaned = node.begin_clean(0);
            while node.cleaner.stats().written_bytes == 0 {
                sleep(Duration::from_micros(10)).await;
            }
            let mut changed = LogConfig { delete: true, retention_bytes: 4_000, ..config(2_000) };
            changed.compaction = changed.compaction.filter(|_| is_compacted);
            node.log.reconfigure(changed.into());
            node.store.retain(wall_clock()).await;
            assert!(node.log.log_start() > Offset::ZERO);
            cleaned.await;
            assert_eq!(node.cleaner.stats().passes, u64::from(is_compacted));
            assert_whole(&node.log).await;
            assert_eq!(node.store.cleaning(wall_clock()).uncleanable, []);
            node.assert_no_unfinished_files().await;
        });
    }
}

#[test]
fn readers_see_whole_logs_while_passes_appends_and_truncations_go_on() {
    for seed in 0..6 {
        live_in(seed, |control, _| async move {
            let node = Node::start(config(1_000 << (control.random() % 3))).await;
            let map_bytes = [64, 1 << 20][control.random() as usize % 2];
            node.cleaner.reconfigure(CleanerSettings { map_bytes, ..CleanerSettings::default() });
            let is_over = Rc::new(Cell::new(false));
            let other = node.clone();
            let has_ended = is_over.clone();
            spawn(async move {
                while !has_ended.get() {
                    other.clean(0).await;
                    other.store.retain(wall_clock()).await;
                    sleep(Duration::from_millis(5)).await;
                }
            });
            for _ in 0..25 {
                let end = node.log.log_end().0 + 10;
                node.fill(end).await;
                if control.random() % 3 == 0 {
                    // A record that is not committed must not replace one that is.
                    for offset in end..end + 13 {
                        let batch = batch_at(offset);
                        node.log.append_as_follower(batch, LeaderEpoch(0), wall_clock()).unwrap();
                    }
                    sleep(Duration::from_millis(control.random() % 100)).await;
                    node.log.truncate(Offset(end)).await.unwrap();
                    node.ear.durable.set(node.ear.durable.get().min(end));
                }
                if control.random() % 8 == 0 {
                    node.log.advance_log_start(Offset(end / 3)).await.unwrap();
                }
                assert_whole(&node.log).await;
            }
            is_over.set(true);
            node.fill_and_rest(node.log.log_end().0 + 40).await;
            node.clean(0).await;
            assert!(assert_whole(&node.log).await < 40);
            assert_eq!(node.store.cleaning(wall_clock()).uncleanable, []);
            assert!(node.cleaner.stats().passes > 3);
            node.assert_no_unfinished_files().await;
        });
    }
}

#[test]
fn a_truncation_into_its_records_ends_a_pass() {
    live_in(1, |_, _| async {
        let node = Node::start(config(2_000)).await;
        node.fill_and_rest(60).await;
        node.limit(SLOW);
        let cleaned = node.begin_clean(0);
        while node.cleaner.stats().written_bytes == 0 {
            sleep(Duration::from_micros(10)).await;
        }
        node.log.truncate(Offset(10)).await.unwrap();
        cleaned.await;
        assert_eq!(node.cleaner.stats().abandoned, 1);
        assert_eq!(assert_whole(&node.log).await, 8, "the newer records replaced nothing");
        assert_eq!(node.store.cleaning(wall_clock()).uncleanable, []);
        node.assert_no_unfinished_files().await;
    });
}

/// A leader with a lower high watermark would let a replica continue that has missed tombstones.
#[test]
fn compacted_records_count_as_committed_without_the_checkpoint_of_high_watermarks() {
    live_in(1, |_, _| async {
        let node = Node::start(config(2_000)).await;
        node.fill_and_rest(40).await;
        node.clean(0).await;
        let first_dirty = node.log.first_dirty();
        assert!(first_dirty > Offset(30));
        node.stop().await;
        fs::remove_file(&Path::new(DATA).join(names::HIGH_WATERMARKS)).await.unwrap();
        assert_eq!(Node::start(config(2_000)).await.log.stored_high_watermark(), first_dirty);
    });
}

#[test]
fn the_checkpoint_outlasts_a_restart_but_not_a_truncation() {
    live_in(1, |_, _| async {
        let node = Node::start(config(2_000)).await;
        node.fill_and_rest(40).await;
        node.clean(0).await;
        let first_dirty = node.log.first_dirty();
        let records = assert_whole(&node.log).await;
        assert!(first_dirty > Offset(30));
        node.stop().await;

        let node = Node::start(config(2_000)).await;
        node.clean(0).await;
        assert_eq!((node.log.first_dirty(), node.cleaner.stats().read_bytes), (first_dirty, 0));
        node.log.set_fully_replicated(false);
        node.clean(2).await;
        assert_eq!(assert_whole(&node.log).await, records);
        let later = Timestamp(wall_clock().0 + 2 * RETENTION_MS);
        assert_eq!(node.store.cleaning(later).held_back, 1);
        node.log.set_fully_replicated(true);
        node.cleaner.set_metadata_as_of(Instant(0));
        node.clean(2).await;
        assert_eq!(assert_whole(&node.log).await, records, "the ISR may have shrunk since");
        assert_eq!(node.store.cleaning(later).held_back, 1);
        node.cleaner.set_metadata_as_of(Instant::NEVER);
        node.clean(2).await;
        assert!(assert_whole(&node.log).await < records, "the delete horizon was remembered");
        node.log.truncate(Offset(20)).await.unwrap();
        assert_eq!((node.log.first_dirty(), node.log.compacted_below()), (Offset(20), Offset(20)));
        node.ear.durable.set(20);
        node.fill_and_rest(60).await;
        node.stop().await;

        assert_eq!(Node::start(config(2_000)).await.log.first_dirty(), Offset::ZERO);
    });
}

#[test]
fn a_bad_batch_stops_the_compaction_of_its_log_only() {
    live_in(1, |control, machine| async move {
        let bad = Node::start(config(2_000)).await;
        let good =
            Node::with(bad.dir.clone(), bad.store.clone(), bad.cleaner.clone(), 1, config(2_000))
                .await;
        bad.fill_and_rest(40).await;
        good.fill_and_rest(40).await;
        let file = bad.log.path().join("00000000000000000000.log");
        let bytes = bad.log.size();
        control.corrupt(machine, &file, 100, &[0xff]);
        bad.clean(0).await;
        assert_eq!((bad.log.size(), bad.log.first_dirty()), (bytes, Offset::ZERO));
        assert!(matches!(bad.log.state(), LogState::Online));
        assert!(assert_whole(&good.log).await < 12);
        let usage = bad.store.cleaning(wall_clock());
        assert!(matches!(usage.uncleanable[..], [(_, dirty)] if dirty > bytes / 2), "{usage:?}");

        control.corrupt(machine, &file, 100, &[0]);
        sleep(Duration::from_mins(10)).await;
        bad.clean(0).await;
        assert!(assert_whole(&bad.log).await < 12);
        assert_eq!(bad.store.cleaning(wall_clock()).uncleanable, []);
    });
}

#[test]
fn a_full_disk_ends_the_pass_and_not_the_log() {
    live_in(1, |control, machine| async move {
        let node = Node::start(config(2_000)).await;
        node.fill_and_rest(40).await;
        for file in [".log.cleaned", ".timeindex.cleaned"] {
            control.fail_next(machine, DiskOperation::Space, file, 1);
            node.clean(0).await;
            assert_eq!((assert_whole(&node.log).await, node.cleaner.stats().passes), (32, 0));
            node.assert_no_unfinished_files().await;
            sleep(Duration::from_mins(1)).await;
        }
        node.clean(0).await;
        assert!(assert_whole(&node.log).await < 12);
    });
}

#[test]
fn a_swap_that_waits_does_not_stop_retention() {
    live_in(1, |control, machine| async move {
        let node = Node::start(config(2_000)).await;
        node.fill_and_rest(40).await;
        node.stop().await;
        let node = Node::start(config(2_000)).await;
        // The swap waits for a reader of the active segment, whose file does not answer.
        let files = fs::read_dir(&node.log.path()).await.unwrap();
        let logs = files.iter().map(|file| &file.name).filter(|name| name.contains(".log"));
        control.hang(machine, logs.max().unwrap());
        let log = node.log.clone();
        spawn(async move { drop(log.read(Offset(39), Offset(40), 500, true).await) });
        let minute = || now().after(Duration::from_mins(1));
        assert!(deadline(minute(), node.begin_clean(0)).await.is_none());
        assert!(node.cleaner.stats().written_bytes > 0);
        assert!(deadline(minute(), node.store.retain(wall_clock())).await.is_some());
    });
}

/// Offset 15 has the key of offset 8. Its transaction is aborted at offset 16.
#[test]
fn a_record_of_an_open_transaction_replaces_no_other() {
    live_in(1, |_, _| async {
        let mut config = config(1 << 20);
        config.compaction = config.compaction.map(|it| Compaction { max_lag_ms: 1, ..it });
        let node = Node::start(config).await;
        for (end, first_dirty) in [(16, 0), (17, 17)] {
            node.fill_and_rest(end).await;
            node.clean(1).await; // It rolls the active segment.
            sleep(Duration::from_secs(1)).await;
            node.clean(1).await;
            assert_whole(&node.log).await;
            assert_eq!(node.log.first_dirty(), Offset(first_dirty));
        }
    });
}

fn config_with(segment_bytes: u32, change: impl Fn(&mut Compaction)) -> LogConfig {
    let mut config = config(segment_bytes);
    change(config.compaction.as_mut().unwrap());
    config
}

/// The marker at offset 16 has reached only this replica. The next leader has it truncated, and aborts the transaction.
#[test]
fn a_marker_above_the_high_watermark_decides_nothing_after_a_restart() {
    for kind in [ControlType::Abort, ControlType::Commit] {
        live_in(1, move |_, _| async move {
            let config = || LogConfig { segment_ms: RETENTION_MS, ..config(1 << 20) };
            let node = Node::start(config()).await;
            node.fill_and_rest(16).await;
            node.clean(1).await; // It rolls the active segment.
            let marker = BatchBuilder::new(Offset(16)).leader_epoch(LeaderEpoch(0));
            let mut marker = marker.producer(ProducerId(1), 0, -1).transactional();
            marker.push_control(wall_clock(), kind, &EndTxnMarker { coordinator_epoch: 0 }.value());
            node.log.append_as_follower(marker.build(), LeaderEpoch(0), wall_clock()).unwrap();
            node.stop().await;

            let (dir, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open(&store, config()).await;
            log.set_high_watermark(log.stored_high_watermark());
            let undecided = log.first_undecided();
            let node = Node { dir, store, cleaner: Cleaner::default(), log, ear };
            let cleaned = node.begin_clean(0);
            sleep(Duration::from_micros(20)).await;
            node.log.truncate(Offset(16)).await.unwrap();
            cleaned.await;
            node.ear.durable.set(16);
            node.fill_and_rest(17).await;
            assert_whole(&node.log).await;
            assert!(kind == ControlType::Commit || undecided == Some(Offset(15)));
            node.clean(0).await;
            assert_eq!(node.log.first_dirty(), Offset(16));
            assert_whole(&node.log).await;
        });
    }
}

/// Applications restore a table until they have seen the record before the high watermark.
#[test]
fn a_quiet_log_keeps_its_last_record_unless_it_has_a_deadline() {
    for (max_lag_ms, keys, latest) in [(i64::MAX, &[1, 3, 2][..], 4), (1, &[1, 3], 2)] {
        live_in(1, move |_, _| async move {
            let config = config_with(1 << 20, |it| it.max_lag_ms = max_lag_ms);
            let node = Node::start(LogConfig { segment_ms: RETENTION_MS, ..config }).await;
            let value = Some(&[7; 300][..]);
            for (key, value) in [(1, value), (2, value), (3, value), (4, None), (2, None)] {
                node.put(key, value, wall_clock()).await;
                sleep(Duration::from_secs(1)).await;
            }
            for later in [2, 4, 6, 8] {
                node.clean(later).await;
            }
            assert_eq!((&node.keys().await[..], node.cleaner.stats().passes), (keys, 2));
            let found = node.log.offset_of_max_timestamp(node.log.log_end()).await.unwrap();
            assert_eq!(found.map(|it| it.0), Some(Offset(latest)));
            assert_eq!(node.store.cleaning(Timestamp(i64::MAX)).held_back, 0);
            node.put(5, value, wall_clock()).await;
            node.clean(10).await;
            assert_eq!(node.keys().await, [1, 3, 5]);
        });
    }
}

#[test]
fn expired_tombstones_cost_only_their_own_segments() {
    live_in(1, |_, _| async {
        let config = || config_with(2_000, |it| it.min_dirty_ratio = 0.5);
        let node = Node::start(config()).await;
        let value = Some(&[7; 500][..]);
        for key in 0..90 {
            node.put(key, value.filter(|_| key != 50), wall_clock()).await;
        }
        sleep(Duration::from_secs(1)).await;
        node.clean(0).await;
        node.stop().await;
        let node = Node::start(config()).await;
        for day in 1..5 {
            for key in [0, 20, 40, 60] {
                node.put(key + day, value.filter(|_| key > 0), wall_clock()).await;
            }
            sleep(Duration::from_secs(1)).await;
            node.clean(2 * day as i64).await;
        }
        assert!(!node.keys().await.contains(&50));
        let stats = node.cleaner.stats();
        assert_eq!((stats.passes, stats.written_bytes), (1, 4_096));
        assert!(stats.read_bytes <= 4_000, "{stats:?}");
    });
}

/// With the larger `segment.bytes`, all segments are in one group.
#[test]
fn a_pass_ends_although_the_log_start_offset_keeps_rising() {
    for (segment_bytes, step) in [(2_000, 13), (1 << 20, 13), (2_000, 3)] {
        live_in(1, move |_, _| async move {
            let node = Node::start(config(2_000)).await;
            node.fill_and_rest(200).await;
            node.log.reconfigure(config(segment_bytes).into());
            node.limit(2.0 * SLOW);
            let mut cleaned = std::pin::pin!(node.begin_clean(0));
            while deadline(now().after(Duration::from_secs(1)), cleaned.as_mut()).await.is_none() {
                node.log.advance_log_start(node.log.log_start().plus(step)).await.unwrap();
                node.store.retain(wall_clock()).await;
            }
            assert_eq!(node.cleaner.stats().passes, 1);
            assert!((1..150).contains(&node.log.log_start().0));
            assert!(assert_whole(&node.log).await < 20);
            node.assert_no_unfinished_files().await;
        });
    }
}

#[test]
fn a_log_with_a_deadline_does_not_wait_for_all_other_passes() {
    live_in(1, |_, _| async {
        let urgent = Node::start(config_with(2_000, |it| it.max_lag_ms = 5_000)).await;
        for index in 1..4 {
            let Node { dir, store, cleaner, .. } = urgent.clone();
            Node::with(dir, store, cleaner, index, config(2_000)).await.fill_and_rest(20).await;
        }
        urgent.fill(3).await;
        urgent.limit(100.0);
        drop(urgent.begin_clean(0));
        sleep(Duration::from_secs(1)).await;
        while urgent.cleaner.stats().passes < 2 {
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(urgent.log.first_dirty(), Offset(3));
    });
}

#[test]
fn a_timestamp_in_the_future_does_not_delay_the_deadline() {
    for min_lag_ms in [0, 1_000] {
        live_in(1, move |_, _| async move {
            let config = config_with(1 << 20, |it| {
                it.min_lag_ms = min_lag_ms;
                it.max_lag_ms = 10_000;
                it.min_dirty_ratio = 1.0;
            });
            let node = Node::start(config).await;
            node.put(1, Some(b"value"), Timestamp(wall_clock().0 + 1_800_000)).await;
            node.put(2, Some(b"value"), wall_clock()).await;
            node.put(2, None, wall_clock()).await;
            for _ in 0..13 {
                sleep(Duration::from_secs(1)).await;
                node.clean(0).await;
            }
            assert_eq!(node.keys().await, [1, 2]);
        });
    }
}

#[test]
fn a_deleted_key_leaves_every_file_of_a_quiet_node() {
    const SECRET: &[u8] = b"the key of a customer";
    live_in(1, |control, machine| async move {
        let mut config = config(1 << 20);
        config.compaction = config.compaction.map(|it| Compaction { max_lag_ms: 60_000, ..it });
        let node = Node::start(config).await;
        node.fill_and_rest(20).await;
        for (key, value) in [(SECRET, Some(SECRET)), (SECRET, None), (&b"last"[..], Some(&b""[..]))]
        {
            let mut batch = BatchBuilder::new(Offset(0));
            batch.push(wall_clock(), Some(key), value, &[]);
            let end = append(&node.log, checked(batch.build())).last_offset.plus(1);
            node.ear.until_durable(end.0).await;
            node.log.set_high_watermark(end);
        }
        let holders = || -> BTreeSet<_> {
            let has_it = |bytes: &[u8]| {
                bytes[..bytes.len().min(200_000)].windows(SECRET.len()).any(|it| it == SECRET)
            };
            let files = control.image(machine).files();
            files.into_iter().filter(|(_, bytes)| has_it(bytes)).map(|(path, _)| path).collect()
        };
        assert!(holders().iter().any(|path| path.to_string_lossy().contains(names::JOURNAL)));
        for _ in 0..10 * 60 {
            node.store.tick(wall_clock()).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(holders(), BTreeSet::new());
        assert_eq!(node.log.first_dirty(), node.log.log_end());
        assert_eq!(node.cleaner.stats().passes, 2, "for the values, and for the tombstones");
    });
}

#[test]
fn passes_keep_to_the_bandwidth_limit_and_wait_for_a_pause() {
    live_in(1, |_, _| async {
        let node = Node::start(config(2_000)).await;
        node.fill_and_rest(100).await;
        node.limit(SLOW);
        let pause = node.log.pause_compaction();
        let cleaned = node.begin_clean(0);
        sleep(Duration::from_mins(1)).await;
        assert_eq!(assert_whole(&node.log).await, 80);
        let before = node.cleaner.stats();
        let began = now();
        drop(pause);
        cleaned.await;
        let after = node.cleaner.stats();
        let bytes =
            after.read_bytes + after.written_bytes - before.read_bytes - before.written_bytes;
        let allowed = now().since(began).as_secs_f64() * SLOW + 4_096.0; // The last write is not waited for.
        assert!(bytes > 20_000 && bytes as f64 <= allowed, "{bytes} {allowed}");
        assert!(assert_whole(&node.log).await < 20);
    });
}

#[test]
fn a_log_that_moves_or_is_deleted_during_a_pass_stays_whole() {
    for seed in 0..12 {
        live_in(seed, move |control, _| async move {
            let mut dirs = Vec::new();
            for (path, id) in [("/one", Uuid(1)), ("/two", Uuid(2))] {
                dirs.push(LogDir::open(path, id).await.unwrap());
            }
            let config_of_store =
                StoreConfig { journal_bytes: 0, ..StoreConfig::new(dirs.clone()) };
            let cleaner = config_of_store.cleaner.clone();
            let store = Store::new(config_of_store);
            let node = Node::with(dirs[0].clone(), store, cleaner, 0, config(2_000)).await;
            node.fill_and_rest(60).await;
            let cleaned = node.begin_clean(0);
            while node.cleaner.stats().written_bytes == 0 {
                sleep(Duration::from_micros(10)).await;
            }
            sleep(Duration::from_micros(control.random() % 20_000)).await;
            if seed % 3 == 0 {
                node.store.delete(node.log.clone()).await.unwrap();
                let Node { dir, store, cleaner, .. } = node;
                let next = Node::with(dir, store, cleaner, 0, config(2_000)).await;
                next.fill(10).await;
                cleaned.await;
                assert_eq!(assert_whole(&next.log).await, 8);
                return next.assert_no_unfinished_files().await;
            }
            node.log.move_to(Uuid(2)).await.unwrap();
            while node.log.directory_id() != Uuid(2) {
                sleep(Duration::from_millis(10)).await;
            }
            cleaned.await;
            assert_whole(&node.log).await;
            sleep(Duration::from_secs(1)).await;
            node.clean(0).await;
            assert!(assert_whole(&node.log).await < 20);
            assert!(dirs.iter().all(|dir| dir.failure().is_none()));
            node.assert_no_unfinished_files().await;
        });
    }
}

#[test]
fn a_read_in_a_gap_at_the_end_of_the_log_reaches_the_end() {
    live_in(1, |_, _| async {
        let node = Node::start(config(2_000)).await;
        node.fill(3).await;
        node.log.append_as_follower(batch_at(20), LeaderEpoch(0), wall_clock()).unwrap();
        node.log.truncate(Offset(10)).await.unwrap();
        for from in [3, 9] {
            let out = node.log.read(Offset(from), Offset(10), 500, true).await.unwrap();
            assert_eq!((out.bytes, out.next), (0, Offset(10)));
        }
    });
}

/// Apache Kafka renames the batches first, and its cleaned segment may end before its group does.
#[test]
fn a_swap_of_apache_kafka_is_finished_or_abandoned_by_its_rule() {
    for index in [names::SWAP, names::CLEANED] {
        live_in(1, move |_, _| async move {
            let node = Node::start(config(2_000)).await;
            node.fill_and_rest(40).await;
            let path = node.log.path();
            node.stop().await;
            // Of the first two segments, the records 20 to 24 stay.
            let cleaned: Vec<u8> = (20..25).flat_map(batch_at).collect();
            let file = |suffix: &str| path.join(format!("00000000000000000000{suffix}"));
            fs::write_atomic(&file(".log.swap"), cleaned).await.unwrap();
            fs::write_atomic(&file(&format!(".index{index}")), Vec::new()).await.unwrap();
            let node = Node::start(config(2_000)).await;
            let found = consume(&node.log).await.unwrap();
            assert_eq!(found[0], if index == names::SWAP { 20 } else { 0 });
            assert!(found.ends_with(&[34, 37, 38, 39]), "{found:?}");
            assert_eq!(live_values(found), live_values(0..40));
            node.assert_no_unfinished_files().await;
        });
    }
}

/// The pass has kept the markers for the snapshot at the start of its group only.
#[test]
fn an_interrupted_swap_of_two_segments_removes_the_snapshot_between_them() {
    live_in(1, move |_, _| async move {
        let node = Node::start(config(2_000)).await;
        node.fill_and_rest(60).await;
        let path = node.log.path();
        node.stop().await;
        let list = async |suffix: &str| {
            let files = fs::read_dir(&path).await.unwrap().into_iter().map(|file| file.name);
            files.filter(|name| name.ends_with(suffix)).collect::<BTreeSet<_>>()
        };
        let mut snapshots = list(".snapshot").await;
        let between = snapshots.pop_first().unwrap();
        for name in list("").await.range(..snapshots.first().unwrap()[..20].to_owned()) {
            if *name != between {
                fs::rename(&path.join(name), &path.join(name.clone() + names::SWAP)).await.unwrap();
            }
        }
        assert_eq!(list(".log.swap").await.len(), 2);
        let node = Node::start(config(2_000)).await;
        assert_whole(&node.log).await;
        assert_eq!(list(".snapshot").await, snapshots);
    });
}

#[test]
fn segments_of_several_windows_are_compacted_on_a_real_disk() {
    let folder = Folder::new("compaction");
    live(&folder, |path| async move {
        let node = Node::start_in(&path, config(3 << 20)).await;
        // The keys 0 to 29 twice. The last batches are larger than a window.
        let large = |number: u64, bytes| {
            let mut batch = BatchBuilder::new(Offset(0));
            batch.push(wall_clock(), Some(&number.to_be_bytes()), Some(&vec![7; bytes]), &[]);
            let rules = Rules { max_message_bytes: 3 << 20, ..Rules::default() };
            check(batch.build(), &rules, wall_clock()).unwrap()
        };
        for number in (0..30).chain(0..30).chain([30, 31]) {
            let bytes = if node.log.log_end().0 >= 59 { 1_200_000 } else { 60_000 };
            append(&node.log, large(number, bytes));
        }
        append(&node.log, large(32, 2_000_000));
        node.ear.until_durable(63).await;
        node.log.set_high_watermark(Offset(63));
        while node.log.first_dirty() < Offset(62) {
            node.clean(0).await;
            sleep(Duration::from_millis(1)).await;
        }
        let expected: Vec<u64> = (0..33).collect();
        assert_eq!(numbers(&read_all(&node.log, 1 << 20).await), expected);
        node.stop().await;
        let node = Node::start_in(&path, config(3 << 20)).await;
        assert_eq!(numbers(&read_all(&node.log, 1 << 20).await), expected);
        node.stop().await;
    });
}
