//! One file a command.

pub mod acls;
mod add_scram;
pub mod audit;
pub mod bench;
pub mod change;
pub mod cluster;
pub mod completions;
pub mod configs;
pub mod consume;
pub mod container;
mod decrypt;
pub mod disk;
pub mod doctor;
pub mod drill;
pub mod features;
pub mod fips;
pub mod format;
pub mod group_members;
pub mod groups;
mod health;
pub mod host;
pub mod keygen;
pub mod log;
pub mod metadata;
pub mod mirror;
pub mod new_owner;
mod offsets;
mod offsets_file;
pub mod partitions;
pub mod pod;
pub mod produce;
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
pub mod who;

use crate::failure::Failure;

/// Reads `key=value`; the value may hold more of `=`.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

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
