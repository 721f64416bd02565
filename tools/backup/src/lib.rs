//! Backups and restores (docs/backup.md).
//!
//! It has no file, socket or clock. [`run`] and [`restore`] are futures on a [`flowstone_client::Network`], a [`Store`] and
//! a [`Host`], so they run in the command `flowstone` and in the simulator. [`Writer`] takes what was read from a cluster.
//! [`Archive`] reads a backup, and checks every object against the [`Manifest`].
//!
//! Invariants: an object is stored before a manifest names it, and is deleted only after a manifest
//! has ceased to name it. No segment, index or manifest is ever changed. So if the process is
//! killed at any step, the newest manifest still describes a complete backup.

mod archive;
mod compacted;
mod error;
mod expiry;
mod gaps;
mod host;
mod manifest;
mod merge;
pub mod restore;
pub mod run;
mod segments;
mod store;
mod tombstones;
mod writer;

pub use archive::{Archive, MANIFESTS_KEPT};
pub use error::{CommandError, Error};
pub use flowstone_plan::Acl;
pub use host::{Event, Host};
pub use manifest::{
    Compacted, Compaction, Entry, GroupOffset, Manifest, Partition, PartitionKey, Replaced, Topic,
};
pub use segments::{Segment, Segments, Unreadable};
pub use store::{
    ACTIONS_AT_ONCE, Action, OBJECT_BYTES_MAX, Outcome, Page, Started, Store, StoreError,
};
pub use tombstones::Doubt;
pub use writer::{NotAppended, Presence, Sizes, Writer};

use flowstone_client::Configs;
use flowstone_tls::hex;

fn sha256_hex(bytes: &[u8]) -> String {
    hex(&flowstone_tls::sha256(bytes))
}

/// The first few of many items, for a message.
pub fn abridged(items: &[String]) -> String {
    const SHOWN_MAX: usize = 5;
    match items.split_at_checked(SHOWN_MAX) {
        Some((shown, more @ [_, ..])) => format!("{}; and {} more", shown.join("; "), more.len()),
        _ => items.join("; "),
    }
}
