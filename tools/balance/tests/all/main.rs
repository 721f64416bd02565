//! Properties of plans, on clusters that a seed makes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flowstone_balance::{Broker, Load, Partition, Planner, Tolerance};
use flowstone_random::Random;

const TENTH: Tolerance = Tolerance { share: 0.1, bytes: 0, traffic: 0 };

fn seeds(count: u64) -> impl Iterator<Item = (u64, Random)> {
    let first: u64 = std::env::var("FLOWSTONE_SEED").map_or(1, |seed| seed.parse().unwrap());
    (first..first + count).map(|seed| (seed, Random::new(seed)))
}

/// Brokers 0, 1, 2 and so on. Each letter is a rack, and `-` is none.
fn brokers(racks: &str) -> Vec<Broker> {
    let broker = |(id, rack): (i32, char)| Broker {
        id,
        rack: (rack != '-').then(|| rack.into()),
        disk_bytes: 0,
        is_active: true,
    };
    (0..).zip(racks.chars()).map(broker).collect()
}

/// Partitions from 1 MB to 4 GB on the first `used` brokers. A twentieth of them has half of the bytes.
fn skewed(random: &mut Random, count: usize, used: usize, factor: usize) -> Vec<Partition> {
    let partition = |_| {
        let first = random.below(used);
        let replicas = (first..first + factor).map(|at| (at % used) as i32).collect();
        let scale = 1_000_000 << random.below(13).min(random.below(26));
        Partition { replicas, bytes: random.between(scale / 2, scale), traffic: 0 }
    };
    (0..count).map(partition).collect()
}

fn balanced<'a>(brokers: &[Broker], partitions: &'a [Partition]) -> Planner<'a> {
    let mut planner = Planner::new(brokers, partitions);
    planner.separate_racks();
    planner.balance_replicas(TENTH);
    planner.balance_leaders(TENTH.share);
    planner
}

fn applied(planner: &Planner<'_>, partitions: &[Partition]) -> Vec<Partition> {
    let mut after = partitions.to_vec();
    planner.changes().for_each(|(at, new)| after[at].replicas = new);
    after
}

fn copied_bytes(planner: &Planner<'_>, partitions: &[Partition]) -> u64 {
    let copied = |(at, new): (usize, Vec<i32>)| {
        let Partition { replicas, bytes, .. } = &partitions[at];
        new.iter().filter(|id| !replicas.contains(id)).count() as u64 * bytes
    };
    planner.changes().map(copied).sum()
}

/// The largest distance of a broker from the mean, as a share of the mean.
fn spread(planner: &Planner<'_>, of: fn(&Load) -> u64) -> f64 {
    let values: Vec<f64> = planner.loads().values().map(|load| of(load) as f64).collect();
    let mean = values.iter().sum::<f64>() / values.len() as f64;
    values.iter().map(|value| (value / mean - 1.0).abs()).fold(0.0, f64::max)
}

#[test]
fn an_empty_broker_is_filled_with_little_more_than_it_needs() {
    for (seed, mut random) in seeds(30) {
        let partitions = skewed(&mut random, 1000, 3, 1 + seed as usize % 3);
        let before = Planner::new(&brokers("----"), &partitions).loads();
        let even = before.values().map(|load| load.bytes as f64).sum::<f64>() / 4.0;
        let beyond = |by: fn(f64, f64) -> f64| {
            before.values().map(|load| by(load.bytes as f64, even).max(0.0)).sum::<f64>()
        };
        let least = beyond(|has, even| 0.9 * even - has).max(beyond(|has, even| has - 1.1 * even));
        let planner = balanced(&brokers("----"), &partitions);
        let measures: [fn(&Load) -> u64; 3] = [|it| it.bytes, |it| it.replicas, |it| it.leaders];
        assert!(measures.iter().all(|of| spread(&planner, *of) <= 0.100_001), "seed {seed}");
        let ratio = copied_bytes(&planner, &partitions) as f64 / least;
        assert!(ratio <= 1.2, "seed {seed}: {ratio} times the least");
    }
}

