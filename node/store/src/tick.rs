//! Periodic work: retention, compaction, late flushes, checkpoints, and the removal of deleted
//! files.
//!
//! Each log directory has its own housekeeping, so a hanging disk delays no other directory. The
//! monotonic clock decides when work is due.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::local::oneshot;
use flowstone_runtime::{deadline, fs, now, spawn};
use flowstone_types::{Instant, Timestamp, millis};
use tracing::warn;

use crate::dir::LogDir;
use crate::disk::Disk;
use crate::gather::gather;
use crate::log::OpenLog;
use crate::store::Store;

/// The time between two ticks of a shard.
const TICK: Duration = Duration::from_secs(1);
/// How long a tick waits for the disks. Later ticks leave out a disk that has not answered by then.
const DISK_PATIENCE: Duration = Duration::from_secs(10);
/// The pause before a failed removal is retried.
const REMOVE_RETRY: Duration = Duration::from_mins(1);
/// The removal of a file counts as late after `log.retention.check.interval.ms`, or after this time
/// if that is longer.
const REMOVE_LATE_MIN: Duration = Duration::from_secs(10);
/// This many urgent files are removed at a time. A segment has four files, and rolls need the
/// disk's threads too.
const URGENT_AT_ONCE: usize = 32;
/// The files of a deleted partition from this size on are removed one by one, so each can be late.
const LARGE_FILE_BYTES: u64 = 1 << 20;

impl Store {
    /// Does the work that is due. The shard calls this about once a second. `time` is
    /// [`flowstone_runtime::guarded_clock`]. Returns when the work is done, unless a disk hangs.
    pub async fn tick(&self, time: Timestamp) {
        let shard = self.shard();
        let began = now();
        for at in 0..shard.config.dirs.len() {
            shard.follow_dir(at);
            shard.config.dirs[at].follow_space();
        }
        let changed = self.changed_logs();
        self.limit_producers(&changed);
        for log in changed {
            flush_if_late(&log.0, began);
            drop_cached_runs(&log.0);
        }
        self.check_damage();
        let mut begun = Vec::new();
        for (at, disk) in shard.disks.iter().enumerate() {
            if disk.is_in_housekeeping.replace(true) {
                continue; // The housekeeping of an earlier tick is still running.
            }
            let (done, ended) = oneshot();
            let store = self.clone();
            spawn(async move {
                store.do_housekeeping(at, time).await;
                store.shard().disks[at].is_in_housekeeping.set(false);
                let _ = done.send(()); // The tick may have stopped waiting.
            });
            begun.push(ended);
        }
        let until = began.after(DISK_PATIENCE);
        for ended in begun {
            deadline(until, ended).await;
        }
    }

    /// The housekeeping of one log directory.
    async fn do_housekeeping(&self, at: usize, time: Timestamp) {
        let shard = self.shard();
        let began = now();
        let disk = &shard.disks[at];
        self.remove_due(at).await;
        shard.committers[at].journal.erase_step();
        if began >= disk.next_retention.get() {
            disk.next_retention.set(began.after(millis(shard.config.retention_check_ms)));
            self.retain_in(at, time).await;
        }
        self.remove_offloaded(at, time).await;
        // This runs after retention, which may have freed space, and which skips segments that are
        // being stored.
        let unstored: Vec<_> =
            shard.unstored.borrow_mut().extract_if(.., |log| log.dir() == at).collect();
        unstored.iter().for_each(OpenLog::store_sealed);
        self.begin_cleaning(at, time);
        self.note_for_checkpoint(at, began);
        if shard.config.dirs[at].take_due_checkpoint(began) {
            self.checkpoint(at).await;
        }
    }

    /// Removes the files that are due. That can take hours, so checkpoints and retention wait for it only a while.
    async fn remove_due(&self, at: usize) {
        let disk = &self.shard().disks[at];
        if disk.retired.borrow().is_empty() {
            return;
        }
        let Some(removing) = disk.removing.try_acquire() else { return };
        let store = self.clone();
        spawn(async move {
            let shard = store.shard();
            let late_after = millis(shard.config.retention_check_ms).max(REMOVE_LATE_MIN);
            if remove_retired(&shard.disks[at], &shard.config.dirs[at], late_after).await {
                shard.committers[at].journal.segments_removed();
            }
            drop(removing);
        });
        deadline(now().after(DISK_PATIENCE), disk.removing.acquire()).await;
    }

