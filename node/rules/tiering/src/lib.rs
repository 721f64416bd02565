//! The rules of tiered storage (KIP-405). Only the store records which segments exist, so the
//! inputs are its listings and manifests. node/remote makes the calls.
//!
//! Invariants:
//!
//! 1. Only decided records are uploaded, so a former leader writes only harmless duplicates ([`LocalSegments::to_upload`]).
//! 2. A segment counts where its epochs agree with those of the log, and it needs all three objects ([`History`]).
//! 3. A replica deletes a local segment only after a listing has shown its copy ([`Wanted::SeenCopy`]).
//! 4. A start marker comes before a deletion unless the store is full, and no leader deletes a segment of a later epoch ([`reconcile`]).
//!    A segment of the log above its start goes only after each replica has said that it has turned tiered storage off.
//! 5. A hole is an error for its readers, and stops nothing else ([`retained_start`]).
//! 6. A leader does not reuse the offsets of a store that answers and is ahead of its log ([`Admission`]).
//! 7. Of the copies of a cluster, only one changes the store ([`Fence`]).

#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod admission;
mod catalogue;
mod fence;
mod local;
mod reconcile;
mod retention;
mod segment;
#[cfg(test)]
mod tests;
mod walk;

pub use admission::{Admission, Conflict, Decision, Stage, StoreHealth};
pub use catalogue::{ABANDONED_AFTER_MS, Catalogue, Depth, Listed, Missing, Verdict, Wanted};
pub use fence::{Access, Fence, FenceObject, FenceReader, FenceWrite, Tokens};
pub use local::{LocalSegments, Undated};
pub use reconcile::{Ahead, Condition, LeaderView, Reconciliation, Stored, contradict, reconcile};
pub use retention::retained_start;
pub use segment::{History, RemoteSegment, Summary};
pub use walk::{Found, Walk};
