//! Group commit: the committer of a log directory writes for all logs of the shard.
//!
//! A log that has something to write waits in the queue of its route, which
//! `flowstone_log::routing` chooses. A *lane* is a task that takes all logs of its queue as one
//! group. Batches that arrive meanwhile form the next group, so groups grow with the load.
//!
//! A lane of the journal makes its group durable with one write. The segments are written later (`write_back.rs`). A lane of the
//! segments writes each log to its segment, all in one submission, so that the kernel merges their flushes. `flowstone_log::groups`
//! decides how many groups are in flight. On a slow drive, a log may be in several of them.
//! A log whose file is not ready joins a later group (`preparation.rs`, `early.rs`).
//! Logs with a weaker durability have a lane of their own (`cached.rs`), so they never wait for a flush of another log.
//!
//! Each log's [`flowstone_log::writer::Writer`] decides when its batches are durable. Invariant: a failed write or flush takes
//! its log directory offline.

mod cached;
mod early;
mod group;
mod preparation;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::Activity;
use flowstone_log::groups::Groups;
use flowstone_log::overlap::GROUPS_MAX;
use flowstone_log::routing::{DiskTotals, Route, Routing};
use flowstone_log::writer::WRITE_BYTES_MAX;
use flowstone_runtime::local::{Notify, Permit, Semaphore};
use flowstone_runtime::{PAGE_BYTES, deadline, now, spawn, turn_began};
use flowstone_types::Instant;

use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::drive::Drive;
use crate::journal::{Journal, Piece};
use crate::log::{OpenLog, OpenLogState};
use crate::progress::Meter;
use crate::tail::Run;
use group::Member;
use preparation::Preparations;

pub(crate) use group::GroupPart;

/// The most groups in flight on a fast drive. More would only make the groups smaller.
const FAST_GROUPS: usize = 3;
/// How many logs may create files, or allocate space, at once. Group commits need the rest of the
/// kernel's workers.
const PREPARED_AT_ONCE: usize = 48;
/// How many logs in the page cache may flush at once. A stalled drive holds all those flushes, and
/// new segments need the rest of the shard's operations on that drive.
const FLUSHED_AT_ONCE: usize = 32;
/// The pause before a write that found no space is retried.
const FULL_RETRY: Duration = Duration::from_millis(500);

/// The queues and lanes of one log directory.
pub struct Committer {
    pub journal: Rc<Journal>,
    /// Limits how many logs allocate space ahead at once.
    pub allocating: Semaphore,
    /// Limits how many logs in the page cache flush at once.
    pub flushing: Semaphore,
    preparations: Preparations,
    routing: RefCell<Routing>,
    to_journal: Queue,
    to_segments: Queue,
    to_page_cache: Queue,
    full: RefCell<Vec<Rc<OpenLog>>>,
    /// When the logs in `full`, which have found no disk space, are tried again, however busy the
    /// other logs are.
    retry_at: Cell<Instant>,
    stopped: Cell<bool>,
    /// The *turn*: only the lane that holds this permit may take the next group for the journal. If
    /// writes overlap, that lane offers the turn to the other lanes before its write has ended.
    journal_turn: Semaphore,
    groups: RefCell<Groups>,
    stats: RefCell<CommitStats>,
    pub meter: Meter,
}

/// The logs that wait for one route.
#[derive(Default)]
struct Queue {
    logs: RefCell<Vec<Rc<OpenLog>>>,
    /// Logs whose preparation has ended (`preparation.rs`), and that wait to join a group.
    prepared: RefCell<Vec<Member>>,
    wake: Notify,
    /// The `journal_turn` permit, if the lane that is writing has offered it to the other lanes. It
    /// is released only when a log is queued, so a single write wakes no second lane.
    offered_turn: Cell<Option<Permit>>,
}

impl Queue {
    fn wake_lanes(&self) {
        self.offered_turn.set(None);
        self.wake.notify_all();
    }

    fn offer(&self, turn: Option<Permit>) {
        self.offered_turn.set(turn.filter(|_| self.len() == 0));
    }