#[test]
fn plans_keep_replicas_and_racks_apart_and_leave_nothing_to_do() {
    for (seed, mut random) in seeds(300) {
        let layouts = ["--", "aab", "aabc", "aabbcc", "aaab-", "-------", "abcabcab"];
        let mut brokers = brokers(random.pick::<&str>(&layouts));
        let knows_disks = random.one_in(2);
        for broker in &mut brokers {
            broker.is_active = !random.one_in(8);
            broker.disk_bytes = if knows_disks { random.between(1, 4) << 40 } else { 0 };
        }
        // One more than there are brokers: a replica may be on a broker that is not registered.
        let used = 1 + random.below(brokers.len() + 1);
        let count = random.below(120);
        let factor = 1 + random.below(used.min(4));
        let mut partitions = skewed(&mut random, count, used, factor);
        for partition in &mut partitions {
            partition.traffic = random.between(0, 1000).pow(2) * u64::from(random.one_in(3));
            partition.bytes *= u64::from(!random.one_in(5));
        }
        let after = applied(&balanced(&brokers, &partitions), &partitions);
        let broker = |id: &i32| brokers.get(*id as usize);
        let racks = |it: &Partition| {
            let rack = |id| broker(id).and_then(|it| it.rack.clone()).ok_or(*id);
            it.replicas.iter().map(rack).collect::<BTreeSet<_>>().len()
        };
        for (old, new) in partitions.iter().zip(&after) {
            let [had, has] = [old, new].map(|it| it.replicas.iter().collect::<BTreeSet<_>>());
            assert_eq!((has.len(), new.replicas.len()), (factor, factor), "seed {seed}");
            assert!(racks(new) >= racks(old), "seed {seed}: {old:?} {new:?}");
            let is_active = |id: &&i32| broker(id).is_some_and(|it| it.is_active);
            assert!(had.symmetric_difference(&has).all(is_active), "seed {seed}");
        }
        assert_eq!(balanced(&brokers, &after).changes().next(), None, "seed {seed}");
    }
}

#[test]
fn traffic_is_balanced_where_the_bytes_are_even() {
    let partition = |at: i32| Partition {
        replicas: vec![at % 2],
        bytes: 1000,
        traffic: u64::from(at % 2 == 0 && at < 16) * 500,
    };
    let partitions: Vec<_> = (0..200).map(partition).collect();
    let planner = balanced(&brokers("--"), &partitions);
    assert_eq!(planner.loads().values().map(|it| it.traffic).collect::<Vec<_>>(), [2000, 2000]);
    assert_eq!(planner.changes().count(), 4);
    let mut planner = Planner::new(&brokers("--"), &partitions);
    planner.balance_replicas(Tolerance { traffic: 2000, ..TENTH });
    assert_eq!(planner.changes().count(), 0, "the difference is within the slack");
}

/// Three brokers with three replicas. Each partition has its leader and its traffic.
fn fully_replicated(partitions: impl IntoIterator<Item = (i32, u64)>) -> Vec<Partition> {
    let partition = |(leader, traffic)| Partition {
        replicas: (leader..leader + 3).map(|id: i32| id % 3).collect(),
        bytes: 1000,
        traffic,
    };
    partitions.into_iter().map(partition).collect()
}

fn leaders(planner: &Planner<'_>) -> Vec<(u64, u64)> {
    planner.loads().values().map(|it| (it.leaders, it.leader_traffic)).collect()
}

#[test]
fn the_busy_leaders_of_one_broker_are_shared_without_a_copy() {
    let busy = [(0, 183_000); 6];
    let partitions = fully_replicated(busy.into_iter().chain([(1, 0), (2, 0)].repeat(6)));
    let planner = balanced(&brokers("---"), &partitions);
    assert_eq!(leaders(&planner), [(6, 366_000); 3]);
    assert_eq!((planner.changes().count(), copied_bytes(&planner, &partitions)), (8, 0));
}

