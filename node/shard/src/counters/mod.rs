//! What a shard counts.

pub mod counts;
pub mod lag;
pub mod symptoms;
