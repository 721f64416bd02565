//! Writes one log's batches to its segments, and ends segments.
//!
//! Separate from the group commit, which decides when a log is written. Invariants: a log has one write at a
//! time. Pages are built in the order of the log, and stay in memory until they are in their segment.

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::{Activity, Durability, FileKind, Sealed, names};
use flowstone_runtime::{Buffer, CachedWrite, PAGE_BYTES, turn_began, write_cached};
use flowstone_types::Offset;

use crate::error::{Action, StorageError};
use crate::home::{flush_names, make_durable};
use crate::load::remove;
use crate::log::{Health, Inner, Pending, State, Writer};
use crate::tail::{Run, Unwritten, Waiting};

/// The size limit of one run (`tail.rs`), unless a single batch is larger. It is the size of the
/// largest pooled buffer.
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// In a group for the segments or the page cache, a log adds no further batches once it has this many bytes.
const LOG_BYTES_MAX: usize = 4 << 20;

/// How far a write goes before it returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The disk or the page cache has accepted it.
    Disk,
    /// The write's own bytes are on stable storage. Earlier writes may not be.
    StableStorage,
}

/// What a log's next write is.
enum Next {
    Nothing,
    Seal(Rc<Sealed>),
    Move(Offset),
    /// A run with this number of batches, and this number of bytes.
    Batches(usize, usize),
}

/// The `count` batches that [`State::next_run`] has counted. There are fewer if the log has gone
/// offline meanwhile.
pub fn batches<'a>(
    pending: impl IntoIterator<Item = &'a Pending, IntoIter: Clone>,
    count: usize,
) -> impl Iterator<Item = &'a Waiting> + Clone {
    pending.into_iter().take(count).map_while(Pending::batch)
}

impl State {
    fn next(&self) -> Next {
        match self.pending.front().filter(|_| self.goes_on()) {
            None => Next::Nothing,
            Some(Pending::Seal(sealed)) => Next::Seal(sealed.clone()),
            Some(Pending::Move(base)) => Next::Move(*base),
            Some(Pending::Batch(_)) => {
                let (count, bytes) = self.next_run(0);
                Next::Batches(count, bytes)
            }
        }
    }

    /// How many waiting batches from this index on form one run, and their bytes. A run never mixes
    /// batches that the journal already has with batches that it lacks.
    pub fn next_run(&self, from: usize) -> (usize, usize) {
        let mut count = 0;
        let mut bytes = 0;
        for pending in self.pending.range(from..) {
            let Pending::Batch(batch) = pending else { break };
            let is_full = bytes + batch.bytes.len() > WRITE_BYTES_MAX - PAGE_BYTES;
            if count > 0 && (is_full || batch.begins == self.ends.submitted()) {
                break;
            }
            count += 1;
            bytes += batch.bytes.len();
        }
        (count, bytes)
    }

    /// A run of the first `count` batches, in new pages that begin with `before`.
    fn new_run(&self, before: &[u8], count: usize) -> Run {
        let Writer { base, built, .. } = self.writer;
        Run::build(base, built, before, batches(&self.pending, count), &self.tail)
    }

    /// A run of the first `count` batches, if the page in which it begins is in memory.
    fn run_from_memory(&mut self, count: usize) -> Option<Run> {
        let Writer { base, built, .. } = self.writer;
        let in_place = self.tail.build_in_place(base, built, batches(&self.pending, count));
        in_place.or_else(|| Some(self.new_run(&self.page_in_memory()?, count)))
    }

    /// The bytes that are in pages in memory, and not yet in their segment.
    pub fn unwritten_bytes(&self) -> u64 {
        self.writer.built - self.writer.position
    }

    /// The next write to the segment, if built runs wait for one.
    pub fn next_write(&self) -> Option<Unwritten> {
        let written = self.ends.written();
        match self.writer.position {
            _ if !self.goes_on() => None,
            position if self.page_cache.is_used => self.tail.unwritten_batches(written, position),
            position => self.tail.unwritten(written, position),
        }
    }

    /// Whether the first entry of `pending` is a batch, and not the end of a segment.
    pub fn begins_with_batch(&self) -> bool {
        matches!(self.pending.front(), Some(Pending::Batch(_)))
    }

