//! Every order of four appends, a failed write, a roll and a truncation, with a power cut after each step.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};

use flowstone_types::Uuid;

use super::*;
use crate::journal::{Frame, FrameEntry, Missing, Next, Walk};
use crate::writer::Ends;

/// The logs of each append.
const GROUPS: [&[u64]; 4] = [&[0], &[0, 1], &[0], &[1]];
/// Log 0 has a new segment from this append on.
const ROLL_AT: usize = 2;
const TRUNCATED: u64 = 0;
const ALL: Offset = Offset(i64::MAX);

/// One batch, named by its append and its log.
type Batch = (usize, u64);

#[derive(Clone, Debug)]
struct Log {
    ends: Ends,
    /// The batch at each offset.
    batches: Vec<Batch>,
    segment: Offset,
}

/// A write to a file of the journal. Each frame has one page.
#[derive(Clone, Debug)]
struct Write {
    file: usize,
    position: u64,
    frame: Frame,
}

/// A write or another effect that has not ended.
#[derive(Clone, Debug)]
enum Running {
    Append(usize, Append, Write),
    /// The write has ended, and the append waits for its turn.
    Written(usize, Append, Outcome),
    Page(Write),
    Settle(usize),
    Reuse(Write),
    RetryReuse(usize),
    WatchIdle,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Truncation {
    NotBegun,
    Marking,
    Releasing,
    Done,
}

#[derive(Clone, Debug)]
struct World {
    books: Books<u64>,
    logs: [Log; 2],
    next_group: usize,
    admitted: Option<usize>,
    running: Vec<Running>,
    /// The frames that are certain to be on the disk, by file and position.
    durable: BTreeMap<(usize, u64), Frame>,
    /// A failed write may have reached the disk.
    failed: Option<Write>,
    may_fail: bool,
    truncation: Truncation,
    /// The batches that the truncation has removed.
    removed: BTreeSet<Batch>,
}

fn partition(log: u64) -> PartitionId {
    PartitionId { topic: Uuid(1), index: log as i32 }
}

fn frame(stamp: Stamp, entries: Vec<FrameEntry>, marks: Vec<(PartitionId, Mark)>) -> Frame {
    Frame { stamp, len: PAGE as usize, entries, marks }
}

fn first_frame(generation: u64) -> Frame {
    frame(Stamp { generation, number: 0, settled: 0 }, Vec::new(), Vec::new())
}

impl World {
    /// A journal with two files that each take so many appends.
    fn new(appends: u64) -> Self {
        let log = Log { ends: Ends::at(Offset::ZERO), batches: Vec::new(), segment: Offset::ZERO };
        let mut books = Books { groups: GROUPS_BEFORE, is_growing: true, ..Books::default() };
        let mut durable = BTreeMap::new();
        for generation in [100, 200] {
            let file = books.add_file((appends + 2) * PAGE, generation);
            durable.insert((file, 0), first_frame(generation));
        }
        books.growth_ended(false, Instant(0));
        Self {
            books,
            logs: [log.clone(), log],
            next_group: 0,
            admitted: None,
            running: Vec::new(),
            durable,
            failed: None,
            may_fail: true,
            truncation: Truncation::NotBegun,
            removed: BTreeSet::new(),
        }
    }

    /// The worlds after each possible step.
    fn successors(&self) -> Vec<Self> {
        let mut all = Vec::new();
        let mut attempt = |step: &dyn Fn(&mut Self) -> bool| {
            let mut world = self.clone();
            if step(&mut world) {
                world.take_effects();
                all.push(world);
            }
        };
        attempt(&Self::admit);
        attempt(&Self::place);
        attempt(&Self::truncate);
        for at in 0..self.running.len() {
            attempt(&|world| world.complete(at, Outcome::Durable));
            if self.may_fail {
                attempt(&|world| world.complete(at, Outcome::Refused));
            }
        }
        all
    }

    fn admit(&mut self) -> bool {
        let group = self.next_group;
        let Some(ids) = GROUPS.get(group).filter(|_| self.admitted.is_none()) else { return false };
        let is_suspended = matches!(self.truncation, Truncation::Marking | Truncation::Releasing);
        if is_suspended && ids.contains(&TRUNCATED) {
            return false;
        }
        self.next_group += 1;
        let mut follows = true;
        for id in *ids {
            let log = &mut self.logs[*id as usize];
            follows &= log.end() <= log.ends.submitted();
            if group == ROLL_AT {
                log.segment = log.end();
            }
            log.batches.push((group, *id));
        }
        let parts = ids.iter().map(|id| {
            let log = &self.logs[*id as usize];
            let missing = Missing::Nothing;
            Part { id: *id, log: id, segment: log.segment, end: log.end(), missing }
        });
        if follows && self.books.admit(Size { frames: 1, bytes: PAGE }, parts, Instant(0)) {
            self.admitted = Some(group);
            for id in *ids {
                let log = &mut self.logs[*id as usize];
                log.ends.submit(log.end());
            }
            self.take_effects();
            self.place();
        }
        true
    }

