//! Log compaction: performs what `flowstone_log::compaction` decides.
//!
//! Each shard checks the compacted logs of each log directory periodically, and runs a pass over
//! each log that is due (`pass.rs`). A pass writes cleaned segments (`output.rs`) and puts them in
//! place (`swap.rs`). The [`Cleaner`] limits the passes of all shards (`cleaner.rs`). `expiry.rs`
//! says which tombstones the other replicas no longer need.
//!
//! Invariants:
//! - A pass reads only segments that are stored, committed and below the last stable offset.
//! - All other work has priority over a pass. A truncation, a move or a shutdown aborts the pass. A
//!   pass skips the segments that retention deletes.
//! - A pass that fails or gives up leaves each group of segments either as it was or cleaned.

mod cleaner;
mod expiry;
mod output;
mod pass;
mod swap;
mod tombstones;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::BatchHeader;
use flowstone_log::compaction::{Backlog, Checkpoint, Span, SweepTime, Uncleanable, must_roll};
use flowstone_log::{Activity, Compaction, Epochs, names};
use flowstone_runtime::{Buffer, PAGE_BYTES, fs, now, spawn, wall_clock};
use flowstone_types::{Instant, Offset, Timestamp};
use thiserror::Error;
use tracing::{error, warn};

use crate::error::{Action, ReadError, StorageError};
use crate::load::remove;
use crate::log::{Log, OpenLog, OpenLogState};
use crate::retention::largest_timestamp;
use crate::store::Store;
use expiry::Expiry;

pub use cleaner::{Cleaner, CleanerSettings, CleanerStats};
pub(crate) use output::{Output, discard};
pub(crate) use pass::Pass;
pub(crate) use swap::finish_swaps;
pub(crate) use tombstones::Tombstones;

/// The pause before the next attempt for a log that cannot be compacted.
const UNCLEANABLE_RETRY: Duration = Duration::from_mins(10);
/// The pause before the next attempt after a pass ran out of space or file descriptors.
const EXHAUSTED_RETRY: Duration = Duration::from_mins(1);
/// While passes are due, the logs are ranked again at most this often.
const ROUND_MIN: Duration = Duration::from_secs(1);

/// The compaction state of one log.
#[derive(Default)]
pub(crate) struct Cleaning {
    checkpoint: Checkpoint,
    /// The first dirty offset in the checkpoint file is not above this one.
    stored: Offset,
    /// How far the passes that have swapped a segment have read. This includes unfinished passes,
    /// which are not in the checkpoint.
    swapped_below: Offset,
    /// The latest pass or repair relies on all records below this offset. `None` once a truncation has removed some.
    pass_below: Option<Offset>,
    pauses: u32,
    expiry: Expiry,
    pub tombstones: Tombstones,
    /// The base offset of the first dirty segment, and the time of its first record.
    oldest_dirty: Option<(Offset, Timestamp)>,
    not_before: Instant,
    /// Whether the log's last pass failed because of the log's files.
    is_uncleanable: bool,
}

impl Cleaning {
    /// The state of a log that was opened with this checkpoint.
    pub fn new(checkpoint: Checkpoint, tombstones: Tombstones) -> Self {
        Self { stored: checkpoint.first_dirty, checkpoint, tombstones, ..Self::default() }
    }

    /// Notes that the log is about to be truncated to `to`.
    pub fn truncate(&mut self, to: Offset) {
        self.pass_below = self.pass_below.filter(|below| *below <= to);
        self.swapped_below = self.swapped_below.min(to);
        self.dirty_from(to);
    }

    /// Marks the whole log as dirty, so that it is compacted again.
    pub fn start_over(&mut self) {
        self.swapped_below = self.swapped_below.max(self.checkpoint.first_dirty);
        self.dirty_from(Offset::ZERO);
    }

    fn dirty_from(&mut self, offset: Offset) {
        self.checkpoint.truncate(offset);
        self.expiry.truncate(offset);
        self.oldest_dirty = None;
    }

    /// Notes that a repair begins. Any truncation aborts the repair.
    pub const fn rely_on_all(&mut self) {
        self.pass_below = Some(Offset(i64::MAX));
    }

    /// Whether the log still has all records on which the latest pass or repair relies.
    pub const fn is_untruncated(&self) -> bool {
        self.pass_below.is_some()
    }

    /// Ends the pause that follows a failed pass. Call this after a segment was repaired.
    pub fn try_again(&mut self) {
        self.not_before = Instant::default();
        self.is_uncleanable = false;
    }

    /// The name of the checkpoint file, if a truncation to `to` must remove it.
    pub fn outdated_file(&self, to: Offset) -> Option<String> {
        (to < self.stored).then(|| names::CLEANER_CHECKPOINT.to_owned())
    }
}

