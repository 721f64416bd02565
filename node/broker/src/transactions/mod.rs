//! The parts of a transaction that span shards and brokers.
//!
//! `calls.rs` asks a coordinator of this broker. `verification.rs` asks the coordinator before a leader takes the first
//! batch of a transaction. `markers.rs` ends a transaction in all its partitions. `peers.rs` carries those two to other brokers.

pub mod calls;
pub mod markers;
pub mod peers;
pub mod verification;
