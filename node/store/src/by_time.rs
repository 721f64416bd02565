//! Finds local records by their timestamps, for ListOffsets.

use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_batch::{BatchError, BatchHeader, Limits, each_time};
use flowstone_log::Activity;
use flowstone_log::windows::{headers, within};
use flowstone_runtime::{PAGE_BYTES, offload, yield_now};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use crate::error::{Action, ReadError, StorageError};
use crate::log::Log;
use crate::read::READ_BYTES_MAX;

/// The most searches of one shard on one disk. Each search holds one read in memory.
pub(crate) const SEARCHES_AT_ONCE: usize = 32;

/// A batch that decompresses to more than this size is searched on another thread. gzip needs 0.4
/// ms for this size.
const INFLATED_HERE_BYTES_MAX: usize = 256 << 10;

/// Which record of a batch a search wants.
#[derive(Clone, Copy)]
enum Sought {
    /// The first one at or after this time.
    From(Timestamp),
    /// The one with the largest timestamp.
    Largest,
}

impl Log {
    /// Finds the first record at or after `timestamp`, below the offset `below`. Returns its
    /// offset, its timestamp, and the leader epoch of its batch.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: Timestamp,
        below: Offset,
    ) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, ReadError> {
        let _turn = self.0.disk().searching.acquire().await;
        let _reading = self.0.tasks.begin(Activity::Read).await;
        self.despite_retention(async || self.find_timestamp(timestamp, below).await).await
    }

    /// Repeats a search that failed while retention removed segments.
    async fn despite_retention<T>(
        &self,
        look: impl AsyncFn() -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        loop {
            let start = self.local_start();
            let found = look().await;
            if found.is_ok() || self.local_start() == start {
                return found;
            }
        }
    }

    async fn find_timestamp(
        &self,
        timestamp: Timestamp,
        below: Offset,
    ) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, ReadError> {
        let log = &self.0;
        let mut from = log.state.borrow().core.local_start();
        loop {
            // Find the first segment that holds such a timestamp, and the offset at which to start
            // in it.
            let (located, start) = {
                let state = log.state.borrow();
                (state.core.locate(from), state.core.local_start())
            };
            let times = log.times_of(located).await?;
            let largest = times.last();
            if largest.is_none_or(|largest| largest.timestamp < timestamp) {
                match located.next {
                    Some(next) => from = next,
                    None => return Ok(None),
                }
                continue;
            }
            let mut at = times.floor(timestamp).max(start);
            // The index usually leads to the batch before the wanted one. If the timestamps do not
            // grow, the search must read further.
            let mut read_bytes = PAGE_BYTES;
            while at < below {
                let out = self.read_on_within(at, below, read_bytes).await?;
                if out.bytes == 0 {
                    return Ok(None);
                }
                at = out.next;
                if let Some(hit) = self.record_at(&out.parts, timestamp, start).await? {
                    return Ok(Some(hit));
                }
                read_bytes = READ_BYTES_MAX.min(2 * read_bytes);
                if read_bytes == READ_BYTES_MAX {
                    yield_now().await;
                }
            }
            return Ok(None);
        }
    }

    /// Finds the first record with the largest timestamp. Returns its offset, timestamp and leader
    /// epoch.
    pub async fn offset_of_max_timestamp(
        &self,
        below: Offset,
    ) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, ReadError> {
        let _turn = self.0.disk().searching.acquire().await;
        let _reading = self.0.tasks.begin(Activity::Read).await;
        let look = async || match self.find_largest().await? {
            Some(largest) => self.find_timestamp(largest, below).await,
            None => Ok(None),
        };
        self.despite_retention(look).await
    }

    /// The largest timestamp of the local records.
    pub async fn largest_timestamp(&self) -> Result<Option<Timestamp>, ReadError> {
        let _turn = self.0.disk().searching.acquire().await;
        let _reading = self.0.tasks.begin(Activity::Read).await;
        self.despite_retention(async || self.find_largest().await).await
    }

    /// A record that is deleted or compacted does not count, although its batch keeps its index entry.
    async fn find_largest(&self) -> Result<Option<Timestamp>, ReadError> {
        let mut from = Some(self.local_start());
        let mut segments = Vec::new();
        while let Some(located) = from.map(|from| self.0.state.borrow().core.locate(from)) {
            let times = self.0.times_of(located).await?;
            segments.extend(times.last().map(|last| (last, times.floor(last.timestamp), located)));
            from = located.next;
        }
        segments.sort_by_key(|(last, ..)| last.timestamp);
        let mut largest = None;
        while let Some((last, before, located)) =
            segments.pop_if(|it| Some(it.0.timestamp) > largest)
        {
            if !self.may_be_removed(last.offset).await? {
                return Ok(Some(last.timestamp));
            }
            // No batch before an index entry has a later timestamp than that entry.
            let from = if self.may_be_removed(before).await? { located.base } else { before };
            let mut at = from.max(self.local_start());
            let end = located.next.unwrap_or(self.log_end());
            while at < end {
                let out = self.read_on(at, end).await?;
                at = if out.bytes == 0 { end } else { out.next };
                largest = largest.max(self.largest_in(&out.parts, self.local_start()).await?);
                yield_now().await;
            }
        }
        Ok(largest)
    }

    /// Whether the batch with this offset may have lost the record with its largest timestamp.
    async fn may_be_removed(&self, offset: Offset) -> Result<bool, ReadError> {
        let start = self.local_start();
        if offset < start || offset >= self.log_end() {
            return Ok(offset < start);
        }
        let out = self.read_on_within(offset, self.log_end(), 0).await?;
        let header = headers(&out.parts).next().map(|(_, header)| header);
        Ok(header.is_some_and(|it| it.count == 0 || it.base_offset < start))
    }

    /// The first record at or after `timestamp` and not before `start`, among whole batches of this log.
    pub async fn record_at(
        &self,
        parts: &[Bytes],
        timestamp: Timestamp,
        start: Offset,
    ) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, ReadError> {
        for (positions, header) in headers(parts) {
            // Control records count like all other records, as in Kafka.
            if has_records(&header, start) && header.max_timestamp >= timestamp {
                let batch = batch_at(parts, positions);
                let found = self.search(&header, batch, Sought::From(timestamp), start).await?;
                if let Some((offset, time)) = found {
                    return Ok(Some((offset, time, header.leader_epoch)));
                }
                yield_now().await;
            }
        }
        Ok(None)
    }

    /// The largest timestamp of the records from `start` on, among whole batches of this log.
    pub async fn largest_in(
        &self,
        parts: &[Bytes],
        start: Offset,
    ) -> Result<Option<Timestamp>, ReadError> {
        let mut largest = None;
        for (positions, header) in headers(parts).filter(|it| has_records(&it.1, start)) {
            let time = if header.base_offset < start {
                let batch = batch_at(parts, positions);
                self.search(&header, batch, Sought::Largest, start).await?.map(|(_, time)| time)
            } else {
                Some(header.max_timestamp)
            };
            largest = largest.max(time);
        }
        Ok(largest)
    }

    /// Finds a record of one batch: on the shard if the batch is small, and otherwise on another thread.
    async fn search(
        &self,
        header: &BatchHeader,
        batch: Bytes,
        sought: Sought,
        start: Offset,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let here = Limits { batch_bytes_max: INFLATED_HERE_BYTES_MAX, ..Limits::default() };
        let mut found = sought.find(&batch, start, &here);
        if matches!(found, Err(BatchError::Bomb { .. })) {
            let _turn = self.0.shard.inflating.acquire().await;
            found = offload(move || sought.find(&batch, start, &Limits::default())).await;
        }
        match found {
            Ok(found) => Ok(found),
            Err(BatchError::NoMemory) => {
                let source = Arc::new(io::ErrorKind::OutOfMemory.into());
                let path = self.0.path().to_path_buf();
                Err(StorageError::Exhausted { action: Action::Read, path, source }.into())
            }
            // The batch's checksum is correct, so the batch is served. A consumer that begins with
            // it misses no record.
            Err(_) => Ok(Some((header.base_offset.max(start), header.max_timestamp))),
        }
    }
}

