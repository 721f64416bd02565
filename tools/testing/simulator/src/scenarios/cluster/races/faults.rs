//! The faults that stories are made of. Each lasts until it is undone, or until all are mended.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::sim::{DiskFaults, MachineId, NetFaults};
use flowstone_types::NodeId;

use super::{Cluster, one_in, until};
use crate::workload::pause;

/// A kind of connections between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Traffic {
    /// The fetches of a follower.
    Replication,
    /// AlterPartition requests.
    IsrChanges,
    /// Registrations and heartbeats.
    Heartbeats,
    /// The metadata log, and the elections of its quorum.
    Metadata,
}

impl Traffic {
    /// All kinds.
    pub const ALL: [Self; 4] =
        [Self::Replication, Self::IsrChanges, Self::Heartbeats, Self::Metadata];

    /// A part of the `client.id` of these connections.
    const fn client_id(self) -> &'static str {
        match self {
            Self::Replication => "-fetcher-",
            Self::IsrChanges => "-to-controller",
            Self::Heartbeats => "-heartbeats",
            Self::Metadata => "raft-client-",
        }
    }
}

/// Which bytes of a node wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Way {
    /// Those that it sends.
    Sent,
    /// Those that it is to receive.
    Received,
}

/// How a process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Shutdown,
    Kill,
    PowerLoss,
}

impl End {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Shutdown, Self::Kill, Self::PowerLoss];
}

/// The faults that are in force.
pub struct Faults {
    cluster: Rc<Cluster>,
    delayed: BTreeSet<(MachineId, MachineId, Traffic)>,
    /// The nodes that were asked to shut down, and have not been started again.
    stopping: BTreeSet<NodeId>,
}

impl Faults {
    /// None yet.
    pub fn new(cluster: Rc<Cluster>) -> Self {
        Self { cluster, delayed: BTreeSet::new(), stopping: BTreeSet::new() }
    }

    fn machine(&self, node: NodeId) -> MachineId {
        self.cluster.member(node).machine
    }

    /// The directions between a node and each other one.
    fn ways(&self, node: NodeId, way: Way) -> Vec<(MachineId, MachineId)> {
        let own = self.machine(node);
        let others = self.cluster.members.iter().map(|it| it.machine).filter(|it| *it != own);
        others.map(|other| if way == Way::Sent { (own, other) } else { (other, own) }).collect()
    }

    /// Delays one kind of traffic between a node and all others.
    pub fn delay(&mut self, node: NodeId, traffic: Traffic, way: Way) {
        self.cluster.control.note(format_args!("node {node}: {traffic:?} is delayed when {way:?}"));
        for (from, to) in self.ways(node, way) {
            self.cluster.control.delay(from, to, traffic.client_id());
            self.delayed.insert((from, to, traffic));
        }
    }

    /// Lets that traffic arrive, in both directions.
    pub fn release(&mut self, node: NodeId, traffic: Traffic) {
        self.cluster.control.note(format_args!("node {node}: {traffic:?} arrives"));
        for (from, to) in [Way::Sent, Way::Received].map(|way| self.ways(node, way)).concat() {
            self.cluster.control.release(from, to, traffic.client_id());
            self.delayed.remove(&(from, to, traffic));
        }
    }

    /// Breaks the connections between a node and these others. What is delayed on them is lost.
    pub fn reset(&self, node: NodeId, others: &[NodeId]) {
        self.cluster.control.note(format_args!("node {node} loses its connections to {others:?}"));
        for other in others.iter().filter(|other| **other != node) {
            self.cluster.control.reset_connections(self.machine(node), self.machine(*other));
        }
    }

    /// Lets each write and flush of a node take up to this long.
    pub fn slow_disk(&self, node: NodeId, ms_max: u64) {
        self.cluster.control.note(format_args!("node {node}: its disk takes up to {ms_max} ms"));
        let slow_max = Duration::from_millis(ms_max);
        let faults = DiskFaults { slow: 1.0, slow_max, ..DiskFaults::default() };
        self.cluster.control.set_disk_faults(self.machine(node), faults);
    }

    /// Lets some segments of all connections take long, and breaks a few connections.
    pub fn bad_network(&self) {
        self.cluster.control.note("the network is bad");
        let slow_max = Duration::from_millis(300);
        let faults = NetFaults { slow: 0.1, slow_max, reset: 0.01, ..NetFaults::default() };
        self.cluster.control.set_net_faults(faults);
    }

    /// Stops all tasks of a node for this long.
    pub fn pause(&self, node: NodeId, ms: u64) {
        self.cluster.control.note(format_args!("node {node} is paused for {ms} ms"));
        self.cluster.control.pause(self.machine(node), Duration::from_millis(ms));
    }

    /// Ends the process of a node. A shutdown only begins.
    pub fn end(&mut self, node: NodeId, end: End) {
        let cluster = &self.cluster;
        let machine = self.machine(node);
        if end == End::Shutdown {
            self.stopping.insert(node);
            return cluster.control.terminate(machine);
        }
        if !self.stopping.remove(&node) {
            cluster.witness().note_kill(node);
        }
        if end == End::Kill {
            cluster.control.crash(machine);
            cluster.count(|stats| stats.crashes += 1);
        } else {
            cluster.control.power_loss(machine);
            cluster.count(|stats| stats.power_losses += 1);
        }
    }

    /// Starts a node whose process has ended. One that still shuts down after a while is killed.
    pub async fn start(&mut self, node: NodeId) {
        let cluster = Rc::clone(&self.cluster);
        let machine = self.machine(node);
        let has_ended = || !cluster.control.is_running(machine);
        if self.stopping.contains(&node) && !until(500, has_ended).await {
            self.end(node, End::Kill);
        }
        self.stopping.remove(&node);
        if has_ended() {
            cluster.member(node).boot(&cluster.control);
            // The others need not wait for the timeouts of connections that a power loss has left half-open.
            let others: Vec<_> = cluster.members.iter().map(|it| NodeId(it.id)).collect();
            self.reset(node, &others);
        }
    }

    /// Ends all faults. Mostly it also waits until the brokers are active again.
    pub async fn mend(&mut self) {
        let cluster = Rc::clone(&self.cluster);
        cluster.control.note("all faults end");
        for (from, to, traffic) in std::mem::take(&mut self.delayed) {
            cluster.control.release(from, to, traffic.client_id());
        }
        cluster.control.set_net_faults(NetFaults::default());
        for member in cluster.members.iter() {
            cluster.control.set_disk_faults(member.machine, DiskFaults::default());
            self.start(NodeId(member.id)).await;
        }
        if !one_in(4) {
            until(2_000, || cluster.are_brokers_active()).await;
        }
        pause(150).await;
    }
}
