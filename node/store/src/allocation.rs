//! Preallocates disk space for the active segment, as far as the owner of the space (`space.rs`)
//! allows.
//!
//! Invariant: space is allocated before a batch is built, so a full disk refuses batches and loses none. Only the first batches of a
//! segment may be acknowledged before that (`commit/early.rs`).

use std::io::ErrorKind;
use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_log::writer::Cursor;
use flowstone_runtime::{PAGE_BYTES, spawn};
use flowstone_types::Offset;

use crate::error::{Action, StorageError};
use crate::home::{flush_names, make_durable};
use crate::log::{OpenLog, OpenLogState};
use crate::space::Recall;

const PAGE: u64 = PAGE_BYTES as u64;
/// The limits of a segment's preallocated space. A slow log takes little space, and a fast log gets
/// few extents.
const AHEAD_BYTES_MIN: u64 = 16 << 10;
const AHEAD_BYTES_MAX: u64 = 32 << 20;
/// The preallocated space of a log with its own committer, such as the metadata log. That log can
/// continue in this space for hours after the disk is full, so the node still learns who leads its
/// partitions.
const AHEAD_APART_BYTES: u64 = 4 << 20;
/// A log with its own committer extends its preallocated space only while the disk has this much
/// free space.
const APART_FREE_BYTES_MIN: u64 = 256 << 10;
/// A new segment preallocates the size of the previous segment divided by this number.
const FIRST_SHARE: u64 = 8;
/// The next allocation begins when the space left is the last allocation divided by this number.
const LEFT_SHARE: u64 = 4;
/// The value of [`Cursor::allocated`] on a file system without fallocate. Writes then extend the
/// file by whole pages, padded with zeros.
const UNLIMITED: u64 = u64::MAX;

impl OpenLogState {
    /// The preallocated bytes after the segment's batches.
    fn ahead(&self) -> u64 {
        let Cursor { built, allocated, .. } = self.writer.cursor();
        if allocated == UNLIMITED { 0 } else { allocated - built }
    }

    /// The bytes that the segment wants to preallocate: as many as this writer has written to it,
    /// plus one page.
    fn wanted_ahead(&self) -> u64 {
        let Cursor { segment, opened_at, built, .. } = self.writer.cursor();
        let before = self.core.sealed_before(segment).filter(|_| opened_at == 0);
        let first = before.map_or(0, |segment| segment.bytes / FIRST_SHARE);
        ((built - opened_at).max(first) + PAGE).clamp(AHEAD_BYTES_MIN, AHEAD_BYTES_MAX)
    }
}

impl OpenLog {
    /// Allocates disk space for `bytes` more of the segment, and preallocates some more. Creates
    /// the segment's file if it does not exist.
    pub async fn take_disk(&self, bytes: u64) -> Result<(), StorageError> {
        if self.state.borrow().writer.cursor().has_space_for(bytes) {
            return Ok(());
        }
        let _allocating = self.tasks.begin(Activity::Allocate).await;
        if self.state.borrow().writer.cursor().has_space_for(bytes) {
            return Ok(());
        }
        self.hold(0); // These bytes use up the preallocated space.
        let dir = self.log_dir();
        let Cursor { segment, built, has_file, .. } = self.state.borrow().writer.cursor();
        if !has_file {
            let create = async || self.create_segment(segment).await;
            let is_name_durable = if self.is_apart() {
                dir.with_most_of_reserve(create).await?
            } else {
                dir.with_space(create).await?
            };
            self.state.borrow_mut().writer.file_created(is_name_durable);
        }
        // A truncation writes the batches that stay. A commit that runs before it may write batches that are about to be dropped.
        let is_commit = self.tasks.has(Activity::Commit);
        let frees_space = |state: &OpenLogState| {
            state.truncations.is_cutting() && !is_commit || state.writer.has_early_batches()
        };
        let may_borrow = frees_space(&self.state.borrow());
        let end = (built + bytes).next_multiple_of(PAGE);
        self.step_beyond(end).await?;
        if self.state.borrow().writer.cursor().has_space_for(bytes) {
            return Ok(());
        }
        self.hold(0);
        if self.is_apart() {
            return dir.with_most_of_reserve(async || self.allocate(end).await).await;
        }
        if may_borrow {
            return dir.with_space(async || self.allocate(end).await).await;
        }
        dir.with_space(async || {
            dir.beside_reserve(&self.log_path(segment), self.allocate(end)).await
        })
        .await
    }

