//! `flowstone tiered`: the state of tiered storage, a check of its objects, a restore from them, and the way back to Apache Kafka.

mod contents;
mod discard;
mod export;
mod inventory;
mod leader;
mod markers;
mod prefixes;
mod records;
mod restore;
mod status;
mod store;
mod stored_topics;
mod takeover;
mod verify;

use std::time::Duration;

use clap::Subcommand;

use crate::Common;

pub use store::read_settings;

/// The pause between two questions to a broker that a command waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `flowstone tiered`.
#[derive(Subcommand, Debug)]
pub enum Tiered {
    /// Show what each tiered partition keeps where, and whether the brokers reach the store
    Status(status::Status),
    /// Read the store, and name missing offsets, damaged segments, missing keys and unknown objects
    Verify(verify::Verify),
    /// Bring the store's topics into a new cluster, or continue behind its records after a restore of the disks
    Restore(restore::Restore),
    /// Delete a topic's segments whose records are not those of its log
    Discard(discard::Discard),
    /// Tell Apache Kafka about the segments in the store, before a migration back to it
    Export(export::Export),
}

impl Tiered {
    /// Runs the subcommand.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Status(status) => status.run(common),
            Self::Verify(verify) => verify.run(common),
            Self::Restore(restore) => restore.run(common),
            Self::Discard(discard) => discard.run(common),
            Self::Export(export) => export.run(common),
        }
    }
}
