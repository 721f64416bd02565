//! One log as a whole: where a batch goes, when a segment rolls, and which segments may be deleted.
//!
//! Pure: the shell keeps the bytes and the files, and acts on the results. Invariants: Base offsets
//! grow from segment to segment. `log_start <= log_end`, unless an emptied log starts inside its
//! next batch. A segment is deleted only when all of it is below the caller's durable offset.

mod compacted;
mod copied;
mod markers;
mod mirrored;
mod split;
mod tiered;
mod truncated;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use flowstone_batch::{BatchHeader, Origin};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use crate::config::LogConfig;
use crate::epochs::Epochs;
use crate::index::{OffsetIndex, TimeIndex};
use crate::producers::{Outcome, ProducerError, ProducerState};
use crate::segment::{Active, Segment};
use crate::transactions::{AbortedTransaction, TransactionIndex};
use crate::writer::SegmentEnd;

pub use copied::{NotCopied, Segments};
pub use mirrored::NotMirrored;
pub use tiered::RemotePart;

/// A segment rolls early by up to `segment.bytes` divided by this number, so that evenly loaded
/// partitions do not roll together.
const JITTER_SHARE: u64 = 8;
/// Segments up to this size have no such jitter. This is the smallest `segment.bytes` of Apache
/// Kafka.
const EXACT_BYTES_MAX: u64 = 1 << 20;
/// A segment rolls early by up to a thousandth of `segment.ms`, in whole seconds, and by at most
/// this many seconds.
const JITTER_SECONDS_MAX: i64 = 60;

/// One partition's log.
pub struct Log {
    config: Arc<LogConfig>,
    jitter_seed: u64,
    sealed: Vec<Segment>,
    active: Active,
    start: Offset,
    /// Records from `start` to this offset are only in tiered storage. If there are no such
    /// records, this offset is not above `start`.
    local: Offset,
    end: Offset,
    /// The markers, in log order. There is at most one entry for each marker that is not committed
    /// or not written.
    ended: VecDeque<markers::Ended>,
    /// Below this offset, `ended` may lack commit markers, because they were written before the log
    /// was opened.
    unlisted_below: Offset,
    /// A leader did not know the open transactions whose records are all below this offset.
    lacked_below: Offset,
    /// The start offset of each leader epoch.
    pub epochs: Epochs,
    /// The state of the idempotent producers.
    pub producers: ProducerState,
}

/// The state of a log after recovery, or of a new log.
pub struct Opened {
    /// Sealed segments, by base offset.
    pub sealed: Vec<Segment>,
    /// The last segment, which takes the next appends.
    pub active: Active,
    /// The first offset that may be read.
    pub start: Offset,
    /// The first offset that may be read from the segments.
    pub local_start: Offset,
    /// The offset the next record gets.
    pub end: Offset,
    /// Leader epochs.
    pub epochs: Epochs,
    /// Producers.
    pub producers: ProducerState,
    /// The aborted transactions whose markers are not known to be committed.
    pub undecided: Vec<AbortedTransaction>,
}

impl Opened {
    /// A log in which nothing was ever written.
    pub fn empty(now: Timestamp) -> Self {
        Self {
            sealed: Vec::new(),
            active: Active::new(Offset::ZERO, now),
            start: Offset::ZERO,
            local_start: Offset::ZERO,
            end: Offset::ZERO,
            epochs: Epochs::default(),
            producers: ProducerState::default(),
            undecided: Vec::new(),
        }
    }
}

/// Where an appended batch went.
#[derive(Debug)]
pub struct Placed {
    /// Its first offset.
    pub base_offset: Offset,
    /// Its last offset.
    pub last_offset: Offset,
    /// Position in the segment that is active now.
    pub position: u64,
    /// The segment that was rolled before the batch. The caller must store it.
    pub sealed: Option<Box<Sealed>>,
}

/// A batch that was appended before, by the same producer with the same sequence numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Duplicate {
    /// The first offset of the original batch.
    pub base_offset: Offset,
    /// The last offset of the original batch.
    pub last_offset: Offset,
    /// The largest timestamp of the original batch.
    pub timestamp: Timestamp,
}

impl Duplicate {
    fn of(outcome: Outcome) -> Option<Self> {
        match outcome {
            Outcome::Append => None,
            Outcome::Duplicate { base_offset, last_offset, timestamp } => {
                Some(Self { base_offset, last_offset, timestamp })
            }
        }
    }
}

/// The result of an append.
#[derive(Debug)]
pub enum Appended {
    /// The batch was appended.
    Placed(Placed),
    /// The batch was appended before, so nothing must be written.
    Duplicate(Duplicate),
}

