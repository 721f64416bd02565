//! Tiered storage (KIP-405), decided. The store is the catalogue: listings and manifests come in, and node/remote does the calls.
//!
//! Invariants:
//!
//! 1. Only decided records are uploaded, so a former leader writes only harmless duplicates ([`LocalSegments::to_upload`]).
//! 2. A segment counts where its epochs agree with those of the log, and it needs all three objects ([`History`]).
//! 3. Each replica sees the copy in a new listing before it deletes a local segment ([`Wanted::SeenCopy`]).
//! 4. A start marker comes before a deletion, and no leader deletes a segment of a later epoch ([`Catalogue::obsolete`]).
//!    A segment above the log start goes only after each replica has said that it has turned tiered storage off.
//! 5. Absence proves nothing: a hole is an error, and retention stops there.
//! 6. Nothing local waits for the store. node/remote keeps this one.

#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod catalogue;
mod local;
mod retention;
mod segment;
#[cfg(test)]
mod tests;
mod walk;

pub use catalogue::{ABANDONED_AFTER_MS, Catalogue, Depth, Listed, Missing, Wanted};
pub use local::{LocalSegments, Undated};
pub use retention::{Extent, Retention};
pub use segment::{History, RemoteSegment, Summary};
pub use walk::{Found, Walk};
