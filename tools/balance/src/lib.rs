//! Plans the moves of replicas and leaders that balance a cluster or empty a broker. Pure: the
//! caller describes the cluster, and carries out the plan.
//!
//! A [`Planner`] starts with a copy of the current assignment. Each step changes that copy, and
//! [`Planner::changes`] returns the difference. No step changes a replication factor, or improves
//! the balance by putting a partition into fewer racks.
#![no_std]

extern crate alloc;

mod leaders;
mod placement;
mod replicas;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// A broker.
#[derive(Clone, Debug)]
pub struct Broker {
    /// Its node id.
    pub id: i32,
    /// Its rack.
    pub rack: Option<String>,
    /// The size of its disks. Brokers get bytes in proportion to this size. If it is 0 for any
    /// broker, all brokers get equal shares.
    pub disk_bytes: u64,
    /// Whether it takes part in balancing. A cordoned or fenced broker keeps its replicas and gets no others.
    pub is_active: bool,
}

/// A partition.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its brokers, with the preferred leader first. They need not be among the brokers of the [`Planner`].
    pub replicas: Vec<i32>,
    /// The size of one replica.
    pub bytes: u64,
    /// The bytes that producers write in a second.
    pub traffic: u64,
}

/// How uneven brokers may be.
#[derive(Clone, Copy, Debug)]
pub struct Tolerance {
    /// How far a broker may be from its even share, such as 0.1 for 10 %.
    pub share: f64,
    /// A broker may always be this many bytes from its even share.
    pub bytes: u64,
    /// A broker's traffic may always be this far from its even share.
    pub traffic: u64,
}

/// The load of one broker.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Load {
    /// The size of its replicas.
    pub bytes: u64,
    /// The bytes that its replicas receive in a second.
    pub traffic: u64,
    /// The number of its replicas.
    pub replicas: u64,
    /// The number of partitions whose preferred leader it is.
    pub leaders: u64,
    /// The bytes that those partitions receive in a second.
    pub leader_traffic: u64,
}

/// A broker, with what the plan gives it so far.
#[derive(Clone, Debug)]
struct Node {
    id: i32,
    /// A number for the broker's rack. Each broker without a rack has a number of its own.
    rack: usize,
    disk_bytes: u64,
    is_active: bool,
    load: Load,
}

/// A plan that is being built.
#[derive(Clone, Debug)]
pub struct Planner<'a> {
    partitions: &'a [Partition],
    nodes: Vec<Node>,
    /// The planned replicas of each partition, as positions in `nodes`.
    planned: Vec<Vec<usize>>,
}

impl<'a> Planner<'a> {
    /// A plan that changes nothing.
    pub fn new(brokers: &[Broker], partitions: &'a [Partition]) -> Self {
        let mut nodes = Vec::new();
        let mut add = |id, rack: Option<usize>, disk_bytes, is_active| {
            let at = nodes.len();
            let rack = rack.unwrap_or(at);
            nodes.push(Node { id, rack, disk_bytes, is_active, load: Load::default() });
            at
        };
        let mut racks = BTreeMap::new();
        let mut positions = BTreeMap::new();
        for (at, broker) in brokers.iter().enumerate() {
            let rack = broker.rack.as_ref().map(|name| *racks.entry(name).or_insert(at));
            positions.insert(broker.id, add(broker.id, rack, broker.disk_bytes, broker.is_active));
        }
        let mut position =
            |id: &i32| *positions.entry(*id).or_insert_with(|| add(*id, None, 0, false));
        let planned = partitions.iter().map(|it| it.replicas.iter().map(&mut position).collect());
        let planned: Vec<Vec<usize>> = planned.collect();
        for (partition, replicas) in partitions.iter().zip(&planned) {
            for (slot, node) in replicas.iter().enumerate() {
                nodes[*node].load.add(partition, slot == 0);
            }
        }
        Self { partitions, nodes, planned }
    }

    /// The partitions whose replicas change: their position in the input, and the new replicas.
    pub fn changes(&self) -> impl Iterator<Item = (usize, Vec<i32>)> {
        let ids = |replicas: &Vec<usize>| replicas.iter().map(|at| self.nodes[*at].id).collect();
        let all = self.planned.iter().map(ids).enumerate();
        all.filter(|(at, new): &(usize, Vec<i32>)| *new != self.partitions[*at].replicas)
    }

    /// The load of each broker with this plan.
    pub fn loads(&self) -> BTreeMap<i32, Load> {
        self.nodes.iter().map(|node| (node.id, node.load)).collect()
    }

    fn active(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_active)
    }

    /// How many replicas of a partition are in the rack of `node`, without the one on `leaving`.
    fn in_rack(&self, partition: usize, node: usize, leaving: usize) -> usize {
        let others = self.planned[partition].iter().filter(|other| **other != leaving);
        others.filter(|other| self.nodes[**other].rack == self.nodes[node].rack).count()
    }

    /// Moves a replica. It keeps its position, so a preferred leader is replaced by a preferred leader.
    fn relocate(&mut self, partition: usize, from: usize, to: usize) {
        let replicas = &mut self.planned[partition];
        assert!(!replicas.contains(&to), "a broker has one replica of a partition");
        let slot = replicas.iter().position(|node| *node == from).expect("it has a replica");
        replicas[slot] = to;
        self.nodes[from].load.remove(&self.partitions[partition], slot == 0);
        self.nodes[to].load.add(&self.partitions[partition], slot == 0);
    }
}

impl Load {
    fn add(&mut self, partition: &Partition, is_leader: bool) {
        self.bytes += partition.bytes;
        self.traffic += partition.traffic;
        self.replicas += 1;
        self.leaders += u64::from(is_leader);
        self.leader_traffic += u64::from(is_leader) * partition.traffic;
    }

    fn remove(&mut self, partition: &Partition, is_leader: bool) {
        self.bytes -= partition.bytes;
        self.traffic -= partition.traffic;
        self.replicas -= 1;
        self.leaders -= u64::from(is_leader);
        self.leader_traffic -= u64::from(is_leader) * partition.traffic;
    }
}

/// The values that count as balanced for one broker.
#[derive(Clone, Copy, Default, Debug)]
struct Band {
    low: u64,
    even: f64,
    high: u64,
}

impl Band {
    /// The band from `even` minus to `even` plus the larger of `even * share` and `slack`. It
    /// always includes the whole numbers next to `even`.
    fn around(even: f64, share: f64, slack: u64) -> Self {
        let width = (even * share).max(slack as f64);
        let below = even as u64;
        let ceiling = |value: f64| value as u64 + u64::from(((value as u64) as f64) < value);
        let (low, high) = (ceiling(even - width), (even + width) as u64);
        Self { low: low.min(below), even, high: high.max(ceiling(even)) }
    }

    fn excess(self, value: u64) -> u64 {
        value.saturating_sub(self.high)
    }

    fn deficit(self, value: u64) -> u64 {
        self.low.saturating_sub(value)
    }

    /// The square of the distance from the band, so that two small misses are better than one large miss.
    fn miss(self, value: u64) -> u128 {
        u128::from(self.excess(value) + self.deficit(value)).pow(2)
    }
}
