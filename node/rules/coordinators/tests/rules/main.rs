//! The rules of groups, each against the pure core, each with the KIP it comes from.

mod admin;
mod assignors;
mod cluster;
mod consumer_groups;
mod consumer_random;
mod consumers;
mod expiry;
mod harness;
mod joining;
mod leftovers;
mod limits;
mod memory;
mod migration;
mod migration_random;
mod offsets;
mod random;
mod records;
mod refused_writes;
mod sessions;
mod share_groups;
mod static_members;
mod sticky;
mod streams;
mod streams_groups;
mod topologies;
mod transactions;
