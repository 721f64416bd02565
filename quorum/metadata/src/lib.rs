//! The cluster's metadata: the records of the metadata log, the immutable state that they add up
//! to, and the snapshots of that state.
//!
//! [`MetadataRecord`] is a record of the metadata log. [`Image`] is the state that follows from the records,
//! and [`Delta`] has the changes between two images. [`Replay`] applies the log, and [`Loader`] reads all data
//! on a node's disk. [`log`] reads and writes the batches of the log, and [`snapshot_file`] its snapshot files.
//!
//! Pure: no clock and no files. Time and offsets arrive as values.

#![no_std]

extern crate alloc;

mod acls;
mod address_range;
mod apply;
mod credentials;
mod delta;
pub mod features;
pub mod floor;
pub mod format;
pub mod hand_over;
mod image;
mod initial_controllers;
pub mod kept;
mod load;
pub mod log;
mod losses;
mod record;
pub mod records;
mod recovered;
mod replay;
mod snapshot;
pub mod snapshot_file;
mod topics;
mod unclean;

pub use acls::{AclResources, Acls};
pub use address_range::AddressRange;
pub use credentials::{Credential, DeletedCredentials};
pub use delta::{Delta, changed_acls};
pub use features::MetadataVersion;
pub use image::{ConfigResource, Image, QuotaEntity, ResourceKind};
/// The map of images, whose copies share their nodes. An index that follows the images uses it too.
pub use imbl::OrdMap;
pub use load::{LoadError, Loader};
pub use losses::Loss;
pub use record::{MetadataRecord, RecordError};
pub use recovered::RecoveredEnd;
pub use replay::{Replay, ReplayError};
pub use topics::{Partition, Topic, Topics, raw};
