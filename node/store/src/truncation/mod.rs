//! Removes a log's newest batches, or all of them, because its leader does not have them.
//!
//! This module is separate because all other tasks of a log wait for a truncation. First, the
//! batches that stay are written to their segments. The log's records in the journal are made void.
//! The recovery point is lowered. Files are removed and cut, the newest first. Last, the state in
//! memory is updated. A crash at any moment leaves the log whole up to some offset that is not
//! below the new end. `rest.rs` finds what stays, and `files.rs` changes the disk.
//!
//! Invariants: Once a truncation is over, no crash restores the removed records. From the call on,
//! nothing above the new end is served or reported. A step that lacks only space or file
//! descriptors is retried until it succeeds.

mod files;
mod rest;

pub(crate) use rest::producers_at;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::writer::Cursor;
use flowstone_log::{Activity, ProducerState, RemotePart};
use flowstone_runtime::local::{Sender, oneshot};
use flowstone_runtime::{sleep, spawn, wall_clock};
use flowstone_types::{LeaderEpoch, Offset};

use crate::error::StorageError;
use crate::log::{Log, OpenLog};
use crate::tail::Tail;
use crate::tasks::Guard;

/// The pause before a step that found no space or no file descriptor is retried.
const RETRY: Duration = Duration::from_millis(500);

/// The truncations of a log. One task performs them in order.
#[derive(Default)]
pub(crate) struct Truncations {
    /// The truncations that have not begun, each with its caller.
    asked: VecDeque<(Aim, Sender<Result<(), StorageError>>)>,
    /// The lowest end that was asked for.
    bound: Option<Offset>,
    has_failed: bool,
    /// The leader epoch that begins at the new end.
    epoch: Option<LeaderEpoch>,
}

impl Truncations {
    /// Whether a truncation was requested and is not done. Appends are refused meanwhile.
    pub const fn is_cutting(&self) -> bool {
        self.bound.is_some()
    }

    /// Whether a truncation has failed, so that the files may hold less than the state in memory.
    pub const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Limits `end` to the lowest end that was requested.
    pub fn bound(&self, end: Offset) -> Offset {
        self.bound.map_or(end, |bound| end.min(bound))
    }
}

/// The part of a log in tiered storage, and the producer state at the end of that part.
type History = (RemotePart, ProducerState);

/// Which records a truncation keeps.
enum Aim {
    /// The records below this offset.
    Below(Offset),
    /// No records. The log continues at `base`.
    Nothing { base: Offset, log_start: Offset },
    /// No local records. The log continues after its records in tiered storage.
    Behind(Box<History>),
}

impl Log {
    /// Truncates the log to `to`. The batch that holds `to` is removed, with all later batches.
    /// Every epoch that begins at `to` or later is removed too, even if the log already ends before
    /// `to` (KAFKA-10706). The producer state is rebuilt for the remaining batches. If `to` is
    /// below the log start offset, the log restarts empty at `to`.
    ///
    /// From the call on, nothing above `to` is served or reported as durable, and appends are
    /// refused as on a full disk. Once this returns, appends may follow, and nothing that was
    /// removed comes back after a crash. The truncation continues if the future is dropped. After
    /// an error the log is offline.
    pub fn truncate(&self, to: Offset) -> impl Future<Output = Result<(), StorageError>> + use<> {
        begin(&self.0, Aim::Below(to))
    }

    /// Removes everything, so that the next batch begins at `base`. The log starts at `log_start`,
    /// which may be inside that batch. Otherwise this behaves like [`Log::truncate`].
    pub fn start_at(
        &self,
        base: Offset,
        log_start: Offset,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        begin(&self.0, Aim::Nothing { base, log_start })
    }

    /// Removes everything, and continues at the end of `part`. `producers` is the producer state at
    /// that offset. A crash leaves all of the new state, or none of it. Otherwise this behaves like
    /// [`Log::truncate`].
    pub fn start_behind(
        &self,
        part: RemotePart,
        producers: ProducerState,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        begin(&self.0, Aim::Behind(Box::new((part, producers))))
    }

