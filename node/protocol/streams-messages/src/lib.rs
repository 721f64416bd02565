//! The requests and responses of streams groups (KIP-1071), which kafka-protocol lacks.
//!
//! Separate from node/protocol/wire, because the group coordinator stores parts of these messages in its records.

#![no_std]

extern crate alloc;

mod describe;
mod heartbeat;
mod parts;

pub use describe::*;
pub use heartbeat::*;
pub use parts::*;
