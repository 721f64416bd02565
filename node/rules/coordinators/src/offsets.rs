//! The committed offsets of one group: the durable ones, and those being written.
//!
//! Separate because decisions use the newest offset, while clients may only read a durable one. Each partition
//! has a [`Slot`] with both. A partition that only has an offset in an open transaction has a slot without a value.

use crate::pending::{ENTRY_BYTES, Entry, Marker, Pending};
use crate::request::Text;
use crate::slot::Slot;
use crate::writes::WriteId;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;
use flowstone_state_memory::{entry_bytes, node_bytes, text_bytes};
use flowstone_types::{LeaderEpoch, ProducerId, Timestamp, Uuid};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Committed {
    pub offset: i64,
    pub leader_epoch: i32,
    /// See [`Commit::in_epoch`](crate::Commit::in_epoch).
    pub in_epoch: Option<LeaderEpoch>,
    pub metadata: Box<str>,
    /// When it was committed.
    pub at: Timestamp,
    /// When this offset was first committed. The log does not have it, so it begins at `at` in a new coordinator.
    pub unchanged_since: Timestamp,
    /// Clients before OffsetCommit 5 set it: they chose how long to keep an offset (KIP-211).
    pub expires_at: Option<Timestamp>,
    /// Zero in records from before Kafka 4.1.
    pub topic_id: Uuid,
}

/// The key of an offset.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct OffsetKey {
    pub group: Text,
    pub topic: Text,
    pub partition: i32,
}

#[derive(Default, Debug)]
pub(crate) struct Offsets {
    /// The slots are boxed, because the nodes of a map are half empty, and the smallest node has room for eleven.
    topics: BTreeMap<Text, BTreeMap<i32, Box<Slot<Committed>>>>,
    len: usize,
    /// The memory for the topics, and for the clients' metadata.
    bytes: usize,
    pending: Pending,
}

/// The memory for an offset without metadata.
const OFFSET_BYTES: usize =
    size_of::<Slot<Committed>>() + entry_bytes::<i32>() + entry_bytes::<usize>();

fn topic_bytes(name: &str) -> usize {
    entry_bytes::<(Text, BTreeMap<i32, usize>)>() + node_bytes::<(i32, usize)>() + text_bytes(name)
}

fn metadata_bytes(slot: &Slot<Committed>) -> usize {
    slot.values().map(|value| value.metadata.len()).sum()
}

impl Offsets {
    /// The memory for all offsets.
    pub fn bytes(&self) -> usize {
        node_bytes::<(Text, BTreeMap<i32, usize>)>()
            + self.len * OFFSET_BYTES
            + self.bytes
            + self.pending.bytes()
    }

    /// The memory that a commit adds for its topic.
    pub fn topic_growth(&self, topic: &str) -> usize {
        if self.topics.contains_key(topic) { 0 } else { topic_bytes(topic) }
    }

    /// The memory that a commit with so much metadata adds. A consumer that replaces its offset adds none, also in a transaction.
    pub fn growth(
        &self,
        topic: &Text,
        partition: i32,
        metadata: usize,
        producer: Option<ProducerId>,
    ) -> usize {
        let is_second =
            |producer| self.pending(topic, partition).iter().any(|it| it.producer != producer);
        match self.newest(topic, partition) {
            Some(known) if !producer.is_some_and(is_second) => {
                metadata.saturating_sub(known.metadata.len())
            }
            _ => OFFSET_BYTES + metadata + producer.map_or(0, |_| ENTRY_BYTES),
        }
    }

    /// Whether a write in progress, which may be a marker, can change the offset of a partition.
    pub fn may_change(&self, topic: &Text, partition: i32) -> bool {
        let slot = self.topics.get(topic).and_then(|slots| slots.get(&partition));
        slot.is_some_and(|slot| slot.is_changing()) || !self.pending(topic, partition).is_empty()
    }

    /// The same for any offset.
    pub fn any_may_change(&self) -> bool {
        !self.pending.is_empty() || self.slots_after(None).any(|(.., slot)| slot.is_changing())
    }

    /// The number of partitions with an offset, including those being written and those in open transactions.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The durable offset of a partition.
    pub fn durable(&self, topic: &str, partition: i32) -> Option<&Committed> {
        self.topics.get(topic)?.get(&partition)?.durable()
    }

    /// All durable offsets, by topic.
    pub fn all_durable(&self) -> impl Iterator<Item = (&Text, Vec<(i32, &Committed)>)> {
        self.topics.iter().filter_map(|(topic, slots)| {
            let found: Vec<_> = slots
                .iter()
                .filter_map(|(partition, slot)| Some((*partition, slot.durable()?)))
                .collect();
            (!found.is_empty()).then_some((topic, found))
        })
    }

    /// The newest offset of a partition, even if it is not durable yet.
    pub fn newest(&self, topic: &str, partition: i32) -> Option<&Committed> {
        self.topics.get(topic)?.get(&partition)?.newest()
    }

    /// The offsets of a partition in open transactions.
    pub fn pending(&self, topic: &Text, partition: i32) -> &[Entry] {
        self.pending.of(topic, partition)
    }

    /// Whether a partition has an offset, even if it is not durable yet or is in an open transaction.
    pub fn has(&self, topic: &Text, partition: i32) -> bool {
        self.newest(topic, partition).is_some() || !self.pending(topic, partition).is_empty()
    }

    /// All partitions for which [`Self::has`] is true.
    pub fn partitions(&self) -> impl Iterator<Item = (&Text, i32)> {
        let all = self.slots_after(None).map(|(topic, partition, _)| (topic, partition));
        all.filter(|(topic, partition)| self.has(topic, *partition))
    }

