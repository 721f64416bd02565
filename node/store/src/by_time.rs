//! Finds local records by their timestamps, for ListOffsets.

use bytes::Bytes;
use flowstone_log::Activity;
use flowstone_runtime::offload;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use crate::error::ReadError;
use crate::log::Log;

impl Log {
    /// The first record at or after `timestamp`: its offset, its timestamp, and the epoch of its
    /// batch. Looks below `below` only.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: Timestamp,
        below: Offset,
    ) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, ReadError> {
        let _reading = self.0.tasks.begin(Activity::Read).await;
        self.despite_retention(async || self.find_timestamp(timestamp, below).await).await
    }

    /// Looks again where that failed while retention removed segments.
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
            // The first segment that holds such a timestamp, and where in it to start.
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
            while at < below {
                let found = self.read_on(at, below).await?;
                if found.bytes == 0 {
                    return Ok(None);
                }
                // Beside the shard: a batch may inflate to gigabytes.
                match offload(move || record_at(&found.joined(), timestamp, start)).await {
                    Some(Ok(hit)) => return Ok(Some(hit)),
                    Some(Err(next)) => at = next,
                    None => return Err(log.corrupt(located.base, 0, at)),
                }
            }
            return Ok(None);
        }
    }

    /// The record with the largest timestamp (the first of them): its offset, timestamp and epoch.
    pub async fn offset_of_max_timestamp(
        &self,
        below: Offset,
    ) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, ReadError> {
        let _reading = self.0.tasks.begin(Activity::Read).await;
        let look = async || match self.find_largest().await? {
            Some(largest) => self.find_timestamp(largest, below).await,
            None => Ok(None),
        };
        self.despite_retention(look).await
    }

    /// That record's timestamp.
    pub async fn largest_timestamp(&self) -> Result<Option<Timestamp>, ReadError> {
        let _reading = self.0.tasks.begin(Activity::Read).await;
        self.despite_retention(async || self.find_largest().await).await
    }

    /// A batch that is deleted, or that compaction has emptied, does not count, although it keeps its index entry.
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
            if !self.is_removed(last.offset).await? {
                return Ok(Some(last.timestamp));
            }
            // No batch before an index entry is later than that entry.
            let from = if self.is_removed(before).await? { located.base } else { before };
            let mut at = from.max(self.local_start());
            let end = located.next.unwrap_or(self.log_end());
            while at < end {
                let out = self.read_on(at, end).await?;
                at = if out.bytes == 0 { end } else { out.next };
                let bytes = out.joined();
                let with_records = flowstone_batch::batches(&bytes)
                    .map_while(Result::ok)
                    .filter(|it| it.1.count > 0);
                largest = largest.max(with_records.map(|it| it.1.max_timestamp).max());
            }
        }
        Ok(largest)
    }

    async fn is_removed(&self, offset: Offset) -> Result<bool, ReadError> {
        if offset < self.local_start() {
            return Ok(true);
        }
        Ok(offset < self.log_end() && self.read_on(offset, offset.plus(1)).await?.has_empty_batch)
    }
}

/// Looks through whole batches for the first record at or after `timestamp` and not before `start`:
/// the record, or the offset after the last batch; `None` where records do not decode.
pub fn record_at(
    batches: &Bytes,
    timestamp: Timestamp,
    start: Offset,
) -> Option<Result<(Offset, Timestamp, LeaderEpoch), Offset>> {
    let mut next = start;
    for batch in flowstone_batch::batches(batches) {
        let (position, header, bytes) = batch.ok()?;
        next = header.last_offset().plus(1);
        // Control records have their time and offset as all others, for Kafka too.
        if header.max_timestamp < timestamp || next <= start {
            continue;
        }
        let whole = batches.slice(position..position + bytes.len());
        for record in flowstone_batch::records(&whole, &flowstone_batch::Limits::default()).ok()? {
            let record = record.ok()?;
            if record.timestamp >= timestamp && record.offset >= start {
                return Some(Ok((record.offset, record.timestamp, header.leader_epoch)));
            }
        }
    }
    Some(Err(next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReadOut;
    use flowstone_batch::BatchBuilder;

    #[test]
    fn a_record_is_found_by_its_time_in_a_batch_that_spans_parts() {
        let batch = |base: i64| {
            let mut batch = BatchBuilder::new(Offset(base));
            batch.push(Timestamp(base * 10), None, Some(b"first"), &[]);
            batch.push(Timestamp(base * 10 + 10), None, Some(b"second"), &[]);
            batch.build()
        };
        let bytes: Bytes = [batch(0), batch(2), batch(4)].concat().into();
        for at in [1, batch(0).len() + 61, bytes.len() - 1] {
            let out = ReadOut::of(vec![bytes.slice(..at), bytes.slice(at..)], Offset(6), 0);
            assert_eq!(out.bytes, bytes.len());
            let joined = out.joined();
            let found = record_at(&joined, Timestamp(35), Offset(0)).unwrap().unwrap();
            assert_eq!((found.0, found.1), (Offset(4), Timestamp(40)));
            assert_eq!(record_at(&joined, Timestamp(51), Offset(0)), Some(Err(Offset(6))));
        }
    }
}
