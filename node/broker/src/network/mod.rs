//! Connections: listeners, limits and authentication.
//!
//! Begin at `connection.rs`, the request loop of one connection.

pub mod address_limits;
pub mod connection;
pub mod connection_watch;
pub mod listener;
pub mod sasl;
pub mod tls_renewal;
