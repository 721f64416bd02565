//! Whether the batches of other replicas may stand in for a hole.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, batches, crc_ok};
use flowstone_types::{Offset, TombstoneState};

use super::{Hole, Unfit};
use crate::epochs::Epochs;

/// Where a batch has its leader epoch.
const EPOCH: Range<usize> = 12..16;
/// Where a batch has its checksum, which covers all later bytes.
const CRC: Range<usize> = 17..21;

/// The response of another replica. Nothing in it is checked yet.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The batches from the fetch offset on. Apache Kafka sends damaged ones too, and may cut the last one.
    pub records: Bytes,
    /// The replica is not compacted beyond this offset.
    pub high_watermark: Offset,
    /// The offset after the last tombstone or marker that the replica has removed. `None` if it does not tell.
    pub expired_below: Option<Offset>,
}

/// What a verdict needs to know of the damaged log.
#[derive(Clone, Copy, Debug)]
pub struct OwnLog {
    /// Whether its cleanup policy is `compact`.
    pub is_compacted: bool,
    /// Which tombstones and markers it lacks.
    pub tombstones: TombstoneState,
    /// Its records below this offset are durable.
    pub durable_end: Offset,
    /// Its `index.interval.bytes`.
    pub index_interval_bytes: u32,
}

/// How batches get into a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mend {
    /// They are the bytes that the hole had. So they are written over it, and the indexes stay right.
    Restore(Bytes),
    /// They are compacted differently, or begin a lost end. The segment must be written anew, and compacted again from the hole on.
    Substitute {
        /// The batches. There may be none.
        batches: Bytes,
        /// Records below this offset may have replaced some of the hole.
        compacted_below: Offset,
    },
}

/// The batches for one hole, as far as they have arrived.
pub struct StandIn<'a> {
    hole: &'a Hole,
    bytes_max: usize,
    batches: Vec<u8>,
    /// The offset after the last of `batches`, or the hole's end once no batch is left before it.
    next: Offset,
    /// The damaged bytes still show that the hole had each of these batches, at its position.
    is_recognised: bool,
    /// No offset is left out, and compaction has thinned no batch.
    is_complete: bool,
    /// There are records of a transaction that the damaged bytes do not show.
    has_new_transaction: bool,
    /// A source may lack a tombstone or a marker from the hole on.
    may_lack_tombstones: bool,
    /// The highest high watermark of the sources.
    compacted_below: Offset,
}

impl<'a> StandIn<'a> {
    /// No batches yet. It takes at most `bytes_max`.
    pub const fn new(hole: &'a Hole, bytes_max: usize) -> Self {
        Self {
            hole,
            bytes_max,
            batches: Vec::new(),
            next: hole.offsets.start,
            is_recognised: true,
            is_complete: true,
            has_new_transaction: false,
            may_lack_tombstones: false,
            compacted_below: Offset::ZERO,
        }
    }

    /// The offset to fetch next. `None` once all batches are there, or those for one step of a lost end.
    pub fn wanted(&self) -> Option<Offset> {
        let is_filled = if self.hole.lost_end.is_some() {
            self.batches.len() > self.bytes_max / 2
        } else {
            self.is_recognised && self.batches.len() == self.hole.bytes.len()
        };
        (self.next < self.hole.offsets.end && !is_filled).then_some(self.next)
    }

    /// Takes the batches of a response up to the first that is unfit. It is an error if that is the first one.
    pub fn add(&mut self, fetched: &Fetched, epochs: &Epochs) -> Result<(), Unfit> {
        let from = self.next;
        let mut all = batches(&fetched.records).map_while(Result::ok);
        while self.wanted().is_some() {
            let intact = all.next().filter(|(_, _, batch)| crc_ok(batch));
            let taken = intact
                .ok_or(Unfit::NoBatch(self.next))
                .and_then(|(_, header, batch)| self.take(&header, batch, epochs));
            match taken {
                Ok(()) => {}
                Err(unfit) if self.next == from => return Err(unfit),
                Err(_) => break,
            }
        }
        self.may_lack_tombstones |= self.is_reached_by(fetched.expired_below);
        self.compacted_below = self.compacted_below.max(fetched.high_watermark);
        Ok(())
    }

