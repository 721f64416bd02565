//! What is done now and then: retention, compaction, late flushes, checkpoints, removal of what was given up.
//!
//! Each log directory has its own housekeeping: one whose disk hangs holds up no other. When something is
//! due again goes by the monotonic clock. Only the age of records goes by the wall
//! clock, and a jump of that ahead counts once it has lasted ([`Ages`]).

use std::cell::Cell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::BatchHeader;
use flowstone_log::{Durability, Expired, FileKind, names};
use flowstone_runtime::local::oneshot;
use flowstone_runtime::{deadline, fs, now, spawn, yield_now};
use flowstone_types::{Instant, Offset, Timestamp};
use tracing::{info, warn};

use crate::disk::Disk;
use crate::error::{Action, ReadError, StorageError};
use crate::home::flush_names;
use crate::log::{Health, Inner, Log, Pending};
use crate::store::Store;

/// How long a tick waits for the disks. Later ticks leave out a disk that has not answered by then.
const DISK_PATIENCE: Duration = Duration::from_secs(10);
/// Retention looks at this many logs before other tasks have a turn.
const LOGS_IN_A_ROW: usize = 1000;
/// How long until what could not be removed is tried again.
const REMOVE_RETRY: Duration = Duration::from_mins(1);
/// How far the wall clock may run ahead of the monotonic one from tick to tick, and be believed at once.
const JUMP_MS_MIN: i64 = 60_000;
/// How long it must stay ahead after a larger jump before records are deleted by it: time enough for NTP
/// or an operator to put it right.
const JUMP_LASTS: Duration = Duration::from_hours(1);

/// The time that retention uses: the wall clock, except after a jump ahead.
///
/// A clock that is set back makes records younger, which deletes nothing. One that jumps ahead by hours
/// would make retention delete new records, so the new time counts only after a while.
#[derive(Default)]
pub(crate) struct Ages {
    /// The wall clock less the monotonic one, in ms, as believed.
    offset: Cell<Option<i64>>,
    /// Since when the wall clock is further ahead.
    ahead_since: Cell<Option<Instant>>,
}

impl Ages {
    /// What the time is, when the clocks say this.
    fn time(&self, wall: Timestamp, now: Instant) -> Timestamp {
        let monotonic = i64::try_from(now.0 / 1_000_000).unwrap_or(i64::MAX);
        let offset = wall.0.saturating_sub(monotonic);
        let believed = self.offset.get().unwrap_or(offset);
        let jumped = offset.saturating_sub(believed) > JUMP_MS_MIN;
        if jumped {
            let since = self.ahead_since.get().unwrap_or(now);
            self.ahead_since.set(Some(since));
            if now.since(since) < JUMP_LASTS {
                return Timestamp(monotonic.saturating_add(believed));
            }
            warn!(
                ms = offset - believed,
                "the system clock jumped ahead an hour ago and was not set back: retention uses the new time"
            );
        }
        self.ahead_since.set(None);
        self.offset.set(Some(offset));
        wall
    }
}

/// So many milliseconds; none for a negative number.
pub(crate) fn millis(ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}

impl Store {
    /// Does what is due; the shard calls it about once a second. `wall` is the wall clock. Returns when it is
    /// done, where no disk hangs.
    pub async fn tick(&self, wall: Timestamp) {
        let (shard, began) = (self.shard(), now());
        let time = shard.ages.time(wall, began);
        for at in 0..shard.config.dirs.len() {
            shard.follow_dir(at);
        }
        for log in self.changed_logs() {
            log.0.flush_if_late(began);
        }
        let mut begun = Vec::new();
        for at in 0..shard.disks.len() {
            if shard.disks[at].is_kept.replace(true) {
                continue; // It is at it since an earlier tick.
            }
            let (done, ended) = oneshot();
            let store = self.clone();
            spawn(async move {
                store.keep(at, time).await;
                store.shard().disks[at].is_kept.set(false);
                let _ = done.send(()); // The tick may have gone on.
            });
            begun.push(ended);
        }
        let until = began.after(DISK_PATIENCE);
        for ended in begun {
            deadline(until, ended).await;
        }
    }