    fn len(&self) -> usize {
        self.logs.borrow().len() + self.prepared.borrow().len()
    }
}

/// The working memory of one lane.
#[derive(Default)]
struct Lane {
    logs: Vec<Rc<OpenLog>>,
    members: Vec<Member>,
    pieces: Vec<Piece>,
    /// The permit of [`Committer::journal_turn`], while this lane holds it.
    turn: Option<Permit>,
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
    /// Bytes of batches that went to the page cache.
    pub cached_bytes: u64,
    /// Medium-sized writes that went to their segments because the disk was under load.
    pub diverted: u64,
    /// Groups that began while another group of their log directory was under way.
    pub overlapped: u64,
    /// How often medium-sized writes changed from the journal to the segments, or back.
    pub switches: u64,
    /// Segments flushed.
    pub flushes: u64,
    /// The sum of the groups' durations, each from its start until its last log is reported
    /// durable.
    pub nanos: u64,
    /// The nanoseconds of the slowest group.
    pub nanos_max: u64,
}

impl std::ops::AddAssign for CommitStats {
    fn add_assign(&mut self, other: Self) {
        self.groups += other.groups;
        self.logs += other.logs;
        self.bytes += other.bytes;
        self.journaled += other.journaled;
        self.journaled_bytes += other.journaled_bytes;
        self.cached_bytes += other.cached_bytes;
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
        let at_once = config.open_files_max.div_ceil(2 * FAST_GROUPS).min(PREPARED_AT_ONCE);
        let committer = Rc::new(Self {
            journal,
            allocating: Semaphore::new(at_once),
            flushing: Semaphore::new(at_once.min(FLUSHED_AT_ONCE)),
            preparations: Preparations::new(at_once),
            routing: RefCell::new(Routing::new(config.routing)),
            to_journal: Queue::default(),
            to_segments: Queue::default(),
            to_page_cache: Queue::default(),
            full: RefCell::default(),
            retry_at: Cell::new(Instant::NEVER),
            stopped: Cell::new(false),
            journal_turn: Semaphore::new(1),
            groups: RefCell::new(Groups::new(&config.routing, config.direct_io)),
            stats: RefCell::default(),
            meter,
        });
        for _ in 0..GROUPS_MAX {
            spawn(committer.clone().run_journal_lane());
            spawn(committer.clone().run_segments_lane());
        }
        spawn(committer.clone().run_cached_lane());
        committer
    }

    /// Notes that `log` has something to write or flush.
    pub fn queue(&self, log: &Rc<OpenLog>, state: &mut OpenLogState) {
        let route = self.route(log, state);
        state.group.is_queued = route.is_some();
        if let Some(queue) = route.map(|route| self.queue_of(route)) {
            queue.logs.borrow_mut().push(log.clone());
            queue.wake_lanes();
        }
    }

    /// Notes that `log` found no space, and tries again later.
    pub fn retry(&self, log: Rc<OpenLog>) {
        self.full.borrow_mut().push(log);
        self.retry_at.set(self.retry_at.get().min(now().after(FULL_RETRY)));
        self.to_journal.wake_lanes();
    }

    /// Takes `log` out of its queues.
    pub fn forget(&self, log: &OpenLog) {
        let routes = [&self.to_journal, &self.to_segments, &self.to_page_cache];
        for queue in routes.map(|it| &it.logs).into_iter().chain([&self.full]) {
            queue.borrow_mut().retain(|queued| queued.id != log.id);
        }
        log.state.borrow_mut().group.is_queued = false;
    }

    /// Ends the lanes once their queues are empty.
    pub fn stop(&self) {
        self.stopped.set(true);
        self.to_journal.wake_lanes();
        self.to_segments.wake_lanes();
        self.to_page_cache.wake_lanes();
    }

    /// Counts a flush that is not part of a group.
    pub fn count_flush(&self) {
        self.stats.borrow_mut().flushes += 1;
    }

    /// The committer's counters since its start.
    pub fn stats(&self) -> CommitStats {
        *self.stats.borrow()
    }

