//! Connections: listeners, limits and authentication.
//!
//! node/shard has the request loop of a connection. `connection.rs` and `sasl.rs` do what it asks of the broker.

pub mod address_limits;
mod cache_memory;
pub mod connected;
pub mod connection;
pub mod connection_watch;
pub mod listener;
mod memory_watch;
pub mod sasl;
pub mod tls_renewal;