    /// Begins a leader epoch at the log's end, although the epoch has no batch yet. A follower that
    /// knows the epoch must be able to find where to truncate (KIP-279). During a truncation, the
    /// epoch begins at the new end.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) {
        let mut state = self.0.state.borrow_mut();
        if state.truncations.is_cutting() {
            state.truncations.epoch = state.truncations.epoch.max(Some(epoch));
        } else {
            state.core.lead(epoch);
        }
    }
}

fn begin(log: &Rc<OpenLog>, aim: Aim) -> impl Future<Output = Result<(), StorageError>> + use<> {
    let (done, ended) = oneshot();
    let ended = async move { ended.await.unwrap_or(Err(StorageError::Closed)) };
    if log.shard.closed.get() {
        return ended; // Logs are being closed.
    }
    let (end, kept_below) = match aim {
        Aim::Below(to) => (to, to),
        Aim::Nothing { base, .. } => (base, Offset::ZERO),
        Aim::Behind(ref history) => (history.0.end, Offset::ZERO),
    };
    let mut state = log.state.borrow_mut();
    state.cleaning.truncate(kept_below);
    if !state.truncations.is_cutting() {
        spawn(perform_all(log.clone(), log.tasks.begin(Activity::Suspend)));
    }
    state.truncations.bound = Some(state.truncations.bound(end));
    state.truncations.asked.push_back((aim, done));
    ended
}

async fn perform_all(log: Rc<OpenLog>, suspended: impl Future<Output = Guard>) {
    let suspended = suspended.await;
    let next = || log.state.borrow_mut().truncations.asked.pop_front();
    while let Some((aim, done)) = next() {
        let result = perform(&log, aim).await;
        if let Err(error) = &result {
            log.state.borrow_mut().truncations.has_failed = true;
            log.fail(error);
        }
        let _ = done.send(result); // The caller may have stopped waiting.
    }
    let mut state = log.state.borrow_mut();
    state.truncations.bound = None;
    if let Some(epoch) = state.truncations.epoch.take() {
        state.core.lead(epoch);
    }
    drop((state, suspended));
    log.resume();
}

async fn perform(log: &Rc<OpenLog>, aim: Aim) -> Result<(), StorageError> {
    let (start, first, end) = {
        let mut state = log.state.borrow_mut();
        state.must_be_open()?;
        let (start, end) = (state.core.start(), state.core.end());
        if let Aim::Below(to) = aim
            && to >= end
        {
            state.core.epochs.truncate_from_end(end);
            return Ok(());
        }
        let local_start = state.core.local_start();
        if let Aim::Below(to) = aim {
            assert!(!(start..local_start).contains(&to), "a log cannot end in tiered storage");
        }
        (start, state.core.locate(local_start).base, end)
    };
    match aim {
        Aim::Below(to) if to >= start.max(first) => {
            tracing::info!(log = %log.path().display(), from = %end, %to, "truncating the log");
            let _exclusive = take_exclusively(log, to).await?;
            end_at(log, to).await
        }
        Aim::Below(base) | Aim::Nothing { base, .. } => {
            let log_start = if let Aim::Nothing { log_start, .. } = aim { log_start } else { base };
            tracing::info!(log = %log.path().display(), %start, %end, %base, %log_start, "truncating the log fully and starting at a new offset");
            let _exclusive = take_exclusively(log, Offset::ZERO).await?;
            begin_anew(log, base, log_start, None).await
        }
        Aim::Behind(history) => {
            let base = history.0.end;
            let log_start = history.0.start;
            tracing::info!(log = %log.path().display(), %end, %base, %log_start, "truncating the log fully and continuing behind its records in tiered storage");
            let _exclusive = take_exclusively(log, Offset::ZERO).await?;
            begin_anew(log, base, log_start, Some(history)).await
        }
    }
}

/// Drops the queued batches from the one that holds `to` on, and writes the others to their
/// segments. Returns when no other task works on the log, and a replay of the journal would restore
/// nothing of it.
async fn take_exclusively(log: &Rc<OpenLog>, to: Offset) -> Result<Guard, StorageError> {
    log.state.borrow_mut().outdate_copy(to);
    drop_waiting(log, to);
    insist(log, async || log.bring_to_stable_storage().await).await?;
    let written = {
        let mut state = log.state.borrow_mut();
        state.group.bytes = 0;
        std::mem::take(&mut state.room_in_flight)
    };
    log.room(&log.state.borrow()).give(written);
    // A log that has failed skips its writes, so the journal may have the only copy of its records.
    log.state.borrow().must_be_open()?;
    log.committer().journal.cut(log).await?;
    let exclusive = log.tasks.begin(Activity::Exclusive).await;
    let state = log.state.borrow();
    state.must_be_open()?;
    assert_eq!(state.writer.step_to_stable_storage(), None, "what stays is flushed");
    Ok(exclusive)
}

