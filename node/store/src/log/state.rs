//! What a shard knows of one log: the batches that wait, where the next write goes, and how far it is durable.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use flowstone_log::space::Claim;
use flowstone_log::{Durability, Log as Core, Sealed};
use flowstone_types::{Instant, Offset};

use super::LogState;
use crate::cleaning::Cleaning;
use crate::commit::GroupPart;
use crate::damage::DamagedSegments;
use crate::ends::Ends;
use crate::error::StorageError;
use crate::hand_over::Departure;
use crate::moving::Moving;
use crate::tail::{Tail, Waiting};
use crate::truncation::Truncations;
use crate::write_back::WriteBackQueues;

pub(crate) enum Pending {
    Batch(Waiting),
    Seal(Rc<Sealed>),
    /// The segment that is written to has no batches: the next one is in a segment at this offset.
    Move(Offset),
}

pub(crate) type Health = LogState;

/// Where the next write goes. Behind the core's active segment while a seal waits in the queue.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    /// The segment.
    pub base: Offset,
    /// Bytes written to it.
    pub position: u64,
    /// Where the next run begins. The runs from `position` to here are in memory, and perhaps in the journal.
    pub built: u64,
    /// Bytes of disk it has.
    pub allocated: u64,
    /// Bytes that it had when it was opened or truncated.
    pub began_at: u64,
    /// Whether its file is there, durably.
    pub created: bool,
}

impl Writer {
    pub const fn new(base: Offset) -> Self {
        Self::at(base, 0, false)
    }

    /// At the end of a file of `bytes`.
    pub const fn at(base: Offset, bytes: u64, created: bool) -> Self {
        Self { base, position: bytes, built: bytes, allocated: bytes, began_at: bytes, created }
    }
}

/// What waits for a flush in the weaker durability modes.
#[derive(Default)]
pub(crate) struct Unflushed {
    /// From here on, nothing is durable before the next flush.
    pub barrier: Option<Offset>,
    /// The newest batch that asked for a flush.
    pub last_barrier: Option<Offset>,
    pub records: i64,
    /// When the oldest write was made.
    pub since: Option<Instant>,
    /// Flush with the next group.
    pub is_due: bool,
}

/// The state of a log that moves with it to another shard, unchanged.
pub(crate) struct Portable {
    pub core: Core,
    pub writer: Writer,
    /// Its part of the space that the log directory allocates ahead.
    pub claim: Claim,
    /// The topic's id and the directory's name are on stable storage: they were before anything was acknowledged.
    pub is_home_durable: bool,
    /// How far it is written and durable.
    pub ends: Ends,
    /// What is committed, where somebody tells it.
    pub high_watermark: Option<Offset>,
    pub cleaning: Cleaning,
    pub damaged: DamagedSegments,
    /// Expired segments whose files retention has yet to remove, oldest first.
    pub unretired: Vec<Offset>,
    pub unflushed: Unflushed,
    /// The active segment is not stored as a clean shutdown stores it.
    pub touched: bool,
}

/// The state of a log on one shard. The fields of its [`Portable`] read as its own.
pub(crate) struct State {
    pub portable: Portable,
    pub health: Health,
    pub pending: VecDeque<Pending>,
    pub tail: Tail,
    /// Segments that ended and are not stored yet, by base offset.
    pub sealing: BTreeMap<Offset, Rc<Sealed>>,
    pub truncations: Truncations,
    /// Its move to another log directory.
    pub moving: Option<Box<Moving>>,
    /// Its move to another shard.
    pub departure: Departure,
    pub group: GroupPart,
    pub write_back: WriteBackQueues,
    /// Bytes that count in the disk's room and wait for a write.
    pub room_waiting: usize,
    /// Bytes that count in the disk's room and are being written.
    pub room_in_flight: usize,
    /// Memory of the active segment's indexes, as counted in the shard's.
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
            core,
            is_home_durable: writer.created,
            writer,
            claim: Claim::default(),
            high_watermark: None,
            cleaning: Cleaning::default(),
            damaged: DamagedSegments::default(),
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

    /// Up to where batches may be served.
    pub fn readable(&self) -> Offset {
        match self.health {
            Health::Online | Health::Full => self.truncations.bound(self.core.end()),
            Health::Failed(_) | Health::Closed => self.ends.durable(),
        }
    }

    /// What meets the log's mode now.
    pub(super) fn durable_now(&self) -> Offset {
        let end = match self.core.config().durability {
            Durability::Flushed => self.stable(),
            Durability::Written => self.ends.written(),
            Durability::Memory => self.core.end(),
        };
        end.min(self.unflushed.barrier.unwrap_or(end)).max(self.stable())
    }

    /// Everything below is on stable storage, in its segment or in the journal.
    pub fn stable(&self) -> Offset {
        self.ends.stable()
    }

    /// The offset after the last batch that is built.
    pub fn built_end(&self) -> Offset {
        let begins = |pending: &Pending| match pending {
            Pending::Batch(batch) => Some(batch.begins),
            Pending::Seal(_) | Pending::Move(_) => None,
        };
        self.pending.iter().find_map(begins).unwrap_or_else(|| self.core.end())
    }

    /// Counts what is built and not written as lost; returns how many bytes it is.
    pub fn give_up_built(&mut self) -> u64 {
        let bytes = self.unwritten_bytes();
        self.writer.built = self.writer.position;
        bytes
    }

    /// Whether the log's directory takes what the log has to write.
    pub fn goes_on(&self) -> bool {
        matches!(self.health, Health::Online | Health::Full)
    }

    /// The same as an error.
    pub fn must_go_on(&self) -> Result<(), StorageError> {
        match &self.health {
            Health::Online | Health::Full => Ok(()),
            Health::Failed(error) => Err(error.clone()),
            Health::Closed => Err(StorageError::Closed),
        }
    }

    /// Checks that the writer, the queue and the ends describe the same log.
    pub fn assert_invariants(&self) {
        let (writer, active) = (self.writer, self.core.active());
        assert!(writer.position <= writer.built, "only built batches are written");
        assert!(writer.built <= writer.allocated, "a batch has disk space before it is built");
        assert!(writer.created || writer.built == 0, "a file's name is durable before its batches");
        assert!(writer.base <= active.base, "the writer follows the appends");
        assert!(self.ends.written() <= self.core.end(), "only appended batches are written");
        assert!(self.ends.durable() <= self.core.end(), "only appended batches are durable");
        if self.goes_on() && self.pending.is_empty() {
            assert_eq!((writer.base, writer.built), (active.base, active.bytes), "all is built");
        }
    }

    /// The start offset for the checkpoint. A log that was started anew may start inside of its first batch, which it does
    /// not have yet.
    pub fn stored_start(&self) -> Offset {
        self.core.start().min(self.ends.durable())
    }

    /// Queues a segment that ended for storing.
    pub fn seal(&mut self, sealed: Sealed) {
        let sealed = Rc::new(sealed);
        self.sealing.insert(sealed.segment.base, sealed.clone());
        self.pending.push_back(Pending::Seal(sealed));
        self.touched = true;
    }
}
