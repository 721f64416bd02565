//! The coordinators of a shard. They perform the decisions of node/coordinators on the partitions of `__consumer_offsets`.

pub mod group_calls;
pub mod group_log;
pub mod groups;
pub mod leaderships;
