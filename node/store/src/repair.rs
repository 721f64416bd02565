//! Repairs a damaged segment with batches of other replicas: performs what `flowstone_log::repair` decides.
//!
//! The segment is read from front to back. A *hole* is a range of damaged bytes. If another replica has the same batches, the hole is
//! overwritten in place, which needs no free space, and does not depend on other holes. In all other cases, the replica copies its
//! records again, into new segments beside the old ones.
//!
//! | file | its job |
//! |---|---|
//! | `search.rs` | reads the segment, and finds its holes |
//! | `sources.rs` | fetches batches from other replicas, or from this one |
//! | `holes.rs` | overwrites holes in place |
//! | `copy.rs` | writes the new segments |
//! | `swap.rs` | puts them in the place of the old ones |
//!
//! Invariants:
//! - A restore changes no intact byte. So a crash leaves each sector as it was, or repaired.
//! - A crash during a copy leaves all old segments, or all new ones.
//! - A repair is aborted by a truncation, a move or a shutdown, even while it waits for another
//!   replica.
//! - A shard mends the holes of one segment at a time, and makes one copy at a time. Neither waits for the other.

mod copy;
mod holes;
mod search;
mod sources;
mod swap;

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use flowstone_log::Activity;
use flowstone_log::compaction::Span;
use flowstone_log::repair::Unfit;
use flowstone_runtime::local::Permit;
use flowstone_runtime::{deadline, now, sleep, spawn};
use flowstone_types::Offset;
use thiserror::Error;
use tracing::warn;

use crate::cleaning::Stop;
use crate::damage::Outcome;
use crate::error::{ReadError, StorageError};
use crate::log::{Log, OpenLog, OpenLogState};

pub use sources::Sources;

/// How long a repair waits for a compaction of its log to give up. The repairs of other logs wait meanwhile.
const BEGIN_PATIENCE: Duration = Duration::from_secs(5);
/// How long a copy waits for replication, and how often it checks.
const REPLICATION_PATIENCE: Duration = Duration::from_secs(10);
const REPLICATION_PAUSE: Duration = Duration::from_millis(50);