    /// All partitions after `after`, or all if it is `None`. The order is always the same.
    pub fn slots_after<'a>(
        &'a self,
        after: Option<&'a (Text, i32)>,
    ) -> impl Iterator<Item = (&'a Text, i32, &'a Slot<Committed>)> {
        let first = after.map_or(Bound::Unbounded, |(topic, _)| Bound::Included(topic));
        self.topics.range::<Text, _>((first, Bound::Unbounded)).flat_map(move |(topic, slots)| {
            let last = after.filter(|(last, _)| last == topic);
            let first = last.map_or(Bound::Unbounded, |(_, partition)| Bound::Excluded(*partition));
            slots
                .range((first, Bound::Unbounded))
                .map(move |(index, slot)| (topic, *index, &**slot))
        })
    }

    /// Notes that `write` sets an offset, or removes it if `value` is `None`.
    pub fn begin(
        &mut self,
        topic: &Text,
        partition: i32,
        write: WriteId,
        value: Option<Committed>,
    ) {
        self.change(topic, partition, |slot| slot.begin(write, value));
    }

    /// Notes that `write` sets an offset in a transaction.
    pub fn begin_pending(&mut self, key: &OffsetKey, entry: Entry) {
        self.change(&key.topic, key.partition, |_| ());
        self.pending.add(&(key.topic.clone(), key.partition), entry);
    }

    /// Notes that `write` is durable, or was `refused`.
    pub fn settle(&mut self, topic: &Text, partition: i32, write: WriteId, refused: bool) {
        let slot = self.topics.get_mut(topic).and_then(|slots| slots.get_mut(&partition));
        let Some(slot) = slot else { return };
        self.bytes -= metadata_bytes(slot);
        slot.settle(write, refused);
        self.bytes += metadata_bytes(slot);
        // Loading has already applied its records to the open transactions, in their order.
        if !refused && write != WriteId::UNCOMMITTED && !self.pending.is_empty() {
            self.pending.overwrite(&(topic.clone(), partition), write, slot.durable().is_none());
        }
        self.release(topic, partition);
    }

    /// Notes that a write of a transaction is durable, or was `refused`. A durable write replaces the producer's
    /// earlier offset.
    pub fn settle_pending(
        &mut self,
        key: &OffsetKey,
        producer: ProducerId,
        write: WriteId,
        refused: bool,
    ) {
        self.pending.remove(&(key.topic.clone(), key.partition), |entry| {
            entry.producer == producer
                && if refused { entry.write == write } else { entry.write < write }
        });
        self.release(&key.topic, key.partition);
    }

    /// Applies a durable marker.
    pub fn end_transaction(&mut self, key: &OffsetKey, marker: Marker) {
        if let Some((write, value)) = self.take_pending(key, marker) {
            self.change(&key.topic, key.partition, |slot| slot.commit(write, value));
        }
    }

    /// Removes the offset that a marker ends. Returns the offset if the marker commits it.
    pub fn take_pending(
        &mut self,
        key: &OffsetKey,
        marker: Marker,
    ) -> Option<(WriteId, Committed)> {
        let committed = self.pending.end(&(key.topic.clone(), key.partition), marker);
        self.release(&key.topic, key.partition);
        committed
    }

    /// Applies a record from the log to the offsets of open transactions.
    pub fn overwrite_pending(&mut self, topic: &Text, partition: i32, is_tombstone: bool) {
        if !self.pending.is_empty() {
            self.pending.overwrite(&(topic.clone(), partition), WriteId::LAST, is_tombstone);
        }
    }

    /// Whether the outcome of `write` decides which offset of a partition is durable.
    pub fn awaits(&self, topic: &str, partition: i32, write: WriteId) -> bool {
        let slot = self.topics.get(topic).and_then(|slots| slots.get(&partition));
        slot.is_some_and(|slot| slot.awaits(write))
    }

    /// The same for any offset.
    pub fn any_awaits(&self, write: WriteId) -> bool {
        self.topics.values().flat_map(BTreeMap::values).any(|slot| slot.awaits(write))
    }

    /// Applies an offset from the log.
    pub fn load(&mut self, topic: &Text, partition: i32, value: Committed) {
        self.change(topic, partition, |slot| *slot = Slot::loaded(value));
    }

    /// Applies a tombstone from the log.
    pub fn unload(&mut self, topic: &Text, partition: i32) {
        self.change(topic, partition, |slot| *slot = Slot::default());
        self.release(topic, partition);
    }

    /// Removes the slot of a partition that has no offset of any kind.
    fn release(&mut self, topic: &Text, partition: i32) {
        let Some(slots) = self.topics.get_mut(topic) else { return };
        let is_free = slots.get(&partition).is_some_and(|slot| slot.is_free());
        if is_free && self.pending.of(topic, partition).is_empty() {
            slots.remove(&partition);
            self.len -= 1;
            if slots.is_empty() {
                self.topics.remove(topic);
                self.bytes -= topic_bytes(topic);
            }
        }
    }

    /// Changes the slot of a partition, which is added if it is missing.
    fn change(&mut self, topic: &Text, partition: i32, change: impl FnOnce(&mut Slot<Committed>)) {
        let slots = self.topics.entry(topic.clone()).or_insert_with(|| {
            self.bytes += topic_bytes(topic);
            BTreeMap::new()
        });
        let slot = slots.entry(partition).or_insert_with(|| {
            self.len += 1;
            Box::default()
        });
        self.bytes -= metadata_bytes(slot);
        change(slot);
        self.bytes += metadata_bytes(slot);
    }
}