    /// Notes this shard's offsets if they are due, or if another shard is about to write the checkpoints.
    fn note_for_checkpoint(&self, at: usize, now: Instant) {
        let config = &self.shard().config;
        let disk = &self.shard().disks[at];
        let mut pause = millis(config.checkpoint_ms);
        if disk.has_new_high_watermarks.get() {
            pause = pause.min(millis(config.high_watermark_checkpoint_ms));
        }
        if disk.checkpoint_due.get() {
            pause = pause.min(TICK);
        }
        if disk.checkpoint_due.take()
            || disk.noted_at.get().is_none_or(|last| now.since(last) >= pause)
            || config.dirs[at].is_checkpoint_due(now.after(TICK))
        {
            disk.has_new_high_watermarks.set(false);
            disk.noted_at.set(Some(now));
            self.note_changed(at);
            config.dirs[at].plan_checkpoint(pause);
        }
    }

    /// Writes the checkpoints of a log directory. Returns whether that has succeeded.
    pub(crate) async fn checkpoint(&self, at: usize) -> bool {
        let dir = &self.shard().config.dirs[at];
        if dir.failure().is_some() {
            return false; // The failure was logged.
        }
        let written = dir.checkpoint().await;
        if let Err(error) = &written {
            warn!(%error, "offset checkpoints not written: next attempt at the next checkpoint");
        }
        written.is_ok()
    }
}

/// Removes the deleted files and directories that are due. Returns whether any were due.
async fn remove_retired(disk: &Disk, dir: &LogDir, late_after: Duration) -> bool {
    let began = now();
    let due: Vec<_> = disk.retired.borrow_mut().extract_if(.., |(at, _)| *at <= began).collect();
    let mut due = due.into_iter().map(|(at, path)| (at.after(late_after), path)).peekable();
    let is_any = due.peek().is_some();
    while let Some((late_at, _)) = due.peek() {
        let count = if is_urgent(dir, *late_at) { URGENT_AT_ONCE } else { 1 };
        let removal = |(late_at, path)| remove(dir.clone(), path, late_at);
        for path in gather(due.by_ref().take(count).collect(), removal).await.into_iter().flatten()
        {
            disk.retired.borrow_mut().push((now().after(REMOVE_RETRY), path));
        }
    }
    is_any
}

/// Removes a file or a directory. Returns its path if it is still there.
async fn remove(dir: LogDir, path: PathBuf, late_at: Instant) -> Option<PathBuf> {
    let is_dir =
        path.extension().is_none_or(|extension| extension.to_string_lossy().ends_with("-delete"));
    let removed = if is_dir {
        remove_dir(&dir, &path, late_at).await
    } else {
        remove_file(&dir, &path, late_at).await
    };
    let error = removed.err().filter(|error| error.kind() != ErrorKind::NotFound)?;
    warn!(path = %path.display(), %error, "deleted file or directory not removed: next attempt in a minute");
    Some(path)
}

async fn remove_dir(dir: &LogDir, path: &Path, late_at: Instant) -> io::Result<()> {
    for entry in fs::read_dir(path).await? {
        if !entry.is_dir && entry.len >= LARGE_FILE_BYTES {
            remove_file(dir, &path.join(entry.name), late_at).await?;
        }
    }
    fs::remove_dir_in_steps(path, dir.deletion_pause()).await
}

/// On a saturated drive, each step of a removal waits behind the producers' writes, and the disk
/// would fill up. So an urgent file is removed in one step, and in parallel with other files.
fn is_urgent(dir: &LogDir, late_at: Instant) -> bool {
    now() > late_at || dir.is_full()
}

async fn remove_file(dir: &LogDir, path: &Path, late_at: Instant) -> io::Result<()> {
    if is_urgent(dir, late_at) {
        fs::remove_file(path).await
    } else {
        fs::remove_in_steps(path, dir.deletion_pause()).await
    }
}

/// Frees the runs that the page cache has too, even in a log that has become idle.
fn drop_cached_runs(log: &OpenLog) {
    let mut state = log.state.borrow_mut();
    if !state.writer.is_cached() || state.tail.memory() == 0 {
        return;
    }
    let written = state.writer.ends().written();
    state.tail.drop_cached(written, 0);
    log.shard.count_tail(log.id, &state.tail);
}

/// Applies `flush.ms`, in the modes that do not flush each group.
fn flush_if_late(log: &Rc<OpenLog>, now: Instant) {
    let is_late = log.state.borrow_mut().writer.tick(now);
    if is_late {
        log.queue();
    }
}
