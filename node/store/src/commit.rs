//! Group commit: the committer of a log directory writes for all logs of the shard.
//!
//! A log that has something to write waits in the queue of its route, which `flowstone_log::routing` chooses. A lane takes all
//! logs of its queue as one group. Batches that arrive meanwhile form the next group, so groups grow with the load.
//!
//! The journal's lane makes its group durable with one write. The segments are written later (`write_back.rs`). The two other
//! lanes write each log to its segment, all in one submission, so that the kernel merges their flushes. While one of these
//! groups is flushed, the other is built and written.
//!
//! Invariants: a batch is reported durable only when its log's durability mode is met. A log is in one group at a time. A
//! failed write or flush takes its log directory offline.

mod group;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::Activity;
use flowstone_log::routing::{DiskTotals, Route, RouteLimits, Router};
use flowstone_runtime::{deadline, local::Notify, now, spawn};
use flowstone_types::Instant;

use crate::disk::Disk;
use crate::journal::Journal;
use crate::log::Inner;

pub(crate) use group::GroupPart;

/// The route of each lane. More lanes to the segments would only make the groups smaller.
const LANES: [Route; 3] = [Route::Journal, Route::Segments, Route::Segments];
/// How long until a write that found no space is tried again.
const FULL_RETRY: Duration = Duration::from_millis(500);

/// The queues and lanes of one log directory.
pub struct Committer {
    pub journal: Rc<Journal>,
    router: RefCell<Router>,
    to_journal: Queue,
    to_segments: Queue,
    full: RefCell<Vec<Rc<Inner>>>,
    /// When the logs in `full` are tried again, however busy the others are.
    retry_at: Cell<Instant>,
    stopped: Cell<bool>,
    /// The group that each lane works on.
    running: [Cell<Option<Running>>; LANES.len()],
    stats: RefCell<CommitStats>,
}

#[derive(Clone, Copy)]
struct Running {
    since: Instant,
    logs: usize,
}

#[derive(Default)]
struct Queue {
    logs: RefCell<Vec<Rc<Inner>>>,
    wake: Notify,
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
    /// Bytes of batches that went to the journal, and so are written twice.
    pub journaled_bytes: u64,
    /// Medium writes that went to their segments because the disk was under load.
    pub diverted: u64,
    /// Groups that began while another group of their log directory was under way.
    pub overlapped: u64,
    /// How often medium writes changed from the journal to the segments, or back.
    pub switches: u64,
    /// Segments flushed.
    pub flushes: u64,
    /// Nanoseconds from taking a group to its last report, summed.
    pub nanos: u64,
    /// The same, of the slowest group.
    pub nanos_max: u64,
}

impl std::ops::AddAssign for CommitStats {
    fn add_assign(&mut self, other: Self) {
        self.groups += other.groups;
        self.logs += other.logs;
        self.bytes += other.bytes;
        self.journaled += other.journaled;
        self.journaled_bytes += other.journaled_bytes;
        self.diverted += other.diverted;
        self.overlapped += other.overlapped;
        self.switches += other.switches;
        self.flushes += other.flushes;
        self.nanos += other.nanos;
        self.nanos_max = self.nanos_max.max(other.nanos_max);
    }
}

impl Committer {
    /// Starts a committer with its journal. It runs until [`Committer::stop`].
    pub fn start(journal: Rc<Journal>, limits: RouteLimits) -> Rc<Self> {
        let committer = Rc::new(Self {
            journal,
            router: RefCell::new(Router::new(limits, now())),
            to_journal: Queue::default(),
            to_segments: Queue::default(),
            full: RefCell::default(),
            retry_at: Cell::new(Instant::NEVER),
            stopped: Cell::new(false),
            running: Default::default(),
            stats: RefCell::default(),
        });
        for lane in 0..LANES.len() {
            spawn(committer.clone().run(lane));
        }
        committer
    }

    /// Notes that `log` has something to write or flush.
    pub fn queue(&self, log: Rc<Inner>) {
        let queue = self.queue_of(self.route(&log));
        queue.logs.borrow_mut().push(log);
        queue.wake.notify_all();
    }

    /// Notes that `log` found no space, and tries again later.
    pub fn retry(&self, log: Rc<Inner>) {
        self.full.borrow_mut().push(log);
        self.retry_at.set(self.retry_at.get().min(now().after(FULL_RETRY)));
        self.to_journal.wake.notify_all();
    }

    /// Takes `log` out of its queues.
    pub fn forget(&self, log: &Inner) {
        for queue in [&self.to_journal.logs, &self.to_segments.logs, &self.full] {
            queue.borrow_mut().retain(|queued| queued.id != log.id);
        }
        log.state.borrow_mut().group.is_queued = false;
    }

    /// Ends the lanes once their queues are empty.
    pub fn stop(&self) {
        self.stopped.set(true);
        self.to_journal.wake.notify_all();
        self.to_segments.wake.notify_all();
    }

