//! What the store says about a topic, so that a new cluster can create it again.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The object [`crate::names::description`]. Later releases may add fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TopicDescription {
    /// The topic's name.
    pub name: String,
    /// False once the topic is deleted, or tiered storage is turned off for it.
    pub is_tiered: bool,
    /// The number of its partitions. Some may have no object.
    pub partitions: i32,
    /// The number of replicas of its first partition.
    pub replication_factor: i16,
    /// The configs that are set for it.
    pub configs: BTreeMap<String, String>,
}

impl TopicDescription {
    /// One line of JSON.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("JSON has all these types")
    }

    /// `None` if the object is damaged.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}
