//! Builds the batches of a log that first needs disk I/O: for a new segment, for space, or for a
//! page that is no longer in memory.
//!
//! No group waits for this. The log keeps its [`flowstone_log::Activity::Commit`], and joins a later group.

use std::rc::Rc;

use flowstone_log::routing::Route;
use flowstone_log::writer::WRITE_BYTES_MAX;
use flowstone_runtime::local::Semaphore;

use super::group::{Member, is_due};
use crate::error::StorageError;
use crate::log::OpenLog;
use crate::tail::Run;

/// The preparations of one committer.
pub(super) struct Preparations {
    /// A log's first segment takes several flushes, and a new topic has many such logs. Other logs do not queue behind them.
    new_logs: Semaphore,
    /// Logs in the page cache do not queue behind logs that wait for a stalled drive.
    in_page_cache: Semaphore,
    other_logs: Semaphore,
}

impl Preparations {
    pub fn new(at_once: usize) -> Self {
        let new_logs = Semaphore::new(at_once);
        let other_logs = Semaphore::new(at_once);
        let in_page_cache = Semaphore::new(at_once);
        Self { new_logs, in_page_cache, other_logs }
    }
}

/// Builds the pages of the waiting batches. If that fails, the log waits for space or goes offline.
pub(super) async fn prepare(log: Rc<OpenLog>) {
    let committer = log.committer().clone();
    let Preparations { new_logs, in_page_cache, other_logs } = &committer.preparations;
    let permits = match &*log.state.borrow() {
        state if !state.is_home_durable => new_logs,
        state if state.writer.is_cached() => in_page_cache,
        _ => other_logs,
    };
    let rolling = log.note_roll();
    let _permit = permits.acquire().await;
    let began = committer.meter.begin();
    log.report(); // In memory mode, this reports the batches appended while no commit ran.
    let built = build_behind_early_batches(&log).await;
    drop(rolling);
    committer.meter.end(began, committer.stats.borrow().bytes);
    let run = built.inspect_err(|error| log.trouble(error)).ok().flatten();
    let mut state = log.state.borrow_mut();
    let unjournaled = if state.writer.is_cached() { Route::PageCache } else { Route::Segments };
    let route =
        run.as_ref().filter(|run| run.len() <= WRITE_BYTES_MAX).map_or(unjournaled, |run| {
            let bytes = run.len() as u64;
            committer.route_of(&state, bytes, state.writer.unwritten_bytes() - bytes)
        });
    if run.is_none() {
        state.writer.resume_if_idle();
    }
    drop(state);
    if run.is_none() && !is_due(&log) {
        log.state.borrow_mut().group.preparation = None;
        log.report();
        return committer.end(&log, route, 0);
    }
    let queue = committer.queue_of(route);
    queue.prepared.borrow_mut().push(Member::new(log, run));
    queue.wake_lanes();
}

/// Builds the batches that were journaled early. Stops at a run that the journal does not have, and
/// returns that run.
async fn build_behind_early_batches(log: &Rc<OpenLog>) -> Result<Option<Run>, StorageError> {
    let build = async || match log.build().await {
        Err(StorageError::DiskFull(_)) if log.state.borrow().writer.has_early_batches() => {
            Box::pin(log.log_dir().with_reserve(async || log.build().await)).await
        }
        built => built,
    };
    while let Some(run) = build().await? {
        let mut state = log.state.borrow_mut();
        if !state.writer.is_submitted(run.next) {
            return Ok(Some(run));
        }
        log.committer().count(log, &mut state, Route::Journal, run.len());
        let has_more = state.writer.has_early_batches();
        drop(state);
        log.disk().write_back.add(log, false);
        log.tasks.notify(); // The journal may wait for their flush.
        if !has_more {
            break;
        }
    }
    Ok(None)
}