    /// The housekeeping of one log directory.
    async fn keep(&self, at: usize, time: Timestamp) {
        let (shard, began) = (self.shard(), now());
        let disk = &shard.disks[at];
        let journal = &shard.committers[at].journal;
        if remove_retired(disk).await {
            journal.segments_removed();
        }
        journal.erase_step();
        if began >= disk.next_retention.get() {
            disk.next_retention.set(began.after(millis(shard.config.retention_check_ms)));
            self.retain_in(at, time).await;
        }
        // Behind retention, which may have made room, and takes nothing that is being stored.
        let unstored: Vec<_> =
            shard.unstored.borrow_mut().extract_if(.., |log| log.dir() == at).collect();
        unstored.iter().for_each(Inner::store_sealed);
        self.begin_cleaning(at, time);
        let stores_high_watermarks =
            disk.has_new_high_watermarks.get() && began >= disk.next_high_watermarks.get();
        if began >= disk.next_checkpoint.get()
            || disk.checkpoint_due.take()
            || stores_high_watermarks
        {
            disk.has_new_high_watermarks.set(false);
            let pause = millis(shard.config.high_watermark_checkpoint_ms);
            disk.next_high_watermarks.set(began.after(pause));
            disk.next_checkpoint.set(began.after(millis(shard.config.checkpoint_ms)));
            self.note_changed(at);
            self.checkpoint(at).await;
        }
    }

    fn logs_in(&self, at: usize) -> impl Iterator<Item = Log> {
        self.logs().into_iter().filter(move |log| log.0.dir() == at)
    }

    /// Applies retention to all logs, as at `time`.
    pub async fn retain(&self, time: Timestamp) {
        for at in 0..self.shard().disks.len() {
            self.retain_in(at, time).await;
        }
    }

    async fn retain_in(&self, at: usize, time: Timestamp) {
        let mut gone = Vec::new();
        for (count, log) in (1..).zip(self.logs_in(at)) {
            if count % LOGS_IN_A_ROW == 0 {
                yield_now().await;
            }
            let expiration = self.shard().producer_expiration_ms.get();
            log.0.state.borrow_mut().core.producers.expire(time, expiration);
            if log.0.state.borrow().cleaning.is_swapping() {
                continue; // Until the next check. A swap may wait for the space that other logs free here.
            }
            let retained = log.0.with_names(log.0.retain(time)).await;
            let with_earlier = |bases| [log.0.take_unretired(), bases].concat();
            match retained.unwrap_or(Ok(Vec::new())).map(with_earlier) {
                Ok(bases) if bases.is_empty() => {}
                Ok(bases) => gone.push((log, bases)),
                Err(error) => {
                    warn!(log = %log.0.path().display(), %error, "retention failed: next attempt at the next check");
                }
            }
        }
        if gone.is_empty() || self.shard().config.dirs[at].failure().is_some() {
            return;
        }
        // The log starts first: a power cut can undo some of the removals, and recovery then leaves out what is
        // below the start. Where a full disk has no space for them, the removals are made durable one by one,
        // so that what a power cut brings back has no gaps.
        let one_by_one = !self.checkpoint(at).await;
        for (log, bases) in gone {
            let due = now().after(millis(log.config().file_delete_delay_ms));
            for base in bases {
                if let Err(error) = log.0.retire(base, due, one_by_one).await {
                    warn!(log = %log.0.path().display(), %base, %error, "expired segments not deleted from this one on: retention deletes them after the next start");
                    break; // What a start finds has no gaps.
                }
            }
        }
    }

    /// Whether it was written.
    async fn checkpoint(&self, at: usize) -> bool {
        let dir = &self.shard().config.dirs[at];
        if dir.failure().is_some() {
            return false; // It was logged.
        }
        let written = dir.checkpoint().await;
        if let Err(error) = &written {
            warn!(%error, "offset checkpoints not written: next attempt at the next checkpoint");
        }
        written.is_ok()
    }
}

