//! Measures how fast the disk of a log directory is. The broker decides what follows from that.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use flowstone_log::names;
use flowstone_runtime::{Buffer, File, OpenOptions, PAGE_BYTES, now, turn_began};
use flowstone_types::Instant;

use crate::dir::{LogDir, lock};
use crate::error::{Action, StorageError};

/// The group commits of all shards in one directory.
#[derive(Default)]
pub(crate) struct Speed {
    /// For each committer, when its oldest running commit began.
    running_since: Mutex<Vec<Weak<AtomicU64>>>,
    nanos_max: AtomicU64,
    bytes: AtomicU64,
    is_slow: AtomicBool,
}

/// The group commits of a directory since the last [`LogDir::take_commits`].
#[derive(Clone, Copy, Debug)]
pub struct RecentCommits {
    /// The longest one that has ended.
    pub longest: Duration,
    /// The age of the oldest one that has not ended.
    pub running: Duration,
    /// The bytes of those that have ended.
    pub bytes: u64,
}

/// Counts the group commits of one committer for its directory.
pub(crate) struct Meter {
    dir: LogDir,
    counted_bytes: Cell<u64>,
    /// When each running group or preparation began, the oldest first.
    running: RefCell<Vec<Instant>>,
    /// The first of those times, for other shards.
    published: Arc<AtomicU64>,
}

impl Meter {
    pub fn new(dir: LogDir) -> Self {
        let published = Arc::new(AtomicU64::new(Instant::NEVER.0));
        let mut all = lock(&dir.speed().running_since);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&published));
        drop(all);
        Self { dir, counted_bytes: Cell::new(0), running: RefCell::default(), published }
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
        self.published.store(self.running_since().unwrap_or(Instant::NEVER).0, Relaxed);
    }

    /// `total_bytes` is all that the committer has written so far.
    pub fn end(&self, began: Instant, total_bytes: u64) {
        let at = self.running.borrow().iter().position(|it| *it == began);
        self.running.borrow_mut().remove(at.expect("a commit ends once"));
        self.publish();
        let speed = self.dir.speed();
        speed.nanos_max.fetch_max(turn_began().since(began).as_nanos() as u64, Relaxed);
        speed.bytes.fetch_add(total_bytes - self.counted_bytes.replace(total_bytes), Relaxed);
    }
}

impl LogDir {
    /// The group commits since the last call.
    pub fn take_commits(&self) -> RecentCommits {
        let speed = self.speed();
        let oldest = lock(&speed.running_since)
            .iter()
            .filter_map(Weak::upgrade)
            .map(|it| it.load(Relaxed))
            .min();
        RecentCommits {
            longest: Duration::from_nanos(speed.nanos_max.swap(0, Relaxed)),
            running: now().since(oldest.map_or(Instant::NEVER, Instant)),
            bytes: speed.bytes.swap(0, Relaxed),
        }
    }

    /// Writes one page durably, for the caller to time it. It goes to the reserve file, whose content means nothing. Without that
    /// file, it returns at once.
    pub async fn test_write(&self, direct: bool) {
        if self.failure().is_some() || self.reserve().is_lent() {
            return;
        }
        let path = self.path().join(names::RESERVE);
        let options = OpenOptions { write: true, direct, ..OpenOptions::default() };
        let Ok(file) = File::open(&path, options).await else { return };
        let mut page = Buffer::with_capacity(PAGE_BYTES);
        page.extend_with_zeros(PAGE_BYTES);
        let written = file.write_durably_at(vec![page.freeze()], 0).await;
        // A disk that fails this flush may have dropped the writes of logs.
        if let Err(error) = written.map_err(StorageError::io(Action::Write, &path))
            && error.is_failed_write()
        {
            self.fail(&error);
        }
    }

    /// Whether its replicas are kept out of their ISRs, because its disk is slow or was so a moment ago.
    pub fn is_slow(&self) -> bool {
        self.speed().is_slow.load(Relaxed)
    }

    /// Sets [`LogDir::is_slow`].
    pub fn set_slow(&self, is_slow: bool) {
        self.speed().is_slow.store(is_slow, Relaxed);
    }
}
