//! Makes one group of logs durable, through the journal or in their segments, and tells their watchers.

use std::io;
use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_log::groups::SegmentsGroup;
use flowstone_log::journal::{Missing, checksum_of_batches};
use flowstone_log::routing::Route;
use flowstone_runtime::local::Permit;
use flowstone_runtime::{spawn, turn_began};

use super::preparation::prepare;
use super::{Committer, Lane};
use crate::error::{Action, StorageError};
use crate::gather::gather_bounded;
use crate::journal::Piece;
use crate::log::{OpenLog, OpenLogState};
use crate::tail::Run;
use crate::tasks::Guard;
use crate::waits::LastRoll;

/// A log's part in the group commits.
#[derive(Default)]
pub(crate) struct GroupPart {
    /// Whether the log is in the committer's queue.
    pub is_queued: bool,
    /// The bytes that the log has in its running groups.
    pub bytes: usize,
    pub last_roll: LastRoll,
    pub(super) preparation: Option<Preparation>,
    /// How many running groups and preparations the log is in. They share `guard`, the log's
    /// `Activity::Commit`.
    parts: usize,
    guard: Option<Guard>,
    /// The route of the last group that the log has joined.
    route: Option<Route>,
    is_report_due: bool,
}

/// The state of a task that prepares the log's file (`preparation.rs`). Meanwhile, only that task
/// copies the log's batches into pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preparation {
    Running,
    /// The preparation is running, and the journal has refused the log's batches. So they wait
    /// until the preparation ends.
    Awaited,
}

impl GroupPart {
    /// Whether a task prepares the log's file.
    pub const fn is_preparing(&self) -> bool {
        self.preparation.is_some()
    }

    /// Whether a group of this route may begin before the log's running groups end.
    pub(super) fn may_overlap(&self, route: Route) -> bool {
        self.preparation.is_none() && self.route == Some(route)
    }
}

/// A log in a group.
pub(super) struct Member {
    pub log: Rc<OpenLog>,
    /// The log's new batches. `None` if only earlier batches may need a write or a flush.
    pub run: Option<Run>,
    /// The log's files that do not exist yet. If any are missing, `run` is only a copy for the
    /// journal: see `early.rs`.
    missing: Missing,
}

impl Member {
    pub fn new(log: Rc<OpenLog>, run: Option<Run>) -> Self {
        if run.is_none() {
            log.state.borrow_mut().writer.resume_if_idle();
        }
        Self { log, run, missing: Missing::Nothing }
    }
}

impl Committer {
    /// With `flowstone.durability=memory`, a batch is reported as durable when its group begins. If
    /// another group is still running, this reports the batch without waiting for that group. The
    /// report needs a task of its own, because the watcher is the caller, in the middle of an
    /// append.
    pub fn report_soon(&self, log: &Rc<OpenLog>, group: &mut GroupPart) {
        if self.running_since().is_some() && !std::mem::replace(&mut group.is_report_due, true) {
            let log = log.clone();
            spawn(async move {
                log.state.borrow_mut().group.is_report_due = false;
                log.report();
            });
        }
    }

    /// Begins the commits of `logs`, and adds the logs that have batches for this group to
    /// `members`. At the call, `members` has the logs whose preparations have ended.
    pub(super) fn build(route: Route, logs: &mut Vec<Rc<OpenLog>>, members: &mut Vec<Member>) {
        for Member { log, .. } in &*members {
            let group = &mut log.state.borrow_mut().group;
            assert!(group.guard.is_some(), "a log keeps its commit activity during a preparation");
            group.preparation = None;
            group.route = Some(route);
        }
        for log in &*logs {
            begin(log, route);
        }
        for log in logs.iter().chain(members.iter().map(|member| &member.log)) {
            // With `flowstone.durability=memory`, this reports the batches since the last group.
            log.report();
        }
        for log in logs.drain(..) {
            let may_build = {
                let state = log.state.borrow();
                state.group.preparation.is_none() && !state.writer.has_early_batches()
            };
            let run = if may_build { log.build_now() } else { None };
            let has_more = log.state.borrow().writer.has_queued();
            if run.is_none() && has_more {
                members.extend(begin_preparation(&log, route));
                continue;
            }
            members.push(Member::new(log, run));
        }
    }