/// Removes what was given up, once its time has come. Returns whether there was anything.
async fn remove_retired(disk: &Disk) -> bool {
    let began = now();
    let due: Vec<_> = disk.retired.borrow_mut().extract_if(.., |(at, _)| *at <= began).collect();
    let is_any = !due.is_empty();
    for (_, path) in due {
        let is_dir = path
            .extension()
            .is_none_or(|extension| extension.to_string_lossy().ends_with("-delete"));
        let removed =
            if is_dir { fs::remove_dir_all(&path).await } else { fs::remove_in_steps(&path).await };
        if let Err(error) = removed
            && error.kind() != ErrorKind::NotFound
        {
            warn!(path = %path.display(), %error, "deleted file or directory not removed: next attempt in a minute");
            disk.retired.borrow_mut().push((now().after(REMOVE_RETRY), path));
        }
    }
    is_any
}

impl Inner {
    /// `flush.ms`, in the modes that do not flush each group.
    fn flush_if_late(self: &Rc<Self>, now: Instant) {
        let mut state = self.state.borrow_mut();
        let config = state.core.config();
        if config.durability == Durability::Flushed {
            return;
        }
        let limit = millis(config.flush_ms);
        if state.unflushed_since.is_some_and(|since| now.since(since) >= limit) {
            state.flush_now = true;
            drop(state);
            self.queue();
        }
    }

    /// Gives up what retention says may go; returns the bases of the segments to be removed.
    async fn retain(self: &Rc<Self>, now: Timestamp) -> Result<Vec<Offset>, ReadError> {
        let mut may_roll = true;
        loop {
            self.report(); // What was just flushed is told first: no log starts above its durable end.
            let expired = {
                let state = self.state.borrow();
                let goes_on = matches!(state.health, Health::Online | Health::Full);
                if !goes_on || self.shard.closed.get() || !state.truncations.are_over() {
                    return Ok(Vec::new());
                }
                state.core.expired(now, state.committed(), may_roll)
            };
            if may_roll && self.is_stuck() {
                if self.roll_before_waiting(expired == Expired::Active, now) {
                    // The committer leaves the segment at its next attempt. The segment goes at the check after that.
                    self.disk().next_retention.set(flowstone_runtime::now());
                }
                // An ordinary roll would end the segment behind the waiting batches.
                may_roll = false;
                continue;
            }
            match expired {
                Expired::Nothing => return Ok(Vec::new()),
                Expired::Undated(base) => {
                    let bytes = self.state.borrow().core.locate(base).bytes;
                    let largest = match self.indexes(base, bytes).await {
                        Ok(indexes) => indexes.times.last(),
                        // What cannot be read tells no time, and must not stay for ever: its file's time counts.
                        Err(ReadError::Corrupt { .. } | ReadError::OldFormat { .. }) => None,
                        Err(error) => return Err(error),
                    };
                    self.state.borrow_mut().core.dated(base, largest);
                }
                Expired::Active => {
                    may_roll = false; // Once: old records may arrive as fast as they go.
                    self.roll(now).await;
                }
                Expired::Oldest(count) => return self.forget(count).await,
            }
        }
    }

    /// Whether batches of the active segment wait for space, and no earlier segment does.
    fn is_stuck(&self) -> bool {
        let state = self.state.borrow();
        matches!(state.health, Health::Full)
            && state.writer.base == state.core.active().base
            && !state.pending.is_empty()
    }

    /// Ends the active segment before the batches that wait for space, if all its earlier records can be deleted. `has_expired`
    /// says whether retention wants all of the segment. Returns whether the segment has ended.
    fn roll_before_waiting(&self, has_expired: bool, now: Timestamp) -> bool {
        let mut state = self.state.borrow_mut();
        let header = |pending: &Pending| match pending {
            Pending::Batch(batch) => {
                let header = BatchHeader::parse(&batch.bytes).ok()?;
                Some(BatchHeader { base_offset: batch.base, leader_epoch: batch.epoch, ..header })
            }
            Pending::Seal(_) | Pending::Move(_) => None,
        };
        let waiting: Vec<_> =
            state.pending.iter().map(header).collect::<Option<_>>().unwrap_or_default();
        let may_go = waiting.first().is_some_and(|first| {
            first.base_offset <= state.committed()
                && (has_expired || first.base_offset <= state.core.start())
        });
        let Some(sealed) = may_go.then(|| state.core.roll_before(&waiting, now)).flatten() else {
            return false;
        };
        state.seal(sealed);
        state.pending.rotate_right(1); // The seal comes before the waiting batches.
        self.count_indexes(&mut state);
        true
    }