    /// Creates the file of a segment. Returns whether its name is durable. A log in the page cache
    /// may leave that to its next flush.
    async fn create_segment(&self, base: Offset) -> Result<bool, StorageError> {
        self.shard.file(self, base, true).await?;
        if self.state.borrow().writer.defers_flushes() {
            return Ok(false);
        }
        self.keep_names().await.map(|()| true)
    }

    /// Makes the directory entries of the log's files durable.
    pub async fn keep_names(&self) -> Result<(), StorageError> {
        if self.state.borrow().is_home_durable {
            return flush_names(&self.path()).await;
        }
        make_durable(self.log_dir(), &self.path(), self.partition.topic).await?;
        self.state.borrow_mut().is_home_durable = true;
        Ok(())
    }

    /// Begins the next allocation if the preallocated space ends soon. The log has just committed
    /// `bytes`.
    pub fn allocate_ahead(self: &Rc<Self>, state: &OpenLogState, bytes: u64) {
        let left = if self.is_apart() {
            AHEAD_APART_BYTES / 2 // A full disk leaves it at least this much.
        } else {
            state.claim.held() / LEFT_SHARE
        };
        if state.writer.cursor().has_space_for(bytes.max(left))
            || self.is_apart() && self.log_dir().space().free() < APART_FREE_BYTES_MIN
            || !state.writer.cursor().has_file
            || state.writer.cursor().allocated >= u64::from(state.core.config().segment_bytes)
        {
            return;
        }
        let Some(allocating) = self.tasks.try_begin(Activity::Allocate) else { return };
        let log = self.clone();
        spawn(async move {
            let _permit = log.committer().allocating.acquire().await;
            let is_wanted = log.state.borrow().writer.is_online()
                && !log.shard.closed.get()
                && log.dir_failure().is_none();
            let allocated = log.state.borrow().writer.cursor().allocated;
            if is_wanted
                && let Err(error) = log.step_beyond(allocated).await
                && !error.may_pass()
            {
                log.fail(&error);
            }
            drop(allocating);
        });
    }

    /// Cuts the segment's file to the preallocated space that the log may keep.
    pub async fn give_back(self: Rc<Self>, recall: Recall) {
        // A log that is itself waiting for space holds no preallocated space, unless it is
        // suspended.
        let may_wait = |state: &OpenLogState| state.claim.held() > 0 && !self.is_suspended();
        self.until(|state| self.tasks.may_begin(Activity::Allocate) || !may_wait(state)).await;
        let Some(_allocating) = self.tasks.try_begin(Activity::Allocate) else { return };
        let space = self.log_dir().space();
        let kept = space.kept_after(recall, self.state.borrow().claim);
        let Cursor { built, allocated, .. } = self.state.borrow().writer.cursor();
        let end = whole_pages(built + kept).max(built.next_multiple_of(PAGE));
        let is_open = self.state.borrow().writer.is_open() && !self.shard.closed.get();
        if is_open && end < allocated && allocated != UNLIMITED {
            self.state.borrow_mut().writer.set_allocated(end); // Set first: commits continue.
            match self.cut_to_allocated().await {
                Ok(()) => space.returned(),
                Err(error) if error.may_pass() => {}
                Err(error) => self.fail(&error),
            }
        }
        let ahead = self.state.borrow().ahead();
        self.hold(kept.min(ahead));
    }

