//! Removes a log's newest batches, or all of them, because its leader does not have them.
//!
//! Separate because everybody else who works on a log stands back for it. The steps: what stays is brought to its segments;
//! its records in the journal are made void; the recovery point is lowered; files are removed and cut, the newest first; then memory
//! follows. A crash at any moment leaves the log whole up to some offset that is not below the new end. `rest.rs` finds
//! what stays, `files.rs` changes the disk.
//!
//! Invariants: once a truncation is over, no crash brings back what it removed. From the call on, nothing above the new end
//! is served or reported. What lacks only space or file descriptors is tried until it succeeds.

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

/// How long until a step that found no space or no file descriptor is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// The truncations of a log. One task performs them in order.
#[derive(Default)]
pub(crate) struct Truncations {
    /// Those that have not begun, each with its caller.
    asked: VecDeque<(Aim, Sender<Result<(), StorageError>>)>,
    /// The lowest end that was asked for.
    bound: Option<Offset>,
    has_failed: bool,
    /// The epoch that is to begin at the new end.
    epoch: Option<LeaderEpoch>,
}

impl Truncations {
    /// Whether one was asked for and is not done. Appends are refused meanwhile.
    pub const fn is_cutting(&self) -> bool {
        self.bound.is_some()
    }

    /// Whether the files may hold less than the log knows of.
    pub const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// As much of what is below `end` as stays.
    pub fn bound(&self, end: Offset) -> Offset {
        self.bound.map_or(end, |bound| end.min(bound))
    }
}

/// What a log has in tiered storage, and the state of its producers at the end of that.
type History = (RemotePart, ProducerState);

/// What a truncation leaves.
enum Aim {
    /// What is below this offset.
    Below(Offset),
    /// Nothing. The log goes on at `base`.
    Nothing { base: Offset, log_start: Offset },
    /// No local records. The log goes on behind records in tiered storage.
    Behind(Box<History>),
}

impl Log {
    /// Truncates the log to `to`: the batch that holds it goes, and all behind it; and every epoch that begins there or
    /// later, even if the log ends before `to` already (KAFKA-10706). Producer state becomes that of the batches that
    /// stay. Below the log's start, the log begins anew, empty.
    ///
    /// From the call on, nothing above `to` is served or reported as durable, and appends are refused as on a full disk.
    /// Once it returns, appends may follow, and nothing that was removed comes back after a crash. It goes on where the
    /// future is dropped. After an error the log is offline.
    pub fn truncate(&self, to: Offset) -> impl Future<Output = Result<(), StorageError>> + use<> {
        begin(&self.0, Aim::Below(to))
    }

    /// Removes everything, and has the next batch begin at `base`. The log starts at `log_start`, which may be inside of
    /// that batch. The rest is as for [`Log::truncate`].
    pub fn start_at(
        &self,
        base: Offset,
        log_start: Offset,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        begin(&self.0, Aim::Nothing { base, log_start })
    }

    /// Removes everything, and continues behind `part`, where the producers had this state. A crash leaves all of that, or none
    /// of it. The rest is as for [`Log::truncate`].
    pub fn start_behind(
        &self,
        part: RemotePart,
        producers: ProducerState,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        begin(&self.0, Aim::Behind(Box::new((part, producers))))
    }

    /// A leader epoch begins at the log's end, though no batch is in it yet: a follower that knows it must find where to
    /// truncate (KIP-279). During a truncation it begins at the new end.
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
        let _ = done.send(result); // The caller may have gone on.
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
            let _exclusive = take_alone(log, to).await?;
            end_at(log, to).await
        }
        Aim::Below(base) | Aim::Nothing { base, .. } => {
            let log_start = if let Aim::Nothing { log_start, .. } = aim { log_start } else { base };
            tracing::info!(log = %log.path().display(), %start, %end, %base, %log_start, "truncating the log fully and starting at a new offset");
            let _exclusive = take_alone(log, Offset::ZERO).await?;
            begin_anew(log, base, log_start, None).await
        }
        Aim::Behind(history) => {
            let base = history.0.end;
            let log_start = history.0.start;
            tracing::info!(log = %log.path().display(), %end, %base, %log_start, "truncating the log fully and continuing behind its records in tiered storage");
            let _exclusive = take_alone(log, Offset::ZERO).await?;
            begin_anew(log, base, log_start, Some(history)).await
        }
    }
}

/// Drops what waits for its write from the batch that holds `to` on, and brings the rest to its segments. Returns
/// when nobody else works on the log, and a replay of the journal brings nothing of it.
async fn take_alone(log: &Rc<OpenLog>, to: Offset) -> Result<Guard, StorageError> {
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
    let dropped = dropped.min(state.room_waiting); // On a full disk they are in no room.
    state.room_waiting -= dropped;
    log.room(&state).give(dropped);
}

/// Does a step until it lacks nothing that may come back, or until the store shuts down. It may use the reserve.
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
        // The only batch that could be read held `to`. What is below the start must not be looked into for it.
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
    // An epoch of which only the batch that held `to` was here goes with it.
    state.core.epochs.truncate_from_end(rest.end);
    state.core.epochs.mark_dirty(); // A segment that ended was to store them, and perhaps goes unstored.
    let mut cursor = Cursor::at(segment, bytes, is_made);
    if base != segment {
        let sealed = state.core.begin_segment(wall_clock());
        state.sealing.extend(sealed.map(|sealed| (sealed.segment.base, Rc::new(sealed))));
        cursor = Cursor::at(base, 0, true);
    }
    if !state.sealing.is_empty() {
        state.core.epochs.mark_dirty(); // With those segments, older ones are stored.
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
