//! Group commit: one task per log directory writes for all logs of the shard.
//!
//! A cycle takes the logs that have something to write. Small groups go to the journal: one write makes
//! all of them durable. Their segments are written later, in larger pieces. Large groups, and those of logs that need
//! no flush, go to their segments: one write each, in one submission, then one flush for each that needs it. Then the
//! logs' watchers are told. Batches that arrive meanwhile form the next group, so groups grow with the load.
//!
//! Invariants: a batch is reported durable only when its log's durability mode is met. A failed write or flush takes
//! its log directory offline.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{deadline, local::Notify, now, spawn};
use flowstone_types::Instant;

use crate::disk::Disk;
use crate::error::{Action, StorageError};
use crate::gather::gather_bounded;
use crate::journal::{Journal, Piece};
use crate::log::{Health, Inner};
use crate::tail::Run;
use crate::write::Built;

/// Journaled bytes of one log at which they are written to its segment.
const WRITE_BACK_BYTES: u64 = 1 << 20;
/// Logs that are written back at once where memory runs short.
const WRITE_BACK_AT_ONCE: usize = 16;
/// How long until a write that found no space is tried again.
const FULL_RETRY: Duration = Duration::from_millis(500);

/// The queue of one log directory's committer.
pub struct Committer {
    pub journal: Rc<Journal>,
    dirty: RefCell<Vec<Rc<Inner>>>,
    full: RefCell<Vec<Rc<Inner>>>,
    /// When the logs in `full` are tried again, however busy the others are.
    retry_at: Cell<Instant>,
    wake: Notify,
    stopped: Cell<bool>,
    /// When the running cycle began. A disk that hangs never ends the cycle, so `stats` does not show it.
    pub running_since: Cell<Option<Instant>>,
    /// What it did so far.
    pub stats: Cell<CommitStats>,
}

/// What the committers of a shard did since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CommitStats {
    /// Groups written.
    pub groups: u64,
    /// Logs written to, summed over the groups.
    pub logs: u64,
    /// Bytes of batches written.
    pub bytes: u64,
    /// Groups that went to the journal, whole or in part.
    pub journaled: u64,
    /// Segments flushed.
    pub flushes: u64,
    /// Nanoseconds from taking a group to its last report, summed.
    pub nanos: u64,
    /// The same, of the slowest group.
    pub nanos_max: u64,
}

impl Committer {
    /// A committer with its journal.
    pub fn new(journal: Rc<Journal>) -> Self {
        Self {
            journal,
            dirty: RefCell::default(),
            full: RefCell::default(),
            retry_at: Cell::new(Instant::NEVER),
            wake: Notify::new(),
            stopped: Cell::new(false),
            running_since: Cell::new(None),
            stats: Cell::default(),
        }
    }

    /// Notes that `log` has something to write or flush.
    pub fn queue(&self, log: Rc<Inner>) {
        self.dirty.borrow_mut().push(log);
        self.wake.notify_all();
    }

    /// Notes that `log` found no space, and tries again later.
    pub fn retry(&self, log: Rc<Inner>) {
        self.full.borrow_mut().push(log);
        self.retry_at.set(self.retry_at.get().min(now().after(FULL_RETRY)));
        self.wake.notify_all();
    }

    /// Takes `log` out of its queues.
    pub fn forget(&self, log: &Inner) {
        for queue in [&self.dirty, &self.full] {
            queue.borrow_mut().retain(|queued| queued.id != log.id);
        }
        log.state.borrow_mut().queued = false;
    }

    /// Ends the task once its queue is empty.
    pub fn stop(&self) {
        self.stopped.set(true);
        self.wake.notify_all();
    }

    /// Runs until [`Committer::stop`].
    pub async fn run(self: Rc<Self>) {
        loop {
            let woken = self.wake.notified();
            if now() >= self.retry_at.get() {
                self.retry_at.set(Instant::NEVER);
                self.dirty.borrow_mut().append(&mut self.full.borrow_mut());
            }
            let mut logs = self.dirty.take();
            logs.retain(|log| log.may_commit());
            if !logs.is_empty() {
                self.cycle(&logs).await;
                continue;
            }
            if self.stopped.get() {
                return;
            }
            deadline(self.retry_at.get(), woken).await;
        }
    }

    async fn cycle(&self, logs: &[Rc<Inner>]) {
        let began = now();
        self.running_since.set(Some(began));
        for log in logs {
            log.begin_commit();
        }
        let (small, large) = self.build(logs).await;
        let mut stats = self.stats.get();
        let direct = if !small.is_empty() && self.journaled(&small).await {
            stats.journaled += 1;
            large
        } else {
            small.into_iter().map(|piece| piece.log).chain(large).collect()
        };
        let at_once = logs[0].shard.config.open_files_max;
        let written = gather_bounded(direct.clone(), at_once, Inner::write_through).await;
        for (log, outcome) in direct.iter().zip(written) {
            match outcome {
                Ok(flushed) => {
                    stats.flushes += u64::from(flushed);
                    log.report();
                }
                Err(error) => log.trouble(&error),
            }
        }
        for log in logs {
            stats.bytes += log.end_commit() as u64;
            if log.wants_commit() {
                log.queue();
            }
        }
        let nanos = now().since(began).as_nanos() as u64;
        stats.groups += 1;
        stats.logs += logs.len() as u64;
        stats.nanos += nanos;
        stats.nanos_max = stats.nanos_max.max(nanos);
        self.stats.set(stats);
        self.running_since.set(None);
    }