    /// Commits a group with one write to the journal. Batches that the journal does not take are
    /// written to their segments.
    pub(super) async fn through_journal(&self, lane: &mut Lane, files_at_once: usize) {
        let Lane { members, pieces, turn, .. } = lane;
        let mut direct = Vec::new();
        for Member { log, run, missing } in members.drain(..) {
            match run {
                Some(run) if may_journal(&log, &run) => {
                    let waiting_bytes = log.disk().room.used() as u64;
                    let is_copied = self.routing.borrow().copies(run.len() as u64, waiting_bytes);
                    let checksum = checksum_of_batches(run.batches());
                    pieces.push(Piece { log, run, checksum, missing, is_copied });
                }
                refused => {
                    let bytes = refused.map_or(0, |run| built_bytes(&run, missing));
                    direct.extend(self.leave_to_segment(log, bytes, missing));
                }
            }
        }
        if !pieces.is_empty() && !self.journaled(pieces, turn).await {
            for Piece { log, run, missing, .. } in pieces.drain(..) {
                direct.extend(self.leave_to_segment(log, built_bytes(&run, missing), missing));
            }
        }
        pieces.clear();
        if !direct.is_empty() {
            let write = |(log, bytes)| write_or_wait(log, bytes, false);
            self.end_in_segments(gather_bounded(direct, files_at_once, write).await);
        }
    }

    /// Handles a log's `bytes` in a group that the journal has not taken. Returns the log and its
    /// bytes if they must be written to the segment.
    fn leave_to_segment(
        &self,
        log: Rc<OpenLog>,
        bytes: usize,
        missing: Missing,
    ) -> Option<(Rc<OpenLog>, usize)> {
        if missing != Missing::Nothing
            && let Some(preparation) = &mut log.state.borrow_mut().group.preparation
        {
            *preparation = Preparation::Awaited;
        }
        if bytes > 0 || is_due(&log) {
            return Some((log, bytes));
        }
        self.end(&log, Route::Journal, 0);
        None
    }

    /// Commits a group in its segments. No log's write waits for the flush of another.
    pub(super) async fn in_segments(&self, members: &mut Vec<Member>, files_at_once: usize) {
        let began = turn_began();
        let SegmentsGroup { is_alone, overlaps } = self.groups.borrow_mut().begin_in_segments();
        let commit = |Member { log, run, missing }| async move {
            assert!(missing == Missing::Nothing, "an early copy goes only to the journal");
            let bytes = log.build_more(run.map_or(0, |run| run.len()));
            if bytes == 0 && !is_due(&log) {
                return Written { log, bytes, is_flushed: None };
            }
            write_or_wait(log, bytes, overlaps).await
        };
        let written = gather_bounded(std::mem::take(members), files_at_once, commit).await;
        if written.iter().any(|it| it.is_flushed == Some(true)) {
            let bytes = written.iter().map(|it| it.bytes).sum();
            let nanos = turn_began().0 - began.0;
            self.groups.borrow_mut().measured(Route::Segments, nanos, bytes, is_alone);
        }
        self.end_in_segments(written);
    }

    /// Writes these pieces to the journal. Returns whether that has made them durable. On a slow
    /// drive, the next lane may begin once the pieces have their position in the file, so `turn` is
    /// offered to it then.
    async fn journaled(&self, pieces: &[Piece], turn: &mut Option<Permit>) -> bool {
        if !self.journal.admit(pieces) {
            return false;
        }
        for Piece { log, run, .. } in pieces {
            let mut state = log.state.borrow_mut();
            state.writer.journal_write_begun(run.next);
            if state.writer.has_queued() {
                drop(state);
                log.queue(); // The log's other waiting batches need not wait for this write.
            }
        }
        let first = &pieces[0].log;
        let shard = &first.shard;
        let dir = first.dir();
        let write_back = &first.disk().write_back;
        let is_durable = self.append(pieces, turn).await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot write to the journal");
            shard.fail_dir(dir, &StorageError::io(Action::Write, self.journal.dir())(error));
            false // After a full disk, segments are written directly for a while.
        });
        if !is_durable {
            for Piece { log, .. } in pieces {
                log.state.borrow_mut().writer.journal_write_failed();
            }
            return false;
        }
        let mut bytes = 0;
        for Piece { log, run, missing, .. } in pieces {
            let mut state = log.state.borrow_mut();
            state.writer.journal_write_done(run.first, run.next, *missing);
            let unwritten_bytes = state.writer.unwritten_bytes();
            drop(state);
            let is_due = self.routing.borrow().wants_write_back(run.len() as u64, unwritten_bytes);
            write_back.add(log, is_due);
            bytes += run.len() as u64;
            log.report();
            self.end(log, Route::Journal, built_bytes(run, *missing));
        }
        let mut stats = self.stats.borrow_mut();
        stats.journaled += 1;
        stats.journaled_bytes += bytes;
        drop(stats);
        write_back.keep_pace(shard, bytes);
        true
    }

    async fn append(&self, pieces: &[Piece], turn: &mut Option<Permit>) -> io::Result<bool> {
        assert!(turn.is_some(), "only the lane with the turn places frames");
        let Some(append) = self.journal.place().await else { return Ok(false) };
        let began = turn_began();
        if self.groups.borrow_mut().begin_append(began) {
            self.to_journal.offer(turn.take());
        }
        let written = self.journal.write(&append, pieces).await;
        let nanos = turn_began().0 - began.0;
        let bytes = append.size.bytes as usize;
        self.groups.borrow_mut().measured(Route::Journal, nanos, bytes, append.is_alone);
        self.journal.finish(&append, written).await
    }

    /// Tells the watchers only after all flushes of the group have ended. A disk that fails one
    /// flush may have dropped the writes of the other logs.
    fn end_in_segments(&self, written: Vec<Written>) {
        for Written { log, bytes, is_flushed } in written {
            if let Some(is_flushed) = is_flushed {
                self.stats.borrow_mut().flushes += u64::from(is_flushed);
                log.report();
            }
            self.end(&log, Route::Segments, bytes);
        }
    }

    /// Ends a log's part in a group, or its preparation. `bytes` is the size of that part.
    pub(super) fn end(&self, log: &Rc<OpenLog>, route: Route, bytes: usize) {
        let mut state = log.state.borrow_mut();
        assert!(state.group.parts > 0, "each part of a log in a commit ends once");
        state.group.parts -= 1;
        let is_last = state.group.parts == 0;
        if is_last {
            drop(state.group.guard.take().expect("the log is in this group"));
            log.retry_if_full(&mut state);
        }
        state.assert_invariants();
        self.count(log, &mut state, route, if is_last { usize::MAX } else { bytes });
        log.shard.count_tail(log.id, &state.tail);
        let has_more = state.writer.needs_group();
        drop(state);
        if has_more {
            log.queue();
        }
    }

    /// Counts up to `bytes` of the log's bytes in flight as committed. They no longer count against
    /// the disk's limit on waiting bytes (`room.rs`).
    pub(super) fn count(
        &self,
        log: &Rc<OpenLog>,
        state: &mut OpenLogState,
        route: Route,
        bytes: usize,
    ) {
        let room = bytes.min(state.room_in_flight);
        state.room_in_flight -= room;
        log.room(state).give(room);
        let bytes = bytes.min(state.group.bytes);
        state.group.bytes -= bytes;
        let bytes = bytes as u64;
        if bytes > 0 {
            log.allocate_ahead(state, bytes);
        }
        let is_chosen = self.routing.borrow_mut().took(route, bytes);
        let diverted = u64::from(is_chosen && route == Route::Segments);
        let mut stats = self.stats.borrow_mut();
        stats.bytes += bytes;
        stats.diverted += diverted;
        if route == Route::PageCache {
            stats.cached_bytes += bytes;
        }
    }
}

