//! Connections: listeners, limits, frames, authentication, and the order of responses.
//!
//! Begin at `connection.rs`, the request loop of one connection. `open_connections.rs` is the list of a shard's connections.

pub mod address_limits;
pub mod client;
pub mod client_memory;
pub mod connection;
pub mod connection_counts;
pub mod connection_watch;
pub mod frames;
pub mod listener;
pub mod open_connections;
pub mod partial_frames;
pub mod replies;
pub mod sasl;
pub mod tls_renewal;
