//! Random logs with tiny segments, cleaned with a tiny map, against a model of what consumers must see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_batch::{
    BatchBuilder, BatchHeader, Codec, ControlType, EndTxnMarker, HEADER_LEN, Limits, Record,
    batches, records, with_producer,
};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

use super::*;
use crate::{
    AbortedTransaction, Compaction, Log, LogConfig, Opened, ProducerState, Segments,
    TransactionIndex,
};

const RETENTION_MS: i64 = 100;
const CONFIG: Compaction = Compaction {
    delete_retention_ms: RETENTION_MS,
    min_lag_ms: 0,
    max_lag_ms: i64::MAX,
    min_dirty_ratio: 0.0,
    early_roll_bytes: None,
};

/// A log with its files in memory.
struct Replica {
    log: Log,
    files: BTreeMap<Offset, Vec<u8>>,
    aborted: BTreeMap<Offset, TransactionIndex>,
    snapshots: BTreeMap<Offset, ProducerState>,
    checkpoint: Checkpoint,
    now: Timestamp,
    /// How far the wall clock is ahead of `now`.
    jump_ms: i64,
    may_expire: bool,
    leader_epoch: LeaderEpoch,
    /// Cleaned segments that were written.
    written: usize,
    expired_below: Offset,
}

impl Replica {
    fn new(segment_bytes: u32) -> Self {
        let config = LogConfig { segment_bytes, index_interval_bytes: 64, ..LogConfig::default() };
        let now = Timestamp(1_000);
        Self {
            log: Log::new(Arc::new(config), 0, Opened::empty(now)),
            files: BTreeMap::new(),
            aborted: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            checkpoint: Checkpoint::default(),
            now,
            jump_ms: 0,
            may_expire: true,
            leader_epoch: LeaderEpoch(0),
            written: 0,
            expired_below: Offset::ZERO,
        }
    }

    fn begin(&self) -> BatchBuilder {
        BatchBuilder::new(self.log.end()).leader_epoch(self.leader_epoch)
    }

    fn append(&mut self, batch: &Bytes) {
        let header = BatchHeader::parse(batch).unwrap();
        if let Segments::Ended(sealed) = self.log.copy(&header, batch, self.now).unwrap() {
            self.store(sealed);
        }
        self.files.entry(self.log.active().base).or_default().extend_from_slice(batch);
    }

    fn put(&mut self, key: &str, value: Option<&str>) {
        let mut batch = self.begin();
        batch.push(self.now, Some(key.as_bytes()), value.map(str::as_bytes), &[]);
        self.append(&batch.build());
    }

    fn mark(&mut self, producer: i64, epoch: i16, kind: ControlType) {
        let mut marker = self.begin().producer(ProducerId(producer), epoch, -1).transactional();
        marker.push_control(self.now, kind, &EndTxnMarker { coordinator_epoch: 0 }.value());
        self.append(&marker.build());
    }

    fn store(&mut self, sealed: crate::Sealed) {
        self.aborted.insert(sealed.segment.base, sealed.aborted);
        let snapshot = ProducerState::load(&sealed.snapshot, sealed.next, self.now).unwrap();
        self.snapshots.insert(sealed.next, snapshot);
    }

    fn roll(&mut self) {
        if self.log.active().bytes > 0 {
            let sealed = self.log.roll(self.now);
            self.store(sealed);
        }
    }

    fn all_aborted(&self) -> Vec<AbortedTransaction> {
        let indexes = self.aborted.values().chain([&self.log.active().aborted]);
        indexes.flat_map(|index| index.entries().iter().copied()).collect()
    }

    fn stable(&self) -> Offset {
        let open = self.log.producers.active().filter_map(|producer| producer.transaction_start);
        open.min().unwrap_or(self.log.end())
    }

    fn backlog(&self, config: &Compaction) -> Backlog {
        Backlog::new(&self.log, config, self.checkpoint.first_dirty, self.stable(), self.now)
    }

    fn is_due(&self) -> bool {
        self.backlog(&CONFIG).is_due(&CONFIG, None, self.now) || !self.expired().is_empty()
    }

    fn expired(&self) -> Vec<Span> {
        let mut spans = self.backlog(&CONFIG).spans;
        self.checkpoint.select_expired(&mut spans, self.expirable_below(), self.now);
        spans
    }

