//! The mirror: copies topics, their configs, ACLs and group offsets from one cluster to another (docs/hybrid.md).
//!
//! It does no I/O and reads no clock. A [`Flow`] is one future on a [`flowstone_client::Network`], so it runs in the command
//! `flowstone` and in the simulator. Its tasks share one `State`:
//!
//! | file | task |
//! |---|---|
//! | `sharing.rs` | finds the share of this process among several; the other tasks begin again when it changes |
//! | `agreement.rs` | compares the field rules of this process with those that the copies were written with |
//! | `topics.rs` | finds the source's topics, prepares the target's, and gives each partition to a lane |
//! | `lane/` | one for each pair of a source broker and a target broker: fetches, applies the field rules, writes |
//! | `transaction.rs` | `mode = copy`: commits the records together with their progress |
//! | `groups.rs`, `heartbeats.rs` | group offsets, checkpoints and heartbeats |
//! | `lag.rs` | measures the lag, also while the target cannot be reached |
//!
//! The source's log is the only buffer: after any failure, a partition is read again from the position that the target has.

mod agreement;
mod config;
mod flow;
mod fork;
mod groups;
mod heartbeats;
mod lag;
mod lane;
mod names;
pub mod operations;
mod progress;
mod records;
mod rights;
mod samples;
mod selection;
mod sharing;
mod state;
mod survey;
mod tasks;
mod topics;
mod transaction;
mod translation;
pub mod verify;

pub use config::{ClusterConfig, Config, FlowConfig, Mode};
pub use flow::{Flow, Host};
pub use fork::Forks;
pub use lag::metrics;
pub use lane::batches::{Chunk, Fetched};
pub use names::{HEARTBEATS, fork_topic};
pub use records::Progress;
pub use samples::sample;
pub use selection::LeftOut;
pub use state::Position;
pub use survey::{Step, Surveyed};
pub use tasks::{join_all, race};
pub use translation::Run;
