//! Group commit: the committer of a log directory writes for all logs of the shard.
//!
//! A log that has something to write waits in the queue of its route, which `flowstone_log::routing` chooses. A lane takes all
//! logs of its queue as one group. Batches that arrive meanwhile form the next group, so groups grow with the load.
//!
//! The journal's lane makes its group durable with one write. The segments are written later (`write_back.rs`). The two other
//! lanes write each log to its segment, all in one submission, so that the kernel merges their flushes. While one of these
//! groups is flushed, the other is built and written. A log whose file is not ready joins a later group (`preparation.rs`).
//!
//! Invariants: a batch is reported durable only when its log's durability mode is met. A log is in one group at a time. A
//! failed write or flush takes its log directory offline.

mod group;
mod preparation;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::Activity;
use flowstone_log::routing::{DiskTotals, Route, Routing};
use flowstone_runtime::local::{Notify, Semaphore};
use flowstone_runtime::{deadline, now, spawn};
use flowstone_types::Instant;

use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::drive::Drive;
use crate::journal::Journal;
use crate::log::Inner;
use crate::progress::Meter;
use crate::tail::Run;
use group::Member;
use preparation::Preparations;

pub(crate) use group::GroupPart;

/// The route of each lane. More lanes to the segments would only make the groups smaller.
const LANES: [Route; 3] = [Route::Journal, Route::Segments, Route::Segments];
/// Logs that do one kind of work on their files at once. Group commits need the rest of the kernel's workers.
const PREPARED_AT_ONCE: usize = 48;
/// How long until a write that found no space is tried again.
const FULL_RETRY: Duration = Duration::from_millis(500);

/// The queues and lanes of one log directory.
pub struct Committer {
    pub journal: Rc<Journal>,
    /// Held while space is allocated ahead.
    pub allocating: Semaphore,
    preparations: Preparations,
    routing: RefCell<Routing>,
    to_journal: Queue,
    to_segments: Queue,
    full: RefCell<Vec<Rc<Inner>>>,
    /// When the logs in `full` are tried again, however busy the others are.
    retry_at: Cell<Instant>,
    stopped: Cell<bool>,
    /// The group that each lane works on.
    running: [Cell<Option<Running>>; LANES.len()],
    stats: RefCell<CommitStats>,
    pub meter: Meter,
}

#[derive(Clone, Copy)]
struct Running {
    since: Instant,
    logs: usize,
}