    fn expirable_below(&self) -> Offset {
        if self.may_expire { self.backlog(&CONFIG).first_dirty } else { Offset::ZERO }
    }

    /// Feeds the smallest windows that the reader takes. Returns whether the stage saw all batches.
    fn read(&self, spans: &[Span], stage: &mut impl Stage) -> Result<bool, Uncleanable> {
        for span in spans {
            let mut aborted = self.all_aborted();
            aborted.retain(|it| {
                it.last >= span.segment.base.max(self.log.start()) && it.first < span.end
            });
            stage.begin_segment(span, self.log.start(), aborted);
            let file = Bytes::from(self.files[&span.segment.base].clone());
            let mut reader = SpanReader::new(*span);
            let mut bytes = 0;
            loop {
                let at = reader.position() as usize;
                match reader.feed(&file.slice(at..at + bytes), stage, || ())? {
                    Fed::More(more) => bytes = more,
                    Fed::End => break,
                    Fed::Stopped => return Ok(false),
                }
            }
        }
        Ok(true)
    }

    /// A pass with a map of `keys` keys, or with 0 for the expired segments only. It is given up after `groups_max` groups.
    fn clean(&mut self, keys: u64, groups_max: usize) -> Result<(), Uncleanable> {
        let backlog = self.backlog(&CONFIG);
        if backlog.spans.is_empty() {
            return Ok(());
        }
        let only_expires = keys == 0;
        let keys = KeyMap::new(keys, 1 << 20, 0.9, [self.written as u8; 16]);
        let mut mapping = Mapping::new(keys, backlog.first_dirty);
        self.read(backlog.dirty(), &mut mapping)?;
        let end = mapping.end();
        assert!(end > backlog.first_dirty || backlog.dirty().is_empty(), "each pass advances");
        let segment_bytes = self.log.config().segment_bytes;
        let rules = Rules {
            delete_retention_ms: RETENTION_MS,
            index_interval_bytes: 64,
            segment_bytes,
            expirable_below: self.expirable_below(),
            last_batches: self.log.producers.last_batches(self.log.end()),
        };
        let (mut sweep, spans, group_bytes) = if only_expires {
            let checkpoint =
                Checkpoint { first_dirty: backlog.first_dirty, ..self.checkpoint.clone() };
            (Sweep::of_expired(checkpoint, rules, self.now), self.expired(), 0)
        } else {
            (Sweep::new(mapping, rules), backlog.spans, segment_bytes)
        };
        for (number, group) in groups(&spans, end, group_bytes).enumerate() {
            if number == groups_max {
                return Ok(());
            }
            let base = group[0].segment.base;
            let end = group[group.len() - 1].end;
            let producers = self.snapshots.get(&base).into_iter().flat_map(ProducerState::active);
            let open: Vec<_> =
                producers.filter_map(|it| it.transaction_start.map(|_| it.id)).collect();
            let wall = Timestamp(self.now.0 + self.jump_ms);
            sweep.begin_group(group, &open, SweepTime { believed: self.now, wall });
            if group.len() == 1 && self.read(group, &mut sweep)? {
                continue;
            }
            sweep.begin_output(base);
            assert!(self.read(group, &mut sweep)?);
            let mut done = Vec::new();
            let mut file = Vec::new();
            for piece in sweep.take_output() {
                match piece {
                    Cleaned::Batch(batch) => file.extend_from_slice(&batch),
                    Cleaned::Roll { full, next } => {
                        done.push((*full, std::mem::take(&mut file), next));
                    }
                }
            }
            done.push((sweep.end_output(), file, end));
            let segments: Vec<_> = done.iter().map(|it| it.0.describe(self.now)).collect();
            self.log.replace(group, &segments);
            let is_outside = |at: &Offset| *at <= base || *at >= end;
            self.files.retain(|at, _| is_outside(at));
            self.aborted.retain(|at, _| is_outside(at));
            self.snapshots.retain(|at, _| is_outside(at));
            for (cleaned, file, end) in done {
                assert_eq!(cleaned.bytes, file.len() as u64);
                let last = batches(&file).last().unwrap().unwrap().1;
                assert_eq!(last.last_offset().plus(1), end, "the last batch stays");
                let stored =
                    TransactionIndex::decode(&cleaned.aborted.encode(), &(cleaned.base..end));
                self.aborted.insert(cleaned.base, stored.unwrap());
                self.files.insert(cleaned.base, file);
            }
            self.written += 1;
            self.expired_below = self.expired_below.max(sweep.expired_below());
        }
        self.checkpoint = sweep.checkpoint();
        Ok(())
    }

