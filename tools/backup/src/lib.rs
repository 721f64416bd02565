//! Backups: their format, and what is written, read and expired (docs/backup.md).
//!
//! It has no file, socket or clock: its user provides a [`Store`] and the time. [`Writer`] takes what was read from a
//! cluster. [`Archive`] reads a backup, and checks every object against the [`Manifest`].
//!
//! Invariants: an object is stored before a manifest names it, and is deleted only after a manifest has ceased to name it.
//! No segment, index or manifest is ever changed. So a kill at any step leaves the newest manifest whole.

mod archive;
mod error;
mod expiry;
mod manifest;
mod restore;
pub mod s3;
mod segments;
mod store;
mod tombstones;
mod writer;

pub use archive::{Archive, MANIFESTS_KEPT};
pub use error::Error;
pub use manifest::{Acl, Compaction, Entry, GroupOffset, Manifest, Partition, Place, Topic};
pub use restore::{Cut, cut, kept_configs, raised_limits};
pub use segments::{Segment, Segments};
pub use store::{OBJECT_BYTES_MAX, Page, Store, StoreError};
pub use writer::{NotAppended, Presence, Sizes, Writer};

use flowstone_tls::hex;

type Configs = std::collections::BTreeMap<String, String>;

fn sha256_hex(bytes: &[u8]) -> String {
    hex(&flowstone_tls::sha256(bytes))
}