    /// Removes the log's claim on the space of its directory.
    pub fn release_space(&self) {
        self.log_dir().space().release(&mut self.state.borrow_mut().claim);
    }

    /// Preallocates the granted space, if that reaches beyond the position `least`. A full disk is
    /// not an error.
    async fn step_beyond(&self, least: u64) -> Result<(), StorageError> {
        if self.is_apart() {
            return self.take_all_ahead().await;
        }
        let dir = self.log_dir();
        let built = self.state.borrow().writer.cursor().built;
        let granted = {
            let mut state = self.state.borrow_mut();
            let wanted = state.wanted_ahead();
            let left = state.claim.held().min(state.ahead());
            dir.space().grant(&mut state.claim, wanted, left)
        };
        self.try_to_allocate(least, built + granted).await
    }

    /// Allocates [`AHEAD_APART_BYTES`], or all space that the disk has left. A restart frees this
    /// space, and producers must not get any of it.
    async fn take_all_ahead(&self) -> Result<(), StorageError> {
        let wanted = self.state.borrow().writer.cursor().built + AHEAD_APART_BYTES;
        let mut step = AHEAD_APART_BYTES;
        while step >= PAGE {
            let allocated = self.state.borrow().writer.cursor().allocated;
            self.try_to_allocate(allocated, wanted.min(allocated.saturating_add(step))).await?;
            step /= 2;
        }
        Ok(())
    }

    /// Allocates the whole pages of the segment below `end`, if they reach beyond `least`. A full
    /// disk is not an error.
    async fn try_to_allocate(&self, least: u64, end: u64) -> Result<(), StorageError> {
        let dir = self.log_dir();
        let segment_bytes = u64::from(self.state.borrow().core.config().segment_bytes);
        let end = whole_pages(end).min(segment_bytes.next_multiple_of(PAGE));
        let step = async {
            let mut done = self.allocate(end).await;
            if matches!(done, Err(StorageError::DiskFull(_))) {
                dir.space().refused();
                done = self.cut_to_allocated().await; // ext4 and XFS keep the part that fitted.
                dir.space().returned();
            }
            done
        };
        let done = if end > least { dir.beside_reserve(&self.path(), step).await } else { Ok(()) };
        let ahead = self.state.borrow().ahead();
        self.hold(ahead);
        match done {
            Err(StorageError::DiskFull(_)) => Ok(()),
            done => done,
        }
    }

    /// Notes that the log has at most `bytes` of preallocated space.
    fn hold(&self, bytes: u64) {
        self.log_dir().space().reduce(&mut self.state.borrow_mut().claim, bytes);
        self.tasks.notify();
    }

    async fn cut_to_allocated(&self) -> Result<(), StorageError> {
        let Cursor { segment: base, allocated, .. } = self.state.borrow().writer.cursor();
        let file = self.shard.file(self, base, false).await?;
        let cut = file.set_len(allocated.next_multiple_of(PAGE)).await;
        cut.map_err(StorageError::io(Action::Cut, &self.log_path(base)))
    }

    async fn allocate(&self, to: u64) -> Result<(), StorageError> {
        let Cursor { segment: base, allocated: from, .. } = self.state.borrow().writer.cursor();
        if to <= from {
            return Ok(());
        }
        let file = self.shard.file(self, base, false).await?;
        let allocated = match file.allocate(from, to - from).await {
            Ok(()) => to,
            Err(error) if error.kind() == ErrorKind::Unsupported => UNLIMITED,
            Err(error) => {
                return Err(StorageError::io(Action::Allocate, &self.log_path(base))(error));
            }
        };
        self.log_dir().space().taken(to - from);
        let writer = &mut self.state.borrow_mut().writer;
        assert_eq!(
            (writer.cursor().segment, writer.cursor().allocated),
            (base, from),
            "the writer waits for its space"
        );
        writer.set_allocated(allocated);
        Ok(())
    }
}

const fn whole_pages(bytes: u64) -> u64 {
    bytes - bytes % PAGE
}
