//! One remote segment as readers see it: blocks of records and indexes, and their GETs.

use std::cell::{OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_log::{OffsetIndex, ProducerState, TimeIndex, TransactionIndex};
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{PAGE_BYTES, offload};
use flowstone_segments::{Decoder, Manifest, Part, SegmentId, Span};
use flowstone_store::Lru;
use flowstone_tiering::RemoteSegment;
use flowstone_types::{Offset, Timestamp};

use super::cache::GETS_AHEAD_MAX;
use crate::{RemoteError, RemoteLog};

/// The sizes of a block, unless a chunk is larger. A small cache has small blocks, so that it can wait for many at once.
const BLOCK_BYTES_MIN: u64 = 256 << 10;
pub const BLOCK_BYTES_MAX: u64 = 1 << 20;
/// The memory of a manifest and a key, and in addition that of each compressed chunk.
const LAYOUT_BYTES: usize = 2 << 10;
const COMPRESSED_CHUNK_BYTES: usize = 16;
/// An index is in memory as it was stored, decrypted and decoded. Decoded producers take more.
const INDEX_COPIES: u64 = 3;
const SNAPSHOT_COPIES: u64 = 8;

/// The number of a remote log, and one of its segments.
pub type SegmentKey = (u64, SegmentId);

/// A part of a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    /// The block of records with this number.
    Block(u64),
    Offsets,
    Times,
    Aborted,
    Producers,
}

impl Item {
    const fn part(self) -> Part {
        if matches!(self, Self::Block(_)) { Part::Log } else { Part::Indexes }
    }
}

/// What is kept of an [`Item`].
pub enum Content {
    Block(Bytes),
    Offsets(OffsetIndex),
    Times(TimeIndex),
    Aborted(TransactionIndex),
    /// No transaction that began below this offset is open at the segment's end.
    DecidedBelow(Offset),
}

impl Content {
    pub fn memory(&self) -> usize {
        match self {
            Self::Block(bytes) => bytes.len().next_multiple_of(PAGE_BYTES),
            Self::Offsets(index) => index.memory(),
            Self::Times(index) => index.memory(),
            Self::Aborted(index) => size_of_val(index.entries()),
            Self::DecidedBelow(_) => 0,
        }
    }
}

/// The manifests and keys of the segments that a shard reads.
pub struct Sources(RefCell<Lru<SegmentKey, Rc<Slot>>>);

struct Slot {
    layout: OnceCell<(Rc<Manifest>, Arc<Decoder>)>,
    /// Readers that come at the same time share one GET and one RSA operation.
    opening: Semaphore,
}

impl Sources {
    pub fn new(bytes: usize) -> Self {
        Self(RefCell::new(Lru::new(bytes)))
    }

    pub fn memory(&self) -> usize {
        self.0.borrow().weight()
    }

    fn keep(&self, key: SegmentKey, slot: &Rc<Slot>, chunks: usize) {
        let mut all = self.0.borrow_mut();
        all.put(key, Rc::clone(slot), LAYOUT_BYTES + chunks * COMPRESSED_CHUNK_BYTES);
        while all.excess().is_some() {}
    }
}

/// A segment whose manifest and key are known.
#[derive(Clone)]
pub struct Source {
    pub log: Rc<RemoteLog>,
    pub key: SegmentKey,
    pub segment: RemoteSegment,
    pub manifest: Rc<Manifest>,
    pub block_bytes: u64,
    decoder: Arc<Decoder>,
}

impl Source {
    /// Whether another task waits for the segment's manifest or key.
    pub fn is_opening(log: &RemoteLog, segment: &RemoteSegment) -> bool {
        let mut all = log.tier.reads.sources.0.borrow_mut();
        let slot = all.get((log.number, segment.segment_id()));
        slot.is_some_and(|slot| slot.opening.try_acquire().is_none())
    }

