//! What a recovery must find, and what it must leave.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Checked, Origin, Rules, batches, check, crc_ok};
use flowstone_log::names::{self, FileKind, Named};
use flowstone_runtime::sim::{Image, Moment, World};
use flowstone_runtime::{random_u64, sleep, wall_clock};
use flowstone_store::{Log, StorageError};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

use super::story::{DATA, JUDGED_AFTER_MS, Known, Plan, RECORD_BYTES_MAX, open_log, open_store};
use super::{MOMENTS_IN_RECOVERY, Seeds, Way};
use crate::records::records_of;
use crate::store_node::{Told, of_disk};

/// Batches that a recovered log takes where it lives on.
const GOES_ON_FOR: u32 = 2;
/// Questions for the first record from a time on, for each log.
const LOOKUPS: u32 = 3;
/// Longer than the store takes for what it does at a tick.
const TICK: Duration = Duration::from_millis(10);
/// The boot that a judge is, above all that wrote.
const JUDGE: u32 = 1_000;

/// What a batch holds: who it is. Its size, time, producer and sequence follow from the partition and
/// the number alone, so a topic that is made again has the very same ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    pub life: u32,
    pub boot: u32,
    pub partition: u32,
    pub number: u32,
}

impl Record {
    /// The batch.
    pub fn batch(self, plan: &Plan) -> Checked {
        let number = i64::from(self.number);
        let bytes = plan.bytes(self.partition, number);
        let time = plan.time(self.partition, number);
        let mut key = Vec::with_capacity(16);
        for part in [self.life, self.boot, self.partition, self.number] {
            key.extend_from_slice(&part.to_be_bytes());
        }
        let producer = ProducerId(i64::from(self.partition));
        let mut batch = BatchBuilder::new(Offset::ZERO).producer(producer, 0, self.number as i32);
        let value: Vec<u8> = key.iter().copied().cycle().take(bytes).collect();
        batch.push(time, Some(&key), Some(&value), &[]);
        let rules = Rules { segment_bytes: 1 << 30, ..Rules::default() };
        check(batch.build(), &rules, wall_clock()).expect("a good batch")
    }

    fn of(key: &[u8]) -> Option<Self> {
        let mut parts = key.as_chunks().0.iter().copied().map(u32::from_be_bytes);
        let mut next = || parts.next();
        Some(Self { life: next()?, boot: next()?, partition: next()?, number: next()? })
    }
}

/// What one recovery came to: where each log starts and ends.
type Ends = Vec<(i64, i64)>;

/// Recovers from `image`, and judges.
pub fn recover(
    plan: &Rc<Plan>,
    known: &[Known],
    image: &Image,
    seeds: &Seeds,
    way: Way,
) -> Vec<Moment> {
    let known: Rc<Vec<Known>> = Rc::new(known.to_vec());
    let (ends, left, moments) = once(plan, &known, image, seeds, way);
    match way {
        Way::Recorded => {}
        Way::Twice => {
            // Power fails at once: what a recovery says is there must stay.
            let questions = left.questions();
            let again = left.answered(&vec![0; questions.len()], None);
            let (ends_again, left_again, _) = once(plan, &known, &again, seeds, Way::Twice);
            assert_eq!(ends, ends_again, "a second recovery found other ends");
            assert_nothing_left_over(&left, &ends);
            let leaves = |image: &Image| segments(plan, image, &ends);
            assert_same(&leaves(&left), &leaves(&left_again));
        }
        Way::GoesOn => {
            let longer = known.iter().zip(&ends).map(|(known, (_, end))| {
                let mut known = known.clone();
                known.boots.retain(|(from, _)| from < end);
                known.boots.push((*end, JUDGE));
                known.sent = end + i64::from(GOES_ON_FOR);
                known.acknowledged = known.sent;
                known.reached = known.reached.max(known.sent);
                known
            });
            let longer = Rc::new(longer.collect::<Vec<_>>());
            let questions = left.questions();
            let again = left.answered(&vec![0; questions.len()], None);
            once(plan, &longer, &again, seeds, Way::Twice);
        }
    }
    moments
}

/// Boots on `image` and checks what is there; returns what was found, and the disk it leaves.
fn once(
    plan: &Rc<Plan>,
    known: &Rc<Vec<Known>>,
    image: &Image,
    seeds: &Seeds,
    way: Way,
) -> (Ends, Image, Vec<Moment>) {
    let world = World::new(seeds.next());
    let machine = world.machine("node");
    world.insert_disk(machine, image);
    world.set_wall_clock_skew(machine, JUDGED_AFTER_MS);
    if way == Way::Recorded {
        world.record_some(machine, MOMENTS_IN_RECOVERY);
    }
    let found: Rc<RefCell<Option<Ends>>> = Rc::default();
    let place = found.clone();
    let control = world.control();
    let plan = plan.clone();
    let known = known.clone();
    world.boot(machine, 1, move |_| {
        let place = place.clone();
        let plan = plan.clone();
        let known = known.clone();
        let control = control.clone();
        async move {
            let ends = look(&plan, &known, way).await;
            let ends = ends.unwrap_or_else(|error| panic!("the store does not open: {error}"));
            *place.borrow_mut() = Some(ends);
            control.crash(machine);
        }
    });
    let control = world.control();
    world.run(async move { control.ended(machine).await });
    let moments = if way == Way::Recorded { world.recorded(machine) } else { Vec::new() };
    let ends = found.take().expect("it looked");
    (ends, world.image(machine), moments)
}

