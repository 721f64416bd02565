//! How fast clients may go: Kafka's quotas for produce, fetch, request time and new connections (KIP-13, KIP-124, KIP-612).
//!
//! A quota is for each broker, and its clients may have connections on all shards. So [`Pace`], the measure of one
//! quota, is made of atomic numbers and shared by reference. One shard keeps the [`Paces`] of all clients; the others
//! ask it once for each connection, and again when a quota has changed.
//!
//! Pure: time is a value. Nobody is throttled here: the shell does that for as long as [`Pace::take`] says.

#![no_std]
extern crate alloc;

mod addresses;
mod pace;
mod paces;

pub use addresses::AddressRates;
pub use pace::{Pace, Totals};
pub use paces::{CLIENTS_MAX, Creator, Figures, Kind, Paces, Quota, Window, quotas_of};
