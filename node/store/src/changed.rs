//! The logs that housekeeping visits. A log without writes costs nothing at a tick, and nothing at
//! a checkpoint.
//!
//! Invariant: a log that is not in the set of changed logs has no unflushed records, and its
//! directory has noted its offsets.

use std::cell::RefCell;
use std::collections::BTreeSet;

use flowstone_log::Activity;

use crate::log::{Log, OpenLog};
use crate::store::Store;

/// The numbers of some logs of a shard.
#[derive(Default)]
pub(crate) struct LogSet(RefCell<BTreeSet<u64>>);

impl LogSet {
    /// Adds a log, or takes it out.
    pub fn set(&self, id: u64, is_in: bool) {
        if is_in {
            self.0.borrow_mut().insert(id);
        } else {
            self.0.borrow_mut().remove(&id);
        }
    }
}

impl Store {
    /// The logs with known damage: see [`Log::damage`].
    pub fn damaged_logs(&self) -> Vec<Log> {
        self.open_of(&self.shard().damaged)
    }

    /// The logs that may have changed since the last checkpoint.
    pub(crate) fn changed_logs(&self) -> Vec<Log> {
        self.open_of(&self.shard().changed)
    }

    /// The logs of a log directory that are compacted.
    pub(crate) fn compacted_in(&self, at: usize) -> Vec<Log> {
        let mut logs = self.open_of(&self.shard().compacted);
        logs.retain(|log| log.0.dir() == at);
        logs
    }

    /// Notes the offsets of the changed logs of a log directory for its checkpoint.
    pub(crate) fn note_changed(&self, at: usize) {
        for Log(log) in self.changed_logs().into_iter().filter(|log| log.0.dir() == at) {
            log.note();
            log.rest_if_flushed();
        }
    }

    /// How many logs were listed so far, for example by housekeeping. Logs without writes must not
    /// add to this count, except for retention.
    pub fn visits(&self) -> u64 {
        self.shard().visits.get()
    }

    /// Counts logs that are listed.
    pub(crate) fn visit(&self, logs: Vec<Log>) -> Vec<Log> {
        self.shard().visits.set(self.visits() + logs.len() as u64);
        logs
    }

    /// The open logs of a set. Closed logs are removed from the set.
    fn open_of(&self, set: &LogSet) -> Vec<Log> {
        let logs = self.shard().logs.borrow();
        let mut open = Vec::new();
        set.0.borrow_mut().retain(|id| {
            let log = logs.get(id);
            open.extend(log.cloned());
            log.is_some()
        });
        self.visit(open)
    }
}

impl OpenLog {
    /// Adds this log to the logs that housekeeping visits.
    #[inline]
    pub fn mark_changed(&self) {
        if !self.is_changed.replace(true) {
            self.shard.changed.0.borrow_mut().insert(self.id);
        }
    }

    /// Sets up housekeeping for this log, which has just been opened.
    pub fn begin_housekeeping(&self) {
        self.follow_cleanup_policy();
        self.is_changed.set(false);
        self.shard.changed.0.borrow_mut().remove(&self.id);
        if self.stored_high_watermark != self.state.borrow().high_watermark() {
            self.mark_changed();
        }
    }

    /// Lists this log for the cleaner if it is compacted, and removes it from that list otherwise.
    pub fn follow_cleanup_policy(&self) {
        let is_compacted = self.state.borrow().core.config().compaction.is_some();
        self.shard.compacted.set(self.id, is_compacted);
    }

    /// Removes the log from the changed logs if everything is flushed. Its offsets have just been
    /// noted, and do not change until the next write.
    fn rest_if_flushed(&self) {
        let state = self.state.borrow();
        let is_flushed = state.writer.is_all_flushed();
        if is_flushed && !state.group.is_queued && self.tasks.may_begin(Activity::Commit) {
            self.is_changed.set(false);
            self.shard.changed.0.borrow_mut().remove(&self.id);
        }
    }
}
