//! The data path of one core: connections, Produce and Fetch.
//!
//! This crate knows no controller and no coordinator. node/broker holds a [`shard::Shard`], and adds them.

pub mod brokers;
pub mod connections;
pub mod counters;
pub mod fetch;
pub mod handlers;
pub mod leader_hints;
pub mod new_logs;
pub mod quotas;
pub mod services;
pub mod shard;
pub mod shard_calls;
pub mod shard_mail;
pub mod stages;
mod time_slice;
pub mod verification;
