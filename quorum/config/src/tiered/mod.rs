//! The configuration of tiered storage (KIP-405): a broker's store, and what a topic keeps where.

mod plugin;
#[cfg(test)]
mod tests;
mod topic;

pub use plugin::{AccessKey, Backend, KeyPairFiles, Tiered};
pub(crate) use plugin::{PREFIX, kms_warning, not_needed, read};
pub use topic::{TopicTiering, is_tiering_key};
pub(crate) use topic::{check_defaults, check_topic};
