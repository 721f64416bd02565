//! The one record of the progress of a log directory's disk. All shards write to it and read it.
//!
//! Followers, produce requests, fetches, health checks and `flowstone doctor` all wait for the
//! disk. Each asks here since when the disk has stalled, and applies its own limit. The broker
//! judges from [`LogDir::take_commits`] whether the disk is slow, and stores the result here.

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use flowstone_log::names;
use flowstone_runtime::{
    Buffer, File, Histogram, OpenOptions, PAGE_BYTES, now, sleep, spawn, stalled_since, turn_began,
};
use flowstone_types::Instant;

use crate::dir::{LogDir, lock};
use crate::error::{Action, StorageError};

/// A disk hangs if a write has been running for this long. Requests stop waiting for it, so that their other batches go on.
pub const HANGS_AFTER: Duration = Duration::from_secs(10);
/// A health check fails if a write has been running for this long. This is less than the timeout of
/// `flowstone doctor`.
const UNHEALTHY_AFTER: Duration = Duration::from_secs(2);
/// A health check reuses the result of a test write for this long, so clients cannot cause more
/// test writes.
const TEST_LASTS: Duration = Duration::from_secs(1);
/// How often a health check looks for the end of its test write.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The kernel writes dirty pages back after this time, by default.
const DIRTY_PAGES_LAST: Duration = Duration::from_secs(30);
/// `EIO`, which has no [`ErrorKind`].
const INPUT_OUTPUT_ERROR: i32 = 5;

/// The progress of one log directory. Each commit of each shard writes here, so it has cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Progress {
    running_since: Mutex<Vec<Weak<OldestCommit>>>,
    nanos_max: AtomicU64,
    bytes: AtomicU64,
    reads: AtomicU64,
    /// Until when the page cache may have records for this disk.
    dirty_until: AtomicU64,
    /// The number of logs with a read that fetches have given up, and that has not ended.
    pub hanging_reads: AtomicUsize,
    openings: Mutex<Openings>,
    test: Mutex<Test>,
    is_slow: AtomicBool,
}

/// When the oldest running commit of one committer began. No other committer writes to its cache lines.
#[repr(align(128))]
struct OldestCommit(AtomicU64);

/// The logs that are being opened or created.
#[derive(Default)]
struct Openings {
    count: usize,
    /// When the last opening ended, or the first one began.
    since: Instant,
}

/// The test writes. One runs at a time.
#[derive(Clone, Copy, Default)]
struct Test {
    running_since: Option<Instant>,
    ended: Option<Instant>,
    /// How long the last test write took. [`LogDir::take_commits`] takes this value.
    took: Option<Duration>,
    /// Whether the last test write could not open its file, because the file system is read-only or
    /// has an I/O error.
    was_refused: bool,
}

/// The group commits and other writes of a directory since the last [`LogDir::take_commits`].
#[derive(Clone, Copy, Debug)]
pub struct RecentCommits {
    /// The longest commit that has ended.
    pub longest: Duration,
    /// The age of the oldest commit that has not ended.
    pub running: Duration,
    /// The bytes of the commits that have ended.
    pub bytes: u64,
    /// How long logs have been waiting to be opened while no opening has ended.
    pub opening: Duration,
    /// The age of the test write that has not ended.
    pub test_running: Option<Duration>,
    /// The time of the test write that has ended.
    pub test_took: Option<Duration>,
    /// Whether records have lately gone to the page cache. Their commits do not show that the disk hangs.
    pub has_dirty_pages: bool,
}

/// Why a log directory takes no writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskProblem {
    /// A write or a flush has failed.
    #[error("is offline")]
    Offline,
    /// A write does not end.
    #[error("does not complete its writes")]
    Hangs,
    /// Its files cannot be opened for writing.
    #[error("is read-only, or has an I/O error")]
    RefusesWrites,
}