#[test]
fn leaders_stay_if_a_change_gains_next_to_nothing() {
    let trickle = [(0, 10_000), (1, 0), (2, 0)].repeat(6);
    let noise = vec![(0, 5_100_000), (0, 5_000_000), (1, 4_900_000), (2, 5_000_000)];
    let one_hot = [vec![(0, 90_000_000)], [(0, 100), (1, 100), (2, 100)].repeat(100)].concat();
    for partitions in [trickle, noise, one_hot].map(fully_replicated) {
        assert_eq!(balanced(&brokers("---"), &partitions).changes().next(), None);
    }
}

#[test]
fn the_traffic_of_many_leaders_ends_within_the_tolerance() {
    for (seed, mut random) in seeds(30) {
        let traffic = |at: i32| (at % 3, random.between(0, 1000).pow(2) * u64::from(at % 3 == 0));
        let partitions = fully_replicated((0..600).map(traffic));
        let planner = balanced(&brokers("---"), &partitions);
        assert!(spread(&planner, |it| it.leader_traffic) <= 0.11, "seed {seed}");
        assert!(spread(&planner, |it| it.leaders) <= 0.100_001, "seed {seed}");
        let after = applied(&planner, &partitions);
        assert_eq!(balanced(&brokers("---"), &after).changes().next(), None, "seed {seed}");
    }
}

#[test]
fn larger_disks_get_more_bytes() {
    let mut brokers = brokers("--");
    (brokers[0].disk_bytes, brokers[1].disk_bytes) = (1 << 40, 3 << 40);
    let partitions = skewed(&mut Random::new(1), 500, 2, 1);
    let loads = balanced(&brokers, &partitions).loads();
    let share = loads[&0].bytes as f64 / (loads[&0].bytes + loads[&1].bytes) as f64;
    assert!((0.225..=0.275).contains(&share), "{share}");
}

#[test]
fn a_new_broker_shares_the_replicas_of_its_rack_if_each_rack_needs_all() {
    let partitions = skewed(&mut Random::new(1), 600, 3, 3);
    let loads = balanced(&brokers("abca"), &partitions).loads();
    assert_eq!([loads[&1].replicas, loads[&2].replicas], [600, 600]);
    assert!(loads[&3].bytes as f64 >= 0.85 * loads[&0].bytes as f64, "{loads:?}");
}

#[test]
fn evacuation_prefers_other_racks_and_names_what_must_stay() {
    let on = |replicas: &[i32]| Partition { replicas: replicas.into(), bytes: 10, traffic: 0 };
    let partitions = [on(&[0, 2]), on(&[1, 0]), on(&[0, 1, 2, 3]), on(&[2, 3])];
    let mut planner = Planner::new(&brokers("aabb"), &partitions);
    assert_eq!(planner.evacuate(0), [2]);
    planner.demote(0);
    let want = [(0, vec![1, 2]), (1, vec![1, 3]), (2, vec![3, 1, 2, 0])];
    assert_eq!(planner.changes().collect::<Vec<_>>(), want);
}

#[test]
fn evacuating_the_last_broker_of_a_rack_names_the_partitions_that_lose_a_rack() {
    let on = |replicas: &[i32]| Partition { replicas: replicas.into(), bytes: 10, traffic: 0 };
    let partitions = [on(&[0, 3]), on(&[0, 2, 3]), on(&[0, 1])];
    let before = Planner::new(&brokers("aabc"), &partitions);
    let mut planner = before.clone();
    assert_eq!(planner.evacuate(3), []);
    assert_eq!(planner.in_fewer_racks(&before), [1]);
}

#[test]
fn timing_a_plan_for_100_000_partitions_takes_seconds() {
    let racks: String = "abcd".repeat(25);
    let mut partitions = skewed(&mut Random::new(1), 100_000, 80, 3);
    partitions.iter_mut().enumerate().for_each(|(at, it)| it.traffic = (at as u64 % 100).pow(3));
    let began = Instant::now();
    let planner = balanced(&brokers(&racks), &partitions);
    println!("{:?} for {} changes", began.elapsed(), planner.changes().count());
    assert!(began.elapsed() < Duration::from_secs(5));
    assert!(spread(&planner, |it| it.bytes).max(spread(&planner, |it| it.traffic)) <= 0.100_001);
}
