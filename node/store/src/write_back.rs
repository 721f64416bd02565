//! Decides when journaled batches are written to their segments.
//!
//! Producers that spread their batches evenly fill all logs at the same time. Writing all those logs at once would block the
//! journal's next writes for hundreds of milliseconds. So write-back keeps pace with the journal: each write to the journal
//! starts a little more write-back than its own size.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_runtime::spawn;

use crate::log::OpenLog;
use crate::store::Shard;

/// Logs of one log directory that are written back at once.
const LOGS_AT_ONCE: usize = 16;
/// Write-back begins when the batches that are only in the journal take more than an eighth of the
/// store's memory.
const UNWRITTEN_SHARE: usize = 8;

/// The logs of one log directory with batches that are only in the journal.
#[derive(Default)]
pub struct WriteBack {
    /// All such logs, the one that has waited longest first. They are written in this order while
    /// memory is short.
    journaled: RefCell<VecDeque<Rc<OpenLog>>>,
    /// The logs that are written even if memory is not short.
    due: RefCell<VecDeque<Rc<OpenLog>>>,
    running: Cell<usize>,
    /// The bytes by which write-back is ahead of the journal's pace.
    ahead_bytes: Cell<u64>,
}

/// Which queues of [`WriteBack`] have a log.
#[derive(Default)]
pub struct WriteBackQueues {
    journaled: bool,
    due: bool,
}

impl WriteBack {
    /// Notes that `log` has new batches in the journal.
    pub fn add(&self, log: &Rc<OpenLog>, is_due: bool) {
        let queues = &mut log.state.borrow_mut().write_back;
        if !std::mem::replace(&mut queues.journaled, true) {
            self.journaled.borrow_mut().push_back(log.clone());
        }
        if is_due && !std::mem::replace(&mut queues.due, true) {
            self.due.borrow_mut().push_back(log.clone());
        }
    }

    /// Takes `log` out of the queues.
    pub fn forget(&self, log: &OpenLog) {
        let queues = std::mem::take(&mut log.state.borrow_mut().write_back);
        for (is_in, queue) in [(queues.journaled, &self.journaled), (queues.due, &self.due)] {
            if is_in {
                queue.borrow_mut().retain(|queued| queued.id != log.id);
            }
        }
    }

    /// Starts write-back after the journal has taken `journaled_bytes`. It starts 1.5 times as many
    /// bytes, so that write-back catches up.
    pub fn keep_pace(&self, shard: &Shard, journaled_bytes: u64) {
        let allowed = journaled_bytes * 3 / 2;
        let mut started = self.ahead_bytes.get();
        while started < allowed
            && self.running.get() < LOGS_AT_ONCE
            && let Some(log) = self.next(shard)
        {
            let bytes = log.state.borrow().writer.unwritten_bytes();
            if bytes > 0 && !log.tasks.has(Activity::Write) {
                started += bytes;
                start(&log);
            }
        }
        self.ahead_bytes.set(started.saturating_sub(allowed));
    }

    fn next(&self, shard: &Shard) -> Option<Rc<OpenLog>> {
        if let Some(log) = self.due.borrow_mut().pop_front() {
            log.state.borrow_mut().write_back.due = false;
            return Some(log);
        }
        if shard.unwritten.get() <= (shard.config.memory_bytes / UNWRITTEN_SHARE) as u64 {
            return None;
        }
        let log = self.journaled.borrow_mut().pop_front()?;
        log.state.borrow_mut().write_back.journaled = false;
        Some(log)
    }
}

/// Starts to write a log's journaled batches to its segment.
pub fn start(log: &Rc<OpenLog>) {
    let (log, dir) = (log.clone(), log.dir());
    let running = &log.shard.disks[dir].write_back.running;
    running.set(running.get() + 1);
    spawn(async move {
        let end = log.state.borrow().writer.ends().journaled();
        if let Err(error) = log.write_up_to(end).await {
            log.trouble(&error);
        }
        let running = &log.shard.disks[dir].write_back.running;
        running.set(running.get() - 1);
    });
}
