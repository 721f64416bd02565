//! What a shard knows of one log: the batches that wait, where the next write goes, and how far it is durable.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use flowstone_log::space::Claim;
use flowstone_log::{Durability, Ends, Log as Core, Sealed};
use flowstone_types::{Instant, Offset};

use super::LogState;
use crate::cleaning::Cleaning;
use crate::commit::GroupPart;
use crate::damage::DamagedSegments;
use crate::error::StorageError;
use crate::hand_over::Departure;
use crate::moving::Moving;
use crate::page_cache::PageCache;
use crate::tail::{Tail, Waiting};
use crate::truncation::Truncations;
use crate::write_back::WriteBackQueues;

pub(crate) enum Pending {
    Batch(Waiting),
    Seal(Rc<Sealed>),
    /// The current segment has no batches, and the next batch begins a segment at this offset.
    Move(Offset),
}

impl Pending {
    /// The batch, unless this is the end of a segment.
    pub const fn batch(&self) -> Option<&Waiting> {
        match self {
            Self::Batch(batch) => Some(batch),
            Self::Seal(_) | Self::Move(_) => None,
        }
    }
}

pub(crate) type Health = LogState;

/// Where the next write goes. While the end of a segment (`Pending::Seal`) waits in the queue, this
/// is still in that segment, although `core` already has a newer active one.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    /// The segment's base offset.
    pub base: Offset,
    /// The bytes that are written to the segment.
    pub position: u64,
    /// Where the next run (`tail.rs`) begins. The runs from `position` to here are *built*: they
    /// are in pages in memory, and perhaps in the journal.
    pub built: u64,
    /// The disk space that is allocated for the segment.
    pub allocated: u64,
    /// The segment's size when it was opened or truncated.
    pub began_at: u64,
    /// Whether the segment's file exists. Its name is durable, unless [`PageCache::has_new_name`].
    pub created: bool,
}

impl Writer {
    pub const fn new(base: Offset) -> Self {
        Self::at(base, 0, false)
    }

    /// A writer at the end of a segment of `bytes`.
    pub const fn at(base: Offset, bytes: u64, created: bool) -> Self {
        Self { base, position: bytes, built: bytes, allocated: bytes, began_at: bytes, created }
    }
}

/// What waits for a flush in the weaker durability modes.
#[derive(Default)]
pub(crate) struct Unflushed {
    /// Records from this offset on count as durable only after the next flush, because
    /// `flush.messages` was reached.
    pub barrier: Option<Offset>,
    /// The base offset of the newest batch that has reached `flush.messages`.
    pub last_barrier: Option<Offset>,
    pub records: i64,
    /// When the oldest unflushed write was made.
    pub since: Option<Instant>,
    /// Whether the next group must flush the log.
    pub is_due: bool,
}

/// The state of a log that moves with it to another shard, unchanged.
pub(crate) struct Portable {
    pub core: Core,
    pub writer: Writer,
    /// The log's share of the disk space that the log directory preallocates for active segments.
    pub claim: Claim,
    /// Whether the partition's directory and its topic id are on stable storage.
    pub is_home_durable: bool,
    /// How far the log is written and durable.
    pub ends: Ends,
    /// The high watermark. `None` if the log's owner has not set one.
    pub high_watermark: Option<Offset>,
    pub cleaning: Cleaning,
    pub damaged: DamagedSegments,
    /// The remote store was asked for the empty segments below this offset (`shortened.rs`).
    pub store_asked_below: Offset,
    /// Expired segments whose files retention has yet to remove, oldest first.
    pub unretired: Vec<Offset>,
    pub unflushed: Unflushed,
    pub page_cache: PageCache,
    /// Whether the active segment has changed since its state was last stored as for a clean
    /// shutdown.
    pub touched: bool,
}

/// The state of a log on one shard. It dereferences to its [`Portable`].
pub(crate) struct State {
    pub portable: Portable,
    pub health: Health,
    pub pending: VecDeque<Pending>,
    pub tail: Tail,
    /// Sealed segments whose indexes and producer snapshot are not stored yet, by base offset.
    pub sealing: BTreeMap<Offset, Rc<Sealed>>,
    pub truncations: Truncations,
    /// The log's move to another log directory, if one is under way.
    pub moving: Option<Box<Moving>>,
    /// The state of the log's move to another shard.
    pub departure: Departure,
    pub group: GroupPart,
    pub write_back: WriteBackQueues,
    /// Bytes that wait for a write. They count against the disk's limit on such bytes (`room.rs`).
    pub room_waiting: usize,
    /// Bytes that are being written. They count against the same limit.
    pub room_in_flight: usize,
    /// The memory of the active segment's indexes, as the shard has counted it.
    pub index_bytes: usize,
}

impl Deref for State {
    type Target = Portable;

