//! The parts of a transaction that span shards and brokers.
//!
//! `calls.rs` asks a coordinator of this broker. `verification.rs` asks any coordinator before a leader takes the first
//! batch of a transaction. `peers.rs` carries those calls, and the markers that end transactions, to other brokers.
//!
//! The way of a transaction:
//!
//! 1. Before its first batch in a partition, the leader asks the coordinator (`verification.rs` here and in node/shard).
//! 2. node/rules/transactions decides each request, and `coordinator/transactions.rs` appends its record. The response waits for
//!    the high watermark.
//! 3. Once the end is committed, `coordinator/markers.rs` gives each partition a marker. The last stable offset moves when the
//!    high watermark has passed the marker.

pub mod calls;
pub mod peers;
pub mod verification;
