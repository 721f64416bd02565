//! The memory, the connections and the counters for the dead letters of a shard.

use flowstone_base::budget::Budget;
use flowstone_base::peer_log::PeerLog;
use flowstone_links::{Links, Security};
use flowstone_share::Text;
use flowstone_types::NodeId;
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
    pub(super) memory: Rc<Budget>,
    /// By group.
    pub(super) counts: RefCell<BTreeMap<Text, DeadLetterCounts>>,
    /// Limits the log lines about dropped dead letters.
    pub(super) dropped_log: PeerLog,
    /// The connections to the leaders of dead-letter topics.
    pub(super) links: Links,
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

impl DeadLetterWrites {
    /// No write yet, on broker `me`.
    pub fn new(me: NodeId, to_brokers: &Security) -> Self {
        Self {
            memory: Budget::new(WRITING_BYTES_MAX),
            counts: RefCell::default(),
            dropped_log: PeerLog::default(),
            links: Links::new(format!("broker-{me}-dead-letters"), to_brokers),
        }
    }

    /// Changes the counters of a group.
    pub fn count(&self, group: &Text, change: impl FnOnce(&mut DeadLetterCounts)) {
        let mut all = self.counts.borrow_mut();
        let has_room = all.len() < COUNTED_GROUPS_MAX && group.len() <= COUNTED_ID_BYTES_MAX;
        let name =
            if has_room || all.contains_key(group) { Text::clone(group) } else { Text::default() };
        change(all.entry(name).or_default());
    }
}
