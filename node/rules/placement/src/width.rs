//! How many shards the partitions with traffic use.
//!
//! The width follows the work, which clients decide and which a move does not change. CPU time does change with a move, so it
//! only corrects the width where the work costs more than assumed.

use crate::shards::Shards;
use core::time::Duration;
use flowstone_types::Instant;

/// The work of one shard in a second: 20,000 small appends and reads, or 80 MiB. A core can do several times that, but each
/// shard also has only its own share of the cache.
const WORK_MAX: u64 = 80 << 20;
/// Partitions with traffic on one shard. It keeps about so many files open.
const PARTITIONS_MAX: u64 = 1000;
/// So many reports in a row must show an overloaded shard. A single one may be due to moves, or to a new topic.
const OVERLOADED_REPORTS: u32 = 2;
/// How long fewer shards must be enough before fewer are used.
const NARROWS_AFTER: Duration = Duration::from_secs(30);
/// How long the first overload lowers the limit of work. The time doubles with each further one.
const LOWERED_MIN: Duration = Duration::from_mins(1);
const LOWERED_MAX: Duration = Duration::from_hours(1);

/// The load of all shards together.
#[derive(Clone, Copy, Default)]
pub struct Demand {
    /// In a second.
    pub work: u64,
    /// Partitions with steady traffic.
    pub partitions: u64,
    /// CPU time, in percent of one CPU.
    pub busy_percent: u64,
    /// Whether a shard that could give partitions away has little idle time.
    pub is_overloaded: bool,
}

pub struct Width {
    count: usize,
    overloaded_reports: u32,
    /// Since when fewer shards are enough, and the most that were needed since.
    spare: Option<(Instant, usize)>,
    /// The limit of a shard's work after an overload, and when that limit ends.
    lowered: (u64, Instant),
    lowered_for: Duration,
}

impl Width {
    pub const fn new() -> Self {
        Self {
            count: 1,
            overloaded_reports: 0,
            spare: None,
            lowered: (WORK_MAX, Instant(0)),
            lowered_for: LOWERED_MIN,
        }
    }

    pub const fn get(&self) -> usize {
        self.count
    }

    /// Takes the next report. More shards are used at once, and fewer only after a while.
    pub fn follow(&mut self, shards: &Shards, demand: Demand, now: Instant) {
        let is_overloaded = demand.is_overloaded && self.count < shards.all.len();
        self.overloaded_reports = if is_overloaded { self.overloaded_reports + 1 } else { 0 };
        if self.overloaded_reports == OVERLOADED_REPORTS {
            let limit = (demand.work / self.count as u64 / 2).clamp(1, WORK_MAX);
            self.lowered = (limit, now.after(self.lowered_for));
            self.lowered_for = LOWERED_MAX.min(self.lowered_for * 2);
            // A full shard slows its clients down, so their real demand is unknown.
            return self.set(shards.all.len());
        }
        let ample = self.ample(shards, demand, now);
        if self.needed(demand.work, demand.partitions, now) > self.count as u64 {
            self.set(ample);
        } else if ample >= self.count {
            self.spare = None;
        } else {
            let (since, most) = self.spare.unwrap_or((now, ample));
            self.spare = Some((since, most.max(ample)));
            if now.since(since) >= NARROWS_AFTER {
                self.set(most.max(ample));
            }
        }
    }

    /// The width that has room for half as much again.
    pub fn ample(&self, shards: &Shards, demand: Demand, now: Instant) -> usize {
        let needed = self.needed(demand.work * 3 / 2, demand.partitions * 3 / 2, now);
        shards.round_up(needed.max(demand.busy_percent.div_ceil(100)))
    }

    pub const fn set(&mut self, count: usize) {
        if count != self.count {
            self.overloaded_reports = 0;
        }
        (self.count, self.spare) = (count, None);
    }

    fn needed(&self, work: u64, partitions: u64, now: Instant) -> u64 {
        let (lowered, until) = self.lowered;
        let limit = if now < until { lowered } else { WORK_MAX };
        work.div_ceil(limit).max(partitions.div_ceil(PARTITIONS_MAX))
    }
}
