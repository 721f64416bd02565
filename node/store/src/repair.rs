//! Repairs a damaged segment with batches of other replicas: performs what `flowstone_log::repair` decides.
//!
//! The segment is read from front to back. A *hole* is a range of damaged bytes. If another replica
//! has the same batches, the hole is overwritten in place, which needs no free space, and does not
//! depend on other holes. If that replica is compacted differently, a new segment is written
//! (`cleaning/substitute.rs`). A *lost end* needs a new segment too. It is the rest of a file that
//! is shortened or missing, or everything from a hole that is too large for the memory.
//!
//! | file | its job |
//! |---|---|
//! | `search.rs` | reads the segment, and finds its holes and its lost end |
//! | `sources.rs` | fetches the batches for one hole from other replicas |
//! | `holes.rs` | decides what happens to each hole, and overwrites it in place if possible |
//! | `rewrite.rs` | gives a new segment the batches that do not fit in place |
//!
//! Invariants:
//! - A restore changes no intact byte. So a crash leaves each sector as it was, or mended.
//! - A repair gives up for a truncation, a move or a shutdown, also while it waits for another replica.

mod holes;
mod rewrite;
mod search;
mod sources;

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use flowstone_log::Activity;
use flowstone_log::compaction::Span;
use flowstone_log::repair::{Hole, Unfit};
use flowstone_runtime::{deadline, now, spawn, wall_clock};
use flowstone_types::{NodeId, Offset};
use thiserror::Error;
use tracing::{info, warn};

use crate::cleaning::Stop;
use crate::damage::Outcome;
use crate::error::{ReadError, StorageError};
use crate::log::{Inner, Log};
use crate::shortened::indexed_end;
use rewrite::Substitutes;

pub use sources::Sources;

/// How long a repair waits for a compaction of its log to give up. The repairs of other logs wait meanwhile.
const BEGIN_PATIENCE: Duration = Duration::from_secs(5);

/// Why damage could not be repaired.
#[derive(Debug, Error)]
enum Unrepaired {
    #[error("no in-sync replica has batches that can stand in ({0})")]
    NoCopy(String),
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
    /// `bytes_max` limits the memory of each of these: the damaged bytes, the fetched batches that
    /// replace them, and the batches that wait for a new segment.
    pub async fn repair(&self, sources: &impl Sources, bytes_max: usize) {
        let log = &self.0;
        if log.state.borrow().has_active_damage() && !sources.brokers().is_empty() {
            // The segment is rolled in a task of its own, because the repairs of other logs must
            // not wait for this disk.
            let log = self.clone();
            spawn(async move { log.end_active_segment(wall_clock()).await });
        }
        for span in log.due_repairs() {
            if sources.brokers().is_empty() || log.tasks.has(Activity::Move) {
                return;
            }
            let begun = deadline(now().after(BEGIN_PATIENCE), log.tasks.begin(Activity::Repair));
            let Some(_repair) = begun.await else { return };
            if !log.state.borrow_mut().begin_repair(&span) {
                continue;
            }
            let mut repair = Repair { log, span, sources, bytes_max, outcome: Outcome::default() };
            match repair.run().await {
                Ok(()) => repair.outcome.is_whole = true,
                Err(Unrepaired::Stopped(Stop::Storage(error))) if error.is_failed_write() => {
                    return log.shard.fail_dir(log.dir(), &error);
                }
                // The files have changed during the repair, so the error does not indicate damage.
                Err(_) if repair.check().is_err() => continue,
                Err(why) => {
                    warn!(path = %log.log_path(span.segment.base).display(), "the damaged segment is not repaired yet, and this is tried again: {why}. See \"Damaged files\" in docs/repair.md");
                }
            }
            log.repair_ended(span.segment.base, &repair.outcome);
        }
    }
}

/// One attempt for one segment.
struct Repair<'a, S> {
    log: &'a Rc<Inner>,
    span: Span,
    sources: &'a S,
    bytes_max: usize,
    outcome: Outcome,
}

impl<S: Sources> Repair<'_, S> {
    /// Repairs as many holes as possible. Returns the reason for the first hole that stays.
    async fn run(&mut self) -> Result<(), Unrepaired> {
        let log = self.log;
        let base = self.span.segment.base;
        let mut substitutes = Substitutes::default();
        let indexed = indexed_end(&log.path(), base).await?;
        let lost_end = match log.shard.file(log, base, false).await {
            Ok(file) => self.mend_holes(&file, indexed, &mut substitutes).await?,
            Err(error) if ReadError::from(error.clone()).is_missing_file() => {
                Some(Hole::lost_end(0, base..self.span.end, indexed))
            }
            Err(error) => return Err(error.into()),
        };
        self.rewrite(substitutes, lost_end, indexed).await
    }

    fn note_unreadable(&mut self, offsets: &Range<Offset>) {
        let from = offsets.start.max(self.log.state.borrow().core.local_start());
        if from < offsets.end {
            self.outcome.unreadable.get_or_insert(from);
        }
    }

    fn count(&mut self, offsets: &Range<Offset>, from: NodeId) {
        let log = self.log;
        let path = self.log.log_path(self.span.segment.base);
        self.outcome.has_mended = true;
        log.shard.repairs.set(log.shard.repairs.get() + 1);
        info!(path = %path.display(), first_offset = %offsets.start, last_offset = %offsets.end.plus(-1), broker = from.0, "damaged records were replaced from another replica. Check the disk");
    }

    /// Whether the repair may go on.
    fn check(&self) -> Result<(), Stop> {
        let log = self.log;
        let state = self.log.state.borrow();
        let is_online = state.goes_on() && log.dir_failure().is_none() && !log.shard.closed.get();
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
