//! Keeps the load of the partitions with traffic, and says which of them move.

use crate::even::even_out;
use crate::shards::{Shards, home_of};
use crate::width::{Demand, Width};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, PartitionId};

/// Work is counted in bytes. An append or a read costs about as much as this many.
const OPERATION_BYTES: u64 = 4096;
/// A shard is overloaded if it is busier than this, and on average works for longer than that without a pause. Being busy is not
/// enough: the busier a shard is, the more batches share a commit and a fetch, and the less each costs.
const OVERLOADED_PERCENT: u64 = 50;
const OVERLOADED_STRETCH: Duration = Duration::from_millis(2);
/// A partition's work is the mean of about so many reports.
const MEAN_REPORTS: u64 = 16;
/// A partition has steady traffic once it was in so many reports.
const STEADY_REPORTS: u64 = 3;
/// A partition without steady traffic is forgotten after so long without any. A move would cost more than it saves.
const SPORADIC_AFTER: Duration = Duration::from_secs(10);
/// Any other one returns to its home shard after so long without traffic.
const IDLE_AFTER: Duration = Duration::from_mins(5);
/// The least time between two changes at the same width. Moves are cheaper together.
const CHANGE_PAUSE: Duration = Duration::from_secs(10);
/// The pause before a move that has not happened is tried again. It doubles with each attempt.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_mins(1);

/// What one shard has done since the last report.
#[derive(Clone, Default, Debug)]
pub struct ShardLoad {
    /// Its CPU time.
    pub busy: Duration,
    /// How often it ran out of work.
    pub sleeps: u32,
    /// Its partitions that had traffic, and may move.
    pub partitions: Vec<PartitionLoad>,
}

/// The traffic of one partition since the last report.
#[derive(Clone, Copy, Debug)]
pub struct PartitionLoad {
    /// The partition.
    pub id: PartitionId,
    /// Appended batches, and reads that found records.
    pub operations: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A partition changes its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    /// The partition.
    pub id: PartitionId,
    /// Its owner.
    pub from: usize,
    /// Its next owner.
    pub to: usize,
}

/// Places the partitions of one broker.
pub struct Planner {
    shards: Shards,
    width: Width,
    partitions: BTreeMap<PartitionId, Active>,
    reported: Instant,
    next_change: Instant,
}

/// A partition with traffic.
#[derive(Default)]
struct Active {
    owner: usize,
    /// Where it should be. `None` until its traffic is steady.
    place: Option<usize>,
    /// Its work in a second: in the latest report, and the mean.
    latest: u64,
    work: u64,
    /// The reports since its traffic began, and those of them that had it.
    age: u64,
    reports: u64,
    used: Instant,
    retry_at: Instant,
    retry_pause: Duration,
}

impl Active {
    const fn is_steady(&self) -> bool {
        self.reports >= STEADY_REPORTS
    }
}

impl Planner {
    /// All partitions are on their home shards. The first report counts from `now`.
    pub const fn new(shards: Shards, now: Instant) -> Self {
        let partitions = BTreeMap::new();
        Self { shards, width: Width::new(), partitions, reported: now, next_change: now }
    }

    /// How many shards the partitions with traffic should use.
    pub const fn width(&self) -> usize {
        self.width.get()
    }

    /// How many partitions it keeps. The time of [`Planner::plan`] grows with that.
    pub fn partitions(&self) -> usize {
        self.partitions.len()
    }

    /// Takes a report with the load of each shard, from shard 0 on. Returns the moves to try.
    pub fn plan(&mut self, loads: &[ShardLoad], now: Instant) -> Vec<Move> {
        let demand = self.count(loads, now);
        let mut moves = self.forget_idle(now);
        let before = self.width();
        let placed = self.partitions.values().filter(|it| it.place.is_some()).count() as u64;
        if placed > 0 {
            self.width.follow(&self.shards, demand, now);
        }
        // A single partition is on one shard anyway.
        let may_change = now >= self.next_change && demand.partitions > 1;
        if may_change && demand.partitions > placed {
            let ample = self.width.ample(&self.shards, demand, now);
            if placed == 0 || ample > self.width() {
                self.width.set(ample);
            }
        }
        let is_new_width = self.width() != before;
        if (may_change || is_new_width) && self.place(is_new_width) {
            self.next_change = now.after(CHANGE_PAUSE);
        }
        for (id, it) in &mut self.partitions {
            if let Some(to) = it.place.filter(|to| *to != it.owner && now >= it.retry_at) {
                it.retry_pause = (it.retry_pause * 2).clamp(RETRY_MIN, RETRY_MAX);
                it.retry_at = now.after(it.retry_pause);
                moves.push(Move { id: *id, from: it.owner, to });
            }
        }
        moves
    }

    /// Notes the moves that have happened.
    pub fn moved(&mut self, moves: &[Move]) {
        for Move { id, to, .. } in moves {
            if let Some(it) = self.partitions.get_mut(id) {
                it.owner = *to;
                it.retry_at = Instant(0);
                it.retry_pause = Duration::ZERO;
            }
        }
    }

    fn count(&mut self, loads: &[ShardLoad], now: Instant) -> Demand {
        let ms = (now.since(self.reported).as_millis() as u64).max(1);
        self.reported = now;
        let mut demand = Demand::default();
        for (shard, load) in loads.iter().enumerate().skip(self.shards.all.start) {
            let percent = load.busy.as_millis() as u64 * 100 / ms;
            demand.busy_percent += percent;
            demand.is_overloaded |= percent > OVERLOADED_PERCENT
                && load.busy > OVERLOADED_STRETCH * load.sleeps
                && load.partitions.len() > 1;
            for PartitionLoad { id, operations, bytes } in &load.partitions {
                let it = self.partitions.entry(*id).or_default();
                it.latest = (operations * OPERATION_BYTES + bytes) * 1000 / ms;
                it.owner = shard;
                it.used = now;
                it.reports += 1;
                demand.bytes += bytes * 1000 / ms;
            }
        }
        for it in self.partitions.values_mut() {
            let latest = core::mem::take(&mut it.latest);
            it.age = MEAN_REPORTS.min(it.age + 1);
            it.work = (it.work * (it.age - 1) + latest) / it.age;
            demand.work += latest;
            demand.partitions += u64::from(it.is_steady());
        }
        demand
    }

    /// Returns the moves to home shards. Each is tried once.
    fn forget_idle(&mut self, now: Instant) -> Vec<Move> {
        let mut moves = Vec::new();
        self.partitions.retain(|id, it| {
            let stays =
                now.since(it.used) < if it.is_steady() { IDLE_AFTER } else { SPORADIC_AFTER };
            let to = home_of(*id, &self.shards.all);
            moves.extend((!stays && it.owner != to).then_some(Move {
                id: *id,
                from: it.owner,
                to,
            }));
            stays
        });
        moves
    }

    /// Gives each partition with steady traffic a shard. Returns whether anything has changed.
    fn place(&mut self, is_new_width: bool) -> bool {
        let width = self.width();
        let mut has_changed = false;
        for (id, it) in &mut self.partitions {
            if it.is_steady() && (is_new_width || it.place.is_none()) {
                it.place = Some(self.shards.of(*id, width));
                has_changed = true;
            }
        }
        let placed = self.partitions.iter().filter_map(|(id, it)| Some((*id, it.place?, it.work)));
        for (id, to) in even_out((0..width).map(|slot| self.shards.at(slot)), placed) {
            self.partitions.entry(id).and_modify(|it| it.place = Some(to));
            has_changed = true;
        }
        has_changed
    }
}