/// Reads the checkpoint of the log at `path`, whose file exists. A checkpoint that does not fit the
/// log is removed.
pub(crate) async fn load_checkpoint(
    path: &Path,
    epochs: &Epochs,
    end: Offset,
) -> Result<Checkpoint, StorageError> {
    let bytes = fs::read(&path.join(names::CLEANER_CHECKPOINT)).await.unwrap_or_default();
    if let Some(checkpoint) = Checkpoint::decode(&String::from_utf8_lossy(&bytes), epochs, end) {
        return Ok(checkpoint);
    }
    warn!(log = %path.display(), "the cleaner checkpoint does not fit the log: compaction begins at the log start offset");
    remove(path, &[names::CLEANER_CHECKPOINT.to_owned()]).await?;
    Ok(Checkpoint::default())
}

/// Why a pass or a repair ended early.
#[derive(Debug, Error)]
pub(crate) enum Stop {
    /// Not a failure: the log was truncated, moved or closed, or lost segments to retention.
    #[error("the log has changed")]
    Outdated,
    #[error(transparent)]
    Uncleanable(#[from] Uncleanable),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Read(ReadError),
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::OutOfRange { .. } | ReadError::NotLocal(_) | ReadError::Closed => {
                Self::Outdated
            }
            ReadError::Storage(error) => Self::Storage(error),
            ReadError::OldFormat { .. } | ReadError::Corrupt { .. } => Self::Read(error),
        }
    }
}

/// A clock that starts at the time that retention uses, and then advances with the monotonic clock.
#[derive(Clone, Copy)]
struct Clock {
    time: Timestamp,
    at: Instant,
}

impl Clock {
    fn now(self) -> Timestamp {
        Timestamp(self.time.0.saturating_add(now().since(self.at).as_millis() as i64))
    }

    fn sweep_time(self) -> SweepTime {
        let believed = self.now();
        SweepTime { believed, wall: believed.max(wall_clock()) }
    }
}

/// How far the compacted logs of one shard are behind, for metrics.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct CleaningUsage {
    /// The largest dirty ratio.
    pub dirty_ratio_max: f64,
    /// The longest time that a dirty record is past `max.compaction.lag.ms`.
    pub delay_ms_max: i64,
    /// For each log whose last pass failed because of its files: its log directory, and its dirty
    /// bytes.
    pub uncleanable: Vec<(PathBuf, u64)>,
    /// Logs that keep tombstones or markers past their delete horizon, because a replica is not known to be in sync.
    pub held_back: usize,
}

/// No segment of the log is replaced while this exists.
pub struct CompactionPause(Log);

impl Drop for CompactionPause {
    fn drop(&mut self) {
        self.0.0.state.borrow_mut().cleaning.pauses -= 1;
        self.0.0.tasks.notify();
    }
}

impl Log {
    /// Pauses compaction for a reader that must see one consistent state of the whole log, such as
    /// a coordinator that loads it.
    #[must_use]
    pub fn pause_compaction(&self) -> CompactionPause {
        self.0.state.borrow_mut().cleaning.pauses += 1;
        CompactionPause(self.clone())
    }

    /// Sets whether all replicas of the partition are in sync. Until they are, tombstones and
    /// markers stay. They also wait for [`Cleaner::set_metadata_as_of`].
    pub fn set_fully_replicated(&self, is_fully_replicated: bool) {
        self.0.state.borrow_mut().cleaning.expiry.is_fully_replicated = is_fully_replicated;
    }

    /// Records below this offset may have replaced older ones. A truncation below this offset
    /// leaves a log that lacks those older records.
    pub fn compacted_below(&self) -> Offset {
        let cleaning = &self.0.state.borrow().cleaning;
        cleaning.checkpoint.first_dirty.max(cleaning.swapped_below)
    }

    /// The offset below which the log is compacted.
    pub fn first_dirty(&self) -> Offset {
        self.0.state.borrow().first_dirty()
    }
}

impl Store {
    /// Runs all passes that are due at `time`. A log is compacted only after its high watermark was
    /// set.
    pub async fn clean(&self, time: Timestamp) {
        let clock = Clock { time, at: now() };
        for at in 0..self.shard().disks.len() {
            let _turn = self.shard().disks[at].cleaning.acquire().await;
            while self.clean_in(at, clock).await {}
        }
    }

    /// Starts the due passes of one log directory in the background, unless they are running or
    /// `log.cleaner.backoff.ms` has not passed.
    pub(crate) fn begin_cleaning(&self, at: usize, time: Timestamp) {
        let disk = &self.shard().disks[at];
        let cleaner = &self.shard().config.cleaner;
        let is_time = |since| now().since(since) >= cleaner.settings().backoff;
        if !disk.cleaned_at.get().is_none_or(is_time) {
            return;
        }
        let Some(turn) = disk.cleaning.try_acquire() else { return };
        disk.cleaned_at.set(Some(now()));
        if self.compacted_in(at).is_empty() {
            return;
        }
        let store = self.clone();
        let clock = Clock { time, at: now() };
        spawn(async move {
            let has_more = store.clean_in(at, clock).await;
            store.shard().disks[at].cleaned_at.set((!has_more).then(now));
            drop(turn);
        });
    }