/// A log's part of a group for the segments, after its write.
struct Written {
    log: Rc<OpenLog>,
    bytes: usize,
    /// Whether the segment was flushed. `None` if nothing was written, or the write failed.
    is_flushed: Option<bool>,
}

fn begin(log: &OpenLog, route: Route) {
    let group = &mut log.state.borrow_mut().group;
    if group.parts == 0 {
        group.guard = Some(log.tasks.try_begin(Activity::Commit).expect("the log may commit"));
    }
    group.parts += 1;
    group.route = Some(route);
    group.is_queued = false;
}

/// Starts the preparation of a log whose file is not ready, unless one is running. Returns the
/// batches that the journal takes meanwhile.
fn begin_preparation(log: &Rc<OpenLog>, route: Route) -> Option<Member> {
    let early = if route == Route::Journal { log.build_early() } else { None };
    let mut state = log.state.borrow_mut();
    let is_running = state.group.preparation.is_some();
    if !is_running {
        state.group.preparation = Some(Preparation::Running);
        state.group.parts += usize::from(early.is_some());
    }
    drop(state);
    if !is_running {
        spawn(prepare(log.clone()));
    } else if early.is_none() {
        // The batches can no longer be journaled early, for example because another shard has just
        // taken the free space.
        log.state.borrow_mut().group.preparation = Some(Preparation::Awaited);
        log.committer().end(log, route, 0);
    }
    early.map(|(run, missing)| Member { log: log.clone(), run: Some(run), missing })
}

/// The bytes of a journaled run that are in the log's in-memory pages. Batches that were journaled
/// before their segment exists (`early.rs`) get there later, and count as 0.
fn built_bytes(run: &Run, missing: Missing) -> usize {
    if missing == Missing::Nothing { run.len() } else { 0 }
}

/// Writes the log's pages to its segment. If that fails, the log waits for space or goes offline.
async fn write_or_wait(log: Rc<OpenLog>, bytes: usize, overlaps: bool) -> Written {
    let is_flushed = log.write_through(overlaps).await.inspect_err(|error| log.trouble(error)).ok();
    Written { log, bytes, is_flushed }
}

fn may_journal(log: &OpenLog, run: &Run) -> bool {
    let state = log.state.borrow();
    state.writer.may_journal(run.first, run.len()) && !state.avoids_journal()
}

/// Whether earlier batches must be written again, or flushed.
pub(super) fn is_due(log: &OpenLog) -> bool {
    log.state.borrow().writer.has_work_left()
}