/// Why a batch is not appended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refused {
    /// The batch breaks a rule of idempotent producers.
    #[error(transparent)]
    Producer(#[from] ProducerError),
    /// The batch was sent in an old leader epoch.
    #[error("leader epoch {got} is older than the log's latest epoch {latest}")]
    Epoch {
        /// The epoch of the append.
        got: LeaderEpoch,
        /// The log's latest epoch.
        latest: LeaderEpoch,
    },
}

/// A segment that was rolled, with everything that must be stored for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sealed {
    /// The segment's description. Its file must be cut to `bytes`.
    pub segment: Segment,
    /// Its offset index.
    pub index: OffsetIndex,
    /// Its time index.
    pub times: TimeIndex,
    /// The transactions that were aborted in the segment. An empty index gets no file.
    pub aborted: TransactionIndex,
    /// The base offset of the next segment. The producer snapshot belongs to this offset.
    pub next: Offset,
    /// The producer snapshot at `next`.
    pub snapshot: Vec<u8>,
    /// The leader epoch checkpoint, if it changed.
    pub epochs: Option<String>,
}

impl Sealed {
    /// What the log's writer needs to end the segment.
    pub const fn end(&self) -> SegmentEnd {
        SegmentEnd { base: self.segment.base, bytes: self.segment.bytes, next: self.next }
    }
}

/// The next step of retention.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expired {
    /// No segment has expired.
    Nothing,
    /// Retention needs the largest timestamp of the segment at this base offset. Read its time
    /// index, and call [`Log::dated`].
    Undated(Offset),
    /// The whole active segment has expired. It must be rolled first: see [`Log::roll`].
    Active,
    /// This many of the oldest segments have expired: see [`Log::forget`].
    Oldest(usize),
}

/// Where a segment with a wanted offset is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Located {
    /// The segment.
    pub base: Offset,
    /// Bytes of batches in it, including those that are not written yet.
    pub bytes: u64,
    /// Base of the segment after it; `None` for the active one.
    pub next: Option<Offset>,
}

impl Log {
    /// Creates a log from its opened state. `jitter_seed` keeps logs from rolling together.
    pub fn new(config: Arc<LogConfig>, jitter_seed: u64, opened: Opened) -> Self {
        let Opened { sealed, active, start, local_start, end, epochs, producers, undecided } =
            opened;
        assert!(sealed.is_sorted_by(|a, b| a.base < b.base));
        assert!(sealed.last().is_none_or(|last| last.base < active.base));
        assert!(start <= end);
        assert!(active.base <= end);
        let ended = markers::restore(undecided, end);
        Self {
            config,
            jitter_seed,
            sealed,
            active,
            start,
            local: local_start,
            end,
            ended,
            unlisted_below: end,
            lacked_below: Offset::ZERO,
            epochs,
            producers,
        }
    }

    /// The current configs.
    pub fn config(&self) -> &Arc<LogConfig> {
        &self.config
    }

    /// Applies new configs.
    pub fn reconfigure(&mut self, config: Arc<LogConfig>) {
        self.config = config;
    }

    /// The first offset that may be read.
    pub const fn start(&self) -> Offset {
        self.start
    }

    /// The offset the next record gets.
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// The segment that is written to.
    pub const fn active(&self) -> &Active {
        &self.active
    }

    /// Frees some memory of the active segment's indexes: see [`Active::thin_indexes`].
    pub fn thin_indexes(&mut self) {
        self.active.thin_indexes();
    }

    /// The sealed segments, by base offset.
    pub fn sealed(&self) -> &[Segment] {
        &self.sealed
    }

    /// Bytes of batches in all segments.
    pub fn bytes(&self) -> u64 {
        self.sealed.iter().map(|segment| segment.bytes).sum::<u64>() + self.active.bytes
    }

    /// Notes that this node becomes the leader. `epoch` begins at the log's end, although it has no
    /// batch yet (Kafka's `maybeAssignEpochStartOffset`). Does nothing if the epoch is already
    /// known.
    pub fn lead(&mut self, epoch: LeaderEpoch) {
        if self.epochs.latest().is_none_or(|latest| latest < epoch) {
            self.epochs.assign(epoch, self.end);
        }
    }