    /// Decides, once nothing is wanted any more.
    pub fn verdict(self, own: &OwnLog) -> Result<Mend, Unfit> {
        assert_eq!(self.wanted(), None, "all batches are there");
        let has_size = self.hole.lost_end.is_none() && self.batches.len() == self.hole.bytes.len();
        if has_size && (self.is_recognised || self.is_complete) {
            return Ok(Mend::Restore(self.batches.into()));
        }
        if !own.is_compacted {
            if !self.is_lost_end(own) {
                return Err(Unfit::Differs);
            }
            // It has been compacted earlier. A log that never was has no record of its tombstones.
            if own.tombstones.expired_below.is_some_and(|below| below > self.hole.offsets.start) {
                return Err(Unfit::MayRevive);
            }
            let batches = self.batches.into();
            return Ok(Mend::Substitute { batches, compacted_below: Offset::ZERO });
        }
        // If a source lacks a tombstone, an older value here would stay. If this log lacks one, the source may bring its value.
        if self.may_lack_tombstones
            || self.is_reached_by(own.tombstones.expired_below)
            || own.tombstones.copying_from.is_some()
        {
            return Err(Unfit::MayRevive);
        }
        if self.has_new_transaction {
            return Err(Unfit::MayBeAborted);
        }
        if self.compacted_below > own.durable_end {
            return Err(Unfit::Ahead);
        }
        Ok(Mend::Substitute { batches: self.batches.into(), compacted_below: self.compacted_below })
    }

    /// Whether the batches are those of a lost end: none is left out, and each is where the segment's indexes have it.
    fn is_lost_end(&self, own: &OwnLog) -> bool {
        let Some(indexed) = self.hole.lost_end.filter(|_| self.is_complete) else { return false };
        batches(&self.batches).flatten().all(|(at, header, _)| {
            indexed.agrees(&header, self.hole.position + at as u64, own.index_interval_bytes)
        })
    }

    /// Whether a log that has removed tombstones below this offset may lack one from the hole on.
    fn is_reached_by(&self, expired_below: Option<Offset>) -> bool {
        expired_below.is_none_or(|below| below > self.hole.offsets.start)
    }

    fn take(&mut self, header: &BatchHeader, batch: &[u8], epochs: &Epochs) -> Result<(), Unfit> {
        let base = header.base_offset;
        let last = header.last_offset();
        let end = self.hole.offsets.end;
        if base >= end {
            self.next = end;
            self.is_complete = false;
            return Ok(());
        }
        if !(self.next..=last).contains(&base) || last >= end {
            return Err(Unfit::Offsets(base));
        }
        let at = self.batches.len();
        if at + batch.len() > self.bytes_max {
            return Err(Unfit::TooLarge(self.bytes_max));
        }
        let own = self.hole.bytes.get(at..at + batch.len());
        let agrees = |part: Range<usize>| own.is_some_and(|own| own[part.clone()] == batch[part]);
        // The checkpoint of the epochs has no checksum. Two replicas that agree outweigh it.
        if epochs.contradict(header) && !agrees(EPOCH) {
            return Err(Unfit::Epoch(base));
        }
        let is_recognised = agrees(CRC) || agrees(CRC.end..batch.len());
        let attributes = header.attributes;
        let has_records = header.count > 0;
        self.is_recognised &= is_recognised;
        self.is_complete &=
            base == self.next && (header.count > header.last_offset_delta || !has_records);
        self.has_new_transaction |= !is_recognised
            && has_records
            && attributes.is_transactional()
            && !attributes.is_control();
        self.batches.extend_from_slice(batch);
        self.next = last.plus(1);
        Ok(())
    }
}
