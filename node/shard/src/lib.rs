//! A shard with its parts, and the handlers of Produce and Fetch.
//!
//! `make build` optimises this crate fully. Code that runs seldom belongs in node/broker.

pub mod api;
pub mod cluster;
pub mod coordinator;
pub mod fetch;
pub mod metrics;
pub mod network;
pub mod quotas;
pub mod shard;
pub mod shard_calls;
pub mod shard_mail;
pub mod share;
pub mod transactions;
