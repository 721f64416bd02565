//! `flowstone tiered`: the state of tiered storage, a check of its objects, and the way back to Apache Kafka.

mod contents;
mod export;
mod inventory;
mod leader;
mod prefixes;
mod records;
mod status;
mod store;
mod verify;

use clap::Subcommand;

use crate::Common;

/// `flowstone tiered`.
#[derive(Subcommand, Debug)]
pub enum Tiered {
    /// Show what each tiered partition keeps where, and whether the brokers reach the store
    Status(status::Status),
    /// Read the store, and name missing offsets, damaged segments, missing keys and unknown objects
    Verify(verify::Verify),
    /// Tell Apache Kafka about the segments in the store, before a migration back to it
    Export(export::Export),
}

impl Tiered {
    /// Runs the subcommand.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Status(status) => status.run(common),
            Self::Verify(verify) => verify.run(common.clone()),
            Self::Export(export) => export.run(common.clone()),
        }
    }
}
