//! The parts of a transaction that span shards and brokers.
//!
//! `calls.rs` asks a coordinator of this broker. `verification.rs` asks any coordinator before a leader takes the first
//! batch of a transaction. `peers.rs` carries those calls, and the markers that end transactions, to other brokers.

pub mod calls;
pub mod peers;
pub mod verification;
