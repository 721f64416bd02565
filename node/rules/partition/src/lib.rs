//! Decides everything about one partition's replica: its role, the high watermark, the ISR, and which requests
//! wait.
//!
//! Separate because produce, fetch, the replica fetchers, the group commit and the metadata all need the same
//! answers.
//!
//! Pure: inputs are methods of [`Replica`]. Actions are [`Effect`]s, which are appended in order to
//! the caller's list. Time arrives as a value. Waiting requests are opaque values of the shell (`A`
//! for an acknowledgement, `W` for a wake-up). They are kept here, and returned in an effect when
//! their wait ends.
//!
//! The shell must perform the effects of an input, in order, before it gives the next input. Results from a
//! disk or the network come back as separate inputs. Results from the network may come late, twice or never.
//!
//! | file | what it decides |
//! |---|---|
//! | `replica.rs` | the role, and what is common to all roles: the log's ends, the high watermark, the epochs |
//! | `leader.rs` | appends, followers' fetches, the high watermark, DeleteRecords |
//! | `isr.rs` | the ISR, and the AlterPartition in progress |
//! | `progress.rs` | what the leader knows about one follower |
//! | `stalls/` | what happens before Kafka's timeouts: unresponsive followers, slow disks, a leader that is cut off |
//! | `step_down.rs` | how a leader gives up its partition without losing or doubling a record |
//! | `racks.rs` | what a leader does for replicas in other racks |
//! | `follower.rs` | fetching, truncation, the follower's high watermark |
//! | `tombstones.rs` | whether a follower may continue its compacted log |
//! | `reads.rs` | what a consumer may read, epochs, the preferred read replica |
//! | `rest.rs` | when fetches and timers may skip a partition without traffic |
//! | `waits.rs` | waiting requests and their deadlines |
//! | `hand_over.rs` | whether a replica may change its shard |
//! | `throttle.rs` | replication throttles |

#![no_std]
extern crate alloc;

mod confirm;
mod effect;
mod follower;
mod hand_over;
mod isr;
mod leader;
mod metadata;
mod progress;
mod racks;
mod reads;
mod replica;
mod rest;
pub mod stalls;
mod step_down;
mod throttle;
mod tombstones;
mod waits;

pub use confirm::{Confirmation, FETCHES_IN_FLIGHT_MAX};
pub use effect::{Effect, NotCommitted, Refused, WhyCopyAgain};
pub use follower::{
    FetchError, FetchPosition, Fetched, FetchedBatches, Fetching, Follower, LeaderRange,
};
pub use isr::{
    AlterPartition, AlterPartitionError, Altered, Change, ChangeId, HandOver, Isr, IsrMember,
};
pub use leader::{Acks, FollowerAnswer, FollowerFetch, Leader, NextData};
pub use metadata::{
    Broker, Brokers, CurrentLeader, EpochCache, EpochEnd, LogEnds, Metadata, Rack, Rules,
};
pub use progress::Progress;
pub use reads::{ConsumerAnswer, ConsumerRead, Isolation};
pub use replica::{Replica, Role, WhyOffline};
pub use rest::Changes;
pub use step_down::{Afterwards, HandOverRequest};
pub use throttle::{ReplicationQuota, ThrottledReplicas, ThrottledReplicasError};
pub use tombstones::{Compacted, Expired};
pub use waits::{On, WaitKey};