#[derive(Default)]
struct Queue {
    logs: RefCell<Vec<Rc<Inner>>>,
    /// Logs that an earlier group has left to a preparation, which has ended.
    prepared: RefCell<Vec<Member>>,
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
    pub fn start(journal: Rc<Journal>, meter: Meter, config: &StoreConfig) -> Rc<Self> {
        let at_once = config.open_files_max.div_ceil(2 * LANES.len()).min(PREPARED_AT_ONCE);
        let committer = Rc::new(Self {
            journal,
            allocating: Semaphore::new(at_once),
            preparations: Preparations::new(at_once),
            routing: RefCell::new(Routing::new(config.routing)),
            to_journal: Queue::default(),
            to_segments: Queue::default(),
            full: RefCell::default(),
            retry_at: Cell::new(Instant::NEVER),
            stopped: Cell::new(false),
            running: Default::default(),
            stats: RefCell::default(),
            meter,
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

    /// When the oldest running group or preparation began. A disk that hangs never ends the group, so [`Committer::stats`] does not show it.
    pub fn running_since(&self) -> Option<Instant> {
        self.meter.running_since()
    }

    fn route(&self, log: &Inner) -> Route {
        let state = log.state.borrow();
        if self.journal.is_enabled() && state.uses_journal() && state.begins_with_batch() {
            self.routing.borrow().route(state.room_waiting as u64, state.unwritten_bytes())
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
        let (route, mut logs, mut members) = (LANES[lane], Vec::new(), Vec::new());
        let queue = self.queue_of(route);
        loop {
            let woken = queue.wake.notified();
            if route == Route::Journal {
                self.retry_full();
            }
            if route == Route::Journal || self.may_write_segments() {
                self.take(route, &mut logs);
                members.append(&mut queue.prepared.borrow_mut());
            }
            if !logs.is_empty() || !members.is_empty() {
                let began = self.meter.begin();
                self.running[lane].set(Some(Running { since: began, logs: 0 }));
                Self::build(route, &mut logs, &mut members);
                self.commit(lane, &mut members).await;
                self.meter.end(began, self.stats.borrow().bytes);
            } else if self.stopped.get() {
                return;
            } else if route == Route::Journal {
                deadline(self.retry_at.get(), woken).await;
            } else {
                woken.await;
            }
        }
    }

    /// Queues the logs that found no space, once their time has come.
    fn retry_full(&self) {
        if self.retry_at.get() != Instant::NEVER && now() >= self.retry_at.get() {
            self.retry_at.set(Instant::NEVER);
            for log in self.full.take() {
                let is_in_group = log.tasks.has(Activity::Commit);
                if is_in_group { self.retry(log) } else { self.queue(log) }
            }
        }
    }

    /// Takes the logs of a queue. One whose batches have become too many for the journal changes its queue.
    fn take(&self, route: Route, logs: &mut Vec<Rc<Inner>>) {
        std::mem::swap(logs, &mut self.queue_of(route).logs.borrow_mut());
        logs.retain(|log| group::may_commit(log));
        for log in logs.extract_if(.., |log| route == Route::Journal && self.route(log) != route) {
            self.queue(log);
        }
    }

    /// Whether a group for the segments may begin. A second group costs the disk another flush. So it begins only under load, and
    /// once it has as many logs as the first.
    fn may_write_segments(&self) -> bool {
        let (queued, prepared) =
            (self.to_segments.logs.borrow(), self.to_segments.prepared.borrow());
        let Some(log) = queued.first().or(prepared.first().map(|it| &it.log)) else { return false };
        let is_loaded = log.disk().room.used() as u64 >= log.shard.config.routing.backlog_bytes;
        let lanes = LANES.iter().zip(&self.running);
        let first = lanes
            .filter(|(route, _)| **route == Route::Segments)
            .find_map(|(_, group)| group.get());
        first.is_none_or(|first| is_loaded && queued.len() + prepared.len() >= first.logs)
    }

    async fn commit(&self, lane: usize, members: &mut Vec<Member>) {
        let began = self.running[lane].take().expect("the lane has built a group").since;
        let Some(Member { log, .. }) = members.first() else { return };
        // A log may move to another directory as soon as its part of the group has ended.
        let (shard, at, logs) = (log.shard.clone(), log.dir(), members.len());
        let (disk, overlaps) = (&shard.disks[at], self.running.iter().any(|it| it.get().is_some()));
        self.running[lane].set(Some(Running { since: began, logs }));
        let bytes = members.iter().filter_map(|it| it.run.as_ref()).map(Run::len).sum();
        // The metadata log is written twice a second on an idle node, too. That must not slow down a replay.
        let _committing = (!log.is_apart()).then(|| shard.config.dirs[at].drive().commit(bytes));
        let files_at_once = shard.config.open_files_max.div_ceil(LANES.len());
        match LANES[lane] {
            Route::Journal => self.through_journal(members, files_at_once).await,
            Route::Segments => self.in_segments(members, files_at_once).await,
        }
        shard.shrink_cache();
        self.running[lane].set(None);
        let ended = now();
        let nanos = ended.since(began).as_nanos() as u64;
        *self.stats.borrow_mut() += CommitStats {
            groups: 1,
            logs: logs as u64,
            overlapped: u64::from(overlaps),
            nanos,
            nanos_max: nanos,
            ..CommitStats::default()
        };
        if self.journal.is_enabled() {
            self.report(disk, shard.config.dirs[at].drive(), ended);
        }
    }

    /// Tells the drive's router what this shard's part of the disk has done. If another shard is reporting, the next group does.
    fn report(&self, disk: &Disk, drive: &Drive, now: Instant) {
        let Ok(mut router) = drive.router.try_lock() else { return };
        let mut stats = self.stats.borrow_mut();
        let totals = DiskTotals {
            backlog_byte_nanos: disk.room.byte_nanos(),
            durable_bytes: stats.bytes,
            written_bytes: disk.written_bytes.get(),
            zero_bytes: self.journal.prepared_bytes(),
        };
        if let Some(route) = self.routing.borrow_mut().report(&mut router, totals, now) {
            stats.switches += 1;
            let dir = self.journal.dir().display();
            tracing::debug!(%dir, ?route, "medium writes change their route");
        }
    }
}
