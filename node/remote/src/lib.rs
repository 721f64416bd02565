//! Tiered storage: performs the uploads, reads and deletions that node/rules/tiering decides. Each
//! shard has one [`Tier`], and each tiered replica a [`RemoteLog`].
//!
//! | file | contents |
//! |---|---|
//! | `tier.rs` | the store, whether it is available, and the limits of a shard |
//! | `log.rs`, `lookup.rs` | one replica; listings and manifests for its catalogue |
//! | `tasks.rs` | when a replica's work runs, and is tried again |
//! | `reconciliation.rs`, `admission.rs` | the leader's comparison with the store; whether it takes records |
//! | `upload.rs` | uploads |
//! | `offload.rs`, `checked.rs` | the check of each copy, and local retention; the file that remembers the checks |
//! | `expiry.rs` | holes, total retention, start markers and deletions |
//! | `ending.rs`, `peers.rs` | the end of tiered storage; questions to the other replicas |
//! | `follower.rs` | the epochs and producers for a follower that skips the remote records |
//! | `read/` | records, aborted transactions and searches by time, for consumers |
//! | `topics/` | the cluster's object, the fence, the descriptions of topics, and deleted topics |
//!
//! Invariant: no task holds a log while it waits for the object store.

mod admission;
mod checked;
mod ending;
mod error;
mod expiry;
mod follower;
mod log;
mod lookup;
mod offload;
mod peers;
mod read;
mod reconciliation;
mod tasks;
mod tier;
mod topics;
mod upload;

pub use error::RemoteError;
pub use log::{Leadership, RemoteLog};
pub use peers::{Answers, Peers, Question};
pub use read::{Aborts, ConsumerId, Reads, RemoteFetch};
pub use tier::Tier;
