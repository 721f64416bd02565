//! The stored state of a share partition, and how an update changes it.

use crate::Text;
use crate::records::StateBatch;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_types::PartitionId;

/// The start offset of a share partition that no leader has begun. `share.auto.offset.reset` then decides.
pub const NO_OFFSET: i64 = -1;

/// One partition, as one group consumes it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key {
    /// The group.
    pub group: Text,
    /// The partition.
    pub partition: PartitionId,
}

impl Key {
    /// The text whose hash chooses the partition of `__share_group_state`. It is also the key of FindCoordinator.
    pub fn coordinator_key(&self) -> String {
        format!("{}:{}:{}", self.group, self.partition.topic, self.partition.index)
    }
}

/// What the share coordinator has of a share partition.
#[derive(Clone, PartialEq, Debug)]
pub struct StoredState {
    /// Changes when the state is initialized.
    pub state_epoch: i32,
    /// The epoch of the last leader that has read the state.
    pub leader_epoch: i32,
    /// All records below are done. It may be [`NO_OFFSET`].
    pub start_offset: i64,
    /// The number of records from the start offset on that are done, or -1.
    pub complete_count: i32,
    /// Sorted, and without overlaps. A record that no batch covers was not delivered.
    pub batches: Vec<StateBatch>,
}

impl Default for StoredState {
    fn default() -> Self {
        Self {
            state_epoch: 0,
            leader_epoch: 0,
            start_offset: NO_OFFSET,
            complete_count: -1,
            batches: Vec::new(),
        }
    }
}

/// A change of the stored state.
#[derive(Clone, PartialEq, Debug)]
pub struct Update {
    /// The new start offset. [`NO_OFFSET`] keeps the old one.
    pub start_offset: i64,
    /// The number of records from the start offset on that are done, or -1.
    pub complete_count: i32,
    /// The records whose state has changed.
    pub batches: Vec<StateBatch>,
}

impl StoredState {
    /// Applies an update.
    pub fn apply(&mut self, update: &Update) {
        if update.start_offset != NO_OFFSET {
            self.start_offset = update.start_offset;
        }
        self.complete_count = update.complete_count;
        self.batches = combine(self.batches.iter().chain(&update.batches), self.start_offset);
    }

    /// Forgets the records from `end` on, whose offsets other records get. Returns whether that changes the state.
    pub(crate) fn truncate(&mut self, end: i64) -> bool {
        if self.start_offset <= end && self.batches.iter().all(|it| it.last_offset < end) {
            return false;
        }
        self.start_offset = self.start_offset.min(end);
        self.batches.retain(|it| it.first_offset < end);
        if let Some(last) = self.batches.last_mut() {
            last.last_offset = last.last_offset.min(end - 1);
        }
        let done = self.batches.iter().filter(|it| it.is_done());
        let count = done.map(|it| it.last_offset.saturating_sub(it.first_offset).saturating_add(1));
        self.complete_count = i32::try_from(count.fold(0, i64::saturating_add)).unwrap_or(-1);
        true
    }
}

/// Sorts and merges batches, and cuts them at `start`. A record that is done stays so. Otherwise, as in Kafka, the higher
/// delivery count wins an overlap, and then the higher state. So the order of two updates does not matter.
pub(crate) fn combine<'a>(
    batches: impl IntoIterator<Item = &'a StateBatch>,
    start: i64,
) -> Vec<StateBatch> {
    let mut edges = Vec::new();
    for batch in batches {
        let first = batch.first_offset.max(start);
        let end = batch.last_offset.saturating_add(1);
        let rank = (batch.is_done(), batch.delivery_count, batch.delivery_state);
        if first < end {
            edges.extend([(first, rank, 1), (end, rank, -1)]);
        }
    }
    edges.sort_unstable();
    let mut combined: Vec<StateBatch> = Vec::new();
    // How many batches of each rank cover the offsets from `from` on.
    let mut open = BTreeMap::<(bool, i16, i8), i32>::new();
    let mut from = start;
    for (offset, rank, change) in edges {
        if let Some((&(_, count, state), _)) = open.last_key_value().filter(|_| from < offset) {
            match combined.last_mut() {
                Some(last)
                    if (last.last_offset + 1, last.delivery_count, last.delivery_state)
                        == (from, count, state) =>
                {
                    last.last_offset = offset - 1;
                }
                Some(_) | None => combined.push(StateBatch {
                    first_offset: from,
                    last_offset: offset - 1,
                    delivery_state: state,
                    delivery_count: count,
                    ..StateBatch::default()
                }),
            }
        }
        from = offset;
        *open.entry(rank).or_default() += change;
        if open[&rank] == 0 {
            open.remove(&rank);
        }
    }
    combined
}