    /// Assigns offsets and a position to a checked batch. The caller stamps the batch and writes it
    /// there.
    pub fn append(
        &mut self,
        header: &BatchHeader,
        origin: Origin,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Appended, Refused> {
        self.check_leader_epoch(epoch)?;
        let outcome = self.producers.check(header, origin, self.end)?;
        if let Some(known) = Duplicate::of(outcome) {
            return Ok(Appended::Duplicate(known));
        }
        self.producers.pass_refusals(header, epoch)?;
        let header = BatchHeader { base_offset: self.end, leader_epoch: epoch, ..*header };
        let placed = self.place(&header, now);
        self.producers.apply(&header, header.base_offset, now);
        Ok(Appended::Placed(placed))
    }

    /// Notes that the leader has temporarily refused a batch. No later batch of its producer is
    /// appended before this batch.
    pub fn note_refusal(&mut self, header: &BatchHeader, epoch: LeaderEpoch) {
        self.producers.note_refusal(header, epoch);
    }

    fn check_leader_epoch(&self, epoch: LeaderEpoch) -> Result<(), Refused> {
        match self.epochs.latest() {
            Some(latest) if epoch < latest => Err(Refused::Epoch { got: epoch, latest }),
            Some(_) | None => Ok(()),
        }
    }

    /// Puts a batch at the log's end. The caller updates the producer state afterwards, because the
    /// snapshot of a segment that rolls here must not include the batch.
    fn place(&mut self, header: &BatchHeader, now: Timestamp) -> Placed {
        let base_offset = header.base_offset;
        let last_offset = header.last_offset();
        let sealed = self.must_roll(header, now).then(|| Box::new(self.roll(now)));
        self.epochs.assign(header.leader_epoch, base_offset);
        let position = self.active.bytes;
        self.push(header, now);
        Placed { base_offset, last_offset, position, sealed }
    }

    fn push(&mut self, header: &BatchHeader, now: Timestamp) {
        if self.active.bytes == 0 {
            self.active.created = now;
        }
        self.active.push(header, self.config.index_interval_bytes);
        self.end = header.last_offset().plus(1);
    }

    /// The offsets of the original batch, if [`Log::append`] would treat this batch as a retry.
    pub fn find(&self, header: &BatchHeader, origin: Origin) -> Option<Duplicate> {
        self.producers.check(header, origin, self.end).ok().and_then(Duplicate::of)
    }

    /// Whether the batch with this header, whose offsets are final, must go to a new segment.
    fn must_roll(&self, header: &BatchHeader, now: Timestamp) -> bool {
        let bytes = header.total_len();
        self.active.lacks_room(&self.config, bytes, header.last_offset())
            || self.active.age_ms(now, header.max_timestamp).is_some_and(|age| self.is_old(age))
            || self.ends_early(self.active.bytes + bytes as u64)
    }

    /// Ends the active segment and begins one at the log's end.
    pub fn roll(&mut self, now: Timestamp) -> Sealed {
        self.roll_to(self.end, now)
    }

    /// Ends the active segment and begins one at `next`.
    fn roll_to(&mut self, next: Offset, now: Timestamp) -> Sealed {
        assert!(self.active.bytes > 0, "an empty segment has nothing to seal");
        let ended = core::mem::replace(&mut self.active, Active::new(next, now));
        let aborted = ended.aborted.clone();
        let (segment, index, times) = ended.seal(now);
        self.sealed.push(segment);
        let snapshot = self.producers.snapshot();
        let epochs = self.epochs.take_dirty();
        Sealed { segment, index, times, aborted, next, snapshot, epochs }
    }

    /// Whether a segment of this age must roll. It rolls before `segment.ms` by a random part of
    /// `segment.jitter.ms`, or of the minimum jitter if that is larger.
    fn is_old(&self, age_ms: i64) -> bool {
        let LogConfig { segment_ms, segment_jitter_ms, .. } = *self.config;
        let least_ms = (segment_ms / 1_000_000).min(JITTER_SECONDS_MAX) * 1_000;
        let range = segment_jitter_ms.max(least_ms).min(segment_ms).max(0);
        age_ms > segment_ms - range
            && age_ms > segment_ms - (self.jitter() % (range as u64 + 1)) as i64
    }

    /// Whether this segment ends before it has `bytes`, although `segment.bytes` may allow them.
    fn ends_early(&self, bytes: u64) -> bool {
        let limit = u64::from(self.config.segment_bytes);
        let range = limit / JITTER_SHARE;
        bytes > limit - range
            && limit > EXACT_BYTES_MAX
            && self.active.bytes > 0
            && bytes > limit - self.jitter() % range
    }

    /// A number that differs from segment to segment.
    const fn jitter(&self) -> u64 {
        // This is the finalizer of splitmix64. It spreads a small change of the input over all
        // bits.
        let mut bits = self.jitter_seed ^ self.active.base.0 as u64;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// The segment in which to look for `offset`. For an offset before all segments, this is the
    /// first segment.
    pub fn locate(&self, offset: Offset) -> Located {
        if offset >= self.active.base {
            return Located { base: self.active.base, bytes: self.active.bytes, next: None };
        }
        let after = self.sealed.partition_point(|segment| segment.base <= offset);
        let at = after.saturating_sub(1);
        let Some(segment) = self.sealed.get(at) else {
            return Located { base: self.active.base, bytes: self.active.bytes, next: None };
        };
        let next = self.sealed.get(at + 1).map_or(self.active.base, |next| next.base);
        Located { base: segment.base, bytes: segment.bytes, next: Some(next) }
    }

    /// The sealed segments that may list aborted transactions with records from `offset` on.
    pub fn with_aborted(&self, offset: Offset) -> impl Iterator<Item = &Segment> {
        let holding = self.locate(offset).base;
        let from = self.sealed.partition_point(|segment| segment.base < holding);
        self.sealed[from..].iter().filter(|segment| segment.has_aborted)
    }

    /// Raises the log start offset (DeleteRecords), at most to `durable`. Returns the new log start
    /// offset.
    pub fn advance_start(&mut self, to: Offset, durable: Offset) -> Offset {
        self.start = self.start.max(to.min(durable).min(self.end));
        self.epochs.truncate_from_start(self.start);
        self.forget_lacked();
        self.start
    }

    /// Finds the expired segments: by the log start offset, then by size, then by age. Only the
    /// oldest segments expire, and only below `durable`. The active segment must be rolled before
    /// its deletion. If `may_roll` is set, [`Expired::Active`] asks for that roll.
    pub fn expired(&self, now: Timestamp, durable: Offset, may_roll: bool) -> Expired {
        // Kafka keeps an active segment whose records are all deleted. Flowstone deletes it,
        // because the records may have been deleted to free a full disk.
        if may_roll && self.active.bytes > 0 && self.start >= self.end {
            return Expired::Active;
        }
        let next_of =
            |at: usize| self.sealed.get(at + 1).map_or(self.active.base, |next| next.base);
        let mut count = 0;
        while count < self.sealed.len() && next_of(count) <= self.local_start() {
            count += 1;
        }
        if self.config.delete {
            let limit = self.config.retention_bytes;
            let left: u64 =
                self.sealed[count..].iter().map(|s| s.bytes).sum::<u64>() + self.active.bytes;
            let mut excess = if limit < 0 { -1 } else { left as i64 - limit };
            while count < self.sealed.len() && excess >= self.sealed[count].bytes as i64 {
                excess -= self.sealed[count].bytes as i64;
                count += 1;
            }
            let remote = self.remote_part_arrived();
            let too_old = |at: Timestamp| {
                let age = now.0.saturating_sub(at.max(remote.unwrap_or(at)).0);
                self.config.retention_ms >= 0 && age > self.config.retention_ms
            };
            while let Some(segment) = self.sealed.get(count)
                && self.config.retention_ms >= 0
            {
                match segment.age_by() {
                    None => return Expired::Undated(segment.base),
                    Some(at) if too_old(at) => count += 1,
                    Some(_) => break,
                }
            }
            let active = self.active.describe(self.active.created);
            let has_durable = active.bytes > 0 && active.base < durable;
            if may_roll && count == self.sealed.len() && has_durable {
                let by_size = limit >= 0 && excess >= active.bytes as i64;
                if by_size || active.age_by().is_some_and(too_old) {
                    return Expired::Active;
                }
            }
        }
        while count > 0 && next_of(count - 1) > durable {
            count -= 1;
        }
        if count == 0 { Expired::Nothing } else { Expired::Oldest(count) }
    }

    /// Notes the largest timestamp of the segment at `base`, from the last entry of its time index.
    pub fn dated(&mut self, base: Offset, largest: Option<crate::TimestampOffset>) {
        if let Ok(at) = self.sealed.binary_search_by_key(&base, |segment| segment.base) {
            self.sealed[at].largest = Some(largest);
        }
    }

    /// Removes the `count` oldest segments. The log start offset moves past them, unless they are
    /// all below the local start.
    pub fn forget(&mut self, count: usize) -> Vec<Segment> {
        let gone: Vec<Segment> = self.sealed.drain(..count).collect();
        let first = self.sealed.first().map_or(self.active.base, |segment| segment.base);
        if first > self.local {
            self.start = self.start.max(first);
        }
        self.epochs.truncate_from_start(self.start);
        gone
    }
}
