//! The share partitions of a shard, and their messages to share coordinators.

pub mod dead_letters;
pub mod partitions;
pub mod peers;
pub mod settings;
pub mod state_messages;
