//! The content of an offset checkpoint that is written again and again.
//!
//! The text is kept in blocks of partitions, and only blocks with a change are formatted again. Formatting the checkpoints of
//! 100,000 partitions would stop a shard for 0.3 seconds.

use crate::checkpoint::{Offsets, offsets_head, write_offset};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::string::String;
use flowstone_types::Offset;

/// The partitions of a topic whose indexes differ only in so many low bits are one block.
const BLOCK_BITS: u32 = 8;

/// One offset for each partition of a log directory.
#[derive(Default)]
pub struct OffsetTable {
    topics: BTreeMap<String, BTreeMap<i32, Block>>,
    count: usize,
}

#[derive(Default)]
struct Block {
    offsets: BTreeMap<i32, Offset>,
    /// Their lines. Empty after a change.
    text: String,
}

impl OffsetTable {
    /// The offset of a partition.
    pub fn get(&self, topic: &str, index: i32) -> Option<Offset> {
        self.topics.get(topic)?.get(&(index >> BLOCK_BITS))?.offsets.get(&index).copied()
    }

    /// Sets the offset of a partition. Returns whether that is a change.
    pub fn set(&mut self, topic: &str, index: i32, offset: Offset) -> bool {
        if self.get(topic, index) == Some(offset) {
            return false;
        }
        let blocks = self.topics.entry(topic.to_owned()).or_default();
        let block = blocks.entry(index >> BLOCK_BITS).or_default();
        self.count += usize::from(block.offsets.insert(index, offset).is_none());
        block.text.clear();
        true
    }

    /// Removes a partition. Returns whether the table had the partition.
    pub fn remove(&mut self, topic: &str, index: i32) -> bool {
        let Some(blocks) = self.topics.get_mut(topic) else { return false };
        let Some(block) = blocks.get_mut(&(index >> BLOCK_BITS)) else { return false };
        if block.offsets.remove(&index).is_none() {
            return false;
        }
        self.count -= 1;
        block.text.clear();
        if block.offsets.is_empty() {
            blocks.remove(&(index >> BLOCK_BITS));
        }
        if blocks.is_empty() {
            self.topics.remove(topic);
        }
        true
    }

    /// The text of the checkpoint, as [`encode_offsets`](crate::encode_offsets) makes it.
    pub fn encode(&mut self) -> String {
        let mut text = offsets_head(self.count);
        for (topic, blocks) in &mut self.topics {
            for block in blocks.values_mut() {
                if block.text.is_empty() {
                    for (index, offset) in &block.offsets {
                        write_offset(&mut block.text, topic, *index, *offset);
                    }
                }
                text.push_str(&block.text);
            }
        }
        text
    }
}

impl From<Offsets> for OffsetTable {
    fn from(offsets: Offsets) -> Self {
        let mut table = Self::default();
        for ((topic, index), offset) in offsets {
            table.set(&topic, index, offset);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode_offsets;

    #[test]
    fn the_text_is_that_of_all_offsets_after_each_change() {
        let (mut table, mut all) = (OffsetTable::default(), Offsets::new());
        let places = ["a-b", "a"].map(|topic| [256, 0, 255, 1_000].map(|index| (topic, index)));
        for offset in [Some(1), Some(1), Some(2), None, None, Some(3), None] {
            for &(topic, index) in places.as_flattened() {
                let key = (topic.to_owned(), index);
                let (has_changed, before) = match offset.map(Offset) {
                    Some(to) => (table.set(topic, index, to), all.insert(key, to)),
                    None => (table.remove(topic, index), all.remove(&key)),
                };
                assert_eq!(has_changed, before != offset.map(Offset));
                assert_eq!(table.get(topic, index), offset.map(Offset));
                assert_eq!(table.encode(), encode_offsets(&all));
                assert_eq!(table.topics.is_empty(), all.is_empty());
            }
        }
    }
}
