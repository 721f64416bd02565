//! Share groups, which this release does not serve.
//!
//! Their records come with a log that Apache Kafka wrote, and stay in the log for a return to Kafka. Only their
//! keys are kept here. If such a group is deleted, or another group takes its name, each key needs a tombstone.

use crate::records::{Record, bare_key};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

/// The record types of share groups, in the order in which Kafka's loader demands tombstones: current assignments,
/// targets, the target epoch, members, other data, the group.
const TYPES: [[i16; 6]; 1] = [[14, 13, 12, 10, 15, 11]];
/// The positions of the target epoch and the group in those lists. Kafka's loader creates a group for any
/// tombstone, and only these two remove the group again.
const ALWAYS_ENDED: [usize; 2] = [2, 5];

#[derive(Default, Debug)]
pub(crate) struct OtherGroup {
    keys: BTreeSet<Bytes>,
}

impl OtherGroup {
    /// Whether records of this type belong to a share group.
    pub fn has_type(kind: i16) -> bool {
        TYPES.as_flattened().contains(&kind)
    }

    pub fn replay(&mut self, key: &[u8], is_tombstone: bool) {
        if is_tombstone {
            self.keys.remove(key);
        } else if !self.keys.contains(key) {
            self.keys.insert(Bytes::copy_from_slice(key));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn tombstones(&self, group: &str) -> Vec<Record> {
        let of_type =
            |kind: i16| self.keys.iter().filter(move |key| key[..2] == kind.to_be_bytes());
        let mut keys = Vec::new();
        for types in
            TYPES.iter().filter(|types| types.iter().any(|it| of_type(*it).next().is_some()))
        {
            for (place, kind) in types.iter().enumerate() {
                if ALWAYS_ENDED.contains(&place) {
                    keys.push(bare_key(*kind, group));
                } else {
                    keys.extend(of_type(*kind).cloned());
                }
            }
        }
        keys.into_iter().map(Record::tombstone).collect()
    }
}