impl Sought {
    fn find(
        self,
        batch: &Bytes,
        start: Offset,
        limits: &Limits,
    ) -> Result<Option<(Offset, Timestamp)>, BatchError> {
        let mut largest: Option<(Offset, Timestamp)> = None;
        let first = each_time(batch, limits, |offset, time| {
            match self {
                _ if offset < start => {}
                Self::From(from) if time >= from => return ControlFlow::Break((offset, time)),
                Self::Largest if largest.is_none_or(|it| time > it.1) => {
                    largest = Some((offset, time));
                }
                Self::From(_) | Self::Largest => {}
            }
            ControlFlow::Continue(())
        })?;
        Ok(first.or(largest))
    }
}

/// Whether a batch may have records from `start` on.
fn has_records(header: &BatchHeader, start: Offset) -> bool {
    header.count > 0 && header.last_offset() >= start
}

/// The batch at these positions of the parts. It is copied if it spans several parts.
fn batch_at(parts: &[Bytes], positions: Range<usize>) -> Bytes {
    let slices = within(parts, positions).zip(parts).filter(|(slice, _)| !slice.is_empty());
    match &slices.map(|(slice, part)| part.slice_ref(slice)).collect::<Vec<_>>()[..] {
        [whole] => whole.clone(),
        several => several.concat().into(),
    }
}