    /// Whether the log's small writes go to the journal.
    pub fn uses_journal(&self) -> bool {
        self.core.config().durability == Durability::Flushed
            && !self.page_cache.is_used
            && !self.avoids_journal()
    }

    /// Whether a run may go to the journal. Once the run is there, everything below its end counts
    /// as durable. So everything below its start must be durable by then. That excludes earlier
    /// batches that a weaker mode has not flushed, or that a full disk has refused.
    pub fn may_journal(&self, run: &Run) -> bool {
        run.len() <= WRITE_BYTES_MAX && run.first <= self.ends.submitted() && self.uses_journal()
    }

    /// Whether one synchronous write can replace a write and a flush. It cannot if earlier writes
    /// are unflushed.
    fn may_write_synchronously(&self) -> bool {
        let is_wanted =
            self.core.config().durability == Durability::Flushed && !self.page_cache.is_used;
        is_wanted && self.unwritten_bytes() > 0 && !self.ends.is_flush_needed()
    }

    /// Lets a log that had found its disk full take writes again, if nothing is left to write or
    /// flush.
    pub fn has_all(&mut self) {
        if self.pending.is_empty() && self.unwritten_bytes() == 0 && !self.wants_flush() {
            self.health.has_space();
        }
    }

    /// Whether the log's durability mode requires a flush of the written batches now.
    pub fn wants_flush(&self) -> bool {
        let always = self.core.config().durability == Durability::Flushed;
        self.ends.is_flush_needed()
            && (always
                || self.unflushed.is_due
                || self.unflushed.barrier.is_some_and(|at| at < self.ends.written()))
    }
}

impl Inner {
    /// Copies the next waiting batches into pages, if that needs no I/O.
    pub fn build_now(&self) -> Option<Run> {
        let mut state = self.state.borrow_mut();
        let Next::Batches(count, bytes) = state.next() else { return None };
        if !state.has_space_for(bytes as u64) || state.must_follow_durability() {
            return None;
        }
        let run = state.run_from_memory(count)?;
        self.note_built(&mut state, &run, count);
        Some(run)
    }

    /// Copies further batches for a group that has `bytes` of this log. Returns the group's new bytes.
    pub fn build_more(&self, mut bytes: usize) -> usize {
        while (1..LOG_BYTES_MAX).contains(&bytes)
            && !self.state.borrow().group.is_preparing()
            && let Some(run) = self.build_now()
        {
            bytes += run.len();
        }
        bytes
    }

    /// Copies the next waiting batches into pages, at most as many as one write takes. Ends the
    /// segments that come before them.
    pub async fn build(self: &Rc<Self>) -> Result<Option<Run>, StorageError> {
        loop {
            let next = self.state.borrow().next();
            let (count, bytes) = match next {
                Next::Nothing => return Ok(None),
                _ if self.state.borrow().must_follow_durability() => {
                    Box::pin(self.follow_durability()).await?;
                    continue;
                }
                Next::Seal(sealed) => {
                    self.end_segment(&sealed).await?;
                    continue;
                }
                Next::Move(base) => {
                    self.leave_empty(base).await?;
                    continue;
                }
                Next::Batches(count, bytes) => (count, bytes),
            };
            self.take_disk(bytes as u64).await?;
            let before = self.state.borrow().page_in_memory();
            let before = match before {
                Some(before) => before,
                None => self.read_page().await?,
            };
            let mut state = self.state.borrow_mut();
            let count = count.min(state.next_run(0).0);
            // During the read, a full disk may have taken the segment's preallocated space back
            // (`space.rs`).
            if count > 0 && state.has_space_for(bytes as u64) {
                let run = state.new_run(&before, count);
                self.note_built(&mut state, &run, count);
                return Ok(Some(run));
            }
        }
    }

    /// Notes that `run` has the first `count` batches that wait.
    fn note_built(&self, state: &mut State, run: &Run, count: usize) {
        assert!(run.start == state.writer.built, "pages are built in the order of the log");
        state.pending.drain(..count);
        // Batches that were queued before the disk became full no longer count in `room_waiting`,
        // because `trouble` has released their bytes.
        let bytes = run.len().min(state.room_waiting);
        state.room_waiting -= bytes;
        state.room_in_flight += bytes;
        state.group.bytes += run.len();
        state.writer.built = run.end;
        state.tail.push(run);
        self.shard.unwritten.set(self.shard.unwritten.get() + run.len() as u64);
    }

