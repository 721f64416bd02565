//! TLS handshakes, SASL mechanisms and tokens.

mod common;
mod handshakes;
mod paths;
mod sasl;
mod tokens_and_tickets;