    fn clean_all(&mut self) {
        self.clean(1_000, usize::MAX).unwrap();
    }

    fn batches_from(&self, base: Offset) -> Vec<(BatchHeader, Bytes)> {
        let all = self.files.range(base..).flat_map(|(_, file)| batches(file).map(Result::unwrap));
        all.map(|(_, header, bytes)| (header, Bytes::copy_from_slice(bytes))).collect()
    }

    /// A new replica that has copied this log.
    fn copy(&self) -> Self {
        let mut copy = Self::new(1 << 20);
        self.batches_from(Offset::ZERO).iter().for_each(|(_, batch)| copy.append(batch));
        copy
    }

    /// What a `read_committed` consumer gets. As Kafka's, it skips an aborted producer until it sees the marker.
    fn consume(&self) -> Vec<Record> {
        let mut waiting = self.all_aborted();
        let mut skipped = BTreeSet::new();
        waiting.retain(|it| it.last >= self.log.start());
        let mut read = Vec::new();
        let stable = self.stable();
        for (header, batch) in self.batches_from(Offset::ZERO) {
            if header.last_offset() < self.log.start() || header.base_offset >= stable {
                continue;
            }
            let begun = waiting.extract_if(.., |it| it.first <= header.last_offset());
            skipped.extend(begun.map(|it| it.producer.0));
            let mut records = records(&batch, &Limits::default()).unwrap().map(Result::unwrap);
            if header.attributes.is_control() {
                if ControlType::of(&records.next().unwrap()) == Ok(Some(ControlType::Abort)) {
                    skipped.remove(&header.producer_id.0);
                }
            } else if !skipped.contains(&header.producer_id.0) {
                read.extend(records.filter(|record| record.offset >= self.log.start()));
            }
        }
        read
    }

    fn offsets(&self) -> Vec<i64> {
        self.consume().iter().map(|record| record.offset.0).collect()
    }
}

fn table(records: &[Record]) -> BTreeMap<Bytes, &Record> {
    let mut table: BTreeMap<_, _> =
        records.iter().filter_map(|record| Some((record.key.clone()?, record))).collect();
    table.retain(|_, record| record.value.is_some());
    table
}

fn producers(state: &ProducerState) -> Vec<(i64, i16, i32, bool)> {
    let active = state.active();
    active.map(|it| (it.id.0, it.epoch, it.last_sequence, it.transaction_start.is_some())).collect()
}

/// `cleaned` serves what `whole`, which is never cleaned, serves: also after a copy, and after a recovery from any snapshot.
fn compare(cleaned: &Replica, whole: &Replica) {
    let read = cleaned.consume();
    let all = whole.consume();
    assert_eq!(table(&read), table(&all));
    assert!(read.iter().all(|record| all.contains(record)), "records never change");
    let keyless = |records: &[Record]| records.iter().filter(|it| it.key.is_none()).count();
    assert_eq!(keyless(&read), keyless(&all));
    let expected = producers(&whole.log.producers);
    let first = cleaned.log.locate(cleaned.log.start()).base;
    for (base, snapshot) in cleaned.snapshots.range(first..) {
        let mut state = snapshot.clone();
        for (header, batch) in cleaned.batches_from(*base) {
            state.replay(&header, &batch, cleaned.now);
        }
        assert_eq!(producers(&state), expected, "from the snapshot at {base}");
    }
    if cleaned.log.start() == Offset::ZERO {
        let copy = cleaned.copy();
        assert_eq!(copy.log.end(), whole.log.end());
        for epoch in (0..=whole.leader_epoch.0).map(LeaderEpoch) {
            let end_in = |log: &Log| log.epochs.end_of(epoch, log.end());
            assert_eq!(end_in(&copy.log), end_in(&whole.log));
        }
        assert_eq!(producers(&copy.log.producers), expected);
        assert_eq!(copy.consume(), read);
        let markers = |it: &Replica| it.all_aborted().iter().map(|it| it.last).collect::<Vec<_>>();
        let kept = markers(cleaned);
        let rebuilt = markers(&copy);
        assert!(rebuilt.iter().all(|marker| kept.contains(marker)), "{rebuilt:?} {kept:?}");
    }
}

