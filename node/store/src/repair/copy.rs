//! Copies the records of a damaged log again, into new segments beside the old ones. The log stays in use meanwhile.
//!
//! All replicas of a log that was never compacted have the same batches, so only the damaged
//! segment is copied. For any other log, all segments are copied. Each old segment gets a new one
//! with its name, and the batches decide the new indexes.

use flowstone_log::compaction::Span;
use flowstone_log::repair::{LogCopy, Scope, Source};
use flowstone_log::{Active, ProducerState, Segment};
use flowstone_runtime::{now, spawn, wall_clock};
use flowstone_types::{Instant, Offset, millis};
use tracing::info;

use super::{Repair, Sources, Unrepaired};
use crate::cleaning::{Output, Pass, discard};
use crate::error::{Action, StorageError};
use crate::log::Log;
use crate::shortened::indexed_end;
use crate::truncation::producers_at;

/// The new segments take at most one in this many of the free bytes. Producers need the rest.
const FREE_SHARE: u64 = 2;

/// One attempt to copy some segments.
pub(super) struct Attempt {
    pub scope: Scope,
    pub copy: LogCopy,
    /// The new segments whose files are written.
    pub segments: Vec<Segment>,
    /// Whether the new segments lack the deleted records below the log start offset.
    pub has_skipped: bool,
    /// The sources, the preferred one first.
    order: Vec<Source>,
    /// The producer state after the copied batches. It has the first offset of each aborted
    /// transaction.
    producers: ProducerState,
    began: Instant,
    /// The free bytes of the log directory when the attempt began.
    free: u64,
    bytes: u64,
}

impl Attempt {
    /// Counts bytes of the new segments.
    const fn take_room(&mut self, bytes: u64) -> Result<(), Unrepaired> {
        self.bytes += bytes;
        check_room(self.bytes, self.free)
    }
}

const fn check_room(bytes: u64, free: u64) -> Result<(), Unrepaired> {
    let needed = bytes * FREE_SHARE;
    if needed > free { Err(Unrepaired::NoRoom { needed, free }) } else { Ok(()) }
}

