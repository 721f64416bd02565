//! The indexes of sealed segments: loaded when a read needs them, and rebuilt if their files are damaged.

use std::cell::OnceCell;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::names::segment_file;
use flowstone_log::windows::headers;
use flowstone_log::{
    Active, Activity, CorruptIndex, End, FileKind, Located, OffsetIndex, Scanner, TimeIndex,
    TransactionIndex,
};
use flowstone_runtime::local::oneshot;
use flowstone_runtime::{Boxed, fs, spawn};
use flowstone_types::{Offset, Timestamp};

use crate::error::{Action, ReadError, StorageError};
use crate::home::write_file;
use crate::log::OpenLog;
use crate::scan::{SegmentScan, are_of_whole};
use crate::shortened::indexed_end;

/// The indexes of a sealed segment.
pub(crate) struct Indexes {
    pub index: OffsetIndex,
    pub times: TimeIndex,
    /// Loaded when aborted transactions are first asked for.
    pub aborted: OnceCell<TransactionIndex>,
    /// The first lost offset, if the index files show that the segment has lost its last batches
    /// (`shortened.rs`).
    pub lost_from: Option<Offset>,
}

impl Indexes {
    pub fn memory(&self) -> usize {
        let aborted = self.aborted.get().map_or(0, |aborted| size_of_val(aborted.entries()));
        self.index.memory() + self.times.memory() + aborted + size_of::<Self>()
    }
}

impl OpenLog {
    /// The indexes of a sealed segment. They come from the cache or from their files, or are
    /// rebuilt if the files are damaged.
    pub async fn indexes(
        self: &Rc<Self>,
        base: Offset,
        bytes: u64,
    ) -> Result<Rc<Indexes>, ReadError> {
        if let Some(known) = self.shard.indexes.borrow_mut().get((self.id, base)) {
            return Ok(known.clone());
        }
        match self.load_indexes(base, bytes).await {
            Ok((index, times)) => Ok(self.shard.keep_indexes(self.id, base, index, times)),
            Err(_) if self.is_closed() => Err(ReadError::Closed),
            Err(error) if error.may_pass() || !self.has_segment(base) => Err(error.into()),
            Err(error) => {
                self.damage.tell(|left_out| {
                    tracing::warn!(log = %self.path().display(), %base, %error, left_out, "index is damaged or missing: rebuilding it from the segment");
                });
                self.rebuild_indexes(base, bytes).await
            }
        }
    }