    fn deref(&self) -> &Portable {
        &self.portable
    }
}

impl DerefMut for State {
    fn deref_mut(&mut self) -> &mut Portable {
        &mut self.portable
    }
}

impl State {
    pub fn new(core: Core, writer: Writer, unstored: Vec<Sealed>, is_stored: bool) -> Self {
        let portable = Portable {
            ends: Ends::at(core.end()),
            page_cache: PageCache::new(core.config()),
            core,
            is_home_durable: writer.created,
            writer,
            claim: Claim::default(),
            high_watermark: None,
            cleaning: Cleaning::default(),
            damaged: DamagedSegments::default(),
            store_asked_below: Offset::ZERO,
            unretired: Vec::new(),
            unflushed: Unflushed::default(),
            touched: !is_stored,
        };
        let sealing = unstored.into_iter().map(|s| (s.segment.base, Rc::new(s))).collect();
        Self { sealing, ..Self::of(portable) }
    }

    /// The state on a shard that has done nothing with the log yet.
    pub fn of(portable: Portable) -> Self {
        Self {
            portable,
            health: Health::Online,
            pending: VecDeque::new(),
            tail: Tail::default(),
            sealing: BTreeMap::new(),
            truncations: Truncations::default(),
            moving: None,
            departure: Departure::Stays,
            group: GroupPart::default(),
            write_back: WriteBackQueues::default(),
            room_waiting: 0,
            room_in_flight: 0,
            index_bytes: 0,
        }
    }

    /// The offset below which batches may be served.
    pub fn readable(&self) -> Offset {
        match self.health {
            Health::Online | Health::Full => self.truncations.bound(self.core.end()),
            Health::Failed(_) | Health::Closed => self.ends.durable(),
        }
    }

    /// The offset below which all batches meet the log's durability mode.
    pub(super) fn durable_now(&self) -> Offset {
        let end = match self.core.config().durability {
            Durability::Flushed => self.stable(),
            Durability::Written => self.ends.written(),
            Durability::Memory => self.core.end(),
        };
        end.min(self.unflushed.barrier.unwrap_or(end)).max(self.stable())
    }

    /// Everything below this offset is on stable storage, in its segment or in the journal.
    pub fn stable(&self) -> Offset {
        self.ends.stable()
    }

    /// The offset after the last batch that has been copied into pages.
    pub fn built_end(&self) -> Offset {
        self.waiting().next().map_or_else(|| self.core.end(), |batch| batch.begins)
    }

    /// The batches that wait to be copied into pages.
    pub fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.pending.iter().filter_map(Pending::batch)
    }

    /// Drops the bytes that are in pages and not yet written to the segment. Returns how many they
    /// are.
    pub fn give_up_built(&mut self) -> u64 {
        let bytes = self.unwritten_bytes();
        self.writer.built = self.writer.position;
        bytes
    }

    /// Whether the log has neither failed nor been closed. This is still true on a full disk.
    pub fn goes_on(&self) -> bool {
        matches!(self.health, Health::Online | Health::Full)
    }

    /// As `goes_on`, but returns the reason as an error.
    pub fn must_go_on(&self) -> Result<(), StorageError> {
        match &self.health {
            Health::Online | Health::Full => Ok(()),
            Health::Failed(error) => Err(error.clone()),
            Health::Closed => Err(StorageError::Closed),
        }
    }

    /// Checks that the writer, the queue and the written and durable offsets describe the same log.
    pub fn assert_invariants(&self) {
        let writer = self.writer;
        let active = self.core.active();
        assert!(writer.position <= writer.built, "only built batches are written");
        assert!(writer.built <= writer.allocated, "a batch has disk space before it is built");
        assert!(writer.created || writer.built == 0, "a segment has its file before its batches");
        assert!(writer.base <= active.base, "the writer follows the appends");
        assert!(self.ends.written() <= self.core.end(), "only appended batches are written");
        assert!(self.ends.durable() <= self.core.end(), "only appended batches are durable");
        if self.goes_on() && self.pending.is_empty() {
            assert_eq!((writer.base, writer.built), (active.base, active.bytes), "all is built");
        }
    }

    /// The log start offset for the checkpoint file, limited to the durable end. After a follower
    /// has emptied its log, its log start offset may lie inside a batch that it has not fetched
    /// yet.
    pub fn stored_start(&self) -> Offset {
        self.core.start().min(self.ends.durable())
    }

    /// Queues a sealed segment, so that the writer ends it and stores its indexes.
    pub fn seal(&mut self, sealed: Sealed) {
        let sealed = Rc::new(sealed);
        self.sealing.insert(sealed.segment.base, sealed.clone());
        self.pending.push_back(Pending::Seal(sealed));
        self.touched = true;
    }
}