impl<S: Sources> Repair<'_, S> {
    /// Replaces the segment whose records are damaged from `offset` on. After an error, the log has the same records as before.
    pub(super) async fn copy_again(&mut self, offset: Offset) -> Result<(), Unrepaired> {
        let log = Log(self.log.clone());
        self.find_intact_replica(offset.max(log.local_start())).await?;
        self.log.state.borrow_mut().damaged.set_awaits_copy(self.span.segment.base, true);
        let _turn = self.unless_outdated(self.log.shard.copying_again.acquire()).await?;
        let brokers = self.sources.brokers().into_iter().map(Source::Broker);
        let mut order: Vec<Source> = [Source::Own].into_iter().chain(brokers).collect();
        let compacted_below = log.tombstone_state().expired_below.max(Some(log.compacted_below()));
        if log.config().compaction.is_none() && compacted_below <= Some(log.log_start()) {
            match self.copy_and_swap(Scope::Segment, &[self.span], &order).await {
                Err(Unrepaired::MayRevive(_)) => {} // Another replica has been compacted.
                done => return done,
            }
        }
        let spans = self.seal_all().await?;
        let mut copied = self.copy_and_swap(Scope::Log, &spans, &order).await;
        // The replica that has removed most tombstones must give the first batches, so each broker is tried as the first source.
        order.rotate_left(1);
        let brokers = order.len() - 1;
        for _ in 0..brokers {
            if matches!(copied, Err(Unrepaired::MayRevive(_))) {
                copied = self.copy_and_swap(Scope::Log, &spans, &order).await;
                order[..brokers].rotate_left(1);
            }
        }
        copied
    }

    /// Ends the active segment, and returns all segments before the next one. Later segments get their records before any replica
    /// has compacted them, so they fit any copy.
    async fn seal_all(&self) -> Result<Vec<Span>, Unrepaired> {
        let log = Log(self.log.clone());
        check_room(log.size(), self.free_bytes().await?)?;
        if log.tombstone_state().copying_from.is_some() {
            return Err(Unrepaired::Behind);
        }
        let end = log.log_end();
        spawn(async move { log.end_active_segment().await });
        self.replicated(|state| {
            state.core.spans().find(|span| span.end >= end).is_some_and(|it| state.may_repair(&it))
        })
        .await?;
        let core = &self.log.state.borrow().core;
        let spans = core.spans().filter(|span| span.end > core.local_start());
        Ok(spans.take_while(|span| span.segment.base < end).collect())
    }

    async fn free_bytes(&self) -> Result<u64, StorageError> {
        let space = self.log.log_dir().measure_space().await;
        Ok(space.map_err(StorageError::io(Action::Find, &self.log.path()))?.usable)
    }

    async fn copy_and_swap(
        &mut self,
        scope: Scope,
        spans: &[Span],
        order: &[Source],
    ) -> Result<(), Unrepaired> {
        let log = self.log;
        let path = log.path();
        // A `*.cleaned` file of an earlier pass would make startup abandon this swap.
        discard(&path).await?;
        let pass = Pass::of_repair(log);
        let copied = async {
            let mut attempt = self.begin_attempt(scope, spans, order).await?;
            for span in spans {
                self.copy_segment(&pass, &mut attempt, span).await?;
            }
            self.swap(&pass, spans, attempt).await
        };
        let copied = copied.await;
        if copied.is_err()
            && log.state.borrow().writer.is_open()
            && let Err(error) = discard(&path).await
        {
            log.shard.fail_dir(log.dir(), &error);
        }
        let offsets = copied?;
        log.state.borrow_mut().damaged.forget(&offsets);
        self.count();
        info!(log = %path.display(), first_offset = %offsets.start, last_offset = %offsets.end.plus(-1), "damaged records were replaced from another replica, in a new copy of these offsets. Check the disk");
        Ok(())
    }

    async fn begin_attempt(
        &self,
        scope: Scope,
        spans: &[Span],
        order: &[Source],
    ) -> Result<Attempt, Unrepaired> {
        let log = self.log;
        let damaged = self.span.segment;
        let free = self.free_bytes().await?;
        let indexed = indexed_end(&log.path(), damaged.base).await?;
        let lost_bytes = indexed.position.saturating_sub(damaged.bytes);
        check_room(spans.iter().map(|it| it.segment.bytes).sum::<u64>() + lost_bytes, free)?;
        let producers = match scope {
            Scope::Segment => producers_at(log, damaged.base).await?,
            Scope::Log => ProducerState::default(),
        };
        let is_compacted = log.state.borrow().core.config().compaction.is_some();
        Ok(Attempt {
            scope,
            copy: LogCopy::new(scope, is_compacted),
            segments: Vec::new(),
            has_skipped: false,
            order: order.to_vec(),
            producers,
            began: now(),
            free,
            bytes: 0,
        })
    }

    /// Writes the new segment for an old one. A source that is less compacted may fill several.
    async fn copy_segment(
        &self,
        pass: &Pass<'_>,
        attempt: &mut Attempt,
        span: &Span,
    ) -> Result<(), Unrepaired> {
        let log = Log(self.log.clone());
        let config = log.config();
        let old = span.segment;
        let bytes_max = old.bytes.max(config.segment_bytes.into());
        let mut order = attempt.order.clone();
        let mut segment = Active::new(old.base, old.created);
        let mut output = Output::create(pass, old.base, bytes_max).await?;
        attempt.copy.begin_segment(old.base..span.end);
        loop {
            if attempt.copy.skip_deleted(log.local_start()) {
                attempt.has_skipped = true;
                attempt.producers = ProducerState::default();
            }
            if attempt.copy.wanted().is_none() {
                break;
            }
            let is_late = |retention_ms| now().since(attempt.began) >= millis(retention_ms);
            if config.compaction.is_some_and(|it| is_late(it.delete_retention_ms)) {
                attempt.copy.note_late();
            }
            let batches = self.next_batches(&mut attempt.copy, attempt.scope, &mut order).await?;
            for (header, batch) in batches {
                attempt.take_room(batch.len() as u64)?;
                let is_full = segment.bytes > 0 && segment.bytes + batch.len() as u64 > bytes_max;
                if is_full || !segment.fits(header.last_offset()) {
                    let base = header.base_offset;
                    let full = std::mem::replace(&mut segment, Active::new(base, old.created));
                    attempt.segments.push(output.finish(full, old.modified).await?);
                    output = Output::create(pass, base, bytes_max).await?;
                }
                segment.push(&header, config.index_interval_bytes);
                if let Some(aborted) = attempt.producers.replay(&header, &batch, wall_clock()) {
                    segment.aborted.push(aborted);
                }
                output.write(&batch).await?;
            }
        }
        attempt.segments.push(output.finish(segment, old.modified).await?);
        Ok(())
    }
}
