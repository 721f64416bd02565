//! Kafka's hash of the topics of a group (KIP-1101).
//!
//! The hash is in the group's record. A coordinator that computed another value would begin a rebalance each time
//! that the group moves between this broker and Apache Kafka.

use crate::cluster::{Cluster, Topic};
use crate::request::Text;
use alloc::vec::Vec;
use flowstone_types::PartitionId;
use twox_hash::XxHash3_64;

/// The first byte of a topic's data: the version of this layout.
const LAYOUT: u8 = 0;

/// The hash of those topics that exist. `names` is in ascending order.
pub(crate) fn metadata_hash<'a>(
    names: impl Iterator<Item = &'a Text>,
    cluster: &dyn Cluster,
) -> i64 {
    let hashes = names.filter_map(|name| cluster.topic_hash(name));
    let bytes: Vec<u8> = hashes.flat_map(u64::to_le_bytes).collect();
    if bytes.is_empty() { 0 } else { XxHash3_64::oneshot(&bytes) as i64 }
}

/// The hash of a topic's id, name, partitions and racks.
pub fn topic_hash(name: &str, topic: Topic, cluster: &(impl Cluster + ?Sized)) -> u64 {
    let mut bytes = Vec::from([LAYOUT]);
    for half in [topic.id.0 >> 64, topic.id.0] {
        bytes.extend((half as u64).to_le_bytes());
    }
    put_text(name, &mut bytes);
    bytes.extend(topic.partitions.to_le_bytes());
    for index in 0..topic.partitions {
        bytes.extend(index.to_le_bytes());
        let mut racks = cluster.racks(PartitionId { topic: topic.id, index });
        racks.sort_unstable_by(|one, other| one.encode_utf16().cmp(other.encode_utf16()));
        for rack in racks {
            bytes.extend(length_of(rack));
            put_text(rack, &mut bytes);
        }
    }
    XxHash3_64::oneshot(&bytes)
}

/// A text as Kafka's hash library writes it: the UTF-16 units, then their number.
fn put_text(text: &str, bytes: &mut Vec<u8>) {
    bytes.extend(text.encode_utf16().flat_map(u16::to_le_bytes));
    bytes.extend(length_of(text));
}

fn length_of(text: &str) -> [u8; 4] {
    (text.encode_utf16().count() as u32).to_le_bytes()
}