#[test]
fn consumers_and_new_replicas_see_the_same_after_every_pass() {
    for seed in 0..24_u64 {
        let mut state = seed;
        let mut draw = move |below: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        };
        let mut cleaned = Replica::new(150 << draw(4));
        let mut whole = Replica::new(1 << 20);
        // Epoch and next sequence. Producer 0 is idempotent, the others are transactional.
        let mut senders = [(0_i16, 0_i32); 4];
        for step in 0..150 {
            cleaned.now.0 += draw(20) as i64;
            cleaned.leader_epoch = LeaderEpoch(step / 20);
            whole.now = cleaned.now;
            whole.leader_epoch = cleaned.leader_epoch;
            let id = draw(5) as usize;
            match draw(10) {
                0 => {
                    cleaned.may_expire = draw(4) > 0;
                    let groups_max = if draw(4) == 0 { draw(3) as usize } else { usize::MAX };
                    cleaned.clean([1, 4, 100][draw(3) as usize], groups_max).unwrap();
                    compare(&cleaned, &whole);
                }
                5 if !cleaned.expired().is_empty() => {
                    cleaned.clean(0, usize::MAX).unwrap();
                    assert_eq!(cleaned.expired(), []);
                    compare(&cleaned, &whole);
                }
                1 if seed % 4 == 0 && step % 3 == 0 => {
                    let start = Offset(draw(cleaned.stable().0 as u64 / 2 + 1) as i64);
                    cleaned.log.advance_start(start, start);
                    whole.log.advance_start(start, start);
                }
                1..=4 if (1..4).contains(&id) => {
                    if draw(2) == 0 {
                        senders[id] = (senders[id].0 + 1, 0);
                    }
                    let kind = [ControlType::Abort, ControlType::Commit][draw(2) as usize];
                    cleaned.mark(id as i64, senders[id].0, kind);
                    whole.mark(id as i64, senders[id].0, kind);
                }
                _ => {
                    let codec = [Codec::None, Codec::None, Codec::Lz4][draw(3) as usize];
                    let mut batch = whole.begin().compressed(codec, None);
                    let count = 1 + draw(4);
                    if let Some((epoch, sequence)) = senders.get_mut(id) {
                        batch = batch.producer(ProducerId(id as i64), *epoch, *sequence);
                        batch = if id > 0 { batch.transactional() } else { batch };
                        *sequence += count as i32;
                    }
                    for _ in 0..count {
                        // The first two keys are those of the markers.
                        let (key, value) = ([0, 0, 0, draw(9) as u8], [step as u8; 5]);
                        let key = (draw(40) > 0).then_some(&key[..]);
                        let value = (draw(4) > 0).then_some(&value[..]);
                        batch.push(Timestamp(draw(2_000) as i64), key, value, &[]);
                    }
                    let batch = batch.build();
                    cleaned.append(&batch);
                    whole.append(&batch);
                }
            }
        }
        for (id, (epoch, _)) in senders.iter().enumerate().skip(1) {
            cleaned.mark(id as i64, *epoch, ControlType::Commit);
            whole.mark(id as i64, *epoch, ControlType::Commit);
        }
        cleaned.roll();
        cleaned.may_expire = true;
        let mut passes = 0;
        for _ in 0..3 {
            while cleaned.is_due() {
                let keys = if cleaned.expired().is_empty() { 4 } else { 0 };
                cleaned.clean(keys, usize::MAX).unwrap();
                passes += 1;
                assert!(passes < 200, "seed {seed}: passes end");
            }
            cleaned.now.0 += RETENTION_MS;
        }
        compare(&cleaned, &whole);
        let mut read = cleaned.consume();
        read.retain(|record| record.key.is_some() && record.offset >= cleaned.log.start());
        assert_eq!(read.len(), table(&read).len(), "seed {seed}: one record a key, no tombstone");
    }
}

/// The leader of epoch 1 may return with uncommitted records from offset 1 on. The new replica must tell it to truncate them.
#[test]
fn a_new_replica_learns_where_each_leader_epoch_ends() {
    let mut replica = Replica::new(1 << 20);
    for epoch in [1, 2, 2, 2, 3, 3] {
        replica.leader_epoch = LeaderEpoch(epoch);
        replica.put("key", Some("value"));
    }
    replica.roll();
    replica.clean_all();
    assert_eq!(replica.offsets(), [5]);
    let copy = replica.copy().log;
    for (epoch, end) in [(0, 0), (1, 1), (2, 4), (3, 6)] {
        let epoch = LeaderEpoch(epoch);
        assert_eq!(copy.epochs.end_of(epoch, copy.end()), (epoch, Offset(end)));
    }
    assert_eq!(replica.batches_from(Offset::ZERO).len(), 4);
}