    pub async fn open(log: &Rc<RemoteLog>, segment: RemoteSegment) -> Result<Self, RemoteError> {
        let reads = &log.tier.reads;
        let key = (log.number, segment.segment_id());
        let known = reads.sources.0.borrow_mut().get(key).cloned();
        let slot = known.unwrap_or_else(|| {
            let slot = Rc::new(Slot { layout: OnceCell::new(), opening: Semaphore::new(1) });
            reads.sources.keep(key, &slot, 0);
            slot
        });
        let _turn = slot.opening.acquire().await;
        if slot.layout.get().is_none() {
            let manifest = Box::pin(log.manifest(&segment)).await?;
            let decoder = log.decoder(&manifest).await?;
            if manifest.chunks.is_compressed() {
                reads.sources.keep(
                    key,
                    &slot,
                    (segment.bytes / manifest.chunks.alignment()) as usize,
                );
            }
            slot.layout.get_or_init(|| (Rc::new(manifest), Arc::new(decoder)));
        }
        let (manifest, decoder) = slot.layout.get().cloned().expect("it was just set");
        let size = (reads.cache.limit() / GETS_AHEAD_MAX as u64).next_power_of_two();
        let block_bytes = size
            .clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX)
            .next_multiple_of(manifest.chunks.alignment());
        Ok(Self { log: Rc::clone(log), key, segment, manifest, block_bytes, decoder })
    }

    /// The blocks with these positions, as far as the segment has them.
    pub fn blocks(&self, positions: Range<u64>) -> impl Iterator<Item = Item> + use<> {
        let end = positions.end.min(self.manifest.chunks.segment_bytes());
        let last = if positions.start < end { end.div_ceil(self.block_bytes) } else { 0 };
        (positions.start / self.block_bytes..last).map(Item::Block)
    }

    /// The memory that a part takes until it is decoded.
    pub fn memory(&self, item: Item) -> u64 {
        let Span { segment, stored } = self.span(item);
        let decoded = segment.end - segment.start;
        let stored = stored.end - stored.start;
        let has_both = self.manifest.key.is_some() && self.manifest.chunks.is_compressed();
        match item {
            Item::Block(_) if self.decoder.is_plain() => stored,
            Item::Block(_) => decoded + stored * if has_both { 2 } else { 1 },
            Item::Offsets | Item::Times | Item::Aborted => stored * INDEX_COPIES,
            Item::Producers => stored * SNAPSHOT_COPIES,
        }
    }

    /// Gets the stored bytes of one part, or of blocks that follow each other, with one GET.
    pub async fn download(&self, items: &[Item]) -> Result<Vec<Bytes>, RemoteError> {
        let ranges: Vec<_> = items.iter().map(|item| self.span(*item).stored).collect();
        self.log.get_ranges(&self.segment, items[0].part(), &ranges).await
    }

    /// Decodes the stored bytes of a part.
    pub async fn decode(&self, item: Item, stored: Bytes) -> Result<Content, RemoteError> {
        let span = self.span(item);
        let part = item.part();
        let decoder = Arc::clone(&self.decoder);
        let bytes = self.manifest.chunks.segment_bytes();
        let id = self.segment.segment_id();
        let end = self.manifest.metadata.end;
        let decode = move || decode(&decoder, item, &span, stored, (id, end), bytes);
        let is_cheap = part == Part::Log && self.decoder.is_plain();
        let content = if is_cheap { decode() } else { offload(decode).await };
        content.map_err(|why| self.log.damaged(&self.segment, part, why))
    }

    /// The error for bytes that are no batch of this segment.
    pub fn damage_at(&self, position: u64) -> RemoteError {
        self.log.tier.reads.cache.forget(self.key);
        let why = format!("corrupt batch at byte {position} of the segment");
        self.log.damaged(&self.segment, Part::Log, why)
    }

    /// An index has no positions in the segment.
    fn span(&self, item: Item) -> Span {
        let Manifest { chunks, indexes, .. } = &*self.manifest;
        let stored = match item {
            Item::Block(at) => {
                return chunks.span(at * self.block_bytes..(at + 1) * self.block_bytes);
            }
            Item::Offsets => indexes.offset.clone(),
            Item::Times => indexes.timestamp.clone(),
            Item::Aborted => indexes.transaction.clone().unwrap_or_default(),
            Item::Producers => indexes.producer_snapshot.clone(),
        };
        Span { segment: 0..0, stored }
    }
}

/// Only records and aborts must be whole. The other parts shorten a search, which also works without them.
fn decode(
    decoder: &Decoder,
    item: Item,
    span: &Span,
    stored: Bytes,
    (id, end): (SegmentId, Offset),
    segment_bytes: u64,
) -> Result<Content, Box<dyn std::error::Error + Send + Sync>> {
    let base = id.start;
    let offsets = id.start..end;
    let index = |stored| decoder.index(&span.stored, stored);
    Ok(match item {
        Item::Block(_) => Content::Block(decoder.decode(span, stored)?),
        Item::Aborted => {
            let bytes = index(stored)?;
            if !id.admits_transactions(&bytes) {
                return Err("the transaction index does not have its checksum".into());
            }
            Content::Aborted(TransactionIndex::decode(&bytes, &offsets)?)
        }
        Item::Offsets => {
            let read = OffsetIndex::decode(base, &index(stored).unwrap_or_default(), segment_bytes);
            Content::Offsets(read.unwrap_or(OffsetIndex::new(base)))
        }
        Item::Times => {
            let bytes = index(stored).ok().filter(|it| id.admits_times(it));
            let read = TimeIndex::decode(base, &bytes.unwrap_or_default());
            Content::Times(read.unwrap_or(TimeIndex::new(base)))
        }
        Item::Producers => {
            let read = ProducerState::load(
                &index(stored).unwrap_or_default(),
                offsets.end,
                Timestamp::NONE,
            );
            Content::DecidedBelow(
                read.map_or(Offset::ZERO, |it| it.first_open().unwrap_or(offsets.end)),
            )
        }
    })
}
