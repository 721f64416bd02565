//! How many shards the partitions with traffic use.
//!
//! A shard is filled before the next is used. An overloaded shard does not show how much work waits, so the width reaches all shards
//! in two steps. The work at which that happened limits a shard for a while. CPU time alone cannot say whether fewer shards are
//! enough, because the same work costs more on more shards.

use crate::shards::Shards;
use core::time::Duration;
use flowstone_types::Instant;

/// The bytes that one shard appends and reads in a second. A core can do more, but at this rate a further shard costs little.
const BYTES_MAX: u64 = 160 << 20;
/// Partitions with traffic on one shard. It keeps about so many files open.
const PARTITIONS_MAX: u64 = 1000;
/// So many reports in a row must show an overloaded shard. A single one may be due to moves, or to a new topic.
const OVERLOADED_REPORTS: u32 = 2;
/// The width then grows by this factor. If the next report shows an overload too, all shards are used.
const OVERLOADED_GROWTH: usize = 4;
/// How long fewer shards must be enough before fewer are used.
const NARROWS_AFTER: Duration = Duration::from_secs(30);
/// How long the first overload limits a shard's work. The time doubles with each further one.
const LIMITED_MIN: Duration = Duration::from_mins(1);
const LIMITED_MAX: Duration = Duration::from_hours(1);

/// The load of all shards together.
#[derive(Clone, Copy, Default)]
pub struct Demand {
    /// In a second.
    pub work: u64,
    /// The bytes of appends and reads in a second.
    pub bytes: u64,
    /// Partitions with steady traffic.
    pub partitions: u64,
    /// CPU time, in percent of one CPU.
    pub busy_percent: u64,
    /// Whether a shard that could give partitions away lets work wait.
    pub is_overloaded: bool,
}

pub struct Width {
    count: usize,
    overloaded_reports: u32,
    /// Since when fewer shards are enough, and the most that were needed since.
    spare: Option<(Instant, usize)>,
    /// The limit of a shard's work after an overload, and when that limit ends.
    limit: (u64, Instant),
    limited_for: Duration,
}

impl Width {
    pub const fn new() -> Self {
        Self {
            count: 1,
            overloaded_reports: 0,
            spare: None,
            limit: (u64::MAX, Instant(0)),
            limited_for: LIMITED_MIN,
        }
    }

    pub const fn get(&self) -> usize {
        self.count
    }

    /// Takes the next report. More shards are used at once, and fewer only after a while.
    pub fn follow(&mut self, shards: &Shards, demand: Demand, now: Instant) {
        let is_overloaded = demand.is_overloaded && self.count < shards.all.len();
        self.overloaded_reports = if is_overloaded { self.overloaded_reports + 1 } else { 0 };
        if self.overloaded_reports >= OVERLOADED_REPORTS {
            let limit = (demand.work / self.count as u64 * 3 / 4).max(1);
            self.limit = (limit, now.after(self.limited_for));
            self.limited_for = LIMITED_MAX.min(self.limited_for * 2);
            let is_first_step = self.overloaded_reports == OVERLOADED_REPORTS;
            let count =
                if is_first_step { self.count * OVERLOADED_GROWTH } else { shards.all.len() };
            return self.set(shards.round_up(count as u64));
        }
        let ample = self.ample(shards, demand, now);
        let needed = self.needed(demand, 100, now);
        if needed > self.count as u64 {
            self.set(shards.round_up(needed));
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
        shards.round_up(self.needed(demand, 150, now).max(demand.busy_percent.div_ceil(100)))
    }

    pub const fn set(&mut self, count: usize) {
        if count < self.count {
            self.overloaded_reports = 0;
        }
        self.count = count;
        self.spare = None;
    }

    /// The shards that so many percent of a demand need.
    fn needed(&self, demand: Demand, percent: u64, now: Instant) -> u64 {
        let (limit, until) = self.limit;
        let work_max = if now < until { limit } else { u64::MAX };
        let shards = |amount: u64, most: u64| (amount * percent / 100).div_ceil(most);
        shards(demand.work, work_max)
            .max(shards(demand.bytes, BYTES_MAX))
            .max(shards(demand.partitions, PARTITIONS_MAX))
    }
}
