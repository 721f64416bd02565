//! The offsets of one group that transactions have committed, until their markers arrive.
//!
//! Compaction keeps the record with the highest log offset, so that record must also win in memory. A marker
//! therefore applies an offset only if no later record has replaced it.
//!
//! Invariant: the entries of a partition are in log order. The outcomes of writes arrive in that order too.

use crate::offsets::Committed;
use crate::request::Text;
use crate::writes::WriteId;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use flowstone_types::ProducerId;

/// A topic and a partition index.
pub(crate) type TopicPartition = (Text, i32);

#[derive(Default, Debug)]
pub(crate) struct Pending {
    by_partition: BTreeMap<TopicPartition, Vec<Entry>>,
    bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub producer: ProducerId,
    pub write: WriteId,
    /// `None` if a later record has replaced the offset. The partition stays unstable until the marker.
    pub value: Option<Committed>,
}

/// The memory for an entry, with its keys here and among the producer's offsets.
pub(crate) const ENTRY_BYTES: usize = 640;

impl Pending {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the entries of a partition, and counts their memory.
    fn change<T>(
        &mut self,
        at: &TopicPartition,
        change: impl FnOnce(&mut Vec<Entry>) -> T,
    ) -> Option<T> {
        let bytes =
            |entry: &Entry| ENTRY_BYTES + entry.value.as_ref().map_or(0, |it| it.metadata.len());
        let entries = self.by_partition.get_mut(at)?;
        self.bytes -= entries.iter().map(bytes).sum::<usize>();
        let result = change(entries);
        self.bytes += entries.iter().map(bytes).sum::<usize>();
        if entries.is_empty() {
            self.by_partition.remove(at);
        }
        Some(result)
    }

    pub fn is_empty(&self) -> bool {
        self.by_partition.is_empty()
    }

    pub fn of(&self, topic: &Text, partition: i32) -> &[Entry] {
        if self.is_empty() {
            return &[];
        }
        self.by_partition.get(&(topic.clone(), partition)).map_or(&[], Vec::as_slice)
    }

    pub fn add(&mut self, at: &TopicPartition, entry: Entry) {
        self.by_partition.entry(at.clone()).or_default();
        self.change(at, |entries| {
            // A request may name a partition twice. The last offset counts.
            entries.retain(|other| (other.producer, other.write) != (entry.producer, entry.write));
            entries.push(entry);
        });
    }

    /// Removes the entries of a partition for which `removed` returns true.
    pub fn remove(&mut self, at: &TopicPartition, removed: impl Fn(&Entry) -> bool) {
        self.change(at, |entries| entries.retain(|entry| !removed(entry)));
    }

    /// Applies a record outside of transactions, which follows the writes before `before`. An offset replaces
    /// their entries. A tombstone removes them.
    pub fn overwrite(&mut self, at: &TopicPartition, before: WriteId, is_tombstone: bool) {
        if is_tombstone {
            self.remove(at, |entry| entry.write < before);
        } else {
            self.change(at, |entries| {
                for entry in entries.iter_mut().filter(|entry| entry.write < before) {
                    entry.value = None;
                }
            });
        }
    }

    /// Applies a marker. Returns the offset that it commits, if any, and the write of that offset.
    pub fn end(&mut self, at: &TopicPartition, marker: Marker) -> Option<(WriteId, Committed)> {
        let ended = |entry: &Entry| entry.producer == marker.producer && entry.write < marker.write;
        self.change(at, |entries| {
            let last = entries.iter().rposition(ended)?;
            let value = entries[last].value.take().filter(|_| marker.committed);
            let write = entries[last].write;
            if value.is_some() {
                for earlier in &mut entries[..last] {
                    earlier.value = None;
                }
            }
            entries.retain(|entry| !ended(entry));
            Some((write, value?))
        })?
    }
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Marker {
    pub producer: ProducerId,
    /// The marker ends the producer's writes before this one.
    pub write: WriteId,
    pub committed: bool,
}