/// Counts the group commits of one committer for its directory.
pub(crate) struct Meter {
    dir: LogDir,
    counted_bytes: Cell<u64>,
    /// When each running group or preparation began, the oldest first.
    running: RefCell<Vec<Instant>>,
    /// The first of those times, for other shards.
    published: Arc<OldestCommit>,
    times: RefCell<Histogram>,
}

impl Meter {
    pub fn new(dir: LogDir) -> Self {
        let published = Arc::new(OldestCommit(AtomicU64::new(Instant::NEVER.0)));
        let mut all = lock(&dir.progress().running_since);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&published));
        drop(all);
        let (running, times) = Default::default();
        Self { dir, counted_bytes: Cell::new(0), running, published, times }
    }

    pub fn times(&self) -> Histogram {
        self.times.borrow().clone()
    }

    pub fn running_since(&self) -> Option<Instant> {
        self.running.borrow().first().copied()
    }

    pub fn begin(&self) -> Instant {
        let began = now();
        self.running.borrow_mut().push(began);
        self.publish();
        began
    }

    fn publish(&self) {
        self.published.0.store(self.running_since().unwrap_or(Instant::NEVER).0, Relaxed);
    }

    /// `total_bytes` is all that the committer has written so far.
    pub fn end(&self, began: Instant, total_bytes: u64) {
        let at = self.running.borrow().iter().position(|it| *it == began);
        self.running.borrow_mut().remove(at.expect("a commit ends once"));
        self.publish();
        let progress = self.dir.progress();
        let nanos = turn_began().0.saturating_sub(began.0);
        // A group whose logs all need a preparation ends at once, and does not count as a commit.
        if nanos > 0 {
            self.times.borrow_mut().record(nanos);
        }
        progress.nanos_max.fetch_max(nanos, Relaxed);
        progress.bytes.fetch_add(total_bytes - self.counted_bytes.replace(total_bytes), Relaxed);
    }
}

/// A log counts as being opened until this is dropped.
#[must_use]
pub(crate) struct Opening<'a>(&'a Progress);

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        let mut openings = lock(&self.0.openings);
        openings.count -= 1;
        openings.since = turn_began();
    }
}

impl Progress {
    /// Since when the disk has stalled for a caller that has waited for its commits since `waiting_since`. A disk whose running
    /// commits are all younger than that is busy with other logs.
    pub fn stalled_since(&self, waiting_since: Instant) -> Instant {
        self.oldest_commit().map_or(waiting_since, |began| began.max(waiting_since))
    }

    /// When the oldest running commit began.
    fn oldest_commit(&self) -> Option<Instant> {
        let all = lock(&self.running_since);
        let oldest = all.iter().filter_map(Weak::upgrade).map(|it| it.0.load(Relaxed)).min();
        oldest.map(Instant).filter(|began| *began != Instant::NEVER)
    }

    pub fn opening(&self) -> Opening<'_> {
        let mut openings = lock(&self.openings);
        if openings.count == 0 {
            openings.since = now();
        }
        openings.count += 1;
        Opening(self)
    }

    pub fn note_cached_write(&self) {
        self.dirty_until.store(turn_began().after(DIRTY_PAGES_LAST).0, Relaxed);
    }

    /// How many reads of records have ended.
    pub fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
    }

    pub fn count_read(&self) {
        self.reads.fetch_add(1, Relaxed);
    }
}

impl LogDir {
    /// What the disk has done since the last call.
    pub fn take_commits(&self) -> RecentCommits {
        let progress = self.progress();
        let age = |since: Instant| now().since(since);
        let openings = lock(&progress.openings);
        let mut test = lock(&progress.test);
        RecentCommits {
            longest: Duration::from_nanos(progress.nanos_max.swap(0, Relaxed)),
            running: progress.oldest_commit().map_or(Duration::ZERO, age),
            bytes: progress.bytes.swap(0, Relaxed),
            opening: if openings.count > 0 { age(openings.since) } else { Duration::ZERO },
            test_running: test.running_since.map(age),
            test_took: test.took.take(),
            has_dirty_pages: now().0 < progress.dirty_until.load(Relaxed),
        }
    }

