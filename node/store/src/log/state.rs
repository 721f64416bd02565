//! A shard's state of one open log.

use std::collections::BTreeMap;
use std::rc::Rc;

use flowstone_log::space::Claim;
use flowstone_log::writer::{Cursor, Writer};
use flowstone_log::{Log as Core, Sealed};
use flowstone_types::Offset;

use super::LogState;
use crate::cleaning::Cleaning;
use crate::commit::GroupPart;
use crate::damage::DamagedSegments;
use crate::error::StorageError;
use crate::hand_over::Departure;
use crate::moving::Moving;
use crate::tail::Tail;
use crate::truncation::Truncations;
use crate::write_back::WriteBackQueues;

/// The state of an open log. The fields of a group commit come first, and `repr(C)` keeps them in
/// neighbouring cache lines.
#[repr(C)]
pub(crate) struct OpenLogState {
    /// Decides what is written and flushed next, and which batches are durable.
    pub writer: Writer<StorageError>,
    pub tail: Tail,
    pub group: GroupPart,
    /// Bytes that wait for a write. They count against the disk's limit on such bytes (`room.rs`).
    pub room_waiting: usize,
    /// Bytes that are being written. They count against the same limit.
    pub room_in_flight: usize,
    /// The log's share of the disk space that the log directory preallocates for active segments.
    pub claim: Claim,
    /// The high watermark. `None` if the log's owner has not set one.
    pub high_watermark: Option<Offset>,
    /// The memory of the active segment's indexes, as the shard has counted it.
    pub index_bytes: usize,
    /// The log's move to another log directory, if one is under way.
    pub moving: Option<Box<Moving>>,
    /// The state of the log's move to another shard.
    pub departure: Departure,
    pub write_back: WriteBackQueues,
    /// Whether the partition's directory and its topic id are on stable storage.
    pub is_home_durable: bool,
    /// Whether the active segment has changed since its state was last stored as for a clean
    /// shutdown.
    pub touched: bool,
    /// Whether the task of [`super::OpenLog::flush_in_background`] is running.
    pub has_background_task: bool,
    pub truncations: Truncations,
    pub core: Core,
    /// Sealed segments whose indexes and producer snapshot are not stored yet, by base offset.
    pub sealing: BTreeMap<Offset, Rc<Sealed>>,
    pub cleaning: Cleaning,
    pub damaged: DamagedSegments,
    /// The remote store was asked for the empty segments below this offset (`shortened.rs`).
    pub store_asked_below: Offset,
    /// Expired segments whose files retention has yet to remove, oldest first.
    pub unretired: Vec<Offset>,
}

impl OpenLogState {
    /// The state of a log that was just opened.
    pub fn opened(core: Core, cursor: Cursor, unstored: Vec<Sealed>, is_stored: bool) -> Self {
        let writer = Writer::new(core.config(), cursor, core.end());
        let sealing = unstored.into_iter().map(|s| (s.segment.base, Rc::new(s))).collect();
        Self {
            sealing,
            is_home_durable: cursor.has_file,
            touched: !is_stored,
            ..Self::new(core, writer)
        }
    }

    /// The state on a shard that has done nothing with the log yet.
    pub fn new(core: Core, writer: Writer<StorageError>) -> Self {
        Self {
            writer,
            tail: Tail::default(),
            group: GroupPart::default(),
            room_waiting: 0,
            room_in_flight: 0,
            claim: Claim::default(),
            high_watermark: None,
            index_bytes: 0,
            moving: None,
            departure: Departure::Stays,
            write_back: WriteBackQueues::default(),
            is_home_durable: false,
            touched: false,
            has_background_task: false,
            truncations: Truncations::default(),
            core,
            sealing: BTreeMap::new(),
            cleaning: Cleaning::default(),
            damaged: DamagedSegments::default(),
            store_asked_below: Offset::ZERO,
            unretired: Vec::new(),
        }
    }

    /// The offset below which batches may be served.
    pub fn readable(&self) -> Offset {
        if self.writer.is_open() {
            self.truncations.bound(self.core.end())
        } else {
            self.writer.ends().durable()
        }
    }

    /// Fails if the log has failed or is closed. A full disk is not an error.
    pub fn must_be_open(&self) -> Result<(), StorageError> {
        match self.writer.status() {
            LogState::Online | LogState::Full => Ok(()),
            LogState::Failed(error) => Err(error.clone()),
            LogState::Closed => Err(StorageError::Closed),
        }
    }

    /// Whether the log's small writes go to the journal.
    pub fn uses_journal(&self) -> bool {
        self.writer.uses_journal() && !self.avoids_journal()
    }

    /// Checks that the writer and the segments describe the same log.
    pub fn assert_invariants(&self) {
        self.writer.assert_invariants();
        let Cursor { segment, built, .. } = self.writer.cursor();
        let active = self.core.active();
        assert!(segment <= active.base, "the writer follows the appends");
        if self.writer.is_open() && !self.writer.has_queued() {
            assert_eq!((segment, built), (active.base, active.bytes), "all is built");
        }
    }

    /// The log start offset for the checkpoint file, limited to the durable end. After a follower
    /// has emptied its log, its log start offset may lie inside a batch that it has not fetched
    /// yet.
    pub fn stored_start(&self) -> Offset {
        self.core.start().min(self.writer.ends().durable())
    }

    /// Queues the end of a sealed segment.
    pub fn seal(&mut self, sealed: Sealed) {
        self.writer.seal(sealed.end());
        self.store_later(sealed);
    }

    /// Keeps the indexes of a sealed segment, until the writer has ended it and they are stored.
    pub fn store_later(&mut self, sealed: Sealed) {
        self.sealing.insert(sealed.segment.base, Rc::new(sealed));
        self.touched = true;
    }
}
