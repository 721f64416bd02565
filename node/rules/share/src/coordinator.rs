//! The share coordinator: the state of the share partitions whose keys belong to one partition of `__share_group_state`.
//!
//! The state changes only after the log has taken the record. The shell answers once the log is committed up to its end.
//!
//! The topic is not compacted, because updates are differences. A pass writes a snapshot of every key instead, and then the log
//! is deleted below the first of them.

use crate::records::{
    self, ReplayError, ShareSnapshotValue, ShareUpdateValue, read_key, read_value, write_key,
};
use crate::state::{Key, NO_OFFSET, StoredState, Update, combine};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound;
use core::time::Duration;
use flowstone_schema::Message;
use flowstone_state_memory::{
    Charge, ItemKind, Owner, Sender, StateMemory, entry_bytes, text_bytes,
};
use flowstone_types::{Instant, LeaderEpoch, Now, Offset, PartitionId};

/// Batches in the state of one share partition. That is three times what a leader has in flight at most.
pub const BATCHES_MAX: usize = 100_000;
/// Snapshots that one step of a pass writes. That takes about a millisecond.
const SNAPSHOTS_AT_ONCE: usize = 200;
/// A key stores the group id with a 16-bit length.
const GROUP_ID_BYTES_MAX: usize = i16::MAX as usize;
/// An epoch in a request that is not checked.
const ANY_EPOCH: i32 = -1;

/// The configuration keys of the share coordinator.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// `share.coordinator.snapshot.update.records.per.snapshot`.
    pub updates_per_snapshot: i32,
    /// `share.coordinator.state.topic.prune.interval.ms`.
    pub prune_interval: Duration,
}

/// The coordinator's partition.
pub trait Log {
    /// Appends a record. After an error, the log does not have it.
    fn append(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), Error>;
    /// The log end offset.
    fn end(&self) -> Offset;
}

/// What a decision needs.
pub struct Turn<'a> {
    /// The time.
    pub now: Now,
    /// The configuration.
    pub config: Config,
    /// The log.
    pub log: &'a mut dyn Log,
    /// Whether the cluster has a partition.
    pub exists: &'a dyn Fn(PartitionId) -> bool,
    /// The last leader epoch whose recovered end is known, if the partition's log can lose its end.
    pub unflushed_epoch: &'a dyn Fn(PartitionId) -> Option<LeaderEpoch>,
    /// The lowest end of the recovered logs with which a partition's leaders began after this epoch.
    pub recovered_end_after: &'a dyn Fn(PartitionId, LeaderEpoch) -> Option<Offset>,
}

/// A request about one share partition.
#[derive(Clone, PartialEq, Debug)]
pub enum Operation {
    /// The group coordinator creates or resets the state.
    Initialize {
        /// The group epoch.
        state_epoch: i32,
        /// Where delivery begins, or [`NO_OFFSET`].
        start_offset: i64,
    },
    /// A leader loads the state, and fences earlier leaders.
    Read {
        /// Its epoch.
        leader_epoch: i32,
    },
    /// A leader stores changes.
    Write {
        /// The state epoch that it has read.
        state_epoch: i32,
        /// Its epoch.
        leader_epoch: i32,
        /// The changes.
        update: Update,
    },
    /// The group coordinator deletes the state.
    Delete,
    /// The group coordinator reads the state without its batches.
    Summary,
}

/// Why an operation is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// INVALID_REQUEST.
    #[error("The group id is empty or too long, or the state has too many batches.")]
    Invalid,
    /// INVALID_REQUEST.
    #[error(
        "The share partition is not initialized. A member of the group must subscribe to its topic."
    )]
    Uninitialized,
    /// UNKNOWN_TOPIC_OR_PARTITION.
    #[error("The partition does not exist.")]
    UnknownPartition,
    /// FENCED_LEADER_EPOCH.
    #[error("A later leader has read the share partition.")]
    FencedLeaderEpoch,
    /// FENCED_STATE_EPOCH.
    #[error("The share partition was initialized with another epoch.")]
    FencedStateEpoch,
    /// COORDINATOR_NOT_AVAILABLE.
    #[error(
        "The share coordinator has no memory for this group. Delete unused groups, or raise flowstone.memory.groups.percent or flowstone.memory.bytes."
    )]
    Full,
    /// COORDINATOR_NOT_AVAILABLE.
    #[error(
        "__share_group_state takes no writes: a disk is full, or too few replicas are in sync."
    )]
    Unavailable,
    /// COORDINATOR_LOAD_IN_PROGRESS.
    #[error("The share coordinator does not know this leader epoch yet.")]
    UnknownLeaderEpoch,
    /// NOT_COORDINATOR.
    #[error("This broker is not the share coordinator.")]
    NotCoordinator,
}

