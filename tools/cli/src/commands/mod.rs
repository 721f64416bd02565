//! One file a command.

pub mod acls;
mod add_scram;
pub mod audit;
pub mod bench;
pub mod cluster;
pub mod completions;
pub mod configs;
pub mod connections;
pub mod container;
pub mod disk;
pub mod doctor;
pub mod drill;
pub mod features;
pub mod fips;
pub mod format;
pub mod groups;
mod health;
pub mod host;
pub mod log;
pub mod metadata;
pub mod new_owner;
mod offsets;
mod offsets_file;
pub mod partitions;
pub mod pod;
pub mod profiles;
pub mod quorum;
pub mod quotas;
mod rebalance;
pub mod registry;
mod roll;
pub mod schemas;
mod share_offsets;
pub mod size;
pub mod tokens;
pub mod topics;
pub mod transactions;
mod trim;
mod undelete;
mod under_replicated;
pub mod users;
mod users_file;
pub mod who;

pub use flowstone_cli_core::commands::{change, consume, key_value, mirror, produce};

use crate::failure::Failure;

/// Runs the same for several names, and goes on after one that fails; the last failure counts.
pub fn for_each(
    names: &[String],
    mut each: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut last = None;
    for name in names {
        if let Err(error) = each(name).map_err(Failure::of_client) {
            if error.downcast_ref::<Failure>().is_none() {
                return Err(error); // Not the broker's word on this one: no use in going on.
            }
            if let Some(earlier) = last.replace(error) {
                eprintln!("flowstone: {earlier:#}");
            }
        }
    }
    last.map_or(Ok(()), Err)
}
