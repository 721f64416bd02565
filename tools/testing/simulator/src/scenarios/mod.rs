//! What is played: one file a scenario.
//!
//! A new feature gets rows in `swarm`, and no scenario. Its ledger sees what clients and the operator are told, and the witness
//! sees each step of a node. Each other scenario stays because it judges something more:
//!
//! | scenario | only it judges |
//! | --- | --- |
//! | `storage`, `follower`, `crash-points` | files, indexes and memory, after torn writes and at each moment of a power loss |
//! | `broker` | large and compressed batches, fetch sessions, searches by time, lent pages, and both routes of a group commit in the daemon |
//! | `cluster`, `sessions`, `races` | aimed races, changes of nodes during faults, five voters, wrong clocks, and the equality of the replicas' files |
//! | `stalls` | the floor of the ISR, and a producer's wait for an unresponsive follower, a slow disk or a lost site |
//! | `tiered` | each answer against an untiered log, and each object in the store |
//! | `recover`, `restore` | that no producer id is used twice, and repairs with absent brokers or an old backup |
//! | `repair-changes` | the configs, users and ACLs that a plan must name |
//! | `transactions`, `share-group`, `groups`, `classic-group` | transactions over several partitions, delivery counts, and the owners of partitions |
//! | `mirror` | faults of the target and of the link under a dense load, and `mode = copy` |

pub mod broker;
pub mod cluster;
pub mod follower;
pub mod groups;
pub mod share_group;
pub mod storage;
pub mod swarm;
pub mod transactions;

use crate::seeds::Scenario;

/// All of them, the cheapest first.
pub const SCENARIOS: [Scenario; 17] = [
    Scenario { name: "storage", play: storage::play },
    Scenario { name: "follower", play: follower::play },
    Scenario { name: "broker", play: broker::play },
    Scenario { name: "classic-group", play: groups::play_classic },
    Scenario { name: "races", play: cluster::races::play },
    Scenario { name: "stalls", play: cluster::stalls::play },
    Scenario { name: swarm::NAME, play: swarm::play },
    Scenario { name: "tiered", play: cluster::races::tiered::play },
    Scenario { name: "cluster", play: cluster::play },
    Scenario { name: "sessions", play: cluster::play_with_sessions },
    Scenario { name: "recover", play: cluster::repair::recover },
    Scenario { name: "restore", play: cluster::repair::restore },
    Scenario { name: "repair-changes", play: cluster::repair_changes::play },
    Scenario { name: "transactions", play: transactions::play },
    Scenario { name: "share-group", play: share_group::play },
    Scenario { name: "groups", play: groups::play },
    Scenario { name: "mirror", play: transactions::mirrored::play },
];
