//! Makes one group of logs durable, through the journal or in their segments, and tells their watchers.

use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_log::journal::checksum_of_batches;
use flowstone_log::routing::Route;
use flowstone_runtime::spawn;

use super::preparation::prepare;
use super::{CommitStats, Committer};
use crate::error::{Action, StorageError};
use crate::gather::gather_bounded;
use crate::journal::Piece;
use crate::log::{Health, Inner};
use crate::tail::Run;
use crate::tasks::Guard;
use crate::waits::LastRoll;

/// A log's part of a group for the segments takes no further run from this size on.
const LOG_BYTES_MAX: usize = 4 << 20;

/// A log's part in the group commits.
#[derive(Default)]
pub(crate) struct GroupPart {
    /// The log is in the committer's queue.
    pub is_queued: bool,
    /// Bytes of the log in the running group.
    pub bytes: usize,
    pub last_roll: LastRoll,
    guard: Option<Guard>,
    is_report_due: bool,
}

/// A log in a group.
pub(super) struct Member {
    pub log: Rc<Inner>,
    /// Its new batches. Without any, earlier ones may need a write or a flush.
    pub run: Option<Run>,
    /// Of those batches, if the group is for the journal.
    checksum: Option<u32>,
}

impl Member {
    pub fn new(log: Rc<Inner>, run: Option<Run>, route: Route) -> Self {
        if run.is_none() {
            log.state.borrow_mut().has_all();
        }
        // Now, while the processor's cache still has the batches.
        let for_journal = run.as_ref().filter(|_| route == Route::Journal);
        Self { log, checksum: for_journal.map(|run| checksum_of_batches(run.batches())), run }
    }
}

impl Committer {
    /// In memory mode, a batch is reported when its group begins. If another group is running, this reports it earlier. That takes
    /// a task, because the watcher is the one that appends.
    pub fn report_soon(&self, log: &Rc<Inner>, group: &mut GroupPart) {
        if self.running_since().is_some() && !std::mem::replace(&mut group.is_report_due, true) {
            let log = log.clone();
            spawn(async move {
                log.state.borrow_mut().group.is_report_due = false;
                log.report();
            });
        }
    }

    /// Begins the commits of `logs`, and adds those to `members` whose batches can be built at once.
    pub(super) fn build(route: Route, logs: &mut Vec<Rc<Inner>>, members: &mut Vec<Member>) {
        for log in &*logs {
            begin(log);
        }
        for log in logs.iter().chain(members.iter().map(|member| &member.log)) {
            log.report(); // In memory mode, what was appended since the last group.
        }
        for log in logs.drain(..) {
            match log.build_now() {
                None if !log.state.borrow().pending.is_empty() => spawn(prepare(log, route)),
                run => members.push(Member::new(log, run, route)),
            }
        }
    }

    /// Commits a group with one write. What the journal does not take goes to the segments.
    pub(super) async fn through_journal(&self, members: &mut Vec<Member>, files_at_once: usize) {
        let (mut pieces, mut direct) = (Vec::with_capacity(members.len()), Vec::new());
        for Member { log, run, checksum } in members.drain(..) {
            match run.zip(checksum) {
                Some((run, checksum)) if log.state.borrow().may_journal(&run) => {
                    pieces.push(Piece { log, run, checksum });
                }
                None if !is_due(&log) => self.end(&log, Route::Journal),
                Some(_) | None => direct.push(log),
            }
        }
        if !pieces.is_empty() && !self.journaled(&pieces).await {
            direct.extend(pieces.into_iter().map(|piece| piece.log));
        }
        if !direct.is_empty() {
            let write = |log: Rc<Inner>| async move { write_or_wait(&log).await };
            let written = gather_bounded(direct.clone(), files_at_once, write).await;
            self.end_in_segments(&direct, written);
        }
    }

    /// Commits a group in its segments. No log's write waits for the flush of another.
    pub(super) async fn in_segments(&self, members: &mut Vec<Member>, files_at_once: usize) {
        let logs: Vec<_> = members.iter().map(|member| member.log.clone()).collect();
        let commit = |Member { log, run, .. }| async move {
            let is_built = run.is_some();
            if !is_built && !is_due(&log) {
                return None;
            }
            let has_room = || log.state.borrow().group.bytes < LOG_BYTES_MAX;
            while is_built && has_room() && log.build_now().is_some() {}
            write_or_wait(&log).await
        };
        let written = gather_bounded(std::mem::take(members), files_at_once, commit).await;
        self.end_in_segments(&logs, written);
    }