/// Why damage could not be repaired.
#[derive(Debug, Error)]
enum Unrepaired {
    #[error("no other replica has the records intact ({0})")]
    NoIntactReplica(String),
    #[error("the intact parts of the replicas are compacted differently ({0})")]
    MayRevive(String),
    #[error("a new copy needs at least {needed} free bytes in the log directory, which has {free}")]
    NoRoom { needed: u64, free: u64 },
    #[error("a new copy must wait until this replica has caught up, and its records are committed")]
    Behind,
    #[error(transparent)]
    Unfit(#[from] Unfit),
    #[error(transparent)]
    Stopped(#[from] Stop),
}

impl From<StorageError> for Unrepaired {
    fn from(error: StorageError) -> Self {
        Self::Stopped(error.into())
    }
}

impl Log {
    /// Tries to repair the segments for which [`crate::Watcher::repair_due`] was called.
    /// `bytes_max` limits the memory for damaged bytes. Larger damage is not overwritten in place.
    /// Different logs may be repaired at once, but each by only one caller.
    pub async fn repair(&self, sources: &impl Sources, bytes_max: usize) {
        let log = &self.0;
        if log.state.borrow().has_active_damage() && !sources.brokers().is_empty() {
            // The segment is rolled in a task of its own, because the repairs of other logs must
            // not wait for this disk.
            let log = self.clone();
            spawn(async move { log.end_active_segment().await });
        }
        for span in log.due_repairs() {
            let mending = log.shard.mending.acquire().await;
            if sources.brokers().is_empty() || log.tasks.has(Activity::Move) {
                return;
            }
            let begun = deadline(now().after(BEGIN_PATIENCE), log.tasks.begin(Activity::Repair));
            let Some(repairing) = begun.await else { return };
            if !log.state.borrow_mut().begin_repair(&span) {
                continue;
            }
            let mut repair = Repair { log, span, sources, bytes_max, outcome: Outcome::default() };
            match repair.run(mending).await {
                Ok(()) => repair.outcome.is_whole = true,
                Err(Unrepaired::Stopped(Stop::Storage(error))) if error.is_failed_write() => {
                    return log.shard.fail_dir(log.dir(), &error);
                }
                // The files have changed during the repair, so the error does not indicate damage.
                Err(_) if repair.check().is_err() => continue,
                Err(why) => {
                    repair.outcome.why_not = Some(why.to_string());
                    warn!(path = %log.log_path(span.segment.base).display(), "the damaged segment is not repaired yet, and this is tried again: {why}. See \"Damaged files\" in docs/repair.md");
                }
            }
            let is_lost = span.segment.bytes == 0 && !repair.outcome.is_whole;
            log.repair_ended(span.segment.base, repair.outcome);
            drop(repairing);
            if is_lost {
                self.skip_vanished(span.segment.base, span.end, sources).await;
            }
        }
    }
}

/// One attempt for one segment.
struct Repair<'a, S> {
    log: &'a Rc<OpenLog>,
    span: Span,
    sources: &'a S,
    bytes_max: usize,
    outcome: Outcome,
}

impl<S: Sources> Repair<'_, S> {
    /// Restores as many holes as possible. Copies the records again if that leaves damage which other replicas can repair.
    async fn run(&mut self, mending: Permit) -> Result<(), Unrepaired> {
        self.check()?;
        let log = self.log;
        let base = self.span.segment.base;
        let mut inexact = match log.shard.file(log, base, false).await {
            Ok(file) => self.mend_holes(&file).await?,
            Err(error) if ReadError::from(error.clone()).is_missing_file() => Some(base),
            Err(error) => return Err(error.into()),
        };
        let reported = log.state.borrow().damaged.unreadable_offset_in(base);
        if let (None, Some(offset)) = (inexact, reported) {
            // The batches look intact, but an index may contradict them, or be damaged itself.
            inexact = (!self.unless_outdated(log.can_read(offset)).await?).then_some(offset);
        }
        let Some(offset) = inexact else { return Ok(()) };
        self.note_unreadable(offset);
        drop(mending);
        let copied = self.copy_again(offset).await;
        if matches!(copied, Err(Unrepaired::NoIntactReplica(_))) {
            log.state.borrow_mut().damaged.set_awaits_copy(base, false);
        }
        copied
    }

    fn note_unreadable(&mut self, offset: Offset) {
        let offset = offset.max(self.log.state.borrow().core.local_start());
        if offset < self.span.end {
            self.outcome.unreadable.get_or_insert(offset);
        }
    }

    fn count(&mut self) {
        self.outcome.has_mended = true;
        self.log.shard.repairs.update(|repairs| repairs + 1);
    }

    /// Waits until replication has `reached` a state.
    async fn replicated(&self, reached: impl Fn(&OpenLogState) -> bool) -> Result<(), Unrepaired> {
        let until = now().after(REPLICATION_PATIENCE);
        while !reached(&self.log.state.borrow()) {
            if now() >= until {
                return Err(Unrepaired::Behind);
            }
            self.unless_outdated(sleep(REPLICATION_PAUSE)).await?;
        }
        Ok(())
    }

    /// Whether the repair may go on.
    fn check(&self) -> Result<(), Stop> {
        let log = self.log;
        let state = self.log.state.borrow();
        let is_online =
            state.writer.is_open() && log.dir_failure().is_none() && !log.shard.closed.get();
        let is_current = state.cleaning.is_untruncated() && state.core.has_spans(&[self.span]);
        let may_go_on = is_online && is_current && log.tasks.may_begin(Activity::Repair);
        if may_go_on { Ok(()) } else { Err(Stop::Outdated) }
    }

    /// Waits for `work`. Gives up as soon as the repair may not go on.
    async fn unless_outdated<T>(&self, work: impl Future<Output = T>) -> Result<T, Stop> {
        let mut work = pin!(work);
        let mut outdated = pin!(self.log.tasks.until(|| self.check().is_err()));
        poll_fn(|context| match outdated.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(Stop::Outdated)),
            Poll::Pending => work.as_mut().poll(context).map(Ok),
        })
        .await
    }
}