/// The log may be deleted below `before`, once it is committed up to its present end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prune {
    /// The new log start offset.
    pub before: Offset,
}

#[derive(Default, Debug)]
struct Entry {
    stored: StoredState,
    snapshot_epoch: i32,
    /// Updates since the last snapshot.
    updates: i32,
    /// A leader has read or written the state in its epoch. No snapshot has this flag, so only updates restore it.
    is_in_use: bool,
    /// No leader has read the state since this coordinator created it. A write is then from the leader of a deleted group with the same
    /// id, which may have reached the same state epoch.
    is_unread: bool,
    charge: Charge,
}

impl Entry {
    fn bytes(&self, key: &Key) -> usize {
        entry_bytes::<(Key, Self)>()
            + text_bytes(&key.group)
            + self.stored.batches.capacity() * size_of::<records::StateBatch>()
    }

    /// Batches are counted but never refused, because only further writes shrink them.
    fn count(&mut self, key: &Key, memory: &StateMemory) {
        let bytes = self.bytes(key);
        memory.count(&mut self.charge, owner(key), bytes);
    }
}

fn owner(key: &Key) -> Owner<'_> {
    Owner { kind: ItemKind::SharePartition, name: &key.group, sender: Sender::BROKER }
}

/// Removes the state of records that the log has lost since the last leader read it. Returns whether there was any.
fn forget_lost_records(key: &Key, stored: &mut StoredState, turn: &Turn<'_>) -> bool {
    let end = (turn.recovered_end_after)(key.partition, LeaderEpoch(stored.leader_epoch));
    end.is_some_and(|end| stored.truncate(end.0))
}

/// The coordinator of one partition of `__share_group_state`.
#[derive(Default, Debug)]
pub struct ShareStates {
    entries: BTreeMap<Key, Entry>,
    memory: StateMemory,
    /// The records in the log from the last pass on.
    records: usize,
    /// When the next pass, or its next step, is due. `None` until the first tick.
    due: Option<Instant>,
    /// The offset at which the pass in progress began, and its last key.
    pass: Option<(Offset, Option<Key>)>,
}