async fn look(plan: &Plan, known: &[Known], way: Way) -> Result<Ends, StorageError> {
    let (_dir, store) = open_store(plan).await?;
    let mut ends = Ends::new();
    let mut open = Vec::new();
    for (partition, known) in (0..).zip(known) {
        let boot = if way == Way::GoesOn { JUDGE } else { JUDGE - 1 };
        let told = Told::new(drop);
        let log = open_log(&store, plan, partition, known.life, boot, told.clone()).await?;
        let (start, end) = (log.log_start().0, log.log_end().0);
        let first_kept = plan.first_kept(partition, known.reached, wall_clock());
        let name = format!("topic-{partition} of life {}", known.life);
        assert!(
            end >= known.acknowledged,
            "{name}: ends at {end}, {} were acknowledged",
            known.acknowledged
        );
        assert!(end <= known.sent.max(start), "{name}: ends at {end}, {} were sent", known.sent);
        assert!(start <= end, "{name}: starts at {start}, behind its end {end}");
        assert!(
            start <= first_kept,
            "{name}: starts at {start}, {first_kept} was deleted too early, of {} that were sent",
            known.reached
        );
        check_batches(&log, plan, known, partition).await?;
        look_up(&log, plan, partition).await?;
        open.push((log, told));
    }
    store.retain(wall_clock()).await;
    let delay = Duration::from_millis(plan.config.file_delete_delay_ms.unsigned_abs());
    sleep(delay + TICK).await;
    store.tick(wall_clock()).await;
    sleep(TICK).await; // For what goes on behind it.
    for ((log, _), (partition, known)) in open.iter().zip((0..).zip(known)) {
        let (start, end) = (log.log_start().0, log.log_end().0);
        let first_kept = plan.first_kept(partition, known.reached, wall_clock());
        assert!(start <= first_kept, "topic-{partition}: retention deleted {first_kept} too early");
        ends.push((start, end));
    }
    if way == Way::GoesOn {
        for ((log, _), partition) in open.iter().zip(0..) {
            let end = log.log_end().0;
            let known = &known[partition as usize];
            for number in end..end + i64::from(GOES_ON_FOR) {
                let record =
                    Record { life: known.life, boot: JUDGE, partition, number: number as u32 };
                let epoch = LeaderEpoch(JUDGE as i32);
                let append = || log.append(record.batch(plan), Origin::Client, epoch, wall_clock());
                let appended = append().expect("its producer goes on");
                assert_eq!(appended.base_offset.0, number);
                assert!(append().expect("a retry").duplicate, "the producer is not known");
            }
        }
        for (log, told) in &open {
            told.until(|| log.durable_end() == log.log_end()).await;
        }
    }
    Ok(ends)
}

/// Reads a log as a consumer would: whole batches, each the one that was sent at its offset.
async fn check_batches(
    log: &Log,
    plan: &Plan,
    known: &Known,
    partition: u32,
) -> Result<(), StorageError> {
    let mut next = log.log_start().0;
    let end = log.log_end().0;
    while next < end {
        let read = log.read(Offset(next), Offset(end), 1 << 20, true).await.map_err(of_disk)?;
        let bytes: Bytes = read.parts.concat().into();
        assert!(!bytes.is_empty(), "topic-{partition}: nothing at {next}, the end is {end}");
        for found in batches(&bytes) {
            let (_, header, whole) = found.expect("whole batches are served");
            assert!(crc_ok(whole), "a torn batch was served at {}", header.base_offset);
            for record in records_of(&bytes.slice_ref(whole)) {
                assert_eq!(record.offset.0, next, "topic-{partition}: an offset was skipped");
                let found = record.key.as_deref().and_then(Record::of);
                let sent = known.record(partition, next);
                assert_eq!(found, Some(sent), "topic-{partition}: another record at {next}");
                let time = plan.time(partition, next);
                assert_eq!(record.timestamp, time, "topic-{partition}: another time at {next}");
                next += 1;
            }
        }
    }
    Ok(())
}

