//! The replicas of a shard: their partitions, reads, and replication.
//!
//! node/rules/partition decides, and node/store has the logs. This crate connects the two, and knows no client and no connection.
//!
//! | module | contents |
//! |---|---|
//! | [`replicas`] | the partitions of a shard: open, offline, or being opened |
//! | [`partition`] | one partition: appends, and waits for the high watermark |
//! | [`fetch`] | reads one partition for a consumer or a follower; fetch sessions |
//! | [`replication`] | copies the logs of other leaders, and asks the controller for ISR changes |

pub mod causes;
pub mod fetch;
pub mod open_queue;
pub mod partition;
pub mod replicas;
pub mod replication;
pub mod stalls;
pub mod store_room;
pub mod strays;
pub mod traffic;
pub mod wakes;
