//! The faults, and how long each may keep a producer waiting. Clients reach every node.

use std::time::Duration;

use flowstone_runtime::sim::{Control, DiskFaults, MachineId};
use flowstone_types::NodeId;

use super::{Cluster, ROOMS, THIRD_SITE};
use crate::scenarios::cluster::operator::some;

/// The length of a fault that fences nobody.
const SHORT: Duration = Duration::from_secs(6);
/// The length of the others.
const LONG: Duration = Duration::from_secs(16);
/// What it adds if the active controller is lost too: `controller.quorum.fetch.timeout.ms`, and an election that may be repeated.
const ELECTION: Duration = Duration::from_millis(3_500);
/// A part of the `client.id` of followers.
pub const FETCHERS: &str = "-fetcher-";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// A follower is paused, or cut off from its leader in one or both directions.
    Follower,
    /// The same with `min.insync.replicas=3`.
    NeededFollower,
    /// The same for one follower, and then the other.
    BothFollowers,
    FollowerDisk,
    LeaderDisk,
    /// The leader's disk is slow, and its followers lack records that it has acknowledged with `acks=1`.
    LeaderDiskAndLinks,
    /// The leader's disk is slow, and a producer writes with `acks=0`.
    LeaderDiskAndAcks0,
    /// One follower is paused, and the disk of another replica is slow.
    DiskAndFollower,
    /// One disk becomes slow, and then another.
    TwoDisks,
    /// All disks become slow together.
    AllDisks,
    /// The leader is cut off from all nodes.
    Leader,
    /// A room is cut off from the other sites.
    Room,
    /// Only the link between the rooms is cut.
    LinkBetweenRooms,
}

impl Fault {
    pub const ALL: [Self; 13] = [
        Self::Follower,
        Self::NeededFollower,
        Self::BothFollowers,
        Self::FollowerDisk,
        Self::LeaderDisk,
        Self::LeaderDiskAndLinks,
        Self::LeaderDiskAndAcks0,
        Self::DiskAndFollower,
        Self::TwoDisks,
        Self::AllDisks,
        Self::Leader,
        Self::Room,
        Self::LinkBetweenRooms,
    ];

    pub const fn has_rooms(self) -> bool {
        matches!(self, Self::Room | Self::LinkBetweenRooms)
    }

    pub fn fences(self) -> bool {
        self == Self::Leader || self.has_rooms()
    }

    /// The `min.insync.replicas` that it needs.
    pub fn min_isr(self) -> Option<usize> {
        (self == Self::NeededFollower).then_some(3)
    }

    pub const fn isr_len_min(self) -> usize {
        if matches!(self, Self::NeededFollower | Self::AllDisks) { 3 } else { 2 }
    }

