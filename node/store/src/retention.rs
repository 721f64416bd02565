//! Retention: a log forgets its expired segments, its new start offset is stored, and then their files are removed.

use std::io::ErrorKind;
use std::rc::Rc;

use flowstone_batch::BatchHeader;
use flowstone_log::writer::QueuedBatch;
use flowstone_log::{Activity, Expired, FileKind, TimestampOffset, names};
use flowstone_runtime::{fs, now, wall_clock, yield_now};
use flowstone_types::{Instant, Offset, Timestamp, millis};
use tracing::{info, warn};

use crate::error::{Action, ReadError, StorageError, out_of_space};
use crate::home::{flush_names, write_file};
use crate::log::{Log, LogState, OpenLog};
use crate::store::Store;

/// Retention checks this many logs before other tasks have a turn.
const LOGS_IN_A_ROW: usize = 1000;

impl Store {
    /// Applies retention to all logs, as at `time`.
    pub async fn retain(&self, time: Timestamp) {
        for at in 0..self.shard().disks.len() {
            self.retain_in(at, time).await;
        }
    }

    pub(crate) async fn retain_in(&self, at: usize, time: Timestamp) {
        self.retain_logs(self.logs(), at, time).await;
    }

    /// Applies retention to the logs whose local start has risen.
    pub(crate) async fn remove_offloaded(&self, at: usize, time: Timestamp) {
        let ids = self.shard().disks[at].offloaded.take();
        let logs = ids.iter().filter_map(|id| self.shard().logs.borrow().get(id).cloned());
        self.retain_logs(logs.collect(), at, time).await;
    }

    async fn retain_logs(&self, logs: Vec<Log>, at: usize, time: Timestamp) {
        let mut gone = Vec::new();
        for (count, Log(log)) in (1..).zip(logs.into_iter().filter(|it| it.0.dir() == at)) {
            if count % LOGS_IN_A_ROW == 0 {
                yield_now().await;
            }
            let expiration = self.shard().producer_expiration_ms.get();
            log.state.borrow_mut().core.producers.expire(time, expiration);
            // Retention never waits here, because a swap or a truncation may itself wait for the
            // space that other logs free.
            let Some(_retention) = log.tasks.try_begin(Activity::Retention) else { continue };
            if let Err(error) = retain(&log, time).await {
                warn!(log = %log.path().display(), %error, "retention failed: next attempt at the next check");
            }
            if !log.state.borrow().unretired.is_empty() && !log.is_suspended() {
                log.note(); // A suspension may have kept its start offset from being noted.
                gone.push(log);
            }
        }
        if gone.is_empty() || self.shard().config.dirs[at].failure().is_some() {
            return;
        }
        // Store the log start offsets first. A power cut can undo some of the removals, and
        // recovery then ignores the segments below the start. If a full disk has no space for the
        // checkpoint, the removals are made durable one by one. The segments that a power cut
        // brings back then have no gaps.
        let one_by_one = !self.checkpoint(at).await;
        for log in gone {
            if let Err(error) = retire(&log, one_by_one).await {
                warn!(log = %log.path().display(), %error, "expired segments not deleted from this one on: retention deletes them after the next start");
            }
        }
    }
}

/// Drops the log's expired segments.
async fn retain(log: &Rc<OpenLog>, now: Timestamp) -> Result<(), ReadError> {
    let mut may_roll = true;
    loop {
        log.report(); // Report the last flush first: no log starts above its durable end.
        let expired = {
            let state = log.state.borrow();
            if !state.writer.is_open() || log.shard.closed.get() || log.is_suspended() {
                return Ok(());
            }
            state.core.expired(now, state.committed(), may_roll)
        };
        if may_roll && is_stuck(log) {
            if roll_before_waiting(log, expired == Expired::Active) {
                // The committer ends the segment at its next attempt. The next retention check
                // after that deletes it.
                log.disk().next_retention.set(flowstone_runtime::now());
            }
            // An ordinary roll would end the segment after the waiting batches.
            may_roll = false;
            continue;
        }
        match expired {
            Expired::Nothing => return Ok(()),
            Expired::Undated(base) => date(log, base).await?,
            Expired::Active => {
                may_roll = false; // Roll only once: expired records may keep arriving.
                log.roll().await;
            }
            Expired::Oldest(count) => return forget(log, count).await,
        }
    }
}

