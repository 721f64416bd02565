//! Gives the active segment its disk space, ahead of the batches where that is possible.
//!
//! Invariant: space is allocated before a batch is acknowledged, so a full disk refuses batches and loses none.

use std::io::ErrorKind;
use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_runtime::{PAGE_BYTES, spawn};

use crate::error::{Action, StorageError};
use crate::log::{Health, Inner, State, Writer};

/// First piece of disk a segment takes, and the largest step in which it grows by doubling: little
/// for a log that trickles, few extents for one that streams.
const GROW_BYTES_MIN: u64 = 16 << 10;
const GROW_BYTES_MAX: u64 = 32 << 20;
/// The first piece of a log that is committed apart. The metadata log can go on for hours in it after the disk is full, so
/// the node still learns who leads its partitions.
const GROW_APART_BYTES_MIN: u64 = 4 << 20;
/// A segment begins with one in this many bytes of the segment before it.
const FIRST_SHARE: u64 = 8;
/// The next step is taken when one in this many of its bytes is left.
const AHEAD_SHARE: u64 = 4;

impl State {
    /// Whether the segment has a file with space for `bytes` more.
    pub fn has_space_for(&self, bytes: u64) -> bool {
        self.writer.created && self.writer.built + bytes <= self.writer.allocated
    }
}

impl Inner {
    /// Takes disk for `bytes` more of the segment, and for some beyond. Makes its file where there is none.
    pub async fn take_disk(&self, bytes: u64) -> Result<(), StorageError> {
        if self.state.borrow().has_space_for(bytes) {
            return Ok(());
        }
        let _allocating = self.tasks.begin(Activity::Allocate).await;
        let Writer { base, built, allocated, created, .. } = self.state.borrow().writer;
        if !created {
            self.shard.file(self, base, true).await?;
            self.keep_names().await?;
            self.state.borrow_mut().writer.created = true;
        }
        if built + bytes <= allocated {
            return Ok(());
        }
        let is_lent = self.log_dir().reserve().is_lent();
        if is_lent && !self.is_apart() && !self.state.borrow().truncations.is_cutting() {
            return Err(StorageError::DiskFull(self.log_path(base)));
        }
        let (end, step_end) =
            ((built + bytes).next_multiple_of(PAGE_BYTES as u64), self.step_end());
        if !is_lent && step_end > end {
            match self.allocate_step(step_end).await {
                Err(StorageError::DiskFull(_)) => {} // There may be space for these bytes alone.
                done => return done,
            }
        }
        self.allocate(end).await
    }

    /// Begins the next step if the space ends soon. The log has just committed `bytes`.
    pub fn allocate_ahead(self: &Rc<Self>, state: &State, bytes: u64) {
        let writer = &state.writer;
        if state.has_space_for(bytes.max(writer.allocated.min(GROW_BYTES_MAX) / AHEAD_SHARE))
            || writer.allocated >= u64::from(state.core.config().segment_bytes)
            || writer.is_space_short
        {
            return;
        }
        let Some(allocating) = self.tasks.try_begin(Activity::Allocate) else { return };
        let log = self.clone();
        spawn(async move {
            let _permit = log.committer().allocating.acquire().await;
            let is_wanted = matches!(log.state.borrow().health, Health::Online)
                && !log.shard.closed.get()
                && !log.log_dir().reserve().is_lent()
                && log.dir_failure().is_none();
            if is_wanted
                && let Err(error) = log.allocate_step(log.step_end()).await
                && !error.may_pass()
            {
                log.fail(&error);
            }
            drop(allocating);
        });
    }

    /// The size of the file after its next step.
    fn step_end(&self) -> u64 {
        let state = self.state.borrow();
        let Writer { base, allocated, .. } = state.writer;
        let before = state.core.sealed_before(base).map_or(0, |segment| segment.bytes);
        let least = if self.is_apart() { GROW_APART_BYTES_MIN } else { GROW_BYTES_MIN };
        let step = allocated.max(before / FIRST_SHARE).clamp(least, GROW_BYTES_MAX);
        let end = (allocated + step).min(u64::from(state.core.config().segment_bytes));
        end.next_multiple_of(PAGE_BYTES as u64)
    }

    async fn allocate_step(&self, to: u64) -> Result<(), StorageError> {
        let allocated = self.allocate(to).await;
        self.state.borrow_mut().writer.is_space_short = allocated.is_err();
        allocated
    }

    async fn allocate(&self, to: u64) -> Result<(), StorageError> {
        let Writer { base, allocated: from, .. } = self.state.borrow().writer;
        if to <= from {
            return Ok(()); // `segment.bytes` was lowered meanwhile.
        }
        let file = self.shard.file(self, base, false).await?;
        let allocated = match file.allocate(from, to - from).await {
            Ok(()) => to,
            // A file system without fallocate: writes extend the file, page by page, zeros included.
            Err(error) if error.kind() == ErrorKind::Unsupported => u64::MAX,
            Err(error) => {
                return Err(StorageError::io(Action::Allocate, &self.log_path(base))(error));
            }
        };
        let writer = &mut self.state.borrow_mut().writer;
        assert_eq!((writer.base, writer.allocated), (base, from), "the writer waits for its space");
        writer.allocated = allocated;
        Ok(())
    }
}