    fn place(&mut self) -> bool {
        let Some(group) = self.admitted else { return false };
        match self.books.place() {
            Placing::Wait => return false,
            Placing::Refused => self.end_group(group, false),
            Placing::Write(append) => {
                let entries = GROUPS[group].iter().map(|id| self.entry(group, *id)).collect();
                let frame = frame(append.stamp, entries, Vec::new());
                let write = Write { file: append.file, position: append.position, frame };
                self.running.push(Running::Append(group, append, write));
            }
        }
        self.admitted = None;
        true
    }

    /// Its position has the number of the append.
    fn entry(&self, group: usize, id: u64) -> FrameEntry {
        FrameEntry {
            topic_id: Uuid(1),
            topic: String::new(),
            index: id as i32,
            segment: self.logs[id as usize].segment,
            position: group as u64,
            bytes: 0..0,
            is_whole: true,
            end: None,
            missing: Missing::Nothing,
        }
    }

    fn end_group(&mut self, group: usize, is_durable: bool) {
        for id in GROUPS[group] {
            let Log { ends, batches, .. } = &mut self.logs[*id as usize];
            let first = batches.iter().position(|batch| batch.0 == group).unwrap() as i64;
            if is_durable {
                ends.set_journaled(Offset(first), Offset(first + 1));
            } else {
                ends.withdraw();
            }
        }
    }

    fn complete(&mut self, at: usize, outcome: Outcome) -> bool {
        let is_durable = outcome == Outcome::Durable;
        self.may_fail &= is_durable;
        match self.running.remove(at) {
            Running::Append(group, append, write) => {
                self.end_write(write, is_durable);
                self.running.insert(at, Running::Written(group, append, outcome));
                self.complete(at, Outcome::Durable);
            }
            Running::Page(write) => {
                self.books.page_written(write.file, is_durable);
                self.end_write(write, is_durable);
            }
            Running::Reuse(write) if is_durable => {
                let clearing = self.books.begun(write.file, write.frame.stamp.generation);
                self.books.cleared(write.file, clearing);
                self.books.use_again(write.file);
                self.end_write(write, true);
            }
            Running::Reuse(write) => {
                self.books.reuse_failed(write.file);
                self.running.push(Running::RetryReuse(write.file));
                self.end_write(write, false);
            }
            _ if !is_durable => return false,
            waiting @ Running::Written(group, append, outcome) => {
                let Some(is_found) = self.books.end_append(&append, outcome) else {
                    self.running.insert(at, waiting);
                    return false;
                };
                self.end_group(group, is_found);
            }
            Running::Settle(file) => {
                for (id, end) in self.books.logs_of(file) {
                    self.logs[id as usize].flush(end);
                }
                self.books.settled(file);
            }
            Running::RetryReuse(file) => self.books.settled(file),
            Running::WatchIdle if self.books.watch_idle() => self.running.push(Running::WatchIdle),
            Running::WatchIdle => {}
        }
        true
    }

    fn end_write(&mut self, write: Write, is_durable: bool) {
        if is_durable {
            self.failed.take_if(|it| (it.file, it.position) == (write.file, write.position));
            self.durable.insert((write.file, write.position), write.frame);
        } else {
            self.failed = Some(write);
        }
    }

    /// The next step of a truncation that removes all batches of a log.
    fn truncate(&mut self) -> bool {
        let groups = self.running.iter().filter_map(|running| match running {
            Running::Append(group, ..) | Running::Written(group, ..) => Some(*group),
            _ => None,
        });
        let is_busy = groups.chain(self.admitted).any(|group| GROUPS[group].contains(&TRUNCATED));
        let log = &mut self.logs[TRUNCATED as usize];
        self.truncation = match self.truncation {
            Truncation::NotBegun if !is_busy && !log.batches.is_empty() => {
                log.flush(ALL);
                self.books.mark(TRUNCATED, partition(TRUNCATED), Mark::Cut);
                Truncation::Marking
            }
            Truncation::Marking if !self.books.has_waiting_mark(TRUNCATED) => {
                self.books.release_below(TRUNCATED, ALL);
                Truncation::Releasing
            }
            Truncation::Releasing if !self.books.refers_below(TRUNCATED, ALL) => {
                self.removed.extend(log.batches.drain(..));
                log.ends.truncate(Offset::ZERO);
                log.segment = Offset::ZERO;
                Truncation::Done
            }
            _ => return false,
        };
        true
    }