/// Finds the largest timestamp of the sealed segment at `base`.
pub(crate) async fn date(log: &Rc<OpenLog>, base: Offset) -> Result<(), ReadError> {
    let largest = match largest_timestamp(log, base).await {
        Ok(largest) => largest,
        // An unreadable segment has no timestamp, but must not stay forever. So its file's time is
        // used.
        Err(ReadError::Corrupt { .. } | ReadError::OldFormat { .. }) => None,
        Err(error) if error.is_missing_file() => None,
        Err(error) => return Err(error),
    };
    log.state.borrow_mut().core.dated(base, largest);
    Ok(())
}

/// The timestamp by which the sealed segment at `base` expires. `None` if its file's time counts.
///
/// An empty file may be much younger than the records that it replaces, so it expires with the next
/// records at the latest. The exception is a segment whose own records may still be restored. They
/// may have later timestamps, and other replicas follow the log start offset.
pub(crate) async fn largest_timestamp(
    log: &Rc<OpenLog>,
    base: Offset,
) -> Result<Option<TimestampOffset>, ReadError> {
    let bytes = log.state.borrow().core.locate(base).bytes;
    let indexes = log.indexes(base, bytes).await?;
    let own = indexes.times.last();
    if bytes > 0 || own.is_some() || indexes.lost_from.is_some() && log.may_get_back(base) {
        return Ok(own);
    }
    let (empty, next) = {
        let core = &log.state.borrow().core;
        let active = core.active().describe(core.active().created);
        let mut all = core.sealed().iter().copied().chain([active]);
        let empty = all.find(|it| it.base == base);
        (empty, all.find(|it| it.bytes > 0))
    };
    let Some((empty, next)) = empty.zip(next) else { return Ok(None) };
    let next_time = if let Some(known) = next.age_by() {
        known
    } else {
        let largest = log.indexes(next.base, next.bytes).await?.times.last();
        largest.map_or(next.modified, |it| it.timestamp)
    };
    Ok(Some(TimestampOffset { timestamp: next_time.min(empty.modified), offset: base }))
}

/// Whether batches of the active segment wait for space, and no earlier segment does.
fn is_stuck(log: &OpenLog) -> bool {
    let state = log.state.borrow();
    matches!(state.writer.status(), LogState::Full)
        && state.writer.cursor().segment == state.core.active().base
        && state.writer.has_queued()
}

/// Ends the active segment before the batches that wait for space, if all its earlier records can be deleted. `has_expired`
/// says whether retention wants all of the segment. Returns whether the segment has ended.
fn roll_before_waiting(log: &OpenLog, has_expired: bool) -> bool {
    let mut state = log.state.borrow_mut();
    if !state.writer.has_only_batches() {
        return false;
    }
    let header = |batch: &QueuedBatch| {
        let header = BatchHeader::parse(&batch.bytes).ok()?;
        Some(BatchHeader { base_offset: batch.base, leader_epoch: batch.epoch, ..header })
    };
    let waiting: Vec<_> =
        state.writer.queued_batches().map(header).collect::<Option<_>>().unwrap_or_default();
    let may_go = waiting.first().is_some_and(|first| {
        // The journal has already recorded the positions of early batches.
        !state.writer.has_early_batches()
            && first.base_offset <= state.committed()
            && (has_expired || first.base_offset <= state.core.start())
    });
    let Some(sealed) = may_go.then(|| state.core.roll_before(&waiting, wall_clock())).flatten()
    else {
        return false;
    };
    state.writer.seal_before_queued(sealed.end());
    state.store_later(sealed);
    log.count_indexes(&mut state);
    true
}

/// Forgets the `count` oldest segments, except those that are still being written or stored.
async fn forget(log: &Rc<OpenLog>, count: usize) -> Result<(), ReadError> {
    // The file of the next segment must be durable first. Otherwise a replay could create a deleted segment again.
    let next = {
        let state = log.state.borrow();
        state
            .core
            .sealed()
            .get(count)
            .map(|it| it.base)
            .filter(|base| *base < state.writer.cursor().segment)
    };
    let next = if let Some(next) = next { next } else { log.make_active().await? };
    log.flush_ended().await?;
    let has_producers = keep_producers(log, count).await?;
    let mut state = log.state.borrow_mut();
    // A segment is not removed while a task is storing it (KAFKA-19571).
    let storing = state.sealing.keys().next().filter(|_| !has_producers);
    let kept = storing.map_or(next, |base| next.min(*base));
    let count =
        state.core.sealed()[..count].iter().take_while(|segment| segment.base < kept).count();
    let gone: Vec<Offset> = state.core.forget(count).iter().map(|s| s.base).collect();
    state.forget_unstored(&gone);
    let start = state.core.start();
    let local = state.core.local_start();
    drop(state);
    log.store_sealed(); // Storing the producers may have blocked other attempts.
    log.note();
    if !gone.is_empty() {
        log.watcher.start_raised();
        let local_start = (local > start).then_some(local.0);
        info!(log = %log.path().display(), segments = gone.len(), %start, local_start, "retention deleted segments");
    }
    log.state.borrow_mut().unretired.extend(gone);
    Ok(())
}