impl ShareStates {
    /// The number of share partitions.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Applies the next record of the log. As in Kafka, records of unknown types are skipped.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), ReplayError> {
        self.records += 1;
        match (records::split(key)?, value) {
            ((ShareSnapshotValue::KEY, key), None) => _ = self.entries.remove(&read_key(key)?),
            ((ShareSnapshotValue::KEY, key), Some(value)) => {
                let value: ShareSnapshotValue = read_value(value)?;
                let stored = StoredState {
                    state_epoch: value.state_epoch,
                    leader_epoch: value.leader_epoch,
                    start_offset: value.start_offset,
                    complete_count: value.delivery_complete_count,
                    batches: value.state_batches,
                };
                // The log does not show whether a leader has read the state: Kafka stores no read in leader epoch 0.
                self.put(&read_key(key)?, stored, value.snapshot_epoch, false);
            }
            // The snapshot before an update may be pruned. A later snapshot or a tombstone then follows.
            ((ShareUpdateValue::KEY, key), Some(value)) => {
                let value: ShareUpdateValue = read_value(value)?;
                let entry = self.entries.entry(read_key(key)?).or_default();
                entry.updates = entry.updates.saturating_add(1);
                entry.is_in_use = true;
                entry.stored.leader_epoch = entry.stored.leader_epoch.max(value.leader_epoch);
                entry.stored.apply(&Update {
                    start_offset: value.start_offset,
                    complete_count: value.delivery_complete_count,
                    batches: value.state_batches,
                });
            }
            _ => {}
        }
        Ok(())
    }

    /// The log was read. From now on, the state counts against `memory`.
    pub fn finish_loading(&mut self, memory: StateMemory) {
        for (key, entry) in &mut self.entries {
            entry.count(key, &memory);
        }
        memory.keep_headroom();
        self.memory = memory;
    }

    /// Performs an operation. Returns the state after it; only [`Operation::Read`] gets the batches.
    pub fn request(
        &mut self,
        key: &Key,
        operation: Operation,
        turn: &mut Turn<'_>,
    ) -> Result<StoredState, Error> {
        if key.group.is_empty() || key.group.len() > GROUP_ID_BYTES_MAX {
            return Err(Error::Invalid);
        }
        if !(turn.exists)(key.partition) {
            return Err(Error::UnknownPartition);
        }
        match operation {
            Operation::Initialize { state_epoch, start_offset } => {
                self.initialize(key, state_epoch, start_offset, turn)?;
            }
            Operation::Read { leader_epoch } => {
                let mut stored = self.of_leader(key, leader_epoch)?.clone();
                // The election of that leader may tell of a recovered end.
                if (turn.unflushed_epoch)(key.partition).is_some_and(|it| it.0 < leader_epoch) {
                    return Err(Error::UnknownLeaderEpoch);
                }
                // An update cannot lower the start offset.
                if forget_lost_records(key, &mut stored, turn) {
                    self.snapshot(key, stored.clone(), turn)?;
                }
                // Also written if the epoch is the same. A coordinator that was replaced cannot commit the record, so it
                // cannot answer with an old state.
                if leader_epoch != ANY_EPOCH {
                    let StoredState { start_offset, complete_count, .. } = stored;
                    let update = Update { start_offset, complete_count, batches: Vec::new() };
                    self.update(key, leader_epoch, &update, turn)?;
                }
                self.entries.get_mut(key).expect("it was just read").is_unread = false;
                return Ok(stored);
            }
            Operation::Write { state_epoch, leader_epoch, mut update } => {
                let stored = self.of_leader(key, leader_epoch)?;
                // A lower epoch is that of a deleted group's successor.
                let is_other_epoch = ![ANY_EPOCH, stored.state_epoch].contains(&state_epoch);
                if is_other_epoch || self.entries[key].is_unread {
                    return Err(Error::FencedStateEpoch);
                }
                if update.start_offset != NO_OFFSET && update.start_offset < stored.start_offset {
                    // This write was overtaken. The batches below the stored start offset are gone, so it must not go back.
                    update.start_offset = stored.start_offset;
                    update.complete_count = stored.complete_count;
                }
                update.batches = combine(&update.batches, update.start_offset);
                self.update(key, stored.leader_epoch, &update, turn)?;
            }
            Operation::Delete if self.entries.contains_key(key) => self.delete(key, turn)?,
            Operation::Delete | Operation::Summary => {}
        }
        let summary = |entry: &Entry| StoredState { batches: Vec::new(), ..entry.stored };
        let mut summary = self.entries.get(key).map_or_default(summary);
        forget_lost_records(key, &mut summary, turn);
        Ok(summary)
    }

    fn of_leader(&self, key: &Key, leader_epoch: i32) -> Result<&StoredState, Error> {
        let stored = &self.entries.get(key).ok_or(Error::Uninitialized)?.stored;
        let is_fenced = leader_epoch != ANY_EPOCH && leader_epoch < stored.leader_epoch;
        if is_fenced { Err(Error::FencedLeaderEpoch) } else { Ok(stored) }
    }

    fn initialize(
        &mut self,
        key: &Key,
        state_epoch: i32,
        start_offset: i64,
        turn: &mut Turn<'_>,
    ) -> Result<(), Error> {
        match self.entries.get(key).map(|entry| (entry.stored.state_epoch, entry.is_in_use)) {
            None if !self.memory.admits(owner(key), 0, Entry::default().bytes(key)) => {
                return Err(Error::Full);
            }
            Some((known, _)) if state_epoch != ANY_EPOCH && state_epoch < known => {
                return Err(Error::FencedStateEpoch);
            }
            // A repeated request must not undo what consumers have done since. Apache Kafka resets a group twice in one epoch,
            // but only if no member has joined in between.
            Some((known, is_in_use))
                if state_epoch == known && (is_in_use || start_offset == NO_OFFSET) =>
            {
                return Ok(());
            }
            Some(_) | None => {}
        }
        let complete_count = if start_offset == NO_OFFSET { -1 } else { 0 };
        // The records that earlier leaders have lost do not concern this start offset.
        let leader_epoch = (turn.unflushed_epoch)(key.partition).map_or(0, |it| it.0);
        let stored = StoredState {
            state_epoch,
            leader_epoch,
            start_offset,
            complete_count,
            batches: Vec::new(),
        };
        self.snapshot(key, stored, turn)
    }

    fn update(
        &mut self,
        key: &Key,
        leader_epoch: i32,
        update: &Update,
        turn: &mut Turn<'_>,
    ) -> Result<(), Error> {
        let entry = self.entries.get_mut(key).expect("the caller found it");
        entry.is_in_use = true;
        let mut stored = StoredState { leader_epoch, ..entry.stored.clone() };
        stored.apply(update);
        if stored.batches.len() > BATCHES_MAX {
            return Err(Error::Invalid);
        }
        if entry.updates >= turn.config.updates_per_snapshot {
            return self.snapshot(key, stored, turn);
        }
        let value = ShareUpdateValue {
            snapshot_epoch: entry.snapshot_epoch,
            leader_epoch,
            start_offset: update.start_offset,
            delivery_complete_count: update.complete_count,
            state_batches: update.batches.clone(),
            ..ShareUpdateValue::default()
        };
        let value = records::numbered(0, &value);
        turn.log.append(write_key(ShareUpdateValue::KEY, key), Some(value))?;
        entry.stored = stored;
        entry.updates += 1;
        entry.count(key, &self.memory);
        self.records += 1;
        Ok(())
    }

    fn snapshot(
        &mut self,
        key: &Key,
        stored: StoredState,
        turn: &mut Turn<'_>,
    ) -> Result<(), Error> {
        let known = self.entries.get(key);
        let snapshot_epoch = known.map_or(0, |entry| entry.snapshot_epoch.wrapping_add(1));
        let is_unread = known.is_none_or(|entry| entry.is_unread);
        let value = ShareSnapshotValue {
            snapshot_epoch,
            state_epoch: stored.state_epoch,
            leader_epoch: stored.leader_epoch,
            start_offset: stored.start_offset,
            delivery_complete_count: stored.complete_count,
            create_timestamp: turn.now.wall.0,
            write_timestamp: turn.now.wall.0,
            state_batches: stored.batches.clone(),
            ..ShareSnapshotValue::default()
        };
        let value = records::numbered(0, &value);
        turn.log.append(write_key(ShareSnapshotValue::KEY, key), Some(value))?;
        self.put(key, stored, snapshot_epoch, is_unread);
        self.records += 1;
        Ok(())
    }

    /// Applies a snapshot.
    fn put(&mut self, key: &Key, stored: StoredState, snapshot_epoch: i32, is_unread: bool) {
        let entry = self.entries.entry(key.clone()).or_default();
        let is_in_use = entry.is_in_use && entry.stored.state_epoch == stored.state_epoch;
        *entry = Entry {
            stored,
            snapshot_epoch,
            updates: 0,
            is_in_use,
            is_unread,
            charge: Charge::default(),
        };
        entry.count(key, &self.memory);
    }

    fn delete(&mut self, key: &Key, turn: &mut Turn<'_>) -> Result<(), Error> {
        turn.log.append(write_key(ShareSnapshotValue::KEY, key), None)?;
        self.entries.remove(key);
        self.records += 1;
        Ok(())
    }

    /// When [`ShareStates::tick`] is due.
    pub fn next_deadline(&self) -> Instant {
        self.due.unwrap_or_default()
    }

    /// Runs a step of a pass. A pass begins if it at least halves the log, or if a topic is gone: its state is then deleted.
    pub fn tick(&mut self, turn: &mut Turn<'_>) -> Option<Prune> {
        let is_first = self.due.replace(turn.now.clock.after(turn.config.prune_interval)).is_none();
        let (before, mut last) = match self.pass.take() {
            Some(pass) => pass,
            None if is_first || !self.needs_pass(turn) => return None,
            None => (turn.log.end(), None),
        };
        for _ in 0..SNAPSHOTS_AT_ONCE {
            let after = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let Some((key, entry)) = self.entries.range((after, Bound::Unbounded)).next() else {
                self.records = usize::try_from(turn.log.end().0 - before.0).unwrap_or(0);
                return Some(Prune { before });
            };
            let key = key.clone();
            let stored = entry.stored.clone();
            let written = if (turn.exists)(key.partition) {
                self.snapshot(&key, stored, turn)
            } else {
                self.delete(&key, turn)
            };
            written.ok()?; // The next pass begins anew.
            last = Some(key);
        }
        self.pass = Some((before, last));
        self.due = Some(turn.now.clock);
        None
    }

    fn needs_pass(&self, turn: &Turn<'_>) -> bool {
        self.records > 2 * self.entries.len()
            || self.entries.keys().any(|key| !(turn.exists)(key.partition))
    }
}