    /// Reads the start of the page in which the next run begins, because that page is no longer in
    /// memory.
    async fn read_page(&self) -> Result<Bytes, StorageError> {
        let (base, position) = {
            let state = self.state.borrow();
            (state.writer.base, state.writer.built)
        };
        let in_page = position as usize % PAGE_BYTES;
        let file = self.shard.file(self, base, false).await?;
        let page = position - in_page as u64;
        let (result, buffer) = file.read_at(Buffer::with_capacity(PAGE_BYTES), page).await;
        let path = self.log_path(base);
        result.map_err(StorageError::io(Action::Read, &path))?;
        if buffer.len() < in_page {
            return Err(StorageError::Damaged {
                path,
                what: "the file is shorter than what was written to it".into(),
            });
        }
        Ok(buffer.freeze().slice(..in_page))
    }

    /// Makes the directory entries of the log's files durable. A file's entry must be durable
    /// before anything is written to the file.
    pub async fn keep_names(&self) -> Result<(), StorageError> {
        if self.state.borrow().is_home_durable {
            return flush_names(&self.path()).await;
        }
        make_durable(self.log_dir(), &self.path(), self.partition.topic).await?;
        self.state.borrow_mut().is_home_durable = true;
        Ok(())
    }

    /// The same for the file of a new segment. A log in the page cache leaves that to its next flush.
    pub async fn keep_segment_name(&self) -> Result<(), StorageError> {
        if !self.state.borrow().page_cache.may_flush_later() {
            return self.keep_names().await;
        }
        self.state.borrow_mut().page_cache.has_new_name = true;
        Ok(())
    }

    /// Writes all built runs to their segment.
    pub async fn write(self: &Rc<Self>) -> Result<(), StorageError> {
        let _writing = self.tasks.begin(Activity::Write).await;
        self.write_built(Reach::Disk).await
    }

    /// Waits until everything below `end`, which must be built, is in its segment. Another task may
    /// do the write, because the writes of a busy log follow each other without a pause.
    pub async fn write_up_to(self: &Rc<Self>, end: Offset) -> Result<(), StorageError> {
        self.until(|state| self.tasks.may_begin(Activity::Write) || state.ends.written() >= end)
            .await;
        if self.state.borrow().ends.written() >= end {
            return Ok(());
        }
        self.write().await
    }

    async fn write_built(&self, reach: Reach) -> Result<(), StorageError> {
        assert!(self.tasks.has(Activity::Write), "a log has one write at a time");
        // Write only the runs that are built now. Later ones gather until they fill a large write.
        let end = self.state.borrow().writer.built;
        loop {
            let (unwritten, is_cached) = {
                let state = self.state.borrow();
                let is_left = state.writer.position < end;
                (is_left.then(|| state.next_write()).flatten(), state.page_cache.is_used)
            };
            let Some(mut unwritten) = unwritten else {
                let memory = self.state.borrow().tail.memory();
                self.shard.tail_used(self.id, memory);
                return Ok(());
            };
            let file = self.shard.file(self, unwritten.segment, false).await?;
            let parts = std::mem::take(&mut unwritten.parts);
            let written = match reach {
                Reach::Disk if is_cached => {
                    let write = CachedWrite { file, parts, offset: unwritten.at };
                    Box::pin(write_cached(vec![write])).await.remove(0)
                }
                Reach::Disk => file.write_at(parts, unwritten.at).await,
                Reach::StableStorage => file.write_durably_at(parts, unwritten.at).await,
            };
            if reach == Reach::StableStorage && written.is_ok() {
                // After another flush in this directory has failed, the disk may have dropped this
                // write too.
                self.dir_failure().map_or(Ok(()), Err)?;
            }
            self.end_write(&unwritten, written)?;
            if reach == Reach::StableStorage && !self.is_closed() {
                self.flushed(unwritten.next);
            }
        }
    }

