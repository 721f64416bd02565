//! Chooses preferred leaders. That only changes the order of replicas, and copies no record.
//!
//! The leaders' traffic is more important than their number: no change for the number takes the traffic further from its band.
//! So no change undoes another, and a cluster that follows a plan gets an empty plan next.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};

use crate::{Band, Planner};

/// The traffic of a broker's leaders may always be so many bytes a second from its even share.
const TRAFFIC_SLACK: u64 = 100_000;
/// The quietest partitions count as idle, as long as their traffic together is at most this part of the tolerance. Otherwise a
/// broker with one very busy partition would give away all its other leaders, and gain nothing.
const IDLE_SHARE: f64 = 0.1;

/// The traffic of the leaders, while they are chosen.
struct Traffic {
    /// By partition. It is 0 for those that count as idle.
    weights: Vec<u64>,
    /// By broker: the sum for its leaders.
    led: Vec<u64>,
    band: Band,
    /// A change must make the busier broker of two less busy by more than this. A smaller gain may be noise of the measurement.
    gain_min: u64,
}

impl Traffic {
    /// Whether two brokers are nearer to the band (less) or further from it (greater) if one takes a leader from the other.
    fn change(&self, partition: usize, from: usize, to: usize) -> Ordering {
        let weight = self.weights[partition];
        let miss = |from: u64, to: u64| self.band.miss(from) + self.band.miss(to);
        let before = miss(self.led[from], self.led[to]);
        miss(self.led[from] - weight, self.led[to] + weight).cmp(&before)
    }

    fn gains(&self, partition: usize, from: usize, to: usize) -> bool {
        self.led[to] + self.weights[partition] + self.gain_min < self.led[from]
            && self.change(partition, from, to).is_lt()
    }
}

impl Planner<'_> {
    /// Gives the partitions whose preferred leader is this broker another one, where an active broker has a replica.
    pub fn demote(&mut self, id: i32) {
        let Some(node) = self.nodes.iter().position(|node| node.id == id) else { return };
        self.nodes[node].is_active = false;
        for partition in 0..self.planned.len() {
            if self.planned[partition].first() == Some(&node)
                && let Some(to) = self.followers(partition).min_by_key(|it| self.leaders(*it))
            {
                self.prefer(partition, to);
            }
        }
    }

    /// Makes each active broker the preferred leader of about the same traffic, and then of about the same number of partitions.
    pub fn balance_leaders(&mut self, share: f64) {
        let mut traffic = self.leader_traffic(share);
        let total: u64 = self.active().map(|node| self.leaders(node)).sum();
        let band = Band::around(total as f64 / self.active().count().max(1) as f64, share, 0);
        let mut busiest_first: Vec<usize> = (0..self.planned.len()).collect();
        busiest_first
            .retain(|it| self.planned[*it].first().is_some_and(|it| self.nodes[*it].is_active));
        let mut quietest_first = busiest_first.clone();
        busiest_first.sort_by_key(|partition| Reverse(traffic.weights[*partition]));
        quietest_first.sort_by_key(|partition| traffic.weights[*partition]);
        // Each change brings two brokers closer together, so this ends.
        let mut has_changed = true;
        while core::mem::take(&mut has_changed) {
            for &partition in &busiest_first {
                let to = self.taker_for_traffic(partition, &traffic);
                has_changed |= self.hand_over(partition, to, &mut traffic);
            }
            for &partition in &quietest_first {
                let to = self.taker_for_number(partition, &traffic, band);
                has_changed |= self.hand_over(partition, to, &mut traffic);
            }
        }
    }

    fn leader_traffic(&self, share: f64) -> Traffic {
        let total: u64 = self.active().map(|node| self.nodes[node].load.leader_traffic).sum();
        let even = total as f64 / self.active().count().max(1) as f64;
        let tolerance = (even * share).max(TRAFFIC_SLACK as f64);
        let mut weights: Vec<u64> = self.partitions.iter().map(|it| it.traffic).collect();
        let mut quietest_first: Vec<&mut u64> = weights.iter_mut().collect();
        quietest_first.sort();
        let mut idle_left = (tolerance * IDLE_SHARE) as u64;
        for weight in quietest_first {
            let Some(left) = idle_left.checked_sub(*weight) else { break };
            idle_left = left;
            *weight = 0;
        }
        let mut led = vec![0; self.nodes.len()];
        for (replicas, weight) in self.planned.iter().zip(&weights) {
            if let Some(leader) = replicas.first() {
                led[*leader] += weight;
            }
        }
        let band = Band::around(even, share, TRAFFIC_SLACK);
        Traffic { weights, led, band, gain_min: (tolerance / 2.0) as u64 }
    }

    /// The follower that should lead a partition, because its leaders have less traffic.
    fn taker_for_traffic(&self, partition: usize, traffic: &Traffic) -> Option<usize> {
        let from = self.planned[partition][0];
        let to =
            self.followers(partition).min_by_key(|it| (traffic.led[*it], self.leaders(*it)))?;
        traffic.gains(partition, from, to).then_some(to)
    }

    /// The follower that should lead a partition, because it has fewer leaders.
    fn taker_for_number(&self, partition: usize, traffic: &Traffic, band: Band) -> Option<usize> {
        let from = self.planned[partition][0];
        let takers =
            self.followers(partition).filter(|to| traffic.change(partition, from, *to).is_le());
        let to = takers.min_by_key(|it| self.leaders(*it))?;
        let more = self.leaders(from);
        let fewer = self.leaders(to);
        (more > fewer + 1 && band.excess(more) + band.deficit(fewer) > 0).then_some(to)
    }

    /// Makes this follower the preferred leader, if there is one. Returns whether there is.
    fn hand_over(&mut self, partition: usize, to: Option<usize>, traffic: &mut Traffic) -> bool {
        let Some(to) = to else { return false };
        traffic.led[self.planned[partition][0]] -= traffic.weights[partition];
        traffic.led[to] += traffic.weights[partition];
        self.prefer(partition, to);
        true
    }

    /// The active brokers that have a replica of a partition, without its preferred leader.
    fn followers(&self, partition: usize) -> impl Iterator<Item = usize> {
        self.planned[partition].iter().copied().skip(1).filter(|node| self.nodes[*node].is_active)
    }

    fn leaders(&self, node: usize) -> u64 {
        self.nodes[node].load.leaders
    }

    /// Makes a follower the preferred leader. The former one comes last, so it is also the last choice in a failover.
    fn prefer(&mut self, partition: usize, to: usize) {
        let replicas = &mut self.planned[partition];
        for (node, leads) in [(replicas[0], false), (to, true)] {
            self.nodes[node].load.remove(&self.partitions[partition], !leads);
            self.nodes[node].load.add(&self.partitions[partition], leads);
        }
        let slot = replicas.iter().position(|node| *node == to).expect("it is a follower");
        replicas.swap(0, slot);
        replicas[slot..].rotate_left(1);
    }
}