    /// Runs one round of passes. Logs of coordinators and logs with `max.compaction.lag.ms` go
    /// first. The other logs follow, the dirtiest first. The round ends once the other logs have
    /// taken `log.cleaner.backoff.ms`, so that neither kind waits long. Returns whether work is
    /// left.
    async fn clean_in(&self, at: usize, clock: Clock) -> bool {
        if self.shard().config.cleaner.settings().passes_max == 0 {
            return false;
        }
        let mut due = Vec::new();
        for Log(log) in self.compacted_in(at) {
            if let Err(stop) = prepare_cleaning(&log, clock.now()).await {
                cleaning_stopped(&log, &stop);
            }
            if let Some(Due { config, backlog, .. }) = next_pass(&log, clock.now()) {
                let is_urgent = config.has_deadline() || config.early_roll_bytes.is_some();
                due.push((is_urgent, backlog.dirty_ratio(), Rc::downgrade(&log)));
            }
        }
        due.sort_by(|a, b| b.0.cmp(&a.0).then(b.1.total_cmp(&a.1)));
        let round = self.shard().config.cleaner.settings().backoff.max(ROUND_MIN);
        let mut has_more = false;
        let mut since = None;
        for (is_urgent, _, log) in due {
            if !is_urgent && now().since(*since.get_or_insert_with(now)) > round {
                return true;
            }
            // A log that waits for its pass may have moved to another shard.
            let Some(log) = log.upgrade() else { continue };
            match pass::run(&log, at, clock).await {
                Ok(is_short) => has_more |= is_short,
                Err(stop) => cleaning_stopped(&log, &stop),
            }
        }
        has_more
    }

    /// How far the store's compacted logs are behind at `time`.
    pub fn cleaning(&self, time: Timestamp) -> CleaningUsage {
        let mut usage = CleaningUsage::default();
        for log in self.shard().logs.borrow().values() {
            let state = log.0.state.borrow();
            let Some(config) = state.core.config().compaction else { continue };
            let backlog = state.backlog(&config, time);
            let cleaning = &state.cleaning;
            if cleaning.is_uncleanable {
                let dir = self.shard().config.dirs[log.0.dir()].path();
                usage.uncleanable.push((dir.to_owned(), backlog.dirty_bytes()));
                continue;
            }
            usage.dirty_ratio_max = usage.dirty_ratio_max.max(backlog.dirty_ratio());
            let delay_ms = state.oldest_dirty(&backlog).map(|it| config.delay_ms(it, time));
            usage.delay_ms_max = usage.delay_ms_max.max(delay_ms.unwrap_or(0));
            let kept_from = config.kept_from(state.committed());
            let held_from = cleaning.expiry.below().max(state.core.start());
            let mut horizons = cleaning.checkpoint.horizons.iter();
            usage.held_back +=
                usize::from(horizons.any(|it| it.is_due(kept_from, time) && it.last >= held_from));
        }
        usage
    }
}

impl OpenLogState {
    fn first_dirty(&self) -> Offset {
        self.cleaning.checkpoint.first_dirty.max(self.core.start())
    }

    /// Everything below is committed, decided, and in segments that are stored.
    fn cleanable_end(&self) -> Offset {
        let stored = self.sealing.keys().next().map_or(self.writer.cursor().segment, |base| *base);
        let decided = self.core.decided_below(self.high_watermark());
        self.committed().min(decided).min(stored).min(self.writer.cursor().segment)
    }

    fn backlog(&self, config: &Compaction, time: Timestamp) -> Backlog {
        Backlog::new(&self.core, config, self.first_dirty(), self.cleanable_end(), time)
    }

    fn oldest_dirty(&self, backlog: &Backlog) -> Option<Timestamp> {
        let (base, oldest) = self.cleaning.oldest_dirty?;
        (backlog.dirty().first()?.segment.base == base).then_some(oldest)
    }
}

/// The log's compaction configs, if the log may be compacted now.
fn compaction(log: &OpenLog) -> Option<Compaction> {
    let state = log.state.borrow();
    let config = state.core.config().compaction?;
    let is_online = state.writer.is_online() && !log.shard.closed.get();
    let is_free = log.tasks.may_begin(Activity::Pass) && !log.is_suspended();
    let is_ready = state.high_watermark.is_some() && now() >= state.cleaning.not_before;
    (is_online && is_free && is_ready && log.dir_failure().is_none()).then_some(config)
}

