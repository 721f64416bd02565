//! Builds the batches of a log that needs its disk for that: for a new segment, for space, or for a page that has left the cache.
//!
//! No group waits for this. The log keeps its [`flowstone_log::Activity::Commit`], and joins the next group of its route.

use std::rc::Rc;

use flowstone_log::routing::Route;
use flowstone_runtime::local::Semaphore;

use super::group::Member;
use crate::log::Inner;

/// The preparations of one committer.
pub(super) struct Preparations {
    /// A log's first segment takes several flushes, and a new topic has many such logs. Other logs do not queue behind them.
    new_logs: Semaphore,
    other_logs: Semaphore,
}

impl Preparations {
    pub fn new(at_once: usize) -> Self {
        let (new_logs, other_logs) = (Semaphore::new(at_once), Semaphore::new(at_once));
        Self { new_logs, other_logs }
    }
}

/// Builds the pages of what waits. If that fails, the log waits for space or goes offline.
pub(super) async fn prepare(log: Rc<Inner>, route: Route) {
    let committer = log.committer().clone();
    let Preparations { new_logs, other_logs } = &committer.preparations;
    let permits = if log.state.borrow().is_home_durable { other_logs } else { new_logs };
    let rolling = log.note_roll();
    let _permit = permits.acquire().await;
    let began = committer.meter.begin();
    log.report(); // In memory mode, what was appended while nothing ran.
    let built = log.build().await;
    drop(rolling);
    committer.meter.end(began, committer.stats.borrow().bytes);
    let run = built.inspect_err(|error| log.trouble(error)).ok().flatten();
    let queue = committer.queue_of(route);
    queue.prepared.borrow_mut().push(Member::new(log, run, route));
    queue.wake.notify_all();
}
