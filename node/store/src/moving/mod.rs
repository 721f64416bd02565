//! Moves an open log to another log directory of its node (KIP-113).
//!
//! The log stays the same [`Log`], and keeps its state in memory. Its files are copied to a future
//! directory while the log is written and read (`mirror.rs`). Once little is left, its writes
//! pause, and the copy replaces the files (`switch.rs`). `futures.rs` manages the future
//! directories, including those of an earlier run.
//!
//! Invariants: a log has one task that moves it, and one future directory. A move that fails before the switch leaves the log as
//! it was. The task ends before the log is closed.

mod futures;
mod mirror;
mod switch;

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use flowstone_log::{Activity, names};
use flowstone_runtime::local::Permit;
use flowstone_runtime::{deadline, now, spawn};
use flowstone_types::{Offset, Uuid};
use thiserror::Error;
use tracing::{error, info};

use crate::error::StorageError;
use crate::hand_over::Departure;
use crate::log::{Log, LogState, OpenLog, OpenLogState};
use crate::store::Store;
use futures::{discard_futures, make_future};
use mirror::Mirror;
use switch::switch;

pub(crate) use futures::resume_move;

/// The switch begins once at most this many bytes are left to copy.
const SWITCH_BYTES_MAX: u64 = 4 << 20;
/// The pause before the next attempt, after a switch that took too long or a lack of file
/// descriptors.
const RETRY: Duration = Duration::from_secs(5);

/// Limits how fast moves copy, over all shards.
pub trait MoveThrottle: Send + Sync {
    /// Counts bytes that were copied.
    fn record(&self, bytes: usize);
    /// Whether moves must wait.
    fn is_exceeded(&self) -> bool;
}

/// Why a log does not move.
#[derive(Clone, Debug, Error)]
pub enum MoveError {
    /// The name of its future directory would be too long.
    #[error("the topic's name is too long for a move between log directories")]
    NameTooLong,
    /// The log or a log directory is offline.
    #[error(transparent)]
    Offline(#[from] StorageError),
    /// The future directory could not be made. The reason was logged.
    #[error("the future replica could not be created")]
    NotBegun,
    /// The log directory has reached its limit of assigned replicas that do not exist yet.
    #[error("too many replicas that do not exist are assigned to this log directory")]
    TooManyWishes,
}

/// The copy of a log that moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FutureLog {
    /// The id of its log directory.
    pub directory_id: Uuid,
    /// The bytes of batches that the copy has.
    pub bytes: u64,
    /// The number of offsets that the copy lacks. Within a segment, this is estimated from the
    /// bytes.
    pub lag: i64,
}

/// The move of a log.
pub(crate) struct Moving {
    /// The target log directory. It is the log's own directory if the move is cancelled.
    to: usize,
    /// The log directory that has the future directory.
    made: Option<usize>,
    /// Bytes that are copied, and the offset at which they end.
    copied: (u64, Offset),
    /// The lowest offset to which the log was truncated since the last pass of the copy.
    truncated: Option<Offset>,
    /// Whether the switch is near, so that groups go directly to their segments.
    avoids_journal: bool,
}

impl OpenLogState {
    /// Notes that the files of a log that moves change from `to` on.
    pub fn outdate_copy(&mut self, to: Offset) {
        if let Some(moving) = &mut self.moving {
            moving.truncated = Some(moving.truncated.map_or(to, |before| before.min(to)));
        }
    }

    /// Whether the log is about to leave its directory or its shard. The journal must then have
    /// none of its records.
    pub fn avoids_journal(&self) -> bool {
        self.moving.as_ref().is_some_and(|moving| moving.avoids_journal)
            || !matches!(self.departure, Departure::Stays)
    }
}

impl Store {
    /// Assigns a log that is not open yet to the log directory with this id. The log is then
    /// created there, or moved there. The assignment lasts until the process ends.
    pub fn wish(&self, topic: &str, index: i32, directory_id: Uuid) -> Result<(), MoveError> {
        self.0.take_wish(topic, index);
        let dir = &self.0.config.dirs[self.0.dir_with_id(directory_id)];
        if dir.wish(topic, index) { Ok(()) } else { Err(MoveError::TooManyWishes) }
    }
}

