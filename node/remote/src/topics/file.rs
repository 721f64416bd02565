//! The file `flowstone-tiered-topics`. Each line is one fact, and a line that cannot be read says nothing.

use flowstone_types::{Uuid, valid_topic_name};
use std::collections::BTreeMap;

/// What a broker knows of the object that names the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum StoreUse {
    /// The cluster had tiered topics before this broker came.
    #[default]
    Unknown,
    /// The broker has seen the cluster without a tiered topic.
    Unused,
    /// The broker has seen the object. If it is missing now, the store is the wrong one.
    Used,
}

/// The topics that may have objects, with their names.
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct KnownTopics {
    pub store: StoreUse,
    pub present: BTreeMap<Uuid, String>,
    /// Deleted topics whose marker this broker has not written yet.
    pub deleted: BTreeMap<Uuid, String>,
}

impl KnownTopics {
    pub fn is_empty(&self) -> bool {
        self.present.is_empty() && self.deleted.is_empty()
    }

    pub fn encode(&self) -> Vec<u8> {
        let store = match self.store {
            StoreUse::Unknown => "",
            StoreUse::Unused => "store unused\n",
            StoreUse::Used => "store used\n",
        };
        let mut text = store.to_owned();
        for (word, topics) in [("present", &self.present), ("deleted", &self.deleted)] {
            text.extend(topics.iter().map(|(id, name)| format!("{word} {id} {name}\n")));
        }
        text.into_bytes()
    }

    pub fn decode(bytes: &[u8]) -> Self {
        let topic = |id: &str, name: &str| {
            Some((id.parse::<Uuid>().ok().filter(|_| valid_topic_name(name))?, name.to_owned()))
        };
        let mut known = Self::default();
        for line in String::from_utf8_lossy(bytes).lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["store", "unused"] => known.store = StoreUse::Unused,
                ["store", "used"] => known.store = StoreUse::Used,
                ["present", id, name] => known.present.extend(topic(id, name)),
                ["deleted", id, name] => known.deleted.extend(topic(id, name)),
                _ => {}
            }
        }
        known
    }
}