/// Stores the producer state that only the batches of the `count` oldest segments have. This is
/// needed if those segments were not stored for lack of space. Returns `false` if there is still no
/// space, or if another task is storing segments.
async fn keep_producers(log: &Rc<OpenLog>, count: usize) -> Result<bool, StorageError> {
    let Some(_storing) = log.tasks.try_begin(Activity::Store) else { return Ok(false) };
    let sealed = {
        let state = log.state.borrow();
        let going = state.core.sealed()[..count].iter().rev();
        let mut left =
            going.filter(|segment| segment.base < state.writer.first_unflushed_segment());
        left.find_map(|it| state.sealing.get(&it.base).cloned())
    };
    let Some(sealed) = sealed else { return Ok(true) };
    let name = names::segment_file(sealed.next, FileKind::Snapshot);
    let store = async || write_file(&log.path(), &name, sealed.snapshot.clone()).await;
    match log.log_dir().with_reserve(store).await {
        Ok(()) => Ok(true),
        Err(error) if error.may_pass() => {
            warn!(log = %log.path().display(), %error, "expired segments not deleted yet: their producers must be stored first, and there is no space");
            Ok(false)
        }
        Err(error) => {
            log.shard.fail_dir(log.dir(), &error);
            Err(error)
        }
    }
}

/// Renames the files of the expired segments, to be removed after `file.delete.delay.ms`. With
/// `one_by_one`, each rename is on stable storage before the next.
async fn retire(log: &OpenLog, one_by_one: bool) -> Result<(), StorageError> {
    let Some(_retention) = log.tasks.try_begin(Activity::Retention) else { return Ok(()) };
    let due = now().after(millis(log.state.borrow().core.config().file_delete_delay_ms));
    let bases = std::mem::take(&mut log.state.borrow_mut().unretired);
    for base in bases {
        if log.is_closed() {
            break;
        }
        assert!(!log.has_segment(base), "only a forgotten segment is removed");
        log.shard.forget_file(log.id, base);
        for kind in removal_order(one_by_one) {
            if retire_file(log, base, kind, due).await? && one_by_one {
                flush_names(&log.path()).await?;
            }
        }
    }
    Ok(())
}

/// If the log start offset is stored, the `.log` file is removed first. A `.log` file without
/// indexes would make recovery read the whole log after a crash. If the offset is not stored, the
/// indexes are removed first, because recovery would treat indexes without their batches as a loss
/// (`shortened.rs`). The snapshot then stays as long as the batches, which need it.
const fn removal_order(one_by_one: bool) -> [FileKind; 5] {
    use FileKind::{Log, OffsetIndex, Snapshot, TimeIndex, TransactionIndex};
    if one_by_one {
        return [OffsetIndex, TimeIndex, TransactionIndex, Log, Snapshot];
    }
    let mut order = FileKind::ALL;
    order.reverse();
    order
}

/// Renames one file of a segment, to be removed when `due`. Returns whether it was there.
pub async fn retire_file(
    log: &OpenLog,
    base: Offset,
    kind: FileKind,
    due: Instant,
) -> Result<bool, StorageError> {
    let path = log.file_path(base, kind);
    let mut retired = path.clone().into_os_string();
    retired.push(names::DELETED);
    match fs::rename(&path, retired.as_ref()).await {
        Ok(()) => log.disk().retired.borrow_mut().push((due, retired.into())),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        // The disk has no space for the longer name, so remove the file at once to free space.
        Err(error) if out_of_space(&error) => {
            fs::remove_file(&path).await.map_err(StorageError::io(Action::Remove, &path))?;
            log.committer().journal.segments_removed();
        }
        Err(error) => return Err(StorageError::io(Action::Rename, &path)(error)),
    }
    Ok(true)
}
