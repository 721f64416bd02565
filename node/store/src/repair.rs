//! Repairs a damaged segment with batches of other replicas: performs what `flowstone_log::repair` decides.
//!
//! The segment is read from front to back. A *hole* is a range of damaged bytes. If another replica
//! has the same batches, the hole is overwritten in place, which needs no free space, and does not
//! depend on other holes. If that replica is compacted differently, a new segment is written
//! (`cleaning/substitute.rs`). A *lost end* needs a new segment too. It is the rest of a file that
//! is shortened or missing, or everything from a hole that is too large for the memory.
//!
//! Invariants:
//! - A restore changes no intact byte. So a crash leaves each sector as it was, or mended.
//! - A repair gives up for a truncation, a move or a shutdown, also while it waits for another replica.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::Activity;
use flowstone_log::compaction::Span;
use flowstone_log::repair::{
    Fetched, Hole, IndexedEnd, Mend, OwnLog, StandIn, Survey, Surveyed, Unfit,
};
use flowstone_log::scheduling::Class;
use flowstone_log::windows::headers;
use flowstone_runtime::{Buffer, File, OpenOptions, PAGE_BYTES, deadline, now, spawn, wall_clock};
use flowstone_types::{NodeId, Offset};
use thiserror::Error;
use tracing::{info, warn};

use crate::cleaning::{Stop, Substitute, substitute};
use crate::damage::Outcome;
use crate::error::{Action, ReadError, StorageError};
use crate::log::{Inner, Log};
use crate::shortened::indexed_end;

/// How long a repair waits for a compaction of its log to give up. The repairs of other logs wait meanwhile.
const BEGIN_PATIENCE: Duration = Duration::from_secs(5);

