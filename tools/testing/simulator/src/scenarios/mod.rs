//! What is played: one file a scenario.
//!
//! A new feature gets rows in `swarm`, and no scenario. Its ledger sees what clients and the operator are told, and the witness
//! sees each step of a node. Each other scenario stays because it judges something more:
//!
//! | scenario | only it judges |
//! | --- | --- |
//! | `storage`, `follower`, `broker`, `crash-points` | files, indexes and memory, after torn writes and at each moment of a power loss |
//! | `cluster`, `sessions`, `races` | aimed races, changes of nodes during faults, and the equality of the replicas' files |
//! | `stalls` | the floor of the ISR, and a producer's wait for an unresponsive follower, a slow disk or a lost site |
//! | `tiered` | each answer against an untiered log, and each object in the store |
//! | `recover`, `restore` | that no producer id is used twice, and repairs with absent brokers or an old backup |
//! | `repair-changes` | the configs, users and ACLs that a plan must name |
//! | `transactions`, `share-group`, `groups` | transactions over several partitions, delivery counts, and the owners of partitions |
//! | `mirror` | faults of the target and of the link under a dense load, and `mode = copy` |

pub mod broker;
pub mod cluster;
pub mod follower;
pub mod groups;
pub mod share_group;
pub mod storage;
pub mod swarm;
pub mod transactions;

use crate::crash_points;
use crate::seeds::{Crashing, Scenario};

/// All of them, the cheapest first.
pub const SCENARIOS: [Scenario; 16] = [
    Scenario {
        name: "storage",
        about: "the logs of one node, below its connections: recovery after every kind of end",
        play: storage::play,
    },
    Scenario {
        name: "follower",
        about: "logs that copy a leader's, and lose batches by order, through every kind of end",
        play: follower::play,
    },
    Scenario { name: "broker", about: "the whole daemon, over its sockets", play: broker::play },
    Scenario {
        name: "races",
        about: "a small cluster with aimed faults: late changes of the ISR, quick leader changes, unclean elections, second processes",
        play: cluster::races::play,
    },
    Scenario {
        name: "stalls",
        about: "a silent follower, a slow disk or a lost room, with default timeouts: producers soon go on, and the ISR keeps its floor",
        play: cluster::stalls::play,
    },
    Scenario {
        name: swarm::NAME,
        about: "the seed chooses the cluster, the work, the faults and the commands: all is kept, gone, live and honest",
        play: swarm::play,
    },
    Scenario {
        name: "tiered",
        about: "the faults of races with tiered topics, and a store that fails and lists late: each answer is that of an untiered log",
        play: cluster::races::tiered::play,
    },
    Scenario {
        name: "cluster",
        about: "several nodes: replicas, elections, and a metadata quorum",
        play: cluster::play,
    },
    Scenario {
        name: "sessions",
        about: "the same beside partitions without traffic, so that followers rest in their fetch sessions",
        play: cluster::play_with_sessions,
    },
    Scenario {
        name: "recover",
        about: "a cluster loses its quorum, which is rebuilt from the metadata that is left on some node",
        play: cluster::repair::recover,
    },
    Scenario {
        name: "restore",
        about: "a cluster's metadata is restored from a backup, after reassignments, elections and new producers",
        play: cluster::repair::restore,
    },
    Scenario {
        name: "repair-changes",
        about: "both repairs after changes of topics, configs and users: nothing is lost, exposed or revived",
        play: cluster::repair_changes::play,
    },
    Scenario {
        name: "transactions",
        about: "transactional producers on three brokers: each transaction is whole or absent, and ends",
        play: transactions::play,
    },
    Scenario {
        name: "share-group",
        about: "the same with a share group: no record is lost, and none is delivered after its acknowledgement",
        play: share_group::play,
    },
    Scenario {
        name: "groups",
        about: "a consumer group with classic members, and a streams group: one owner for each partition and task",
        play: groups::play,
    },
    Scenario {
        name: "mirror",
        about: "two mirror processes between two clusters: a read_committed consumer gets the same records in both",
        play: transactions::mirrored::play,
    },
];

/// Every moment of a recorded life is a power cut.
pub const CRASH_POINTS: Crashing = Crashing {
    name: "crash-points",
    about: "power cuts between any two changes of the disk, in every way they may end, and in recoveries",
    play: crash_points::play,
};