    /// When the oldest running group commit or file preparation began. This shows a disk that
    /// hangs. [`Committer::stats`] does not, because it counts only groups that have ended.
    pub fn running_since(&self) -> Option<Instant> {
        self.meter.running_since()
    }

    /// The route of the log's next group. `None` while the log is suspended, or must wait for the
    /// groups that it is in. The log is queued again afterwards.
    fn route(&self, log: &OpenLog, state: &OpenLogState) -> Option<Route> {
        let is_free = log.tasks.may_begin(Activity::Commit);
        if state.writer.is_cached() {
            return is_free.then_some(Route::PageCache);
        }
        let may_join = || {
            state.writer.has_queued() && state.uses_journal() && !log.tasks.has(Activity::Suspend)
        };
        if !is_free && !may_join() {
            return None;
        }
        if self.journal.is_enabled() && log.early_run(state).is_some() {
            return Some(Route::Journal);
        }
        let first = state.writer.next_batch();
        let route = if first.is_some_and(|batch| batch.bytes.len() <= WRITE_BYTES_MAX) {
            self.route_of(state, state.room_waiting as u64, state.writer.unwritten_bytes())
        } else {
            Route::Segments
        };
        (is_free || state.group.may_overlap(route) && self.groups.borrow().overlaps(route))
            .then_some(route)
    }

    /// The route of a write of `bytes`.
    fn route_of(&self, state: &OpenLogState, bytes: u64, unwritten_bytes: u64) -> Route {
        if self.journal.is_enabled() && state.uses_journal() {
            self.routing.borrow().route(bytes, unwritten_bytes)
        } else if state.writer.is_cached() {
            Route::PageCache
        } else {
            Route::Segments
        }
    }

    const fn queue_of(&self, route: Route) -> &Queue {
        match route {
            Route::Journal => &self.to_journal,
            Route::Segments => &self.to_segments,
            Route::PageCache => &self.to_page_cache,
        }
    }

    async fn run_journal_lane(self: Rc<Self>) {
        let queue = &self.to_journal;
        let mut lane = Lane::default();
        loop {
            if lane.turn.is_none() {
                lane.turn = Some(self.journal_turn.acquire().await);
            }
            let woken = queue.wake.notified();
            self.retry_full();
            let due = self.groups.borrow().journal_due();
            if queue.len() == 0 {
                if self.stopped.get() {
                    return;
                }
                deadline(self.retry_at.get(), woken).await;
            } else if let Some(due) = due.filter(|due| now() < *due) {
                deadline(due, woken).await;
            } else {
                self.commit(Route::Journal, &mut lane).await;
                lane.turn = lane.turn.take().or_else(|| queue.offered_turn.take());
                if lane.turn.is_none() && self.groups.borrow().count(Route::Journal) == 0 {
                    queue.wake.notify_all();
                }
            }
        }
    }

    async fn run_segments_lane(self: Rc<Self>) {
        let mut lane = Lane::default();
        loop {
            let woken = self.to_segments.wake.notified();
            if self.may_write_segments() {
                self.commit(Route::Segments, &mut lane).await;
            } else if self.stopped.get() {
                return;
            } else {
                woken.await;
            }
        }
    }

    /// Queues the logs that found no space, once their retry is due.
    fn retry_full(&self) {
        if self.retry_at.get() != Instant::NEVER && now() >= self.retry_at.get() {
            self.retry_at.set(Instant::NEVER);
            for log in self.full.take() {
                if log.tasks.has(Activity::Commit) {
                    self.retry(log);
                } else {
                    self.queue(&log, &mut log.state.borrow_mut());
                }
            }
        }
    }

    /// Takes the logs of a queue. A log whose route has changed, for example because more batches
    /// have arrived, moves to the other queue.
    fn take(&self, route: Route, lane: &mut Lane) {
        let queue = self.queue_of(route);
        std::mem::swap(&mut lane.logs, &mut queue.logs.borrow_mut());
        lane.logs.retain(|log| {
            let mut state = log.state.borrow_mut();
            let stays = self.route(log, &state) == Some(route);
            if !stays {
                self.queue(log, &mut state);
            }
            stays
        });
        lane.members.append(&mut queue.prepared.borrow_mut());
    }