/// Asks for the first record from a time on, as consumers do that start by time.
async fn look_up(log: &Log, plan: &Plan, partition: u32) -> Result<(), StorageError> {
    let (start, end) = (log.log_start().0, log.log_end().0);
    for _ in 0..if start < end { LOOKUPS } else { 0 } {
        let near = start + (random_u64() % (end - start) as u64) as i64;
        let wanted = Timestamp(plan.time(partition, near).0.max(0) + (random_u64() % 2) as i64);
        let found = log.offset_for_timestamp(wanted, Offset(end)).await.map_err(of_disk)?;
        let found = found.map(|(offset, ..)| offset.0);
        let first = (start..end).find(|number| plan.time(partition, *number) >= wanted);
        assert_eq!(found, first, "topic-{partition}: the first record at or after {wanted}");
    }
    Ok(())
}

/// The segments: what a second recovery leaves as they are.
fn segments(plan: &Plan, image: &Image, ends: &Ends) -> BTreeMap<PathBuf, Vec<u8>> {
    let is_log = |path: &PathBuf| path.extension().is_some_and(|end| end == "log");
    let logs = partition_files(image).filter(is_log);
    let mut files: BTreeMap<_, _> = logs.map(|path| (path.clone(), image.read(&path))).collect();
    files.retain(|_, bytes| !bytes.is_empty()); // A log that was never written to is made again.
    // A power cut undoes a size that was not flushed: the disk that was taken ahead is there again, zeros
    // behind the last batch.
    for bytes in files.values_mut() {
        bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    }
    for (path, bytes) in &files {
        // A batch that is larger has a segment to itself.
        let first = plan.bytes(partition(path) as u32, base(path)) + RECORD_BYTES_MAX;
        let len = bytes.len();
        let limit = plan.config.segment_bytes as usize;
        let path = path.display();
        assert!(len <= limit.max(first), "{path} has {len} bytes, segment.bytes is {limit}");
    }
    // A power cut undoes removals that were not flushed, so what retention took may be back: below the
    // log's start, where nobody reads it and retention finds it again.
    let all: Vec<PathBuf> = files.keys().cloned().collect();
    for (path, next) in all.iter().zip(&all[1.min(all.len())..]) {
        if path.parent() == next.parent() && base(next) <= ends[partition(path)].0 {
            files.remove(path);
        }
    }
    files
}

/// The files of partitions. What was put aside has a name of its own each time, and is nobody's log.
fn partition_files(image: &Image) -> impl Iterator<Item = PathBuf> {
    let is_aside = |path: &Path| path.to_string_lossy().contains(names::STRAY_DIR);
    let is_in_one = |path: &Path| path.parent().is_some_and(|parent| parent != Path::new(DATA));
    image.paths().into_iter().filter(move |path| is_in_one(path) && !is_aside(path))
}

/// What was given up must be removed once its time has come, whenever the node died: no file waits for
/// that any more, and none is of a segment that is gone.
fn assert_nothing_left_over(image: &Image, ends: &Ends) {
    let paths: BTreeSet<PathBuf> = partition_files(image).collect();
    for path in &paths {
        let name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
        let directory = path.parent().and_then(name).unwrap_or_default();
        assert!(!names::is_retired_dir(&directory), "{} is left over", path.display());
        let belongs = match names::classify(&name(path).unwrap_or_default()) {
            Named::Leftover | Named::Swap => false,
            Named::Segment(base, FileKind::Snapshot) if base.0 == ends[partition(path)].1 => true,
            Named::Segment(base, _) => {
                paths.contains(&path.with_file_name(names::segment_file(base, FileKind::Log)))
            }
            Named::Other => true,
        };
        assert!(belongs, "{} is left over", path.display());
    }
}

/// The first offset of a segment, and its partition.
fn base(segment: &Path) -> i64 {
    let stem = segment.file_stem().and_then(|stem| stem.to_str());
    stem.and_then(|stem| stem.parse().ok()).expect("a segment's name")
}

fn partition(segment: &Path) -> usize {
    let topic = segment.parent().and_then(Path::file_name).and_then(|name| name.to_str());
    let number = topic.and_then(|topic| topic.strip_prefix("topic-")?.strip_suffix("-0"));
    number.and_then(|number| number.parse().ok()).expect("a partition's directory")
}

/// A second recovery leaves what the first one left, no segment less or more.
fn assert_same(first: &BTreeMap<PathBuf, Vec<u8>>, second: &BTreeMap<PathBuf, Vec<u8>>) {
    let names =
        |segments: &BTreeMap<PathBuf, Vec<u8>>| segments.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(first), names(second), "a second recovery left other segments");
    for (path, bytes) in first {
        let again = &second[path];
        let same = bytes.iter().zip(again).take_while(|(one, other)| one == other).count();
        assert!(
            bytes == again,
            "a second recovery changed {}: {} bytes, then {}, the same up to {same}",
            path.display(),
            bytes.len(),
            again.len()
        );
    }
}
