//! Which local segment is uploaded next, and which ones local retention deletes.

use crate::segment::share;
use core::ops::Range;
use flowstone_config::TopicTiering;
use flowstone_log::Segment;
use flowstone_types::{Offset, Timestamp};

/// The answer needs the largest timestamp of the segment with this base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Undated(pub Offset);

/// The segments of a replica.
#[derive(Clone, Copy, Debug)]
pub struct LocalSegments<'a> {
    /// From the local start on. The last one is the active segment.
    pub segments: &'a [Segment],
    /// The log end offset.
    pub end: Offset,
    /// Records below it are committed, and belong to no open transaction.
    pub decided: Offset,
}

impl LocalSegments<'_> {
    /// The base of the segment to upload, if the store has everything below `tiered_end`.
    pub fn to_upload(
        &self,
        tiered_end: Offset,
        config: &TopicTiering,
        now: Timestamp,
    ) -> Result<Option<Offset>, Undated> {
        let next = self.sealed().find(|(_, offsets)| offsets.end > tiered_end);
        let Some((segment, offsets)) = next.filter(|(_, offsets)| offsets.end <= self.decided)
        else {
            return Ok(None);
        };
        Ok(is_due(segment, self.bytes_from(offsets.end), config, now)?.then_some(segment.base))
    }

    /// Whether a sealed segment waits for the high watermark, for a transaction or for its index files.
    pub fn has_undecided(&self) -> bool {
        self.sealed().any(|(_, offsets)| offsets.end > self.decided)
    }

    /// The end of the segments that are beyond local retention. It is the log end if that includes the active segment.
    pub fn expired_end(
        &self,
        config: &TopicTiering,
        now: Timestamp,
    ) -> Result<Option<Offset>, Undated> {
        let mut left = self.segments.iter().map(|it| it.bytes).sum::<u64>();
        let mut end = None;
        let bytes_max = config.local_retention_bytes;
        let age_ms_max = config.local_retention_ms;
        for (segment, offsets) in self.all().filter(|(_, offsets)| !offsets.is_empty()) {
            left -= segment.bytes;
            let is_expired = (bytes_max >= 0 && left >= bytes_max as u64)
                || (age_ms_max >= 0 && age_ms(segment, now)? > age_ms_max);
            if !is_expired {
                break;
            }
            end = Some(offsets.end);
        }
        Ok(end)
    }

    /// The end of the last decided segment that ends at or below `offset`.
    pub fn sealed_end(&self, offset: Offset) -> Option<Offset> {
        self.sealed()
            .map(|(_, it)| it.end)
            .take_while(|end| *end <= offset.min(self.decided))
            .last()
    }

    /// The largest timestamp of the segments below `base`.
    pub fn largest_below(&self, base: Offset) -> Result<Timestamp, Undated> {
        let mut below = self.segments.iter().take_while(|it| it.base < base);
        below.try_fold(Timestamp::NONE, |it, next| {
            Ok(it.max(next.age_by().ok_or(Undated(next.base))?))
        })
    }

    /// The number and the bytes of the sealed segments above `tiered_end` that no config holds back.
    pub fn copy_lag(
        &self,
        tiered_end: Offset,
        config: &TopicTiering,
        now: Timestamp,
    ) -> (u64, u64) {
        let mut left: u64 = self.segments.iter().map(|it| it.bytes).sum();
        let waiting = self.sealed().filter(|(segment, offsets)| {
            left -= segment.bytes;
            offsets.end > tiered_end && is_due(segment, left, config, now) == Ok(true)
        });
        waiting.fold((0, 0), |sum, (segment, _)| (sum.0 + 1, sum.1 + segment.bytes))
    }

    /// About how many bytes are at or after `offset`.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        self.all().map(|(segment, offsets)| share(segment.bytes, offsets, offset..self.end)).sum()
    }

    fn all(&self) -> impl Iterator<Item = (&Segment, Range<Offset>)> {
        let ends = self.segments.iter().skip(1).map(|next| next.base).chain([self.end]);
        self.segments.iter().zip(ends).map(|(segment, end)| (segment, segment.base..end))
    }

    fn sealed(&self) -> impl Iterator<Item = (&Segment, Range<Offset>)> {
        self.all().take(self.segments.len() - 1)
    }
}

/// Whether the configs want a segment uploaded that has `later_bytes` behind it. Either lag is enough (KIP-1241).
fn is_due(
    segment: &Segment,
    later_bytes: u64,
    config: &TopicTiering,
    now: Timestamp,
) -> Result<bool, Undated> {
    let lag_ms = config.copy_lag_ms;
    let lag_bytes = config.copy_lag_bytes;
    let has_waited = lag_ms == 0
        || (lag_ms < 0 && lag_bytes < 0)
        || (lag_bytes >= 0 && later_bytes >= lag_bytes as u64)
        || (lag_ms > 0 && age_ms(segment, now)? >= lag_ms);
    Ok(has_waited && !config.is_copy_disabled)
}

/// A timestamp in the future does not keep a segment on the disk: its copy stays as long as total retention says.
fn age_ms(segment: &Segment, now: Timestamp) -> Result<i64, Undated> {
    let newest = segment.age_by().ok_or(Undated(segment.base))?;
    Ok(now.0.saturating_sub(if newest > now { segment.modified.0 } else { newest.0 }))
}