    /// Builds the indexes of a sealed segment from its batches. The rebuild continues if the caller
    /// gives up, because a large segment may take longer than any client waits.
    pub fn rebuild_indexes(
        self: &Rc<Self>,
        base: Offset,
        bytes: u64,
    ) -> Boxed<'_, Result<Rc<Indexes>, ReadError>> {
        Box::pin(async move {
            let Some(reading) = self.tasks.try_begin(Activity::Read) else {
                // A task wants to change the files. That task is the caller or waits for the
                // caller, so the rebuild runs in the caller's task.
                return self.rebuild_once(base, bytes).await;
            };
            let log = Rc::clone(self);
            let (done, rebuilt) = oneshot();
            spawn(async move {
                let _ = done.send(log.rebuild_once(base, bytes).await);
                drop(reading);
            });
            rebuilt.await.unwrap_or(Err(ReadError::Closed))
        })
    }

    /// If several tasks ask at once, only one rebuilds the indexes.
    async fn rebuild_once(
        self: &Rc<Self>,
        base: Offset,
        bytes: u64,
    ) -> Result<Rc<Indexes>, ReadError> {
        let known = || self.shard.indexes.borrow_mut().get((self.id, base)).cloned();
        let before = known();
        let _turn = self.indexing.acquire().await;
        if let Some(built) = known()
            && before.is_none_or(|before| !Rc::ptr_eq(&before, &built))
        {
            return Ok(built);
        }
        let (mut segment, gap) = self.scan_sealed(base, bytes).await?;
        let path = self.path();
        if !gap.is_empty()
            && let indexed = indexed_end(&path, base).await?
            && indexed.shows_loss(bytes, &gap)
        {
            tracing::error!(path = %self.log_path(base).display(), first_offset = %gap.start, last_offset = %gap.end.plus(-1), "the segment is shorter than its indexes: it has lost these records. See \"Damaged files\" in docs/repair.md");
            // Retention and searches by time count the lost records too.
            let both = segment.largest.into_iter().chain(indexed.largest);
            segment.largest = both.max_by_key(|it| it.timestamp);
            let (_, index, times) = segment.seal(Timestamp::NONE);
            let aborted = OnceCell::new();
            let lost_from = Some(gap.start);
            let indexes = Rc::new(Indexes { index, times, aborted, lost_from });
            self.shard.keep_grown_indexes(self.id, base, &indexes);
            return Ok(indexes);
        }
        let (_, index, times) = segment.seal(Timestamp::NONE);
        let store = async {
            write_file(&path, &segment_file(base, FileKind::OffsetIndex), index.encode()).await?;
            write_file(&path, &segment_file(base, FileKind::TimeIndex), times.encode()).await
        };
        if self.is_closed() {
            return Err(ReadError::Closed);
        }
        match store.await {
            // Readers continue, and so does retention, which frees space. The indexes are rebuilt
            // again after they are evicted from memory.
            Err(error) if error.may_pass() => {}
            stored => stored?,
        }
        Ok(self.shard.keep_indexes(self.id, base, index, times))
    }

    async fn load_indexes(
        &self,
        base: Offset,
        bytes: u64,
    ) -> Result<(OffsetIndex, TimeIndex), StorageError> {
        let read = async |kind| {
            let path = self.file_path(base, kind);
            fs::read(&path).await.map_err(StorageError::io(Action::Read, &path))
        };
        let damaged = |kind| {
            let path = self.file_path(base, kind);
            |error: CorruptIndex| StorageError::Damaged { path, what: error.to_string() }
        };
        let offsets = FileKind::OffsetIndex;
        let times = FileKind::TimeIndex;
        let index =
            OffsetIndex::decode(base, &read(offsets).await?, bytes).map_err(damaged(offsets))?;
        let times = TimeIndex::decode(base, &read(times).await?).map_err(damaged(times))?;
        let interval = self.state.borrow().core.config().index_interval_bytes;
        let log = (self.shard.file(self, base, false).await?, self.log_path(base));
        if are_of_whole(log, bytes, (&index, &times), interval).await? {
            return Ok((index, times));
        }
        let path = self.file_path(base, offsets);
        let what = "it does not end with its segment".into();
        Err(StorageError::Damaged { path, what })
    }

    /// Reads a sealed segment from front to back, for its indexes. Also returns the offsets between its batches and the next segment.
    async fn scan_sealed(
        self: &Rc<Self>,
        base: Offset,
        bytes: u64,
    ) -> Result<(Active, Range<Offset>), ReadError> {
        let interval = self.state.borrow().core.config().index_interval_bytes;
        let mut segment = Active::new(base, Timestamp::NONE);
        let file = self.shard.file(self, base, false).await?;
        let mut scan =
            SegmentScan::open(file, self.log_path(base), Scanner::new(base, 0, base, bytes, true));
        let next = self.state.borrow().core.locate(base).next;
        let mut end = base;
        while let Some((header, _)) = scan.next().await?
            && next.is_none_or(|next| header.last_offset() < next)
        {
            segment.push(&header, interval);
            end = header.last_offset().plus(1);
        }
        if let End::OldFormat(version) = scan.ended().0 {
            return Err(self.old_format(base, version));
        }
        // The file may be longer than its batches, if the segment was not stored when it ended.
        let is_whole =
            segment.bytes == bytes || (scan.ended().0 == End::Clean && next == Some(end));
        if is_whole {
            return Ok((segment, end..next.unwrap_or(base)));
        }
        let error = self.corrupt(base, segment.bytes, end);
        self.read_failed(end, &error);
        Err(error)
    }

    /// Fails if batches that were read from the offset `from` on leave a gap where their segment's indexes have a batch. No checksum
    /// covers a base offset or an index. So without another replica to decide, the batches are served, as in Kafka.
    pub async fn check_gaps(
        self: &Rc<Self>,
        from: Offset,
        parts: &[Bytes],
    ) -> Result<(), ReadError> {
        let mut gaps = Vec::new();
        let mut next = from;
        for (_, header) in headers(parts) {
            gaps.extend((header.base_offset > next).then_some(next..header.base_offset));
            next = header.last_offset().plus(1);
        }
        let Some(first) = gaps.first().filter(|_| self.watcher.may_be_repaired()) else {
            return Ok(());
        };
        let named = |index: &OffsetIndex, times: &TimeIndex| {
            gaps.iter()
                .find(|gap| index.names_any(gap) || times.names_any(gap))
                .map(|gap| gap.start)
        };
        let (Located { base, bytes, .. }, in_memory) = {
            let state = self.state.borrow();
            let located = state.core.locate(first.end);
            let active = Some(state.core.active()).filter(|it| it.base == located.base);
            let sealed = state.sealing.get(&located.base).map(|it| named(&it.index, &it.times));
            (located, sealed.or_else(|| active.map(|it| named(&it.index, &it.times))))
        };
        let contradicted = match in_memory {
            Some(contradicted) => contradicted,
            // A task that needs the indexes gets the error of loading them.
            None => self.indexes(base, bytes).await.ok().and_then(|it| named(&it.index, &it.times)),
        };
        let Some(offset) = contradicted.map(|offset| offset.max(base)) else { return Ok(()) };
        let error = self.corrupt(base, 0, offset);
        self.read_failed(offset, &error);
        Err(error)
    }

    /// The time index of a located segment, with its largest timestamp as the last entry.
    pub async fn times_of(self: &Rc<Self>, located: Located) -> Result<TimeIndex, ReadError> {
        {
            let state = self.state.borrow();
            let active = state.core.active();
            if located.base == active.base {
                return Ok(active.clone().seal(Timestamp::NONE).2);
            }
            if let Some(sealed) = state.sealing.get(&located.base) {
                return Ok(sealed.times.clone());
            }
        }
        Ok(self.indexes(located.base, located.bytes).await?.times.clone())
    }
}