    /// Ends the active segment, as an append does, and waits until it is stored.
    pub async fn roll(self: &Rc<Self>, now: Timestamp) {
        let base = {
            let mut state = self.state.borrow_mut();
            let sealed = state.core.roll(now);
            let base = sealed.segment.base;
            state.seal(sealed);
            self.count_indexes(&mut state);
            base
        };
        self.queue();
        // Not stored yet, for want of space: those before it can go all the same, and the next tick, which
        // tries it again, must not wait for us.
        let unstored = || self.shard.unstored.borrow().iter().any(|log| Rc::ptr_eq(log, self));
        self.quiet(|state| {
            let online = matches!(state.health, Health::Online);
            let waits = online && state.truncations.are_over() && !unstored();
            !state.sealing.contains_key(&base) || !waits
        })
        .await;
    }

    /// Forgets the `count` oldest segments, or those of them that nobody writes or stores; returns their bases.
    async fn forget(self: &Rc<Self>, count: usize) -> Result<Vec<Offset>, ReadError> {
        if count == self.state.borrow().core.sealed().len() {
            self.make_active().await?;
        }
        let has_producers = self.keep_producers(count).await?;
        let mut state = self.state.borrow_mut();
        // A segment that is being stored is not taken from under its task (KAFKA-19571).
        let storing = state.sealing.keys().next().filter(|_| state.storing || !has_producers);
        let kept = storing.copied().unwrap_or(state.writer.base);
        let count =
            state.core.sealed()[..count].iter().take_while(|segment| segment.base < kept).count();
        let gone: Vec<Offset> = state.core.forget(count).iter().map(|s| s.base).collect();
        state.sealing.retain(|base, _| !gone.contains(base));
        let start = state.core.start();
        drop(state);
        self.store_sealed(); // Others wanted to, perhaps, while the producers were stored.
        self.note();
        if !gone.is_empty() {
            self.watcher.start_raised();
            info!(log = %self.path().display(), segments = gone.len(), %start, "retention deleted segments");
        }
        Ok(gone)
    }

    /// Stores the producers that only the batches of the `count` oldest segments tell of: those segments ended, and were not
    /// stored for want of space. Returns `false` if there is still none.
    async fn keep_producers(self: &Rc<Self>, count: usize) -> Result<bool, StorageError> {
        let sealed = {
            let mut state = self.state.borrow_mut();
            if state.storing {
                return Ok(true);
            }
            let going = state.core.sealed()[..count].iter().rev();
            let mut left = going.filter(|segment| segment.base < state.writer.base);
            let Some(sealed) = left.find_map(|it| state.sealing.get(&it.base).cloned()) else {
                return Ok(true);
            };
            state.storing = true;
            sealed
        };
        let store = async || {
            self.write_file(FileKind::Snapshot, sealed.next, sealed.snapshot.clone()).await
        };
        let stored = self.shard.config.dirs[self.dir()].with_reserve(store).await;
        self.state.borrow_mut().storing = false;
        self.idle.notify_all();
        match stored {
            Ok(()) => Ok(true),
            Err(error) if error.may_pass() => {
                warn!(log = %self.path().display(), %error, "expired segments not deleted yet: their producers must be stored first, and there is no space");
                Ok(false)
            }
            Err(error) => {
                self.shard.fail_dir(self.dir(), &error);
                Err(error)
            }
        }
    }