#[test]
fn a_batch_may_have_more_keys_than_are_looked_up_at_once() {
    let mut replica = Replica::new(1 << 20);
    let mut batch = replica.begin();
    for at in 0..200_u8 {
        batch.push(replica.now, Some(&[if at % 3 == 0 { at } else { 255 }]), Some(b"value"), &[]);
    }
    replica.append(&batch.build());
    replica.roll();
    while replica.is_due() {
        replica.clean(50, usize::MAX).unwrap();
    }
    assert_eq!(replica.offsets(), (0..200).step_by(3).chain([199]).collect::<Vec<_>>());
}

#[test]
fn a_tombstone_stays_until_its_horizon_and_while_a_replica_may_lack_it() {
    let mut replica = Replica::new(1 << 20);
    replica.put("gone", Some("1"));
    replica.put("gone", None);
    replica.put("kept", Some("2"));
    replica.roll();
    replica.clean_all();
    replica.now.0 += RETENTION_MS - 1;
    assert!(!replica.is_due());
    replica.clean_all();
    assert_eq!((replica.offsets(), replica.written), (vec![1, 2], 1), "nothing was written again");
    replica.now.0 += 1;
    replica.may_expire = false;
    assert!(!replica.is_due());
    replica.clean_all();
    assert_eq!((replica.offsets(), replica.expired_below), (vec![1, 2], Offset::ZERO));
    replica.may_expire = true;
    assert!(replica.is_due(), "without a new record");
    replica.clean_all();
    assert_eq!((replica.offsets(), replica.is_due()), (vec![2], false));
    assert_eq!(replica.expired_below, Offset(2));
}

#[test]
fn a_tombstone_gets_its_whole_time_if_a_jump_of_the_clock_was_right() {
    let mut replica = Replica::new(1 << 20);
    replica.put("gone", None);
    replica.put("kept", Some("1"));
    replica.roll();
    replica.jump_ms = 3 * RETENTION_MS;
    replica.clean_all();
    replica.clean_all();
    replica.now.0 += core::mem::take(&mut replica.jump_ms) + RETENTION_MS - 1;
    replica.clean_all();
    assert_eq!(replica.offsets(), [0, 1]);
    replica.now.0 += 1;
    replica.clean_all();
    assert_eq!(replica.offsets(), [1]);
}

fn with_aborted_record() -> Replica {
    let mut replica = Replica::new(1 << 20);
    replica.put("key", Some("committed"));
    let mut batch = replica.begin().producer(ProducerId(1), 0, 0).transactional();
    batch.push(replica.now, Some(b"key"), Some(b"aborted"), &[]);
    replica.append(&batch.build());
    replica.mark(1, 0, ControlType::Abort);
    replica.put("other", Some("last"));
    replica.roll();
    replica
}

#[test]
fn a_marker_goes_one_retention_after_its_transaction() {
    let mut replica = with_aborted_record();
    replica.log.producers = ProducerState::default(); // The producer has expired.
    let mut left = Vec::new();
    for _ in 0..3 {
        replica.clean_all();
        replica.now.0 += RETENTION_MS;
        assert_eq!(replica.offsets(), [0, 3]);
        left.push((replica.batches_from(Offset::ZERO).len(), replica.all_aborted().len()));
    }
    assert_eq!(left, [(3, 1), (3, 0), (2, 0)]);
    assert_eq!(replica.expired_below, Offset(3));
}

/// Without the marker, that replica would never end the transaction.
#[test]
fn a_marker_stays_while_a_replica_may_lack_it() {
    let mut replica = with_aborted_record();
    replica.log.producers = ProducerState::default();
    for (may_expire, batches) in [(false, 3), (true, 2)] {
        replica.may_expire = may_expire;
        for _ in 0..3 {
            replica.clean_all();
            replica.now.0 += RETENTION_MS;
        }
        assert_eq!(replica.batches_from(Offset::ZERO).len(), batches);
    }
}

