//! The memory and the counters for the dead letters of a shard.

use flowstone_base::budget::Budget;
use flowstone_base::peer_log::PeerLog;
use flowstone_share::Text;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The bytes of the batches that are being built or written. Further share partitions wait.
pub const WRITING_BYTES_MAX: u64 = 4 << 20;
/// Groups with their own counters. Further groups count under an empty name.
const COUNTED_GROUPS_MAX: usize = 1_000;
/// So do groups with a longer id.
const COUNTED_ID_BYTES_MAX: usize = 1_000;

/// What the share partitions of a shard have in common for their dead letters.
pub struct DeadLetterWrites {
    /// Holds [`WRITING_BYTES_MAX`].
    pub memory: Rc<Budget>,
    /// By group.
    pub counts: RefCell<BTreeMap<Text, DeadLetterCounts>>,
    /// Limits the log lines about dropped dead letters.
    pub dropped_log: PeerLog,
}

/// The counters of one group.
#[derive(Clone, Copy, Default)]
pub struct DeadLetterCounts {
    /// Dead letters that are committed.
    pub written: u64,
    /// Records that were archived without their dead letter.
    pub dropped: u64,
    /// Attempts to append a batch.
    pub requests: u64,
    /// Writes that were given up.
    pub failures: u64,
}

impl Default for DeadLetterWrites {
    fn default() -> Self {
        Self {
            memory: Budget::new(WRITING_BYTES_MAX),
            counts: RefCell::default(),
            dropped_log: PeerLog::default(),
        }
    }
}

impl DeadLetterWrites {
    /// Changes the counters of a group.
    pub fn count(&self, group: &Text, change: impl FnOnce(&mut DeadLetterCounts)) {
        let mut all = self.counts.borrow_mut();
        let has_room = all.len() < COUNTED_GROUPS_MAX && group.len() <= COUNTED_ID_BYTES_MAX;
        let name =
            if has_room || all.contains_key(group) { Text::clone(group) } else { Text::default() };
        change(all.entry(name).or_default());
    }
}
