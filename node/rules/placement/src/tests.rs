use crate::{PartitionLoad, Planner, ShardLoad, Shards, home_of};
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, PartitionId, Uuid};

const SHARDS: usize = 16;
const PARTITIONS_PER_SHARD: usize = 6;
const PARTITIONS: usize = PARTITIONS_PER_SHARD * SHARDS;

/// A broker with one topic.
struct Broker {
    planner: Planner,
    shards: usize,
    owners: Vec<usize>,
    now: Instant,
    /// The CPU time of an operation.
    cost: Duration,
    /// The bytes of an operation.
    bytes: u64,
    can_move: bool,
}

fn id(index: usize) -> PartitionId {
    PartitionId { topic: Uuid(0xfeed_0000_0000_0001), index: index as i32 }
}

fn homes(shards: usize) -> Vec<usize> {
    (0..PARTITIONS_PER_SHARD * shards).map(|index| home_of(id(index), &(0..shards))).collect()
}

impl Broker {
    fn with_cpus(cpus: usize) -> Self {
        Self::new(SHARDS, cpus)
    }

    fn new(shards: usize, cpus: usize) -> Self {
        let now = Instant(1);
        let planner = Planner::new(Shards { all: 0..shards, cpus, offset: 3 }, now);
        let cost = Duration::from_micros(5);
        Self { planner, shards, owners: homes(shards), now, cost, bytes: 8 << 10, can_move: true }
    }

    /// Each partition has `rate` operations in each second. Returns the number of moves that were asked for.
    fn run(&mut self, seconds: u64, mut rate: impl FnMut(usize) -> u32) -> usize {
        let mut count = 0;
        for _ in 0..seconds {
            let mut loads = vec![ShardLoad::default(); self.shards];
            for (index, owner) in self.owners.iter().enumerate() {
                let rate = rate(index);
                let load = &mut loads[*owner];
                let operations = u64::from(rate);
                let used =
                    PartitionLoad { id: id(index), operations, bytes: operations * self.bytes };
                load.partitions.extend((rate > 0).then_some(used));
                load.busy += self.cost * rate;
            }
            for load in &mut loads {
                self.carry(load);
            }
            self.now = self.now.after(Duration::from_secs(1));
            let moves = self.planner.plan(&loads, self.now);
            count += moves.len();
            if self.can_move {
                for it in &moves {
                    let owner = &mut self.owners[it.id.index as usize];
                    assert_eq!(core::mem::replace(owner, it.to), it.from);
                }
                self.planner.moved(&moves);
            }
        }
        count
    }

    /// Limits a shard's load to what it can do in a second. An operation that finds the shard idle ends a sleep.
    fn carry(&self, load: &mut ShardLoad) {
        let second = 1_000_000;
        let wanted = load.busy.as_micros() as u64;
        let busy = wanted.min(second);
        for it in &mut load.partitions {
            it.operations = it.operations * busy / wanted;
            it.bytes = it.operations * self.bytes;
        }
        let operations: u64 = load.partitions.iter().map(|it| it.operations).sum();
        load.busy = Duration::from_micros(busy);
        load.sleeps = (operations * (second - busy) / second) as u32;
    }

    fn used(&self) -> usize {
        self.owners.iter().collect::<BTreeSet<_>>().len()
    }

    /// The work of the busiest shard, in percent of the mean.
    fn busiest(&self, rate: impl Fn(usize) -> u32) -> u32 {
        let mut work = [0; SHARDS];
        for (index, owner) in self.owners.iter().enumerate() {
            work[*owner] += rate(index);
        }
        work.iter().max().unwrap() * 100 / (work.iter().sum::<u32>() / SHARDS as u32)
    }
}

#[test]
fn a_topics_partitions_begin_evenly_spread() {
    assert_eq!(Broker::with_cpus(16).busiest(|_| 1), 100);
}

#[test]
fn a_missing_shard_moves_only_its_own_partitions_and_spreads_them() {
    for (full, shards) in [(32, 1..32), (32, 0..31), (32, 1..29), (24, 0..22), (2, 1..2)] {
        let mut counts = vec![0; shards.end];
        for index in 0..full * shards.len() {
            let usual = home_of(id(index), &(0..full));
            let home = home_of(id(index), &shards);
            assert!(home == usual || !shards.contains(&usual), "partition {index} on {shards:?}");
            counts[home] += 1;
        }
        assert_eq!(counts[shards.clone()], vec![full; shards.len()], "{shards:?}");
    }
}

#[test]
fn the_shards_in_use_follow_the_load() {
    let mut broker = Broker::with_cpus(16);
    for (seconds, rate, used) in [(3, 30, 1), (1, 400, 2), (1, 5000, 16), (29, 30, 16), (2, 30, 1)]
    {
        broker.run(seconds, |_| rate);
        assert_eq!(broker.used(), used, "after {seconds} s at {rate}");
    }
    broker.run(301, |_| 0);
    assert_eq!((broker.planner.partitions(), broker.owners), (0, homes(SHARDS)));
}