/// KAFKA-5413.
#[test]
fn segments_are_not_merged_across_more_offsets_than_an_index_holds() {
    let mut replica = Replica::new(1 << 20);
    let far = i64::from(i32::MAX);
    for (offset, key) in [(0, b"a"), (1, b"b"), (far, b"a"), (far + 1, b"c"), (far + 2, b"b")] {
        let mut batch = BatchBuilder::new(Offset(offset)).leader_epoch(LeaderEpoch(0));
        batch.push(replica.now, Some(key), Some(b"value"), &[]);
        replica.append(&batch.build());
        replica.roll();
    }
    replica.clean_all();
    assert_eq!(replica.offsets(), [far, far + 1, far + 2]);
    assert_eq!(replica.log.spans().map(|span| span.end.0).collect::<Vec<_>>(), [far + 1, far + 3]);
}

/// KAFKA-20036. Each timestamp is encoded as its distance from the delete horizon.
#[test]
fn a_cleaned_segment_may_be_larger_than_segment_bytes() {
    let mut replica = Replica::new(900);
    let mut batch = replica.begin();
    (0..100).for_each(|key| batch.push(replica.now, Some(&[key]), None, &[]));
    replica.append(&batch.build());
    replica.roll();
    assert!(replica.log.bytes() <= 900);
    replica.clean_all();
    assert!(replica.log.bytes() > 900);
    assert_eq!(replica.offsets(), (0..100).collect::<Vec<_>>());
}

/// The same limit keeps a cleaned segment below 2 GiB. The abort marker is the batch that does not fit.
#[test]
fn a_group_that_grows_becomes_several_segments() {
    let mut replica = Replica::new(1 << 20);
    let mut batch = replica.begin().producer(ProducerId(1), 0, 0).transactional();
    batch.push(replica.now, Some(b"key"), Some(b"aborted"), &[]);
    replica.append(&batch.build());
    let mut batch = replica.begin();
    (0..50).for_each(|key| batch.push(replica.now, Some(&[key]), None, &[]));
    replica.append(&batch.build());
    replica.mark(1, 0, ControlType::Abort);
    replica.roll();
    let bytes = replica.log.bytes();
    let config = LogConfig::clone(replica.log.config());
    replica.log.reconfigure(Arc::new(LogConfig { segment_bytes: bytes as u32, ..config }));
    replica.clean_all();
    let spans = replica.log.spans().map(|it| (it.end.0, it.segment.has_aborted));
    assert_eq!(spans.collect::<Vec<_>>(), [(51, false), (52, true)]);
    assert!(replica.log.spans().all(|it| it.segment.bytes <= bytes));
    assert_eq!(replica.offsets(), (1..51).collect::<Vec<_>>());
}

/// The tombstone has come from the leader with its delete horizon. A replica that copies this log during the first pass may
/// have got the value already.
#[test]
fn a_tombstone_outlasts_the_pass_that_removes_the_values_of_its_key() {
    let mut leader = Replica::new(1 << 20);
    let mut follower = Replica::new(1 << 20);
    leader.put("key", Some("value"));
    follower.put("key", Some("value"));
    leader.put("key", None);
    leader.roll();
    leader.clean_all();
    follower.append(&leader.batches_from(Offset::ZERO)[0].1);
    follower.roll();
    follower.now.0 += RETENTION_MS;
    for left in [vec![1], vec![]] {
        assert!(follower.is_due());
        follower.clean_all();
        assert_eq!(follower.offsets(), left);
    }
}

/// KAFKA-8725. With `flowstone.compressed.check=header`, a batch with a right checksum may have unreadable records.
#[test]
fn a_batch_that_cannot_be_decompressed_stops_the_pass() {
    let mut replica = Replica::new(1 << 20);
    let mut batch = replica.begin().compressed(Codec::Lz4, None);
    batch.push(replica.now, Some(b"key"), Some(b"value"), &[]);
    let mut batch = batch.build().to_vec();
    batch[HEADER_LEN] ^= 0xff;
    let header = BatchHeader::parse(&batch).unwrap();
    // This computes the checksum again.
    replica.append(&with_producer(&header, &batch, (ProducerId(1), 0), 0));
    replica.mark(1, 0, ControlType::Commit);
    replica.roll();
    let stopped = replica.clean(100, usize::MAX);
    assert!(matches!(stopped, Err(Uncleanable::Batch { offset: Offset(0), .. })), "{stopped:?}");
    assert_eq!(replica.written, 0);
}

