//! Finds records by their timestamps in both tiers. The results are those of an untiered log.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_base::budget::Budget;
use flowstone_base::refusal::Refusal;
use flowstone_tiering::{RemoteSegment, Wanted};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use super::ConsumerId;
use super::source::{Content, Item, Source};
use crate::{RemoteError, RemoteLog};

/// The offset and the timestamp of a record, and the epoch of its batch.
type Hit = (Offset, Timestamp, LeaderEpoch);

/// The most segments that a search takes from the catalogue at once.
const SEGMENTS_AT_ONCE: usize = 1024;

impl RemoteLog {
    /// The first record at or after `timestamp`, below the offset `below`.
    pub async fn offset_for_timestamp(
        self: &Rc<Self>,
        timestamp: Timestamp,
        below: Offset,
        consumer: ConsumerId,
    ) -> Result<Option<Hit>, Refusal> {
        let share = &self.tier.reads.consumer(consumer).memory;
        let mut at = Offset::ZERO;
        loop {
            let remote = self.remote_offsets(at)?;
            at = remote.start;
            if at >= below {
                return Ok(None);
            }
            if remote.is_empty() {
                let log = self.log()?;
                let found = log.offset_for_timestamp(timestamp, below).await?;
                if log.local_start() <= at {
                    return Ok(found);
                }
                continue;
            }
            if self.remote_time_bound().await.is_some_and(|bound| bound < timestamp) {
                at = remote.end;
                continue;
            }
            let search = async {
                for (segment, offsets) in self.next_segments(at..remote.end.min(below)).await? {
                    if segment.largest_timestamp >= timestamp {
                        let source = Source::open(self, segment).await?;
                        if let Some(hit) =
                            source.first_at(timestamp, offsets.clone(), share).await?
                        {
                            return Ok(Some(hit));
                        }
                    }
                    at = offsets.end;
                }
                Ok(None)
            };
            let found = search.await;
            if let Some(hit) = self.unless_deleted(at, found)?.flatten() {
                return Ok(Some(hit));
            }
        }
    }

    /// The largest timestamp of a record.
    pub async fn largest_timestamp(
        self: &Rc<Self>,
        consumer: ConsumerId,
    ) -> Result<Option<Timestamp>, Refusal> {
        let share = &self.tier.reads.consumer(consumer).memory;
        let mut at = Offset::ZERO;
        // The local segments come first, because they become remote and never return.
        let mut largest = self.log()?.largest_timestamp().await?;
        loop {
            let remote = self.remote_offsets(at)?;
            if remote.is_empty() {
                return Ok(largest);
            }
            if self.remote_time_bound().await.is_some_and(|bound| Some(bound) <= largest) {
                return Ok(largest);
            }
            let search = async {
                let mut segments = self.next_segments(remote.clone()).await?;
                let mut largest = largest;
                let end = segments.last().map_or(remote.end, |it| it.1.end);
                segments.sort_by_key(|it| it.0.largest_timestamp);
                while let Some((segment, offsets)) =
                    segments.pop_if(|it| Some(it.0.largest_timestamp) > largest)
                {
                    let source = Source::open(self, segment).await?;
                    largest = largest.max(source.largest_in(offsets, share).await?);
                }
                Ok((end, largest))
            };
            if let Some(found) = self.unless_deleted(remote.start, search.await)? {
                (at, largest) = found;
            }
        }
    }

    /// The offsets from `from` on that are only in the store.
    fn remote_offsets(&self, from: Offset) -> Result<Range<Offset>, RemoteError> {
        self.log().map(|log| from.max(log.log_start())..log.local_start())
    }

    /// Segments for the first of `offsets`, each with the offsets for which it counts.
    async fn next_segments(
        &self,
        offsets: Range<Offset>,
    ) -> Result<Vec<(RemoteSegment, Range<Offset>)>, RemoteError> {
        let from = |at: Offset, segment: RemoteSegment| (segment, at..segment.end.min(offsets.end));
        let first = from(offsets.start, Box::pin(self.segment_at(offsets.start)).await?);
        let next = |(last, _): &(RemoteSegment, _)| {
            let known = self.ask(|it, history| it.known_at(last.end, Wanted::Records, history));
            known.ok()?.filter(|_| last.end < offsets.end).map(|it| from(last.end, it))
        };
        Ok(std::iter::successors(Some(first), next).take(SEGMENTS_AT_ONCE).collect())
    }

    /// `None` if the log start offset has passed `at` during the search, which must then be repeated.
    fn unless_deleted<T>(
        &self,
        at: Offset,
        found: Result<T, RemoteError>,
    ) -> Result<Option<T>, RemoteError> {
        if at < self.log()?.log_start() {
            return Ok(None);
        }
        found.map(Some).inspect_err(|error| self.report_read(at, error))
    }
}

impl Source {
    async fn first_at(
        &self,
        timestamp: Timestamp,
        offsets: Range<Offset>,
        share: &Rc<Budget>,
    ) -> Result<Option<Hit>, RemoteError> {
        let floor = |content: &Content| match content {
            Content::Times(index) => Some(index.floor(timestamp)),
            _ => None,
        };
        let start = offsets.start;
        let from = start.max(self.with_index(Item::Times, share, floor).await?);
        let find = async |parts: Vec<Bytes>, _| {
            Ok(self.log.log()?.record_at(&parts, timestamp, start).await?)
        };
        self.scan(from..offsets.end, share, find).await
    }

    /// The manifest's timestamp may be that of a deleted record, of a lost history, or of a batch without records.
    async fn largest_in(
        &self,
        offsets: Range<Offset>,
        share: &Rc<Budget>,
    ) -> Result<Option<Timestamp>, RemoteError> {
        if let Some(hit) =
            self.first_at(self.segment.largest_timestamp, offsets.clone(), share).await?
        {
            return Ok(Some(hit.1).filter(|it| *it > Timestamp::NONE));
        }
        let mut largest = None;
        let note = async |parts: Vec<Bytes>, _| {
            largest = largest.max(self.log.log()?.largest_in(&parts, offsets.start).await?);
            Ok(None::<()>)
        };
        self.scan(offsets.clone(), share, note).await?;
        Ok(largest.filter(|it| *it > Timestamp::NONE))
    }
}
