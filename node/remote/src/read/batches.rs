//! Reads whole batches of a remote segment. A read waits only for its first batch, and adds what else is in memory.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_base::budget::Budget;
use flowstone_batch::{BatchHeader, HEADER_LEN};
use flowstone_log::windows::{header_at, within};
use flowstone_tiering::{Found, Walk};
use flowstone_types::Offset;

use super::ahead;
use super::cache::Lease;
use super::source::{BLOCK_BYTES_MAX, Content, Item, SegmentKey, Source};
use crate::RemoteError;

/// A longer batch gets its memory only if another header follows it. Its length may be damaged.
const UNCONFIRMED_BYTES_MAX: usize = 4 * BLOCK_BYTES_MAX as usize;
/// How many bytes of batches a scan looks at together, and how many it reads ahead after its first step.
const SCAN_STEP_BYTES: usize = BLOCK_BYTES_MAX as usize / 4;
const SCAN_AHEAD_BYTES: u64 = 8 * BLOCK_BYTES_MAX;

/// Where a read has ended. The next one needs no index.
#[derive(Clone, Copy)]
pub struct Bookmark {
    pub segment: SegmentKey,
    pub position: u64,
    pub next: Offset,
}

/// Checked batches. There is at least one.
pub struct Batches {
    pub source: Source,
    /// One for each block.
    pub parts: Vec<Bytes>,
    pub position: u64,
    pub end: Bookmark,
    _lease: Lease,
}

impl Source {
    /// The first batches with `wanted` offsets. `None` if the segment has only a gap there.
    pub async fn batches(
        &self,
        wanted: Range<Offset>,
        bytes_max: usize,
        bookmark: Option<Bookmark>,
        share: &Rc<Budget>,
    ) -> Result<Option<Batches>, RemoteError> {
        let (position, follows) = match bookmark {
            Some(it) if (it.segment, it.next) == (self.key, wanted.start) => {
                (it.position, Some(it.next))
            }
            _ => match self.position_before(wanted.start, share).await? {
                0 => (0, Some(self.segment.base)),
                indexed => (indexed, None),
            },
        };
        let mut walk = Walk {
            segment_bytes: self.manifest.chunks.segment_bytes(),
            segment_end: self.manifest.metadata.end,
            wanted: wanted.start..wanted.end.min(self.segment.end),
            bytes_max: bytes_max.min(share.limit() as usize),
            position,
            follows,
        };
        let mut needed = HEADER_LEN;
        loop {
            let (start, end) = (walk.position, walk.position + needed as u64);
            if needed > UNCONFIRMED_BYTES_MAX && end < walk.segment_bytes {
                let (windows, _lease) =
                    self.windows(end - HEADER_LEN as u64..end, 0, share).await?;
                if header_at(&windows, 0).is_none_or(|raw| BatchHeader::parse(&raw).is_err()) {
                    return Err(self.damage_at(start));
                }
            }
            let (windows, lease) = self.windows(start..end, walk.bytes_max, share).await?;
            match walk.advance(&windows) {
                Found::Needs(bytes) => needed = bytes,
                Found::Gap => return Ok(None),
                Found::Damage => return Err(self.damage_at(walk.position)),
                Found::Batches(bytes, next) => {
                    let position = walk.position;
                    let passed = (walk.position - start) as usize;
                    let parts = slice(&windows, passed..passed + bytes);
                    let end =
                        Bookmark { segment: self.key, position: position + bytes as u64, next };
                    return Ok(Some(Batches {
                        source: self.clone(),
                        parts,
                        position,
                        end,
                        _lease: lease,
                    }));
                }
            }
        }
    }

    /// Gives `take` the batches with these offsets and their position, step by step, until it has a result.
    pub async fn scan<T>(
        &self,
        mut offsets: Range<Offset>,
        share: &Rc<Budget>,
        mut take: impl AsyncFnMut(Vec<Bytes>, u64) -> Result<Option<T>, RemoteError>,
    ) -> Result<Option<T>, RemoteError> {
        let mut bookmark = None;
        while !offsets.is_empty()
            && let Some(batches) =
                self.batches(offsets.clone(), SCAN_STEP_BYTES, bookmark, share).await?
        {
            let position = batches.position;
            let end = batches.end;
            if let Some(result) = take(batches.parts.clone(), position).await? {
                return Ok(Some(result));
            }
            for item in self.blocks(position..end.position - end.position % self.block_bytes) {
                self.log.tier.reads.cache.passed((self.key, item));
            }
            if end.next < offsets.end {
                ahead::begin(self, end.position..end.position + SCAN_AHEAD_BYTES, 0, false);
            }
            offsets.start = end.next;
            bookmark = Some(end);
        }
        Ok(None)
    }

    /// Lets `look` see one index.
    pub async fn with_index<T>(
        &self,
        item: Item,
        share: &Rc<Budget>,
        look: impl FnOnce(&Content) -> Option<T>,
    ) -> Result<T, RemoteError> {
        let lease = self.log.tier.reads.cache.lease(self, &[item], share).await?;
        Ok(lease.contents().next().and_then(look).expect("an item has its kind of content"))
    }

    async fn position_before(
        &self,
        offset: Offset,
        share: &Rc<Budget>,
    ) -> Result<u64, RemoteError> {
        if offset <= self.segment.base {
            return Ok(0);
        }
        let floor = |content: &Content| match content {
            Content::Offsets(index) => Some(u64::from(index.floor(offset.plus(-1)))),
            _ => None,
        };
        self.with_index(Item::Offsets, share, floor).await
    }

    /// The bytes at `needed`, and about `more` after them as far as those are in memory.
    async fn windows(
        &self,
        needed: Range<u64>,
        more: usize,
        share: &Rc<Budget>,
    ) -> Result<(Vec<Bytes>, Lease), RemoteError> {
        let items: Vec<_> = self.blocks(needed.clone()).collect();
        let mut lease = self.log.tier.reads.cache.lease(self, &items, share).await?;
        let mut further = self.blocks(needed.start..needed.end + more as u64).skip(items.len());
        while further.next().is_some_and(|item| lease.extend((self.key, item))) {}
        let mut before = (needed.start % self.block_bytes) as usize;
        let windows = lease.contents().map(|content| match content {
            Content::Block(bytes) => bytes.slice(std::mem::take(&mut before)..),
            _ => unreachable!("an item has its kind of content"),
        });
        Ok((windows.collect(), lease))
    }
}

/// The bytes at `positions`, as if the windows were one.
pub fn slice(windows: &[Bytes], positions: Range<usize>) -> Vec<Bytes> {
    let parts = within(windows, positions).zip(windows).filter(|(part, _)| !part.is_empty());
    parts.map(|(part, window)| window.slice_ref(part)).collect()
}