    /// Notes the result of a write to the segment.
    pub fn end_write(&self, write: &Unwritten, result: io::Result<()>) -> Result<(), StorageError> {
        result.map_err(|error| {
            StorageError::io(Action::Write, &self.log_path(write.segment))(error)
        })?;
        let mut state = self.state.borrow_mut();
        match &state.health {
            Health::Online | Health::Full => {}
            // The log has failed during the write, and its runs were dropped.
            Health::Failed(error) => return Err(error.clone()),
            Health::Closed => return Ok(()),
        }
        assert_eq!(write.segment, state.writer.base, "the writer waits for its writes");
        assert!(write.at <= state.writer.position, "a segment has no hole");
        let bytes = write.end - state.writer.position;
        self.shard.unwritten.set(self.shard.unwritten.get().saturating_sub(bytes));
        state.health.has_space();
        state.ends.set_written(write.next);
        state.writer.position = write.end;
        state.unflushed.since.get_or_insert(turn_began());
        if state.page_cache.is_used {
            state.tail.drop_cached(write.next, 1);
        } else {
            self.disk().written_bytes.update(|written| written + bytes);
            state.tail.merge_small_runs(write.next);
        }
        Ok(())
    }

    /// Writes the built runs, and flushes if the durability mode requires it. Returns whether it
    /// flushed. With `overlaps`, the next group's write may begin during this flush.
    pub async fn write_through(self: &Rc<Self>, overlaps: bool) -> Result<bool, StorageError> {
        let writing = self.tasks.begin(Activity::Write).await;
        // One synchronous write replaces a write and an fdatasync. That saves a round trip through
        // the shard's event loop, and one of the kernel's few io_uring worker threads.
        if !overlaps
            && self.state.borrow().may_write_synchronously()
            && let Some(_flushing) = self.tasks.try_begin(Activity::Flush)
        {
            return self.write_built(Reach::StableStorage).await.map(|()| true);
        }
        self.write_built(Reach::Disk).await?;
        drop(writing);
        if !self.state.borrow().wants_flush() {
            return Ok(false);
        }
        let end = self.state.borrow().ends.written();
        let is_flushed = |state: &State| state.ends.flushed() >= end;
        self.until(|state| self.tasks.may_begin(Activity::Flush) || is_flushed(state)).await;
        if is_flushed(&self.state.borrow()) {
            return Ok(false);
        }
        self.flush().await.map(|()| true)
    }

    /// Waits until everything below `end` is flushed in its segment, or the log is deleted. After
    /// an error, the log waits for space or goes offline.
    pub async fn settle(
        self: Rc<Self>,
        end: impl Fn(&State) -> Offset,
    ) -> Result<(), StorageError> {
        let is_built = |state: &State| state.built_end() >= end(state).min(state.core.end());
        loop {
            // A busy log's synchronous writes follow each other without a pause. They may flush up
            // to `end` before this task gets its turn.
            self.until(|state| {
                let is_ready = is_built(state) || !matches!(state.health, Health::Online);
                is_ready && self.tasks.may_begin(Activity::Flush)
                    || state.ends.flushed() >= end(state)
            })
            .await;
            {
                let state = self.state.borrow();
                match &state.health {
                    _ if state.ends.flushed() >= end(&state).min(state.core.end()) => return Ok(()),
                    // At a shutdown, a closed log may have failed earlier. Report an error, so that
                    // the journal keeps its batches.
                    Health::Closed if self.shard.closed.get() => return Err(StorageError::Closed),
                    Health::Closed => return Ok(()),
                    Health::Failed(error) => return Err(error.clone()),
                    Health::Full if !is_built(&state) => {
                        return Err(StorageError::DiskFull(self.path().to_path_buf()));
                    }
                    Health::Online | Health::Full => {}
                }
            }
            let settled = async {
                let end = end(&self.state.borrow());
                self.write_up_to(end).await?;
                self.flush().await
            };
            if let Err(error) = settled.await {
                self.trouble(&error);
                return Err(error);
            }
        }
    }