    /// Whether a group for the segments may begin.
    fn may_write_segments(&self) -> bool {
        let queue = &self.to_segments;
        let queued = queue.logs.borrow();
        let prepared = queue.prepared.borrow();
        let Some(log) = queued.first().or(prepared.first().map(|it| &it.log)) else { return false };
        self.groups.borrow().may_write_segments(queue.len(), log.disk().room.used() as u64)
    }

    /// Takes the logs that wait for a route as one group, and makes it durable.
    async fn commit(&self, route: Route, lane: &mut Lane) {
        self.take(route, lane);
        if lane.logs.is_empty() && lane.members.is_empty() {
            return;
        }
        let began = self.meter.begin();
        Self::build(route, &mut lane.logs, &mut lane.members);
        self.write_group(route, lane, began).await;
        self.meter.end(began, self.stats.borrow().bytes);
    }

    async fn write_group(&self, route: Route, lane: &mut Lane, began: Instant) {
        let Some(Member { log, .. }) = lane.members.first() else { return };
        // A log may move to another directory as soon as its part of the group has ended.
        let shard = log.shard.clone();
        let at = log.dir();
        let logs = lane.members.len();
        let disk = &shard.disks[at];
        let others = self.groups.borrow_mut().begin(route, logs);
        let bytes = lane.members.iter().filter_map(|it| it.run.as_ref()).map(Run::len).sum();
        // The drive's I/O scheduling does not count the metadata log's commits. They happen twice a
        // second even on an idle node, and must not slow down consumers that read from disk. A
        // write to the page cache does not wait behind those reads either.
        let is_scheduled = !log.is_apart() && route != Route::PageCache;
        let _committing = is_scheduled.then(|| shard.config.dirs[at].drive().commit(bytes));
        let groups_max = if others < FAST_GROUPS { FAST_GROUPS } else { 2 * GROUPS_MAX };
        let files_at_once = shard.config.open_files_max.div_ceil(groups_max);
        match route {
            Route::Journal => self.through_journal(lane, files_at_once).await,
            Route::Segments => self.in_segments(&mut lane.members, files_at_once).await,
            Route::PageCache => {
                shard.config.dirs[at].progress().note_cached_write();
                self.in_page_cache(&mut lane.members, files_at_once).await;
            }
        }
        shard.cache_has_grown(bytes + logs * PAGE_BYTES);
        self.groups.borrow_mut().end(route, logs);
        let ended = turn_began().max(began);
        let nanos = ended.since(began).as_nanos() as u64;
        *self.stats.borrow_mut() += CommitStats {
            groups: 1,
            logs: logs as u64,
            overlapped: u64::from(others > 0),
            nanos,
            nanos_max: nanos,
            ..CommitStats::default()
        };
        if self.journal.is_enabled() && route != Route::PageCache {
            self.report(disk, shard.config.dirs[at].drive(), ended);
        }
    }

    /// Reports this shard's counters of the disk to the drive's router. If another shard is
    /// reporting, this report is left to the next group.
    fn report(&self, disk: &Disk, drive: &Drive, now: Instant) {
        let Ok(mut router) = drive.router.try_lock() else { return };
        let mut stats = self.stats.borrow_mut();
        let totals = DiskTotals {
            backlog_byte_nanos: disk.room.byte_nanos(),
            durable_bytes: stats.bytes - stats.cached_bytes,
            written_bytes: disk.written_bytes.get(),
            zero_bytes: self.journal.prepared_bytes(),
        };
        let overlaps = self.groups.borrow().has_room_to_overlap();
        if let Some(route) = self.routing.borrow_mut().report(&mut router, totals, overlaps, now) {
            stats.switches += 1;
            let dir = self.journal.dir().display();
            tracing::debug!(%dir, ?route, "medium writes change their route");
        }
    }
}