/// A pass that is due.
struct Due {
    config: Compaction,
    backlog: Backlog,
    expirable_below: Offset,
    /// Whether the dirty records are not due. The backlog then has only the segments with expired
    /// tombstones or markers.
    only_expires: bool,
}

fn next_pass(log: &OpenLog, time: Timestamp) -> Option<Due> {
    let config = compaction(log)?;
    let state = log.state.borrow();
    let mut backlog = state.backlog(&config, time);
    let replicated = state.cleaning.expiry.below().min(backlog.first_dirty);
    let expirable_below = replicated.min(config.kept_from(state.committed()));
    let only_expires = !backlog.is_due(&config, state.oldest_dirty(&backlog), time);
    if only_expires {
        state.cleaning.checkpoint.select_expired(&mut backlog.spans, expirable_below, time);
    }
    (!backlog.spans.is_empty()).then_some(Due { config, backlog, expirable_below, only_expires })
}

fn advance_expiry(log: &OpenLog) {
    let metadata_as_of = log.shard.config.cleaner.metadata_as_of();
    let mut state = log.state.borrow_mut();
    let first_dirty = state.first_dirty();
    state.cleaning.expiry.advance(first_dirty, metadata_as_of, now());
}

/// Rolls the active segment if that is due, and reads the timestamps that the compaction lags need.
async fn prepare_cleaning(log: &Rc<OpenLog>, time: Timestamp) -> Result<(), Stop> {
    if compaction(log).is_some() && log.state.borrow().core.end() > Offset::ZERO {
        tombstones::store(log).await?;
    }
    let Some(config) = compaction(log) else { return Ok(()) };
    advance_expiry(log);
    let first_dirty = log.state.borrow().first_dirty();
    if must_roll(&log.state.borrow().core, &config, first_dirty, time) {
        log.roll().await;
    }
    if config.min_lag_ms == 0 && !config.has_deadline() {
        return Ok(());
    }
    let _reading = log.tasks.begin(Activity::Read).await;
    let dirty: Vec<Span> = {
        let state = log.state.borrow();
        let spans = state.core.spans();
        let end = state.cleanable_end();
        spans.filter(|span| span.end > first_dirty && span.end <= end).collect()
    };
    let read = async {
        for span in dirty.iter().filter(|it| it.segment.largest.is_none()) {
            let largest = largest_timestamp(log, span.segment.base).await?;
            log.state.borrow_mut().core.dated(span.segment.base, largest);
        }
        let known = log.state.borrow().cleaning.oldest_dirty.map(|(base, _)| base);
        if let Some(first) = dirty.first().filter(|first| Some(first.segment.base) != known) {
            let oldest = first_timestamp(log, first).await?;
            log.state.borrow_mut().cleaning.oldest_dirty = Some((first.segment.base, oldest));
        }
        Ok(())
    };
    let read: Result<(), Stop> = read.await;
    let state = log.state.borrow();
    read.map_err(|stop| {
        if state.writer.is_open() && state.core.has_spans(&dirty) { stop } else { Stop::Outdated }
    })
}

/// The timestamp of a segment's first batch. The batch's arrival time is used instead if the
/// timestamp is missing or later.
async fn first_timestamp(log: &OpenLog, span: &Span) -> Result<Timestamp, StorageError> {
    let base = span.segment.base;
    let created = span.segment.created;
    let file = log.shard.file(log, base, false).await?;
    let (result, page) = file.read_at(Buffer::with_capacity(PAGE_BYTES), 0).await;
    result.map_err(StorageError::io(Action::Read, &log.log_path(base)))?;
    let first = BatchHeader::parse(&page).map_or(Timestamp::NONE, |it| it.max_timestamp);
    Ok(if first == Timestamp::NONE { created } else { first.min(created) })
}

/// Logs why a pass ended early, and sets the time of the next attempt.
fn cleaning_stopped(log: &OpenLog, stop: &Stop) {
    let path = log.path();
    let path = path.display();
    let error = stop;
    let retry = match stop {
        Stop::Outdated | Stop::Storage(StorageError::Closed) => return,
        Stop::Storage(error) if error.is_failed_write() => {
            return log.shard.fail_dir(log.dir(), error);
        }
        Stop::Storage(error) if error.may_pass() => {
            warn!(log = %path, %error, "compaction stopped: next attempt in a minute. It needs free space for one segment");
            EXHAUSTED_RETRY
        }
        Stop::Uncleanable(_) | Stop::Storage(_) | Stop::Read(_) => {
            error!(log = %path, %error, "this partition cannot be compacted, so it grows. No record was lost, and other partitions are still compacted. Next attempt in ten minutes");
            log.state.borrow_mut().cleaning.is_uncleanable = true;
            UNCLEANABLE_RETRY
        }
    };
    log.state.borrow_mut().cleaning.not_before = now().after(retry);
}
