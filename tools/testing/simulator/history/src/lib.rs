//! Records what clients sent, were told and read, and checks that history.
//!
//! The one judge of every scenario, after Jepsen's Kafka workload: no acknowledged record lost,
//! duplicated (where its producer is idempotent), reordered or changed; no offset with two values;
//! nothing served that nobody sent; no watermark and no committed offset that goes back; nothing
//! deleted before `retention.ms` or `retention.bytes` allow it; nothing skipped by a search by
//! timestamp. Pure, and separate because the simulator and the fault scenarios of the real daemon
//! share it. Checks happen as early as they can, so that a trace ends where things went wrong.

#![no_std]
extern crate alloc;

mod commits;
mod partition;
mod record;
mod violation;

pub use commits::Commits;
pub use partition::PartitionHistory;
pub use record::{Given, Made, RecordId};
pub use violation::{Retention, Violation};

#[cfg(test)]
mod tests;