impl Log {
    /// Moves the log to the log directory with this id, in the background. This replaces a running
    /// move. Naming the log's own directory cancels the move. The future resolves once the future
    /// directory exists. The [`crate::Watcher`] is told of the switch.
    pub fn move_to(
        &self,
        directory_id: Uuid,
    ) -> impl Future<Output = Result<(), MoveError>> + use<> {
        let log = self.0.clone();
        let to = self.0.shard.dir_with_id(directory_id);
        log.shard.take_wish(&log.topic, log.partition.index);
        let begun = begin_move(&log, to);
        async move {
            begun?;
            log.until(|state| state.moving.as_ref().is_none_or(|it| it.made == Some(it.to))).await;
            let goes_on = log.state.borrow().moving.is_some() || log.dir() == to;
            if goes_on { Ok(()) } else { Err(MoveError::NotBegun) }
        }
    }

    /// The log's copy in another log directory, while the log moves.
    pub fn future(&self) -> Option<FutureLog> {
        let state = self.0.state.borrow();
        let moving = state.moving.as_ref().filter(|moving| moving.to != self.0.dir())?;
        let nothing = (0, Offset::ZERO);
        let (bytes, end) = if moving.made == Some(moving.to) { moving.copied } else { nothing };
        let lag = (state.readable().0 - end.max(state.core.local_start()).0).max(0);
        let directory_id = self.0.shard.config.dirs[moving.to].directory_id();
        Some(FutureLog { directory_id, bytes, lag })
    }
}

/// Sets the log's target directory, and starts the task that moves the log.
fn begin_move(log: &Rc<OpenLog>, to: usize) -> Result<(), MoveError> {
    if names::future_dir(&log.topic, log.partition.index, 0).is_none() {
        return Err(MoveError::NameTooLong);
    }
    if log.shard.closed.get() {
        return Err(StorageError::Closed.into());
    }
    // As in Kafka: a directory that is offline may have a future directory of this log already.
    let failure = log.shard.config.dirs.iter().find_map(crate::LogDir::failure);
    if let Some(error) = failure.filter(|_| to != log.dir()) {
        return Err(error.into());
    }
    let mut state = log.state.borrow_mut();
    state.must_be_open()?;
    if let Some(moving) = &mut state.moving {
        moving.to = to;
        drop(state);
        log.tasks.notify();
        return Ok(());
    }
    let copied = (0, Offset::ZERO);
    let moving = Moving { to, made: None, copied, truncated: None, avoids_journal: false };
    state.moving = Some(Box::new(moving));
    let (log, begun) = (log.clone(), log.tasks.begin(Activity::Move));
    spawn(async move {
        let _moving = begun.await;
        run_moves(&log).await;
    });
    Ok(())
}

/// Gives the move's task access to the state of the move.
fn with_move<T>(log: &OpenLog, change: impl FnOnce(&mut Moving) -> T) -> T {
    change(log.state.borrow_mut().moving.as_mut().expect("only its task ends a move"))
}

/// Whether the log must still move to `to`.
fn is_bound_for(log: &OpenLog, state: &OpenLogState, to: usize) -> bool {
    let is_wanted = state.moving.as_ref().is_some_and(|moving| moving.to == to);
    is_wanted && state.writer.is_open() && !log.shard.closed.get()
}

/// Fails with [`StorageError::Closed`] if the log no longer moves to `to`.
fn must_be_bound_for(log: &OpenLog, to: usize) -> Result<(), StorageError> {
    if !is_bound_for(log, &log.state.borrow(), to) {
        return Err(StorageError::Closed);
    }
    log.shard.config.dirs[to].failure().map_or(Ok(()), Err)
}

