//! How fast clients may go: Kafka's quotas for produce, fetch, request time and new connections (KIP-13, KIP-124, KIP-612).
//!
//! A quota applies to a whole broker, but a client may have connections on all shards. So a
//! [`Pace`], which measures the usage of one quota, consists of atomic numbers that the shards
//! share. One shard keeps the [`Paces`] of all clients. The other shards ask that shard once for
//! each connection, and again after a quota has changed.
//!
//! Pure: time arrives as a value. [`Pace::take`] only computes the throttle time, and node/shard
//! delays the client.

#![no_std]
extern crate alloc;

mod addresses;
mod pace;
mod paces;

pub use addresses::AddressRates;
pub use pace::{Pace, Totals};
pub use paces::{CLIENTS_MAX, Creator, Figures, Kind, Paces, Quota, Window, quotas_of};
