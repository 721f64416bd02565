//! The work of coordinators that needs the controller or other brokers. node/shard has the coordinators.

pub mod group_calls;
pub mod markers;