#[test]
fn a_lost_transaction_index_stops_the_pass() {
    let mut replica = with_aborted_record();
    replica.aborted.clear();
    assert_eq!(replica.clean(100, usize::MAX), Err(Uncleanable::Marker(Offset(2))));
    assert_eq!(replica.written, 0);
}

#[test]
fn damage_stops_the_pass() {
    let damaged = |damage: fn(&mut [u8])| {
        let mut replica = Replica::new(1 << 20);
        (0..3).for_each(|_| replica.put("key", Some("value")));
        replica.roll();
        let file = replica.files.get_mut(&Offset::ZERO).unwrap();
        let last = file.len() / 3 * 2;
        damage(&mut file[last..]);
        match replica.clean(100, usize::MAX) {
            Err(Uncleanable::Segment { position, found, .. }) if position == last as u64 => found,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(damaged(|batch| batch[70] ^= 1), End::Crc);
    assert_eq!(damaged(|batch| batch[7] = 9), End::Invalid, "an offset of the next segment");
    assert_eq!(damaged(|batch| batch.fill(0)), End::Invalid);
}

#[test]
fn the_lags_and_the_ratio_decide_when_a_log_is_due() {
    let mut replica = Replica::new(1 << 20);
    for key in ["a", "b", "c", "d"] {
        replica.put(key, Some("value"));
        replica.roll();
        replica.now.0 += 1_000;
    }
    replica.checkpoint.first_dirty = Offset(2);
    let due = |config: Compaction| {
        let backlog = replica.backlog(&config);
        let oldest = Some(Timestamp(3_000));
        (backlog.spans.len(), backlog.is_due(&config, oldest, replica.now))
    };
    assert_eq!(due(Compaction { min_dirty_ratio: 0.49, ..CONFIG }), (4, true));
    let half = Compaction { min_dirty_ratio: 0.5, ..CONFIG };
    assert_eq!(due(half), (4, false));
    assert_eq!(due(Compaction { max_lag_ms: 2_000, ..half }), (4, false));
    assert_eq!(due(Compaction { max_lag_ms: 1_999, ..half }), (4, true));
    assert_eq!(due(Compaction { min_lag_ms: 1_001, ..CONFIG }), (3, true));
    assert_eq!(due(Compaction { min_lag_ms: 9_000, ..CONFIG }), (2, false));
}

#[test]
fn a_quiet_or_large_active_segment_is_rolled() {
    let mut replica = Replica::new(1 << 20);
    let rolls = |replica: &Replica, config, after_ms: i64| {
        let now = Timestamp(replica.now.0 + after_ms);
        must_roll(&replica.log, &config, replica.checkpoint.first_dirty, now)
    };
    let late = Compaction { max_lag_ms: 50, ..CONFIG };
    let segment_ms = replica.log.config().segment_ms;
    let early = Compaction { early_roll_bytes: Some(10), ..CONFIG };
    assert!(!rolls(&replica, late, segment_ms + 1), "it is empty");
    replica.put("key", Some("value"));
    assert_eq!([50, 51].map(|ms| rolls(&replica, late, ms)), [false, true]);
    assert_eq!([0, 1].map(|ms| rolls(&replica, CONFIG, segment_ms + ms)), [false, true]);
    assert!(rolls(&replica, early, 0));
    replica.roll();
    replica.clean_all();
    for is_large in [false, false, true] {
        replica.put("key", Some("value"));
        assert_eq!(rolls(&replica, early, 0), is_large);
    }
}

#[test]
fn a_group_fits_one_segment_by_bytes_and_by_offsets() {
    let far = i64::from(i32::MAX);
    let spans =
        [(0, 10, 60), (10, 20, 40), (20, 30, 1), (30, far + 22, 1), (far + 22, far + 30, 500)];
    let spans = spans.map(|(base, end, bytes)| {
        let segment = crate::Active::new(Offset(base), Timestamp(0)).describe(Timestamp(0));
        Span { segment: Segment { bytes, ..segment }, end: Offset(end) }
    });
    let sizes = |end| groups(&spans, Offset(end), 100).map(<[Span]>::len).collect::<Vec<_>>();
    assert_eq!(sizes(far + 30), [2, 1, 1, 1]);
    assert_eq!(sizes(21), [2, 1]);
    assert_eq!(sizes(10), [1]);
}