#[test]
fn a_busy_shard_keeps_its_partitions_while_no_work_waits() {
    let mut broker =
        Broker { bytes: 1000, cost: Duration::from_micros(10), ..Broker::with_cpus(16) };
    broker.run(60, |_| 950);
    assert_eq!(broker.used(), 1, "it is 91 % busy");
}

#[test]
fn the_shards_in_use_grow_until_no_work_waits() {
    let mut broker =
        Broker { bytes: 100, cost: Duration::from_micros(10), ..Broker::with_cpus(16) };
    broker.run(5, |_| 30);
    let mut used = Vec::new();
    for _ in 0..300 {
        broker.run(1, |_| 2800);
        used.push(broker.used());
    }
    used.dedup();
    assert_eq!(used, [1, 4]);
}

/// With 100 bytes, only the overload shows the burst. With 2,000, each full shard also asks for one more by its bytes.
#[test]
fn a_burst_after_a_quiet_minute_has_its_shards_of_64_in_three_reports() {
    for (needed, bytes, trickle) in
        [(2, 100, 1), (8, 100, 0), (16, 2000, 1), (32, 100, 1), (64, 2000, 0)]
    {
        let cost = Duration::from_micros(10);
        let mut broker = Broker { cost, bytes, ..Broker::new(64, 64) };
        broker.run(5, |_| 1);
        broker.run(60, |_| trickle);
        assert_eq!(broker.used(), 1);
        // It keeps `needed` shards 70 % busy.
        let rate = (needed * 70_000 / broker.owners.len()) as u32;
        broker.run(3, |_| rate);
        assert!(broker.used() >= needed, "{} of {needed} at {bytes} bytes", broker.used());
        broker.run(200, |_| rate);
        let width = broker.planner.width();
        assert!((needed..=2 * needed).contains(&width), "{width} for {needed} at {bytes} bytes");
    }
}

#[test]
fn a_load_that_needs_all_cpus_moves_nothing() {
    assert_eq!(Broker::with_cpus(16).run(60, |_| 5000), 0);
    assert_eq!(Broker::with_cpus(2).run(60, |_| 200), 0);
}

#[test]
fn sporadic_traffic_and_a_single_partition_move_nothing() {
    let mut broker = Broker::with_cpus(16);
    for _ in 0..5 {
        assert_eq!(broker.run(1, |_| 1) + broker.run(15, |index| u32::from(index == 0)), 0);
    }
}

#[test]
fn uneven_partitions_are_evened_out_once() {
    let every_fourth = |index: usize| if index.is_multiple_of(4) { 9000 } else { 2000 };
    let mut broker = Broker::with_cpus(16);
    assert!(broker.busiest(every_fourth) > 200);
    broker.run(30, every_fourth);
    assert!(broker.busiest(every_fourth) <= 120, "{}", broker.busiest(every_fourth));
    assert_eq!(broker.run(60, every_fourth), 0);
}

#[test]
fn noise_moves_nothing_at_any_rate() {
    let mut state = 1_u32;
    for rate in [100, 142, 213, 284, 426, 853, 1137, 1706] {
        let mut noisy = |_| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            rate / 2 + (state >> 16) % rate
        };
        let mut broker = Broker::with_cpus(16);
        broker.run(40, &mut noisy);
        assert_eq!(broker.run(100, &mut noisy), 0, "at {rate}");
    }
}

#[test]
fn bursts_keep_their_shards() {
    let mut broker = Broker::with_cpus(16);
    broker.run(5, |_| 30);
    broker.run(1, |_| 5000);
    for _ in 0..5 {
        assert_eq!(broker.run(20, |_| 30) + broker.run(1, |_| 5000), 0);
    }
}

#[test]
fn an_overloaded_shard_is_relieved_and_is_tried_ever_less_often() {
    let mut broker = Broker { cost: Duration::from_micros(300), ..Broker::with_cpus(16) };
    let mut overloaded = 0;
    for _ in 0..1000 {
        broker.run(1, |_| 30);
        overloaded += usize::from(broker.used() == 1);
    }
    assert!((2..=10).contains(&overloaded), "{overloaded} seconds");
}

#[test]
fn a_move_that_fails_is_tried_ever_less_often() {
    let mut broker = Broker { can_move: false, ..Broker::with_cpus(16) };
    assert!(broker.run(200, |_| 30) <= 10 * PARTITIONS);
    broker.can_move = true;
    broker.run(60, |_| 30);
    assert_eq!(broker.used(), 1);
}