    /// How long batches wait for their flush, if that limits the producers of this directory.
    pub fn limiting_flush_wait(&self) -> Option<Duration> {
        lock(&self.drive().router).limiting_wait(now())
    }

    /// How long the oldest running commit of any shard, or the test write, has been running. The time in which this shard did not
    /// run is no evidence against the disk, and does not count.
    pub fn oldest_write_age(&self) -> Duration {
        let test = lock(&self.progress().test).running_since;
        let oldest = self.progress().oldest_commit().into_iter().chain(test).min();
        oldest
            .map_or(Duration::ZERO, |began| now().since(began).saturating_sub(stalled_since(began)))
    }

    /// Whether fetches of any shard fail because a read hangs.
    pub fn has_hanging_reads(&self) -> bool {
        self.progress().hanging_reads.load(Relaxed) > 0
    }

    /// Begins a test write, unless one has just ended. Without a write, an idle disk shows no
    /// problem.
    pub fn refresh_test_write(&self, direct: bool) {
        let ended = lock(&self.progress().test).ended;
        if ended.is_none_or(|ended| now().since(ended) >= TEST_LASTS) {
            self.begin_test_write(direct);
        }
    }

    /// Why the directory takes no writes now, or `None` if it takes writes. Waits for a running
    /// test write.
    pub async fn check_writes(&self) -> Option<DiskProblem> {
        let progress = self.progress();
        let awaited = lock(&progress.test).running_since;
        loop {
            let test = *lock(&progress.test);
            if self.failure().is_some() {
                return Some(DiskProblem::Offline);
            }
            if self.oldest_write_age() >= UNHEALTHY_AFTER {
                return Some(DiskProblem::Hangs);
            }
            if awaited.is_none() || test.running_since != awaited {
                return test.was_refused.then_some(DiskProblem::RefusesWrites);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Begins a test write, unless one is running.
    pub fn begin_test_write(&self, direct: bool) {
        let began = now();
        {
            let mut test = lock(&self.progress().test);
            if test.running_since.is_some() {
                return;
            }
            test.running_since = Some(began);
        }
        let dir = self.clone();
        spawn(async move {
            let was_refused = dir.test_write(direct).await.is_err_and(|error| {
                error.kind() == ErrorKind::ReadOnlyFilesystem
                    || error.raw_os_error() == Some(INPUT_OUTPUT_ERROR)
            });
            let ended = now();
            let took = Some(ended.since(began));
            *lock(&dir.progress().test) =
                Test { running_since: None, ended: Some(ended), took, was_refused };
        });
    }

    /// Writes one page durably to the reserve file, whose content means nothing. Fails if that file cannot be opened.
    async fn test_write(&self, direct: bool) -> std::io::Result<()> {
        if self.failure().is_some() || self.reserve().is_lent() {
            return Ok(());
        }
        let path = self.path().join(names::RESERVE);
        let options = OpenOptions { create: true, write: true, direct, ..OpenOptions::default() };
        let file = File::open(&path, options).await?;
        let mut page = Buffer::with_capacity(PAGE_BYTES);
        page.extend_with_zeros(PAGE_BYTES);
        let written = file.write_durably_at(vec![page.freeze()], 0).await;
        // A disk that fails this flush may have dropped the writes of logs.
        if let Err(error) = written.map_err(StorageError::io(Action::Write, &path))
            && error.is_failed_write()
        {
            self.fail(&error);
        }
        Ok(())
    }

    /// Whether the disk is slow. Its replicas are then kept out of their ISRs, and new logs go to
    /// other directories.
    pub fn is_slow(&self) -> bool {
        self.progress().is_slow.load(Relaxed)
    }

    /// Sets [`LogDir::is_slow`].
    pub fn set_slow(&self, is_slow: bool) {
        self.progress().is_slow.store(is_slow, Relaxed);
    }
}
