//! Records what the writes of a log have waited for, so that the report of a slow request can name
//! the cause.

use std::time::Duration;

use flowstone_runtime::{Histogram, turn_began};
use flowstone_types::{Instant, Offset};

use crate::dir::LogDir;
use crate::log::{Log, OpenLog};
use crate::store::Store;

/// The last time that batches of a log waited for a new segment.
#[derive(Clone, Copy, Default)]
pub(crate) struct LastRoll {
    began: Instant,
    /// [`Instant::NEVER`] while the batches wait.
    ended: Instant,
    /// Whether the log had no segment before.
    is_first: bool,
}

/// The batches of a log wait for a new segment until this is dropped.
#[must_use]
pub(crate) struct Rolling<'a>(&'a OpenLog);

impl OpenLog {
    /// Notes that the next batch waits for a new segment, if it does.
    pub fn note_roll(&self) -> Option<Rolling<'_>> {
        let mut state = self.state.borrow_mut();
        if !state.writer.awaits_segment() || state.writer.has_early_batches() {
            return None;
        }
        let is_first =
            !state.writer.cursor().has_file && state.writer.cursor().segment == Offset::ZERO;
        state.group.last_roll = LastRoll { began: turn_began(), ended: Instant::NEVER, is_first };
        Some(Rolling(self))
    }
}

impl Drop for Rolling<'_> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().group.last_roll.ended = turn_began();
    }
}

impl Log {
    /// How long the log's batches waited for its newest segment between `from` and `to`.
    pub fn rolled_between(&self, from: Instant, to: Instant) -> Duration {
        let LastRoll { began, ended, .. } = self.0.state.borrow().group.last_roll;
        ended.min(to).since(began.max(from))
    }

    /// Whether the wait of [`Log::rolled_between`] was for the first segment of a new log.
    pub fn was_last_roll_first(&self) -> bool {
        self.0.state.borrow().group.last_roll.is_first
    }

    /// The index of the log's log directory, for [`Store::dir`] on any shard.
    #[inline]
    pub fn dir_index(&self) -> usize {
        self.0.dir()
    }
}

impl Store {
    /// The log directory with this index.
    pub fn dir(&self, index: usize) -> &LogDir {
        &self.0.config.dirs[index]
    }

    /// Each log directory with the times of this shard's group commits, and of the rolls and allocations that batches waited for.
    pub fn commit_times(&self) -> impl Iterator<Item = (&LogDir, Histogram)> {
        let all = self.0.config.dirs.iter().zip(&self.0.committers);
        all.map(|(dir, committer)| (dir, committer.meter.times()))
    }
}