    /// Makes the file of an empty active segment: its name holds the log's end, should all other
    /// segments go.
    pub async fn make_active(self: &Rc<Self>) -> Result<(), StorageError> {
        self.quiet(|state| state.writer.created || !state.busy).await; // A busy writer may make it itself.
        let base = {
            let state = self.state.borrow();
            if state.writer.created {
                return Ok(());
            }
            state.writer.base
        };
        let make = async {
            self.shard.file(self, base, true).await?;
            flush_names(&self.path()).await
        };
        self.with_names(make).await.unwrap_or(Ok(()))
    }

    /// The expired segments that are still to be removed. A log that began anew at a lower offset has removed them itself.
    fn take_unretired(&self) -> Vec<Offset> {
        let mut state = self.state.borrow_mut();
        let mut bases = std::mem::take(&mut state.unretired);
        bases.retain(|base| *base < state.core.start());
        bases
    }

    /// Renames a segment's files, to be removed when `due`. `one_by_one`: each is on stable storage before the next.
    async fn retire(
        &self,
        base: Offset,
        due: Instant,
        one_by_one: bool,
    ) -> Result<(), StorageError> {
        if !self.state.borrow().truncations.are_over() {
            self.state.borrow_mut().unretired.push(base); // A truncation may wait for space, so nobody waits for it.
            return Ok(());
        }
        if self.has_segment(base) {
            return Ok(()); // The log has another segment of this name: it was truncated.
        }
        let rename = async {
            self.shard.forget_file(self.id, base);
            // The batches first: without their indexes, all of the log would be read again after a crash.
            for kind in FileKind::ALL.into_iter().rev() {
                if self.retire_file(base, kind, due).await? && one_by_one {
                    flush_names(&self.path()).await?;
                }
            }
            Ok(())
        };
        self.with_names(rename).await.unwrap_or(Ok(()))
    }

    /// Renames one file of a segment, to be removed when `due`. Returns whether it was there.
    pub async fn retire_file(
        &self,
        base: Offset,
        kind: FileKind,
        due: Instant,
    ) -> Result<bool, StorageError> {
        let path = self.file_path(base, kind);
        let mut retired = path.clone().into_os_string();
        retired.push(names::DELETED);
        match fs::rename(&path, retired.as_ref()).await {
            Ok(()) => self.disk().retired.borrow_mut().push((due, retired.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            // The disk has no space for the longer name, and gets it back this way.
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                fs::remove_file(&path).await.map_err(StorageError::io(Action::Remove, &path))?;
                self.committer().journal.segments_removed();
            }
            Err(error) => return Err(StorageError::io(Action::Rename, &path)(error)),
        }
        Ok(true)
    }

    /// Makes or renames files of this log, while its directory stays where it is: of a log that is
    /// deleted, they could be those of the next topic of its name. `None` where it is closed.
    pub async fn with_names<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        {
            let mut state = self.state.borrow_mut();
            if matches!(state.health, Health::Closed) {
                return None;
            }
            state.renaming += 1;
        }
        let _renaming = Renaming(self);
        Some(work.await)
    }
}

/// Counts in [`crate::log::State::renaming`]: also of a reader that is given up on the way.
struct Renaming<'a>(&'a Inner);

impl Drop for Renaming<'_> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().renaming -= 1;
        self.0.idle.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_ahead_counts_once_it_has_lasted_and_one_back_at_once() {
        const HOUR_MS: i64 = 3_600_000;
        let ages = Ages::default();
        let start = Instant(7_000_000_000);
        // Hours after the start by the monotonic clock, hours that the wall clock shows, hours believed.
        for (after, shown, believed) in [
            (0, 500, 500),
            (1, 501, 501),
            (2, 526, 502), // A day ahead,
            (2, 502, 502), // and put right.
            (3, 527, 503),
            (4, 528, 528), // It stays so.
            (5, 505, 505),
            (6, 506, 506),
        ] {
            let now = start.after(millis(after * HOUR_MS));
            let time = ages.time(Timestamp(shown * HOUR_MS), now);
            assert_eq!(time, Timestamp(believed * HOUR_MS), "{after} {shown}");
        }
    }
}
