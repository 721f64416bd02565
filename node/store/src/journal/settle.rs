//! Flushes the logs of a journal file in their segments, so that the file can be used again.
//!
//! Many flushes at once would delay a commit by milliseconds. So the flushes follow the commits: at
//! least one log after each commit, and more logs if the journal fills quickly. A flush that hangs
//! blocks only the journal files that have its log.

use std::rc::Rc;
use std::time::Duration;

use flowstone_log::scheduling::Class;
use flowstone_runtime::local::{Semaphore, oneshot};
use flowstone_runtime::{deadline, now, spawn};
use flowstone_types::Offset;

use super::Journal;
use crate::gather::gather;
use crate::log::{OpenLog, OpenLogState};

/// The limits of one step. A step takes no further log once it has this many logs, or this many
/// bytes.
const STEP_LOGS_MAX: usize = 16;
const STEP_BYTES: u64 = 1 << 20;
/// A step that takes longer continues while the next steps begin.
const STEP_PATIENCE: Duration = Duration::from_millis(500);
const STEPS_AT_ONCE: usize = 4;
/// Without a commit for this long, a full step begins.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// All logs are due once one in this many bytes of the journal has been appended.
const DUE_SHARE: u64 = 16;

impl Journal {
    /// Flushes each log up to its offset. Returns the logs whose flush has failed.
    pub(super) async fn settle(&self, logs: Vec<(Rc<OpenLog>, Offset)>) -> Vec<Rc<OpenLog>> {
        let settling = self.settling.acquire().await;
        let count = logs.len();
        let appended = self.books.borrow().appended_bytes();
        let mut logs = logs.into_iter().filter(|(log, end)| !is_settled(log, *end)).peekable();
        let places = Semaphore::new(STEPS_AT_ONCE);
        let mut begun = 0;
        let mut late = Vec::new();
        let mut failed = Vec::new();
        while logs.peek().is_some() {
            let place = places.acquire().await;
            let due = self.next_due(count, appended).await.saturating_sub(begun);
            let mut step = Vec::new();
            let mut bytes = 0;
            while step.len() < due.clamp(1, STEP_LOGS_MAX)
                && bytes < STEP_BYTES
                && let Some((log, end)) = logs.next()
            {
                bytes += log.state.borrow().writer.unwritten_bytes();
                step.push((log, end));
            }
            begun += step.len();
            let (done, ended) = oneshot();
            spawn(async move {
                let _ = done.send(gather(step, |(log, end)| settle_in_turn(log, end)).await);
                drop(place);
            });
            let mut ended = Box::pin(async { ended.await.expect("a step tells its end") });
            match deadline(now().after(STEP_PATIENCE), ended.as_mut()).await {
                Some(logs) => failed.extend(logs.into_iter().flatten()),
                None => late.push(ended),
            }
        }
        drop(settling);
        for ended in late {
            failed.extend(ended.await.into_iter().flatten());
        }
        failed
    }

    /// Waits for the end of a commit. Returns how many of `count` logs are due, if the first was due at `appended` bytes.
    async fn next_due(&self, count: usize, appended: u64) -> usize {
        let is_urgent = self.books.borrow().is_emptying_urgent();
        let due = || {
            let books = self.books.borrow();
            let bytes = (books.bytes() / DUE_SHARE).max(1);
            (count as u64 * (books.appended_bytes() - appended).min(bytes) / bytes) as usize
        };
        if is_urgent || due() == count {
            return count;
        }
        deadline(now().after(PAUSE_MAX), self.changed.notified()).await.map_or(count, |()| due())
    }
}

fn is_settled(log: &OpenLog, end: Offset) -> bool {
    let state = log.state.borrow();
    state.writer.ends().flushed() >= left_of(end, &state)
}

/// The end of the log's journaled records, at most `end`. The log may have been truncated
/// meanwhile.
fn left_of(end: Offset, state: &OpenLogState) -> Offset {
    end.min(state.writer.ends().journaled())
}

/// Flushes a log when the drive gives it a turn. Returns the log if the flush has failed.
async fn settle_in_turn(log: Rc<OpenLog>, end: Offset) -> Option<Rc<OpenLog>> {
    if is_settled(&log, end) {
        return None;
    }
    let bytes = log.state.borrow().writer.unwritten_bytes() as usize;
    let turn = log.log_dir().drive().turn(Class::Flush, bytes).await;
    let settled = turn.run(log.clone().settle(|state| left_of(end, state))).await;
    settled.is_err().then_some(log)
}