    fn take_effects(&mut self) {
        while let Some(effect) = self.books.next_effect() {
            self.running.push(match effect {
                Effect::Grow => unreachable!("the disk is full"),
                Effect::WritePage { file, position, stamp, marks } => {
                    Running::Page(Write { file, position, frame: frame(stamp, Vec::new(), marks) })
                }
                Effect::Settle(file) => Running::Settle(file),
                Effect::Reuse(file) => {
                    let frame = first_frame(self.books.files[file].generation + 1);
                    Running::Reuse(Write { file, position: 0, frame })
                }
                Effect::WatchIdle => Running::WatchIdle,
            });
        }
    }

    /// Cuts the power in each possible way, and replays the journal.
    fn check_power_cuts(&self) {
        let in_flight = self.running.iter().filter_map(|running| match running {
            Running::Append(.., write) | Running::Page(write) | Running::Reuse(write) => {
                Some(write)
            }
            _ => None,
        });
        let doubtful: Vec<&Write> = self.failed.iter().chain(in_flight).collect();
        for arrived in 0..1 << doubtful.len() {
            let mut disk: BTreeMap<_, _> = self.durable.iter().map(|(at, it)| (*at, it)).collect();
            for (_, write) in doubtful.iter().enumerate().filter(|(at, _)| arrived >> at & 1 == 1) {
                disk.insert((write.file, write.position), &write.frame);
            }
            let mut replayed = BTreeSet::new();
            for entry in [0, 1].into_iter().flat_map(|file| replay(&disk, file)) {
                let id = entry.index as u64;
                assert!(self.books.refers_below(id, entry.segment.plus(1)), "unknown: {self:#?}");
                replayed.insert((entry.position as usize, id));
            }
            assert!(replayed.is_disjoint(&self.removed), "a truncation is undone: {self:#?}");
            for Log { ends, batches, .. } in &self.logs {
                let needed = &batches[ends.flushed().0 as usize..ends.stable().0 as usize];
                assert!(needed.iter().all(|it| replayed.contains(it)), "lost: {self:#?}");
            }
        }
    }
}

impl Log {
    fn end(&self) -> Offset {
        Offset(self.batches.len() as i64)
    }

    /// Flushes the journaled batches below `end` in their segment.
    fn flush(&mut self, end: Offset) {
        let end = end.min(self.ends.journaled()).max(self.ends.written());
        self.ends.set_written(end);
        self.ends.set_flushed(end);
    }
}

/// The entries that a replay takes from one file.
fn replay(disk: &BTreeMap<(usize, u64), &Frame>, file: usize) -> Vec<FrameEntry> {
    let read = |position: u64| disk.get(&(file, position)).map(|frame| (*frame).clone());
    let mut walk = Walk::default();
    loop {
        let found = read(walk.at());
        if walk.found(found) == Next::Look {
            let mut places = walk.places_behind(12 * PAGE);
            if !places.any(|at| read(at).is_some_and(|frame| walk.behind(at, frame))) {
                break;
            }
        }
    }
    let contents = walk.end();
    assert_eq!(contents.lost, None, "a power cut looks like damage");
    contents.frames.into_iter().flat_map(|(_, frame)| frame.entries).collect()
}

/// Returns the most appends that were in flight, and whether a file was used again.
fn try_all_orders(appends_of_file: u64) -> (u64, bool) {
    let hasher = RandomState::new();
    let mut seen = HashSet::new();
    let mut left = vec![World::new(appends_of_file)];
    let mut in_flight_max = 0;
    let mut has_reused = false;
    while let Some(world) = left.pop() {
        world.check_power_cuts();
        let in_flight = world.running.iter().filter(|it| matches!(it, Running::Append(..)));
        in_flight_max = in_flight_max.max(in_flight.count() as u64);
        has_reused |= world.books.files.iter().any(|file| file.generation % 100 > 0);
        let successors = world.successors();
        if successors.is_empty() {
            let is_idle = world.running.is_empty() && world.admitted.is_none();
            let is_in_use = world.books.files.iter().all(|file| file.phase == Phase::InUse);
            let is_done = world.next_group == GROUPS.len() && world.truncation == Truncation::Done;
            assert!(is_idle && is_in_use && is_done, "stuck: {world:#?}");
        }
        let is_new = |world: &World| seen.insert(hasher.hash_one(format!("{world:?}")));
        left.extend(successors.into_iter().filter(is_new));
    }
    (in_flight_max, has_reused)
}

#[test]
fn no_order_in_one_file_loses_an_acknowledged_batch_or_undoes_a_truncation() {
    assert_eq!(try_all_orders(8), (4, true));
}

#[test]
fn no_order_in_two_files_loses_an_acknowledged_batch_or_undoes_a_truncation() {
    assert_eq!(try_all_orders(2), (2, true));
}