    /// What it did so far.
    pub fn stats(&self) -> CommitStats {
        *self.stats.borrow()
    }

    /// When the oldest running group began. A disk that hangs never ends the group, so [`Committer::stats`] does not show it.
    pub fn running_since(&self) -> Option<Instant> {
        self.running.iter().filter_map(Cell::get).map(|group| group.since).min()
    }

    fn route(&self, log: &Inner) -> Route {
        let state = log.state.borrow();
        if self.journal.is_enabled() && state.uses_journal() && state.begins_with_batch() {
            self.router.borrow().route(state.room_waiting as u64, state.unwritten_bytes())
        } else {
            Route::Segments
        }
    }

    const fn queue_of(&self, route: Route) -> &Queue {
        match route {
            Route::Journal => &self.to_journal,
            Route::Segments => &self.to_segments,
        }
    }

    async fn run(self: Rc<Self>, lane: usize) {
        let (route, mut logs) = (LANES[lane], Vec::new());
        loop {
            let woken = self.queue_of(route).wake.notified();
            match route {
                Route::Journal => self.take_for_journal(&mut logs),
                Route::Segments => self.take_for_segments(&mut logs),
            }
            if !logs.is_empty() {
                self.commit(lane, &logs).await;
                logs.clear();
            } else if self.stopped.get() {
                return;
            } else if route == Route::Journal {
                deadline(self.retry_at.get(), woken).await;
            } else {
                woken.await;
            }
        }
    }

    /// Takes the journal's next group. A log whose batches have become too many for the journal changes its queue.
    fn take_for_journal(&self, logs: &mut Vec<Rc<Inner>>) {
        if self.retry_at.get() != Instant::NEVER && now() >= self.retry_at.get() {
            self.retry_at.set(Instant::NEVER);
            for log in self.full.take() {
                let is_in_group = log.tasks.has(Activity::Commit);
                if is_in_group { self.retry(log) } else { self.queue(log) }
            }
        }
        std::mem::swap(logs, &mut self.to_journal.logs.borrow_mut());
        logs.retain(|log| group::may_commit(log));
        for log in logs.extract_if(.., |log| self.route(log) == Route::Segments) {
            self.queue(log);
        }
    }

    /// Takes the next group for the segments. A second group costs the disk another flush. So it begins only under load, and once
    /// it has as many logs as the first.
    fn take_for_segments(&self, logs: &mut Vec<Rc<Inner>>) {
        let mut queued = self.to_segments.logs.borrow_mut();
        let Some(log) = queued.first() else { return };
        let is_loaded = log.disk().room.used() as u64 >= log.shard.config.routing.backlog_bytes;
        let lanes = LANES.iter().zip(&self.running);
        let first = lanes
            .filter(|(route, _)| **route == Route::Segments)
            .find_map(|(_, group)| group.get());
        if first.is_some_and(|first| !is_loaded || queued.len() < first.logs) {
            return;
        }
        std::mem::swap(logs, &mut queued);
        logs.retain(|log| group::may_commit(log));
    }

    async fn commit(&self, lane: usize, logs: &[Rc<Inner>]) {
        let (began, overlaps) = (now(), self.running_since().is_some());
        // A log may move to another directory as soon as its part of the group has ended.
        let (shard, disk) = (&logs[0].shard, logs[0].disk());
        self.running[lane].set(Some(Running { since: began, logs: logs.len() }));
        for log in logs {
            group::begin(log);
        }
        for log in logs {
            log.report(); // In memory mode, what was appended since the last group.
        }
        let files_at_once = shard.config.open_files_max.div_ceil(LANES.len());
        match LANES[lane] {
            Route::Journal => self.through_journal(logs, files_at_once).await,
            Route::Segments => self.in_segments(logs, files_at_once).await,
        }
        self.running[lane].set(None);
        let ended = now();
        let nanos = ended.since(began).as_nanos() as u64;
        *self.stats.borrow_mut() += CommitStats {
            groups: 1,
            logs: logs.len() as u64,
            overlapped: u64::from(overlaps),
            nanos,
            nanos_max: nanos,
            ..CommitStats::default()
        };
        if self.journal.is_enabled() {
            self.measure(disk, ended);
        }
    }

    /// Tells the router what the disk has done.
    fn measure(&self, disk: &Disk, now: Instant) {
        let (mut stats, mut router) = (self.stats.borrow_mut(), self.router.borrow_mut());
        let totals = DiskTotals {
            groups: stats.groups,
            backlog_byte_nanos: disk.room.byte_nanos(),
            durable_bytes: stats.bytes,
            written_bytes: disk.written_bytes.get(),
            zero_bytes: self.journal.prepared_bytes(),
        };
        if router.measure(totals, now) {
            stats.switches += 1;
            let (dir, route) = (self.journal.dir().display(), router.current());
            tracing::debug!(%dir, ?route, "medium writes change their route");
        }
    }
}