async fn run_moves(log: &Rc<OpenLog>) {
    loop {
        let to = with_move(log, |moving| moving.to);
        let from = log.path();
        let outcome = move_once(log, to).await;
        let is_given_up = is_bound_for(log, &log.state.borrow(), to);
        with_move(log, |moving| (moving.made, moving.avoids_journal) = (None, false));
        let from = from.display();
        let dir = log.shard.config.dirs[to].path().display();
        match &outcome {
            Ok(()) => {}
            Err(StorageError::Closed) => {
                info!(log = %from, to = %dir, "move between log directories stopped");
            }
            Err(error) => {
                error!(log = %from, to = %dir, %error, "move between log directories failed. Remove the cause, then ask for the move again");
            }
        }
        // If a shutdown or a failure of the log has ended the move, the next start resumes it.
        let is_failed = matches!(log.state.borrow().writer.status(), LogState::Failed(_));
        if outcome.is_err()
            && !is_failed
            && !log.shard.closed.get()
            && let Err(error) = discard_futures(log).await
        {
            error!(log = %from, %error, "future replica not removed");
        }
        let mut state = log.state.borrow_mut();
        let next = state.moving.as_ref().map_or(to, |moving| moving.to);
        let is_over = next == to && (outcome.is_ok() || is_given_up);
        if is_over || !is_bound_for(log, &state, next) {
            state.moving = None;
            return;
        }
    }
}

/// Returns `Ok` once the log is in the directory `to`.
async fn move_once(log: &Rc<OpenLog>, to: usize) -> Result<(), StorageError> {
    discard_futures(log).await?;
    if to == log.dir() {
        return Ok(());
    }
    let name = in_dir(log, to, make_future(log, to).await)?;
    let dir = &log.shard.config.dirs[to];
    info!(log = %log.path().display(), to = %dir.path().display(), "moving to another log directory");
    with_move(log, |moving| (moving.made, moving.copied) = (Some(to), (0, Offset::ZERO)));
    log.tasks.notify();
    let mut mirror = Mirror::new(to, dir.path().join(&name));
    loop {
        match round(log, to, &name, &mut mirror).await {
            Ok(Round::Switched) => return Ok(()),
            Ok(Round::Behind) => {}
            Ok(Round::TooSlow) | Err(StorageError::Exhausted { .. }) => {
                with_move(log, |moving| moving.avoids_journal = false);
                let ended = log.until(|state| !is_bound_for(log, state, to));
                deadline(now().after(RETRY), ended).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Copies what the log has now, and switches if little is left then.
async fn round(
    log: &Rc<OpenLog>,
    to: usize,
    name: &str,
    mirror: &mut Mirror,
) -> Result<Round, StorageError> {
    let is_wanted = || must_be_bound_for(log, to).is_ok();
    log.shard.committers[to].journal.release_deleted(log.partition, is_wanted).await?;
    let _turn = turn_to_copy(log, to).await?;
    if !mirror.catch_up(log).await? {
        return Ok(Round::Behind);
    }
    with_move(log, |moving| moving.avoids_journal = true);
    log.tasks.until(|| !log.tasks.has(Activity::Commit)).await;
    log.committer().journal.release(log).await?;
    switch(log, to, name, mirror).await
}

/// Waits for the other logs of this shard that move to `to`. The logs move one at a time, so the
/// first ones free their space early.
async fn turn_to_copy(log: &OpenLog, to: usize) -> Result<Permit, StorageError> {
    must_be_bound_for(log, to)?;
    let mut turn = pin!(log.shard.disks[to].receiving.acquire());
    let mut ended = pin!(log.until(|state| !is_bound_for(log, state, to)));
    poll_fn(|context| match turn.as_mut().poll(context) {
        Poll::Ready(permit) => Poll::Ready(Ok(permit)),
        Poll::Pending => ended.as_mut().poll(context).map(|()| Err(StorageError::Closed)),
    })
    .await
}

/// Takes the log directory `at` offline if the result is a failed write.
fn in_dir<T>(log: &OpenLog, at: usize, result: Result<T, StorageError>) -> Result<T, StorageError> {
    result.inspect_err(|error| log.shard.fail_dir(at, error))
}

/// How a round of a move has ended.
enum Round {
    /// The log is in its new directory.
    Switched,
    /// There is more to copy.
    Behind,
    /// The pause of the log reached its limit before the copy was ready.
    TooSlow,
}