    /// Ends a segment. It is flushed first, so a later segment proves that this one is complete.
    /// `page_cache.rs` has the exception. If a gap in the offsets follows, the file's trailing zeros are also
    /// cut off. With those zeros, recovery would take the missing offsets for lost records.
    async fn end_segment(self: &Rc<Self>, sealed: &Rc<Sealed>) -> Result<(), StorageError> {
        let _allocating = self.tasks.begin(Activity::Allocate).await;
        self.write().await?;
        let needs_flush = {
            let state = self.state.borrow();
            if !state.goes_on() {
                return Ok(());
            }
            assert_eq!(state.writer.base, sealed.segment.base);
            assert_eq!(state.writer.position, sealed.segment.bytes);
            state.ends.is_flush_needed()
        };
        let has_gap = self.state.borrow().ends.written() < sealed.next;
        let flushes_later = !has_gap && self.state.borrow().page_cache.may_flush_later();
        if needs_flush && !flushes_later {
            self.flush().await?;
        }
        if has_gap {
            self.cut_file(sealed.segment.base, sealed.segment.bytes).await?;
            self.remove_marker().await?;
        }
        let mut state = self.state.borrow_mut();
        if matches!(state.pending.front(), Some(Pending::Seal(_))) {
            state.pending.pop_front();
            state.writer = Writer::new(sealed.next);
            if needs_flush && flushes_later {
                state.page_cache.ended.push_back((sealed.segment.base, sealed.next));
            }
            drop(state);
            self.flush_behind();
            self.store_sealed();
        }
        Ok(())
    }

    /// Replaces a segment without batches by one that begins at the offset `next`.
    async fn leave_empty(self: &Rc<Self>, next: Offset) -> Result<(), StorageError> {
        self.flush_ended().await?;
        let (writer, before) = {
            let state = self.state.borrow();
            let before = state.sealing.range(..state.writer.base).next_back();
            (state.writer, before.map(|(_, sealed)| sealed.segment))
        };
        if let Some(before) = before {
            self.cut_file(before.base, before.bytes).await?;
        }
        if writer.created {
            self.cut_file(writer.base, 0).await?;
            self.shard.forget_file(self.id, writer.base);
            let name = names::segment_file(writer.base, FileKind::Log);
            remove(&self.path(), &[name]).await?;
            self.state.borrow_mut().writer = Writer::new(writer.base);
        }
        self.remove_marker().await?;
        let mut state = self.state.borrow_mut();
        if matches!(state.pending.front(), Some(Pending::Move(_))) {
            state.pending.pop_front();
            state.writer = Writer::new(next);
        }
        Ok(())
    }

    /// Handles a failed write. The log waits if space or file descriptors are short, and otherwise
    /// goes offline.
    pub fn trouble(self: &Rc<Self>, error: &StorageError) {
        if !error.may_pass() {
            self.fail(error);
            return;
        }
        let mut state = self.state.borrow_mut();
        if !std::mem::replace(&mut state.group.is_queued, true) {
            self.committer().retry(self.clone());
        }
        if matches!(state.health, Health::Online) {
            tracing::warn!(log = %self.path().display(), %error, "the log cannot be written until this write succeeds; retrying twice a second");
            state.health = Health::Full;
            for pending in &mut state.pending {
                if let Pending::Batch(batch) = pending {
                    batch.bytes = self.disk().backlog.keep(&batch.bytes);
                }
            }
            // Release this log's bytes from the disk's limit on waiting bytes, so that they do not
            // block other logs.
            let waiting = state.room_waiting + state.room_in_flight;
            state.room_waiting = 0;
            state.room_in_flight = 0;
            self.room(&state).give(waiting);
            drop(state);
            self.watcher.stalled(error);
            self.tasks.notify();
        }
    }
}

impl State {
    /// The start of the page in which the next run begins, if it is in memory.
    fn page_in_memory(&self) -> Option<Bytes> {
        let before = self.tail.page_before(self.writer.base, self.writer.built);
        let in_page = self.writer.built as usize % PAGE_BYTES;
        // A write to the page cache begins with its batches, so any bytes will do before them.
        let is_unused = in_page == 0 || self.page_cache.is_used;
        before.or_else(|| is_unused.then(|| Bytes::from_static(&[0; PAGE_BYTES][..in_page])))
    }
}

impl Health {
    /// Notes that a write or flush has succeeded, so the disk is no longer full.
    pub(crate) fn has_space(&mut self) {
        if matches!(self, Self::Full) {
            *self = Self::Online;
        }
    }
}