    /// Builds the pages of a group: what may go to the journal, and which logs are to be written
    /// directly.
    async fn build(&self, logs: &[Rc<Inner>]) -> (Vec<Piece>, Vec<Rc<Inner>>) {
        let (mut small, mut large) = (Vec::with_capacity(logs.len()), Vec::new());
        let mut sort = |log: &Rc<Inner>, Built { run, journaled }: Built| {
            let log = log.clone();
            match journaled {
                Some(checksum) => small.push(Piece { log, run, checksum }),
                None => large.push(log),
            }
        };
        let mut left = Vec::new();
        for log in logs {
            match log.build_now() {
                Some(built) => sort(log, built),
                None => left.push(log.clone()),
            }
        }
        let at_once = logs[0].shard.config.open_files_max;
        let built = gather_bounded(left.clone(), at_once, Inner::build).await;
        for (log, built) in left.iter().zip(built) {
            match built {
                Ok(Some(built)) => sort(log, built),
                Ok(None) => log.state.borrow_mut().has_all(),
                Err(error) => log.trouble(&error),
            }
        }
        // No new batches, but earlier ones must be written again, or flushed.
        large.extend(left.into_iter().filter(|log| log.is_due()));
        (small, large)
    }

    /// Makes a group durable by the journal, if it takes it.
    async fn journaled(&self, pieces: &[Piece]) -> bool {
        if !self.journal.has_room(pieces) {
            return false;
        }
        if let Err(error) = self.journal.append(pieces).await {
            tracing::error!(%error, "cannot write to the journal");
            let Piece { log, .. } = &pieces[0];
            log.shard
                .fail_dir(log.dir(), &StorageError::io(Action::Write, self.journal.dir())(error));
            return false; // Where it was for want of space, segments are written directly for a while.
        }
        for Piece { log, run, .. } in pieces {
            log.journaled(run);
            log.report();
            log.write_back_if_large();
        }
        if let Some(Piece { log, .. }) = pieces.first() {
            log.shard.write_back_if_short(log.disk());
        }
        true
    }
}

impl crate::store::Shard {
    /// Writes the logs that were journaled first to their segments, where unwritten batches take too much memory.
    fn write_back_if_short(&self, disk: &Disk) {
        while self.unwritten.get() > (self.config.memory_bytes / 4) as u64
            && disk.writing_back.get() < WRITE_BACK_AT_ONCE
        {
            let Some(log) = disk.journaled.borrow_mut().pop_front() else { return };
            log.state.borrow_mut().awaits_write_back = false;
            log.write_back();
        }
    }
}

impl Inner {
    /// Whether the committer may work on it: not while it is truncated, which queues it again.
    fn may_commit(&self) -> bool {
        let mut state = self.state.borrow_mut();
        state.queued &= state.truncations.are_over();
        state.queued
    }

    fn begin_commit(&self) {
        let mut state = self.state.borrow_mut();
        state.queued = false;
        state.busy = true;
        drop(state);
        self.report(); // In memory mode, what was appended since the last cycle.
    }

    /// Ends this log's part in the cycle; returns how many bytes it wrote.
    fn end_commit(&self) -> usize {
        let mut state = self.state.borrow_mut();
        state.busy = false;
        let written = std::mem::take(&mut state.in_flight_bytes);
        self.disk().room.give(std::mem::take(&mut state.room_in_flight));
        let memory = state.tail.memory();
        drop(state);
        self.shard.tail_used(self.id, memory);
        self.idle.notify_all();
        written
    }

    fn wants_commit(&self) -> bool {
        let state = self.state.borrow();
        let to_do = !state.pending.is_empty() || (state.flush_now && state.ends.is_flush_needed());
        to_do && matches!(state.health, Health::Online)
    }

    fn is_due(&self) -> bool {
        let state = self.state.borrow();
        match state.health {
            Health::Online => state.wants_flush() && state.ends.journaled() < state.ends.written(),
            Health::Full => state.unwritten_bytes() > 0 || state.wants_flush(),
            Health::Failed(_) | Health::Closed => false,
        }
    }

    /// Notes that `run` is on stable storage in the journal, as everything below it is.
    fn journaled(self: &Rc<Self>, run: &Run) {
        let mut state = self.state.borrow_mut();
        state.ends.set_journaled(run.first, run.next);
        state.health.has_space();
        if !std::mem::replace(&mut state.awaits_write_back, true) {
            self.disk().journaled.borrow_mut().push_back(self.clone());
        }
    }

    fn write_back_if_large(self: &Rc<Self>) {
        let state = self.state.borrow();
        if state.unwritten_bytes() >= WRITE_BACK_BYTES && !state.writing {
            drop(state);
            self.write_back();
        }
    }

    /// Starts to write what is journaled to its segment.
    pub fn write_back(self: &Rc<Self>) {
        let log = self.clone();
        spawn(async move {
            let writing_back = &log.disk().writing_back;
            writing_back.set(writing_back.get() + 1);
            if let Err(error) = log.write().await {
                log.trouble(&error);
            }
            writing_back.set(writing_back.get() - 1);
        });
    }
}