    /// Makes these pieces durable by the journal, if it takes them.
    async fn journaled(&self, pieces: &[Piece]) -> bool {
        if !self.journal.has_room(pieces) {
            return false;
        }
        let first = &pieces[0].log;
        let (shard, dir, write_back) = (&first.shard, first.dir(), &first.disk().write_back);
        if let Err(error) = self.journal.append(pieces).await {
            tracing::error!(%error, "cannot write to the journal");
            shard.fail_dir(dir, &StorageError::io(Action::Write, self.journal.dir())(error));
            return false; // Where it was for want of space, segments are written directly for a while.
        }
        let mut bytes = 0;
        for Piece { log, run, .. } in pieces {
            let mut state = log.state.borrow_mut();
            state.ends.set_journaled(run.first, run.next);
            state.health.has_space();
            let unwritten_bytes = state.unwritten_bytes();
            drop(state);
            let is_due = self.routing.borrow().wants_write_back(run.len() as u64, unwritten_bytes);
            write_back.add(log, is_due);
            bytes += run.len() as u64;
            log.report();
            self.end(log, Route::Journal);
        }
        let mut stats = self.stats.borrow_mut();
        stats.journaled += 1;
        stats.journaled_bytes += bytes;
        drop(stats);
        write_back.keep_pace(shard, bytes);
        true
    }

    /// Tells the watchers once all flushes of the group have ended. A disk that fails one may have dropped the writes of the others.
    fn end_in_segments(&self, logs: &[Rc<Inner>], written: Vec<Option<bool>>) {
        for (log, written) in logs.iter().zip(written) {
            if let Some(is_flushed) = written {
                self.stats.borrow_mut().flushes += u64::from(is_flushed);
                log.report();
            }
            self.end(log, Route::Segments);
        }
    }

    /// Ends a log's part in its group.
    fn end(&self, log: &Rc<Inner>, route: Route) {
        let mut state = log.state.borrow_mut();
        drop(state.group.guard.take().expect("the log is in this group"));
        state.assert_invariants();
        let bytes = std::mem::take(&mut state.group.bytes) as u64;
        log.disk().room.give(std::mem::take(&mut state.room_in_flight));
        if bytes > 0 {
            log.allocate_ahead(&state, bytes);
        }
        let memory = state.tail.memory();
        let has_more =
            !state.pending.is_empty() || (state.unflushed.is_due && state.ends.is_flush_needed());
        drop(state);
        let is_chosen = self.routing.borrow_mut().took(route, bytes);
        let diverted = u64::from(is_chosen && route == Route::Segments);
        *self.stats.borrow_mut() += CommitStats { bytes, diverted, ..CommitStats::default() };
        log.shard.count_tail(log.id, memory);
        if has_more {
            log.queue();
        }
    }
}

/// Whether the committer may work on it: not while it is suspended. It is queued again afterwards.
pub(super) fn may_commit(log: &Inner) -> bool {
    let mut state = log.state.borrow_mut();
    state.group.is_queued &= log.tasks.may_begin(Activity::Commit);
    state.group.is_queued
}

fn begin(log: &Inner) {
    let group = &mut log.state.borrow_mut().group;
    let guard = log.tasks.try_begin(Activity::Commit).expect("the log may commit");
    assert!(group.guard.replace(guard).is_none(), "a log is in one group at a time");
    group.is_queued = false;
}

/// Writes what is built, and returns whether it was flushed, too. If that fails, the log waits for space or goes offline.
async fn write_or_wait(log: &Rc<Inner>) -> Option<bool> {
    log.write_through().await.inspect_err(|error| log.trouble(error)).ok()
}

/// Whether earlier batches must be written again, or flushed.
fn is_due(log: &Inner) -> bool {
    let state = log.state.borrow();
    match state.health {
        Health::Online => {
            // A flush for the journal can end `Health::Full` before the write that failed is repeated.
            let journaled = state.ends.journaled();
            (state.unwritten_bytes() > 0 && journaled < state.core.end())
                || (state.wants_flush() && journaled < state.ends.written())
        }
        Health::Full => state.unwritten_bytes() > 0 || state.wants_flush(),
        Health::Failed(_) | Health::Closed => false,
    }
}
