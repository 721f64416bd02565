//! The content of an offset checkpoint that is written again and again.
//!
//! The text is kept in blocks of partitions, and only blocks with a change are formatted again. Formatting the checkpoints of
//! 100,000 partitions would stop a shard for 0.3 seconds.

use crate::checkpoint::{Offsets, offsets_head, write_offset};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_types::Offset;

/// The partitions of a topic whose indexes differ only in this many low bits are one block.
const BLOCK_BITS: u32 = 8;

/// One offset for each partition of a log directory.
#[derive(Default)]
pub struct OffsetTable {
    /// The blocks of each topic, by number. Sorted vectors, because a tree takes hundreds of bytes for its first entry.
    topics: BTreeMap<String, Vec<Block>>,
    count: usize,
}

struct Block {
    /// The high bits of the indexes.
    number: i32,
    /// By index.
    offsets: Vec<(i32, Offset)>,
    /// The formatted lines of these offsets. Empty after a change.
    text: String,
}

impl Block {
    /// The position of a partition's block, or where to insert the block.
    fn among(blocks: &[Self], index: i32) -> Result<usize, usize> {
        blocks.binary_search_by_key(&(index >> BLOCK_BITS), |block| block.number)
    }

    /// The position of a partition, or where to insert the partition.
    fn find(&self, index: i32) -> Result<usize, usize> {
        self.offsets.binary_search_by_key(&index, |(index, _)| *index)
    }
}

impl OffsetTable {
    /// The offset of a partition.
    pub fn get(&self, topic: &str, index: i32) -> Option<Offset> {
        let blocks = self.topics.get(topic)?;
        let block = &blocks[Block::among(blocks, index).ok()?];
        Some(block.offsets[block.find(index).ok()?].1)
    }

    /// Sets the offset of a partition. Returns whether that is a change.
    pub fn set(&mut self, topic: &str, index: i32, offset: Offset) -> bool {
        let blocks = match self.topics.get_mut(topic) {
            Some(blocks) => blocks,
            None => self.topics.entry(topic.to_owned()).or_insert_with(|| Vec::with_capacity(1)),
        };
        let at = Block::among(blocks, index).unwrap_or_else(|at| {
            let number = index >> BLOCK_BITS;
            let offsets = Vec::with_capacity(1);
            blocks.insert(at, Block { number, offsets, text: String::new() });
            at
        });
        let block = &mut blocks[at];
        match block.find(index) {
            Ok(place) if block.offsets[place].1 == offset => return false,
            Ok(place) => block.offsets[place].1 = offset,
            Err(place) => {
                block.offsets.insert(place, (index, offset));
                self.count += 1;
            }
        }
        block.text.clear();
        true
    }

    /// Removes a partition. Returns whether the table had the partition.
    pub fn remove(&mut self, topic: &str, index: i32) -> bool {
        let Some(blocks) = self.topics.get_mut(topic) else { return false };
        let Ok(at) = Block::among(blocks, index) else { return false };
        let block = &mut blocks[at];
        let Ok(place) = block.find(index) else { return false };
        block.offsets.remove(place);
        self.count -= 1;
        block.text.clear();
        if block.offsets.is_empty() {
            blocks.remove(at);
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
            for block in blocks {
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
        let mut table = OffsetTable::default();
        let mut all = Offsets::new();
        let places = ["a-b", "a"].map(|topic| [256, 255, 0, 1_000, 7].map(|index| (topic, index)));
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