/// The replicas that a repair may ask.
pub trait Sources {
    /// The brokers of these replicas.
    fn brokers(&self) -> Vec<NodeId>;
    /// Fetches committed batches from one broker, from the offset `from` on. An error says why
    /// there are none.
    fn fetch(&self, broker: NodeId, from: Offset) -> impl Future<Output = Result<Fetched, String>>;
}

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
        let span = self.span;
        let mut substitutes = Vec::new();
        let indexed = indexed_end(&log.path(), span.segment.base).await?;
        let lost_from = match log.shard.file(log, span.segment.base, false).await {
            Ok(file) => self.mend_holes(&file, &indexed, &mut substitutes).await?,
            Err(error) if ReadError::from(error.clone()).is_missing_file() => {
                Some((0, span.segment.base))
            }
            Err(error) => return Err(error.into()),
        };
        let mut mended: Vec<_> =
            substitutes.iter().map(|(it, from)| (it.offsets.clone(), *from)).collect();
        let mut lost_end = lost_from.map(|(at, next)| Hole::lost_end(at, next..span.end, indexed));
        let mut bytes = span.segment.bytes;
        if let Some(hole) = &mut lost_end {
            let offsets = hole.offsets.clone();
            self.note_unreadable(&offsets);
            // Fetch the first batches before anything is written. That usually shows whether any
            // replica has the lost records.
            let first = self.step_of(hole).await?;
            mended.push((offsets, first.1));
            substitutes.push(first);
            bytes = bytes.max(indexed.position).max(hole.position);
        }
        if substitutes.is_empty() {
            return Ok(());
        }
        let mut found = substitutes.into_iter();
        let next = async || {
            let next = match (found.next(), &mut lost_end) {
                (None, Some(hole)) if !hole.offsets.is_empty() => Some(self.step_of(hole).await?),
                (found, _) => found,
            };
            Ok::<_, Unrepaired>(next.map(|(substitute, _)| substitute))
        };
        substitute(log, (span, bytes), next).await?;
        for (offsets, from) in mended {
            self.count(&offsets, from);
        }
        Ok(())
    }

    /// Overwrites the damaged ranges (*holes*) that can be repaired in place, and adds the others
    /// to `substitutes`. If the segment's end is lost, returns the position and the offset at which
    /// the loss begins.
    async fn mend_holes(
        &mut self,
        file: &File,
        indexed: &IndexedEnd,
        substitutes: &mut Vec<(Substitute, NodeId)>,
    ) -> Result<Option<(u64, Offset)>, Unrepaired> {
        let log = self.log;
        let mut survey = Survey::new(self.span, self.bytes_max);
        let mut window = Bytes::new();
        let mut first_error = None;
        let mut held_bytes = 0;
        let lost_from = loop {
            let began = survey.position();
            let surveyed = survey.feed(&window, &log.state.borrow().core.epochs);
            let position = survey.position();
            let next = survey.next_offset();
            let hole = match surveyed {
                Ok(Surveyed::More(bytes)) => {
                    window = self.read(file, position, bytes).await?;
                    continue;
                }
                Ok(Surveyed::Hole(hole))
                    if hole.is_readable || hole.bytes.len() <= self.bytes_max =>
                {
                    hole
                }
                Ok(Surveyed::Hole(hole)) => break Some((hole.position, hole.offsets.start)),
                Ok(Surveyed::End) if !indexed.shows_loss(position, &(next..self.span.end)) => {
                    break None;
                }
                Ok(Surveyed::End) | Err(Unfit::TooLarge(_)) => break Some((position, next)),
                Err(unfit) => return Err(unfit.into()),
            };
            window = window.slice((hole.end() - began) as usize..);
            let stays = match self.find_stand_in(&hole).await {
                Ok((Mend::Restore(batches), from)) => {
                    self.restore(&hole, batches, from).await?;
                    continue;
                }
                Ok((Mend::Substitute { batches, compacted_below }, from)) => {
                    held_bytes += batches.len();
                    let positions = hole.position..hole.end();
                    let offsets = hole.offsets.clone();
                    let fits = held_bytes <= self.bytes_max;
                    let found = (Substitute { positions, offsets, batches, compacted_below }, from);
                    substitutes.extend(fits.then_some(found));
                    (!fits).then_some(Unfit::TooLarge(self.bytes_max).into())
                }
                Err(why @ Unrepaired::Stopped(_)) => return Err(why),
                // The file may end within a batch.
                Err(_) if !hole.is_readable && hole.end() == self.span.segment.bytes => {
                    break Some((hole.position, hole.offsets.start));
                }
                Err(why) => Some(why),
            };
            first_error = first_error.or(stays);
            if !hole.is_readable {
                self.note_unreadable(&hole.offsets);
            }
        };
        first_error.map_or(Ok(lost_from), Err)
    }

    fn note_unreadable(&mut self, offsets: &Range<Offset>) {
        let from = offsets.start.max(self.log.state.borrow().core.local_start());
        if from < offsets.end {
            self.outcome.unreadable.get_or_insert(from);
        }
    }

    /// Fetches the next batches of a segment's lost end, and advances `hole` past them. After the
    /// last step, `hole.offsets` is empty.
    async fn step_of(&self, hole: &mut Hole) -> Result<(Substitute, NodeId), Unrepaired> {
        let (Mend::Substitute { batches, compacted_below }, from) =
            self.find_stand_in(hole).await?
        else {
            unreachable!("a lost end has no bytes to restore")
        };
        let last = headers(std::slice::from_ref(&batches)).last();
        let next = last.map_or(hole.offsets.end, |(_, header)| header.last_offset().plus(1));
        let bytes = self.span.segment.bytes;
        let offsets = hole.offsets.start..next;
        let positions = hole.position.min(bytes)..bytes;
        hole.position += batches.len() as u64;
        hole.offsets.start = next;
        Ok((Substitute { positions, offsets, batches, compacted_below }, from))
    }

    /// The batches that replace a hole, and the broker that has sent the last of them. One replica
    /// may be compacted further than another, so each broker is tried as the first one.
    async fn find_stand_in(&self, hole: &Hole) -> Result<(Mend, NodeId), Unrepaired> {
        let mut brokers = self.sources.brokers();
        let mut reasons = Vec::new();
        for _ in 0..brokers.len() {
            match self.ask_in_turn(hole, &brokers).await? {
                Ok(found) => return Ok(found),
                Err(why) => reasons.push(format!("broker {}: {why}", brokers[0])),
            }
            brokers.rotate_left(1);
        }
        Err(Unrepaired::NoCopy(reasons.join("; ")))
    }

    /// Fetches the batches for a hole from the first broker. If a broker's copy ends or fails, the
    /// next broker continues.
    async fn ask_in_turn(
        &self,
        hole: &Hole,
        brokers: &[NodeId],
    ) -> Result<Result<(Mend, NodeId), String>, Stop> {
        let log = Log(self.log.clone());
        let mut stand_in = StandIn::new(hole, self.bytes_max);
        let mut at = 0;
        let mut failures_left = 0;
        while let Some(from) = stand_in.wanted() {
            let fetch = self.sources.fetch(brokers[at], from.max(log.log_start()));
            let added = self.unless_outdated(fetch).await?.and_then(|fetched| {
                log.with_epochs(|epochs| stand_in.add(&fetched, epochs))
                    .map_err(|it| it.to_string())
            });
            match added {
                Ok(()) => failures_left = brokers.len() - 1,
                Err(why) if failures_left == 0 => return Ok(Err(why)),
                Err(_) => (at, failures_left) = ((at + 1) % brokers.len(), failures_left - 1),
            }
        }
        let own = OwnLog {
            is_compacted: log.config().compaction.is_some(),
            tombstones: log.tombstone_state(),
            durable_end: log.durable_end(),
            index_interval_bytes: log.config().index_interval_bytes,
        };
        Ok(stand_in.verdict(&own).map(|mend| (mend, brokers[at])).map_err(|it| it.to_string()))
    }

    /// Writes the hole's original batches over the pages that differ from them.
    async fn restore(&mut self, hole: &Hole, batches: Bytes, from: NodeId) -> Result<(), Stop> {
        let differs = |(old, new): (&u8, &u8)| old != new;
        let pairs = || hole.bytes.iter().zip(&batches[..]);
        let Some((first, last)) = pairs().position(differs).zip(pairs().rposition(differs)) else {
            return Ok(());
        };
        // Write whole pages, which the kernel need not read first. So an unreadable sector is
        // replaced too.
        let skip = hole.position as usize % PAGE_BYTES;
        let start = ((skip + first) / PAGE_BYTES * PAGE_BYTES).saturating_sub(skip);
        let end = ((skip + last + 1).next_multiple_of(PAGE_BYTES) - skip).min(batches.len());

        let log = self.log;
        let base = self.span.segment.base;
        let _step = self.unless_outdated(log.tasks.begin(Activity::PassStep)).await?;
        let _swap = log.tasks.begin(Activity::Swap).await;
        self.check()?;
        // Direct I/O is not used here: it writes only whole pages, and so could lengthen the file.
        let path = log.log_path(base);
        let options = OpenOptions { write: true, ..<_>::default() };
        let file =
            File::open(&path, options).await.map_err(StorageError::io(Action::Open, &path))?;
        let written = file.write_at(vec![batches.slice(start..end)], hole.position + start as u64);
        written.await.map_err(StorageError::io(Action::Write, &path))?;
        file.datasync().await.map_err(StorageError::io(Action::Flush, &path))?;
        log.shard.reads.borrow_mut().forget(log.id, Some(base));
        self.count(&hole.offsets, from);
        Ok(())
    }

    fn count(&mut self, offsets: &Range<Offset>, from: NodeId) {
        let log = self.log;
        let path = self.log.log_path(self.span.segment.base);
        self.outcome.has_mended = true;
        log.shard.repairs.set(log.shard.repairs.get() + 1);
        info!(path = %path.display(), first_offset = %offsets.start, last_offset = %offsets.end.plus(-1), broker = from.0, "damaged records were replaced from another replica. Check the disk");
    }

    /// At least `bytes` of the segment from `position` on. Zeros stand for the pages that the disk cannot read.
    async fn read(&self, file: &File, position: u64, bytes: usize) -> Result<Bytes, Stop> {
        let skip = position as usize % PAGE_BYTES;
        let page = position - skip as u64;
        let len = (skip + bytes).max(self.log.log_dir().drive().step_bytes());
        let len = len.min((self.span.segment.bytes - page) as usize);
        if let Some(all) = self.read_pages(file, page, len).await? {
            return Ok(all.slice(skip..));
        }
        let mut all = vec![0; len];
        for (at, part) in (page..).step_by(PAGE_BYTES).zip(all.chunks_mut(PAGE_BYTES)) {
            if let Some(read) = self.read_pages(file, at, part.len()).await? {
                part.copy_from_slice(&read);
            }
        }
        Ok(Bytes::from(all).slice(skip..))
    }

    /// Reads `len` bytes at the position `at`. `None` if the disk does not return all of them.
    async fn read_pages(&self, file: &File, at: u64, len: usize) -> Result<Option<Bytes>, Stop> {
        self.check()?;
        let turn = self.log.log_dir().drive().turn(Class::Background, len).await;
        let (read, buffer) = turn.run(file.read_at(Buffer::for_read(len), at)).await;
        let path = self.log.log_path(self.span.segment.base);
        match read.map_err(StorageError::io(Action::Read, &path)) {
            Ok(read) if read >= len => Ok(Some(buffer.freeze().slice(..len))),
            Err(error) if error.may_pass() => Err(error.into()),
            Ok(_) | Err(_) => Ok(None),
        }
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