    /// Begins and ends the fault. Returns the longest gap that it allows, unless producers must wait for its end.
    pub(super) async fn play(self, cluster: &Cluster) -> Option<Duration> {
        let control = &cluster.control;
        let (_, told) = cluster.partition();
        let leader = told.leader;
        let controller = cluster.witness().quorum_leader();
        let followers = some(told.replicas.iter().copied().filter(|it| *it != leader).collect(), 2);
        let all: Vec<_> = cluster.members.iter().map(|it| NodeId(it.id)).collect();
        let rooms = some(ROOMS.map(|room| room.map(NodeId)).to_vec(), 2);
        let slow = |node, length| slow_down(control, cluster.member(node).machine, length);
        let within = |seconds, lost| {
            Some(Duration::from_secs(seconds) + ELECTION * u32::from(controller == Some(lost)))
        };
        let mut length = if self.fences() { LONG } else { SHORT };
        let gap_max = match self {
            Self::Follower | Self::NeededFollower => {
                silence(cluster, followers[0], leader, length);
                within(2, followers[0]).filter(|_| self == Self::Follower)
            }
            Self::BothFollowers => {
                silence(cluster, followers[0], leader, length);
                length /= 2;
                cluster.keeps_floor_for(length, self).await;
                silence(cluster, followers[1], leader, length);
                None
            }
            Self::FollowerDisk | Self::LeaderDisk => {
                let node = if self == Self::LeaderDisk { leader } else { followers[0] };
                slow(node, length);
                length /= 2;
                cluster.keeps_floor_for(length, self).await;
                assert!(
                    !cluster.is_in_sync(node),
                    "a slow disk stays in the ISR: node {node} during {self:?}"
                );
                Some(Duration::from_secs(3))
            }
            Self::LeaderDiskAndLinks => {
                // The followers still answer the leader's probes.
                for follower in &followers {
                    control.delay(
                        cluster.member(leader).machine,
                        cluster.member(*follower).machine,
                        FETCHERS,
                    );
                }
                cluster.keeps_floor_for(Duration::from_millis(500), self).await;
                slow(leader, length);
                None
            }
            Self::LeaderDiskAndAcks0 => {
                slow(leader, length);
                None
            }
            Self::DiskAndFollower => {
                let node = some(vec![leader, followers[1]], 1)[0];
                control.pause(cluster.member(followers[0]).machine, length);
                slow(node, length);
                length /= 2;
                cluster.keeps_floor_for(length, self).await;
                assert!(
                    cluster.is_in_sync(node),
                    "the ISR is below its floor: it counts a paused follower"
                );
                None
            }
            Self::TwoDisks => {
                let nodes = some(told.replicas.to_vec(), 2);
                slow(nodes[0], length);
                length /= 2;
                cluster.keeps_floor_for(length, self).await;
                slow(nodes[1], length);
                None
            }
            Self::AllDisks => {
                told.replicas.iter().for_each(|node| slow(*node, length));
                None
            }
            Self::Leader => {
                cut(cluster, &[leader], &all);
                within(10, leader)
            }
            Self::Room | Self::LinkBetweenRooms => {
                cut(cluster, &rooms[0], &rooms[1]);
                if self == Self::Room {
                    cut(cluster, &rooms[0], &[THIRD_SITE]);
                }
                Some(Duration::from_secs(15))
            }
        };
        cluster.keeps_floor_for(length, self).await;
        for member in cluster.members.iter() {
            control.set_disk_faults(member.machine, DiskFaults::default());
            for other in cluster.members.iter() {
                control.heal(member.machine, other.machine);
                control.release(member.machine, other.machine, FETCHERS);
            }
        }
        gap_max
    }
}

/// Until the disk's faults are set again, each operation takes 200 ms, or hangs for `length`.
pub fn slow_down(control: &Control, machine: MachineId, length: Duration) {
    let stuck_for =
        if control.random().is_multiple_of(2) { length } else { Duration::from_millis(200) };
    control.note(format_args!("the disk of {machine:?} takes {stuck_for:?}"));
    control.set_disk_faults(machine, DiskFaults { stuck: 1.0, stuck_for, ..DiskFaults::default() });
}

fn silence(cluster: &Cluster, follower: NodeId, leader: NodeId, length: Duration) {
    let control = &cluster.control;
    let [one, other] = [follower, leader].map(|it| cluster.member(it).machine);
    // A leader that is cut off from the active controller can change no ISR.
    let way =
        if cluster.witness().quorum_leader() == Some(follower) { 0 } else { control.random() % 4 };
    control.note(format_args!("node {follower} falls silent in way {way}"));
    match way {
        0 => control.pause(one, length),
        1 => control.cut(one, other),
        2 => control.cut(other, one),
        _ => cut(cluster, &[follower], &[leader]),
    }
}

fn cut(cluster: &Cluster, these: &[NodeId], those: &[NodeId]) {
    cluster.control.note(format_args!("{these:?} are cut off from {those:?}"));
    for one in these {
        for other in those.iter().filter(|other| *other != one) {
            let [one, other] = [one, other].map(|it| cluster.member(*it).machine);
            cluster.control.cut(one, other);
            cluster.control.cut(other, one);
        }
    }
}