fn drop_waiting(log: &OpenLog, to: Offset) {
    let mut state = log.state.borrow_mut();
    let dropped = state.writer.drop_queued(to);
    let dropped = dropped.min(state.room_waiting); // A full disk has released their bytes.
    state.room_waiting -= dropped;
    log.room(&state).give(dropped);
}

/// Retries a step while space, file descriptors or memory are short, until the store shuts down.
/// The step may use the reserve.
pub async fn insist<T>(
    log: &OpenLog,
    step: impl AsyncFn() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let mut is_told = false;
    loop {
        match log.log_dir().with_reserve(&step).await {
            Err(error) if error.may_pass() && !log.shard.closed.get() => {
                log.state.borrow().must_be_open()?;
                if !std::mem::replace(&mut is_told, true) {
                    tracing::warn!(log = %log.path().display(), %error, "a truncation or compaction of the log cannot be finished yet: this is tried again twice a second");
                }
                sleep(RETRY).await;
            }
            done => return done,
        }
    }
}

/// Ends the log at `to`.
async fn end_at(log: &Rc<OpenLog>, to: Offset) -> Result<(), StorageError> {
    assert!(log.tasks.has(Activity::Exclusive), "no other task uses the files of a truncation");
    let rest = insist(log, async || rest::find(log, to).await).await?;
    if rest.end < to && rest.end <= log.state.borrow().core.start() {
        // The only readable batch held `to`. The batches below the log start must not be read
        // instead.
        return begin_anew(log, to, to, None).await;
    }
    let base = insist(log, async || files::cut_to(log, &rest, to).await).await?;
    let mut state = log.state.borrow_mut();
    state.must_be_open()?;
    let segment = rest.active.base;
    log.shard.forget_segments(log.id, segment);
    state.sealing.retain(|base, _| *base < segment);
    let bytes = rest.active.bytes;
    let is_made = rest.is_made;
    state.core.truncate(to, rest.active, rest.producers);
    // An epoch whose only batch here held `to` is removed with that batch.
    state.core.epochs.truncate_from_end(rest.end);
    state.core.epochs.mark_dirty(); // The segment that was to store the epochs may be gone.
    let mut cursor = Cursor::at(segment, bytes, is_made);
    if base != segment {
        let sealed = state.core.begin_segment(wall_clock());
        state.sealing.extend(sealed.map(|sealed| (sealed.segment.base, Rc::new(sealed))));
        cursor = Cursor::at(base, 0, true);
    }
    if !state.sealing.is_empty() {
        state.core.epochs.mark_dirty(); // Those segments store older epochs.
    }
    state.tail.end_at(to);
    state.writer.truncated(to, cursor);
    state.high_watermark = state.high_watermark.map(|committed| committed.min(to));
    state.touched = true;
    log.count_indexes(&mut state);
    drop(state);
    log.shard.tail_used(log);
    Ok(())
}

async fn begin_anew(
    log: &Rc<OpenLog>,
    base: Offset,
    log_start: Offset,
    history: Option<Box<History>>,
) -> Result<(), StorageError> {
    assert!(log.tasks.has(Activity::Exclusive), "no other task uses the files of a truncation");
    insist(log, async || files::remove_all(log, base, log_start, history.as_deref()).await).await?;
    let mut state = log.state.borrow_mut();
    state.must_be_open()?;
    match history.map(|it| *it) {
        Some((part, producers)) => state.core.start_behind(part, producers, wall_clock()),
        None => state.core.start_at(base, log_start, wall_clock()),
    }
    state.sealing.clear();
    state.unretired.clear();
    state.tail = Tail::default();
    state.writer.emptied(base);
    state.high_watermark = state.high_watermark.map(|_| base);
    state.touched = true;
    log.count_indexes(&mut state);
    Ok(())
}
