//! The transactions of a log: verification, markers, where the first undecided one begins, and which were aborted.

use std::ops::Range;
use std::path::Path;

use flowstone_log::{
    AbortedTransaction, Activity, FileKind, Located, Marker, Refused, Ticket, TransactionIndex,
    TransactionalWrite, names,
};
use flowstone_runtime::fs;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use crate::error::{Action, AppendError, ReadError, StorageError};
use crate::log::Log;
use crate::truncation::producers_at;

impl Log {
    /// Begins to verify a transactional write. `None` if its transaction is open here already.
    pub fn begin_verification(
        &self,
        write: &TransactionalWrite,
        now: Timestamp,
    ) -> Result<Option<Ticket>, AppendError> {
        let core = &mut self.0.state.borrow_mut().core;
        let end = core.end();
        Ok(core.producers.begin_verification(write, end, now).map_err(Refused::from)?)
    }

    /// Notes that the coordinator has verified a write. Returns false if a marker has voided that answer.
    #[must_use]
    pub fn confirm_verification(&self, ticket: Ticket) -> bool {
        self.0.state.borrow_mut().core.producers.confirm(ticket)
    }

    /// Forgets a verification that the coordinator has refused.
    pub fn abandon_verification(&self, ticket: Ticket) {
        self.0.state.borrow_mut().core.producers.abandon(ticket);
    }

    /// Appends a marker, as [`Log::append`] appends a batch. Returns its offset. In every durability
    /// mode, the marker is durable only once it is on stable storage.
    pub fn append_marker(
        &self,
        marker: &Marker,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Offset, AppendError> {
        self.takes()?;
        let (bytes, placed) = self.0.state.borrow_mut().core.append_marker(marker, epoch, now)?;
        let offset = placed.base_offset;
        self.write_placed(bytes, placed, epoch, true);
        Ok(offset)
    }

    /// The first offset of the oldest transaction without a marker below the high watermark. `None` if there is none.
    pub fn first_undecided(&self) -> Option<Offset> {
        let state = self.0.state.borrow();
        state.core.first_undecided(state.high_watermark())
    }

    /// See [`flowstone_log::Log::follow_stable`].
    pub fn follow_stable(&self, start: Offset, stable: Offset, high_watermark: Offset) {
        self.0.state.borrow_mut().core.follow_stable(start, stable, high_watermark);
    }

    /// When the oldest open transaction was last written to, or when the log was opened.
    pub fn oldest_transaction_seen(&self) -> Option<Timestamp> {
        self.0.state.borrow().core.producers.first_open_seen()
    }

    /// The aborted transactions that begin before the end of `range`, and have their markers at or
    /// after its start. The start must be a local offset. For remote records, the start is above
    /// the end.
    pub async fn aborted(
        &self,
        range: Range<Offset>,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let _reading = self.0.tasks.begin(Activity::Read).await;
        loop {
            let active = || self.0.state.borrow().core.active().base;
            let before = active();
            let found = self.aborted_in_segments(&range).await?;
            // A segment that ended meanwhile was neither among the stored ones nor the active one.
            if active() == before {
                return Ok(found);
            }
        }
    }

    async fn aborted_in_segments(
        &self,
        range: &Range<Offset>,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        self.must_have(range.start)?;
        let mut found = Vec::new();
        let log = &self.0;
        if let Some(base) = self.first_lost_index(range.start) {
            Box::pin(self.must_be_decided_before(base, range.end)).await?;
        }
        let stored: Vec<Located> = {
            let state = log.state.borrow();
            let with_aborted = state.core.with_aborted(range.start);
            with_aborted.map(|segment| state.core.locate(segment.base)).collect()
        };
        for segment in stored {
            let sealing = log.state.borrow().sealing.get(&segment.base).cloned();
            let is_complete = match sealing {
                Some(sealed) => sealed.aborted.collect(range, &mut found),
                // The future is boxed. Otherwise it would enlarge the future of every fetch.
                None => Box::pin(self.collect_stored(segment, range, &mut found)).await?,
            };
            if is_complete {
                return Ok(found);
            }
        }
        let _ = log.state.borrow().core.active().aborted.collect(range, &mut found);
        self.must_have(range.start)?;
        Ok(found)
    }

    /// The first segment after `offset` that is damaged and empty, and has no transaction index. That index may be lost too.
    fn first_lost_index(&self, offset: Offset) -> Option<Offset> {
        let state = self.0.state.borrow();
        let lacks_index =
            |base| state.core.with_aborted(base).next().is_none_or(|it| it.base != base);
        let mut damaged = state.damaged.unreadable_after(offset);
        damaged.find(|base| state.core.locate(*base).bytes == 0 && lacks_index(*base))
    }

    /// Fails if a transaction that began below `end` may have its marker in the damaged segment at `base`.
    async fn must_be_decided_before(&self, base: Offset, end: Offset) -> Result<(), ReadError> {
        let first_open = producers_at(&self.0, base).await?.first_open();
        if first_open.is_some_and(|first| first < end) {
            return Err(ReadError::Corrupt {
                path: self.0.log_path(base),
                position: 0,
                offset: base,
            });
        }
        Ok(())
    }

    /// [`TransactionIndex::collect`] for a stored segment. Its index is kept with the segment's other indexes.
    async fn collect_stored(
        &self,
        Located { base, bytes, next }: Located,
        range: &Range<Offset>,
        found: &mut Vec<AbortedTransaction>,
    ) -> Result<bool, ReadError> {
        let log = &self.0;
        let indexes = log.indexes(base, bytes).await;
        self.must_have(range.start)?;
        let failed = |error: &ReadError| log.read_failed(base.max(range.start), error);
        let indexes = indexes.inspect_err(failed)?;
        if let Some(aborted) = indexes.aborted.get() {
            return Ok(aborted.collect(range, found));
        }
        let loaded = load(&log.path(), base, next).await;
        self.must_have(range.start)?;
        let loaded = loaded.inspect_err(|error| {
            if matches!(error, StorageError::Damaged { .. }) {
                log.damage.tell(|left_out| {
                    tracing::error!(%error, left_out, "transaction index is damaged: read_committed consumers get errors until a repair or a restart rebuilds it");
                });
            }
            failed(&error.clone().into());
        })?;
        let is_complete = indexes.aborted.get_or_init(|| loaded).collect(range, found);
        log.shard.keep_grown_indexes(log.id, base, &indexes);
        Ok(is_complete)
    }

    /// Retention may have removed a segment, and its index, since its records were read.
    fn must_have(&self, offset: Offset) -> Result<(), ReadError> {
        self.0.state.borrow().must_have(offset)
    }
}

/// Reads the transaction index of the segment at `base`, of the partition at `path`. `next` is the base of the segment
/// after it.
pub(crate) async fn load(
    path: &Path,
    base: Offset,
    next: Option<Offset>,
) -> Result<TransactionIndex, StorageError> {
    let file = path.join(names::segment_file(base, FileKind::TransactionIndex));
    let bytes = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
    let segment = base..next.unwrap_or(Offset(i64::MAX));
    TransactionIndex::decode(&bytes, &segment)
        .map_err(|error| StorageError::Damaged { path: file, what: error.to_string() })
}
