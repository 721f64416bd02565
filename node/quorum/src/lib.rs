//! The metadata log on every node, and the active controller on one of them.
//!
//! `flowstone_raft` and `flowstone_controller` decide, and this crate does their I/O. node/broker
//! passes in the requests of other nodes, and receives each new *image*: the cluster's metadata at
//! one offset of the log.
//!
//! | file | what it does |
//! |---|---|
//! | `quorum.rs` | [`MetadataQuorum`]: its state, and what the node may ask of it |
//! | `effects.rs` | the task that performs Raft's effects in order |
//! | `requests.rs` | gives Raft the requests of the other nodes |
//! | `peers.rs` | sends Raft's requests to the other nodes |
//! | `history.rs` | checks that each leader's log continues this node's log |
//! | `troubles.rs` | decides which failures of those requests are logged |
//! | `active.rs` | the active controller: decisions, and their answers after the commit |
//! | `new_voters.rs` | keeps brokers from becoming voters |
//! | `features.rs` | changes of feature levels |
//! | `figures.rs` | figures for metrics |
//! | `changes.rs` | counts decisions by their cause |
//! | `follow.rs` | applies what is committed, and publishes the images |
//! | `bypass.rs` | gets committed records from the leader while this node's disk hangs |
//! | `events.rs` | describes changes of brokers and partitions for the log |
//! | `deleted.rs` | looks for deleted topics and removed replicas in the log |
//! | `files.rs` | the log, the snapshots and `quorum-state` |
//! | `load.rs` | reads those files at startup |
//! | `damage.rs` | names the remedy if those files are damaged or missing |
//!
//! Invariant: one task performs Raft's effects (`drive`), and one task applies the committed
//! records (`follow`). All other code only gives them inputs, and never holds a borrow across an
//! `.await`.

mod active;
mod bypass;
mod changes;
mod damage;
mod deleted;
mod effects;
mod events;
mod features;
mod figures;
mod files;
mod follow;
mod history;
mod load;
mod new_voters;
mod peers;
mod quorum;
mod requests;
mod settings;
mod troubles;

pub use active::{Decided, Undecided};
pub use changes::{Cause, Changes};
pub use damage::refuse_missing_log;
pub use deleted::Deletions;
pub use figures::{Figures, Sum};
pub use follow::{Follower, Published};
pub use quorum::{Leader, MetadataQuorum};
pub use settings::Settings;
