//! The rules of tiered storage (KIP-405). Only the object store records which segments exist, so
//! the inputs are its listings and the segments' manifests. node/remote makes the calls.
//!
//! Invariants:
//!
//! 1. Only committed records whose transactions have ended are uploaded. So a former leader writes
//!    only harmless duplicates ([`LocalSegments::to_upload`]).
//! 2. A remote segment belongs to a log only as far as their leader epochs agree. It needs all
//!    three objects: records, indexes and manifest ([`History`]).
//! 3. A replica deletes a local segment only after a listing has shown its copy ([`Wanted::SeenCopy`]).
//! 4. Before a leader deletes segments, it records that in a *start marker* object, unless the
//!    store is full. No leader deletes a segment of a later leader epoch ([`reconcile`]). A segment
//!    above the log start offset is deleted only after each replica has said that it has turned
//!    tiered storage off.
//! 5. Offsets that are missing in the store are an error for their readers. Uploads and retention
//!    continue ([`retained_start`]).
//! 6. If the store is reachable and ends after a leader's log, the leader does not reuse those
//!    offsets ([`Admission`]).
//! 7. If a cluster was cloned, only one of the clones changes the store ([`Fence`]).

#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod admission;
mod catalogue;
mod fence;
mod local;
mod reconcile;
mod released_claims;
mod retention;
mod segment;
#[cfg(test)]
mod tests;
mod walk;

pub use admission::{Admission, Conflict, Decision, Stage, StoreHealth};
pub use catalogue::{ABANDONED_AFTER_MS, Catalogue, Depth, Listed, Missing, Verdict, Wanted};
pub use fence::{Access, Fence, FenceObject, FenceReader, FenceWrite, Tokens};
pub use local::{LocalSegments, Undated};
pub use reconcile::{
    Ahead, Condition, LeaderView, Reconciliation, StoredUpload, contradict, reconcile,
};
pub use released_claims::fence_of_claims;
pub use retention::retained_start;
pub use segment::{History, RemoteSegment, Summary};
pub use walk::{Found, Walk};
