//! The second stage of a pass: decides what stays of each batch, and builds the cleaned segments.
//!
//! A group of one segment is first read without any output. At the first change, the reader stops,
//! and the group is read again to build its cleaned segment. So a segment without changes is not
//! rewritten.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;
use flowstone_batch::{BatchError, BatchHeader, Limits, Selection, emptied};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

use super::transactions::{Control, Transactions};
use super::{Checkpoint, Horizon, KeyMap, Mapping, Span, Stage, Uncleanable};
use crate::producers::LastBatches;
use crate::segment::Active;
use crate::transactions::AbortedTransaction;

/// The inputs of a pass, besides the keys.
pub struct Rules {
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// `index.interval.bytes`.
    pub index_interval_bytes: u32,
    /// `segment.bytes`.
    pub segment_bytes: u32,
    /// Every replica has the tombstones and markers below this offset, so they may be removed after
    /// their delete horizon. The offset is not above the first dirty offset. So a replica that
    /// copies this log during the pass gets no record that they have replaced.
    pub expirable_below: Offset,
    /// The batches that tell a new replica the state of the producers.
    pub last_batches: LastBatches,
}

/// The time at which a group is cleaned.
#[derive(Clone, Copy)]
pub struct SweepTime {
    /// Delete horizons expire by this time. It is behind `wall` while a jump of the clock is not believed.
    pub believed: Timestamp,
    /// New delete horizons count from this time. From `believed`, they would expire as soon as the jump is believed.
    pub wall: Timestamp,
}

/// One piece of a group's output.
pub enum Cleaned {
    /// The next batch of the cleaned segment.
    Batch(Bytes),
    /// The cleaned segment is full.
    Roll {
        /// The full segment.
        full: Box<Active>,
        /// The base offset of the next cleaned segment.
        next: Offset,
    },
}

/// Cleans the groups of a pass, one after the other.
pub struct Sweep {
    keys: KeyMap,
    /// The first offset that `keys` does not cover. Records from here on stay.
    end: Offset,
    rules: Rules,
    /// Whether the sweep reads only the segments with expired tombstones or markers.
    only_expires: bool,
    /// Where a later pass can remove something, in the groups before the current one.
    horizons: Vec<Horizon>,
    now: SweepTime,
    progress: Progress,
    /// `progress` at the start of the current group.
    before_group: Progress,
    /// The base offset of the group's last segment that has batches.
    last_segment: Option<Offset>,
    is_in_last_segment: bool,
    /// `None` while the group is only examined.
    cleaned: Option<Active>,
    /// The offset after the last batch of `cleaned`.
    cleaned_end: Offset,
    /// The size at which a cleaned segment is full. Delete horizons or another compressor can make a group grow.
    bytes_max: u64,
    /// The output that the shell has not taken yet.
    output: Vec<Cleaned>,
}

#[derive(Clone, Default)]
struct Progress {
    transactions: Transactions,
    /// Producers whose next marker stays, because a producer snapshot has their transaction open. A recovery from that
    /// snapshot would otherwise never see the transaction end.
    pinned: BTreeSet<i64>,
    /// The horizons of the current group: one below [`Rules::expirable_below`], and one from that
    /// offset on. They are separate so that neither is due right after the pass.
    horizons: [Option<Horizon>; 2],
    expired_below: Offset,
    /// The highest leader epoch so far. No epoch precedes epoch 0, so no replica asks where epoch 0
    /// begins.
    leader_epoch: LeaderEpoch,
}

/// The records of a batch that stay.
#[derive(Default)]
struct Kept {
    /// One bit for each record of the batch.
    bits: Vec<u64>,
    count: i32,
    has_tombstones: bool,
}

/// What the sweep does with a batch.
enum Verdict {
    Keep,
    Replace(Bytes),
    Remove,
}

impl Sweep {
    /// Creates the sweep for a finished mapping. The first group must begin with the segment that
    /// has the log start offset.
    pub fn new(mapping: Mapping, rules: Rules) -> Self {
        assert!(rules.expirable_below <= mapping.first_dirty);
        Self {
            end: mapping.end(),
            keys: mapping.keys,
            rules,
            now: SweepTime { believed: Timestamp::NONE, wall: Timestamp::NONE },
            only_expires: false,
            horizons: Vec::new(),
            before_group: Progress::default(),
            progress: Progress::default(),
            last_segment: None,
            is_in_last_segment: false,
            cleaned: None,
            cleaned_end: Offset::ZERO,
            bytes_max: 0,
            output: Vec::new(),
        }
    }

    /// A sweep of the segments that [`Checkpoint::select_expired`] has chosen at `now`, each as a group of its own. It sets no
    /// new horizon, so it causes no further pass.
    pub fn of_expired(checkpoint: Checkpoint, rules: Rules, now: Timestamp) -> Self {
        let Checkpoint { first_dirty, mut horizons } = checkpoint;
        horizons.retain(|it| !it.is_due(rules.expirable_below, now));
        let mapping = Mapping::new(KeyMap::new(0, 0, 0.0, [0; 16]), first_dirty);
        Self { only_expires: true, horizons, ..Self::new(mapping, rules) }
    }

    /// Begins the next group. `open` are the producers with an open transaction in the producer snapshot at its base offset.
    pub fn begin_group(&mut self, group: &[Span], open: &[ProducerId], now: SweepTime) {
        self.now = now;
        self.horizons.extend(core::mem::take(&mut self.progress.horizons).into_iter().flatten());
        if self.only_expires {
            self.progress.transactions = Transactions::after_skip();
        }
        self.progress.pinned.extend(open.iter().map(|producer| producer.0));
        self.before_group = self.progress.clone();
        let last = group.iter().rfind(|span| span.segment.bytes > 0);
        self.last_segment = last.map(|span| span.segment.base);
        let bytes: u64 = group.iter().map(|span| span.segment.bytes).sum();
        // The indexes hold positions as 32 bits.
        self.bytes_max = bytes.max(self.rules.segment_bytes.into()).min(i32::MAX as u64);
    }

    /// Builds a cleaned segment at `base` from the current group, which is read from its start after this call.
    pub fn begin_output(&mut self, base: Offset) {
        self.progress = self.before_group.clone();
        self.cleaned = Some(Active::new(base, self.now.wall));
    }

    /// Forgets what was read of the current group, because the log start offset has passed its first segment.
    pub fn abandon_group(&mut self) {
        self.progress = self.before_group.clone();
        self.cleaned = None;
        self.output.clear();
    }

    /// The offset after the last expired tombstone or marker that the sweep has removed so far. 0
    /// if there is none.
    pub const fn expired_below(&self) -> Offset {
        self.progress.expired_below
    }

    /// The first dirty offset after this pass.
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// Takes the output that was built since the last call.
    pub fn take_output(&mut self) -> Vec<Cleaned> {
        core::mem::take(&mut self.output)
    }

    /// The last cleaned segment with its indexes, after the last batch of its group.
    pub fn end_output(&mut self) -> Active {
        assert!(self.output.is_empty(), "the shell has all batches");
        self.cleaned.take().expect("the output was begun")
    }

    /// How far the log is clean, after the last group.
    pub fn checkpoint(&self) -> Checkpoint {
        let horizons = self.horizons.iter().chain(self.progress.horizons.iter().flatten());
        Checkpoint { first_dirty: self.end, horizons: horizons.copied().collect() }
    }

    fn data(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        must_stay: bool,
    ) -> Result<Verdict, Uncleanable> {
        if self.progress.transactions.data(header) {
            if header.base_offset >= self.end && header.count > 0 {
                return Ok(Verdict::Keep);
            }
            let unreadable = Uncleanable::batch(header.base_offset);
            let kept = self.choose(header, batch).map_err(&unreadable)?;
            if kept.count > 0 {
                if kept.count == header.count && !kept.has_tombstones {
                    return Ok(Verdict::Keep);
                }
                let mut bits =
                    kept.bits.iter().flat_map(|word| (0..64).map(move |at| word >> at & 1));
                let selection =
                    Selection::new(batch, &Limits::default(), |_| bits.next() == Some(1));
                let selection = selection.map_err(&unreadable)?;
                // A tombstone's retention time begins when the older records of its key are gone.
                let expires = selection.has_tombstones() && header.last_offset() < self.end;
                return self.rewrite(header, &selection, expires);
            }
        }
        Ok(match (must_stay, header.count) {
            (false, _) => Verdict::Remove,
            (true, 0) => Verdict::Keep,
            (true, _) => Verdict::Replace(emptied(header)),
        })
    }

    /// Decides which records of a batch stay.
    fn choose(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<Kept, BatchError> {
        let keeps_tombstones = !self.has_expired(header);
        let mut kept = Kept::default();
        let mut at = 0;
        self.keys.each_record(batch, |keys, record| {
            let stays = match record.key {
                Some(key) if record.offset < self.end => {
                    let is_last = keys.get(key).is_none_or(|last| last <= record.offset);
                    let expires = is_last && record.is_tombstone && !keeps_tombstones;
                    if expires {
                        self.progress.expired_below = record.offset.plus(1);
                    }
                    is_last && !expires
                }
                Some(_) | None => true,
            };
            kept.bits.resize(at / 64 + 1, 0);
            kept.bits[at / 64] |= u64::from(stays) << (at % 64);
            kept.count += i32::from(stays);
            kept.has_tombstones |= stays && record.is_tombstone;
            at += 1;
        })?;
        Ok(kept)
    }

    fn control(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        must_stay: bool,
    ) -> Result<Verdict, Uncleanable> {
        let progress = &mut self.progress;
        let producer = header.producer_id.0;
        match progress.transactions.control(header, batch)? {
            Control::Empty if !must_stay => Ok(Verdict::Remove),
            Control::Empty | Control::Other => Ok(Verdict::Keep),
            Control::Needed(aborted) => {
                progress.pinned.remove(&producer);
                if let (Some(cleaned), Some(aborted)) = (&mut self.cleaned, aborted) {
                    cleaned.aborted.push(aborted);
                }
                Ok(Verdict::Keep)
            }
            Control::Unneeded => {
                let waits = self.only_expires && header.delete_horizon().is_none();
                if progress.pinned.remove(&producer) || must_stay || waits {
                    return Ok(Verdict::Keep);
                }
                if self.has_expired(header) {
                    self.progress.expired_below = header.last_offset().plus(1);
                    return Ok(Verdict::Remove);
                }
                let all = Selection::new(batch, &Limits::default(), |_| true);
                self.rewrite(header, &all.map_err(Uncleanable::batch(header.base_offset))?, true)
            }
        }
    }

    /// The batch with the selected records. If some of them are to expire, it gets a delete horizon.
    fn rewrite(
        &mut self,
        header: &BatchHeader,
        selection: &Selection,
        expires: bool,
    ) -> Result<Verdict, Uncleanable> {
        let unreadable = Uncleanable::batch(header.base_offset);
        let horizon = Timestamp(self.now.wall.0.saturating_add(self.rules.delete_retention_ms));
        let new = selection.rewrite(expires.then_some(horizon), &Limits::default());
        let new = new.map_err(&unreadable)?;
        let header = new.as_deref().map_or(Ok(*header), BatchHeader::parse).map_err(&unreadable)?;
        let last = header.last_offset();
        if let Some(at) = header.delete_horizon().filter(|_| expires && last < self.end) {
            let known =
                &mut self.progress.horizons[usize::from(last >= self.rules.expirable_below)];
            let known = known.get_or_insert(Horizon { first: last, last, at });
            known.last = last;
            known.at = known.at.min(at);
        }
        Ok(new.map_or(Verdict::Keep, Verdict::Replace))
    }

    fn has_expired(&self, header: &BatchHeader) -> bool {
        header.last_offset() < self.rules.expirable_below
            && header.delete_horizon().is_some_and(|horizon| horizon <= self.now.believed)
    }
}

impl Stage for Sweep {
    fn begin_segment(&mut self, span: &Span, log_start: Offset, aborted: Vec<AbortedTransaction>) {
        self.progress.transactions.begin_segment(log_start, aborted);
        self.is_in_last_segment = self.last_segment == Some(span.segment.base);
    }

    fn batch(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        is_last: bool,
    ) -> Result<ControlFlow<()>, Uncleanable> {
        let ends_group = is_last && self.is_in_last_segment;
        let begins_epoch = header.leader_epoch > self.progress.leader_epoch;
        self.progress.leader_epoch = self.progress.leader_epoch.max(header.leader_epoch);
        let must_stay = begins_epoch || ends_group || self.rules.last_batches.contains(header);
        let verdict = if header.attributes.is_control() {
            self.control(header, batch, must_stay)?
        } else {
            self.data(header, batch, must_stay)?
        };
        let Some(cleaned) = &mut self.cleaned else {
            return Ok(match verdict {
                Verdict::Keep => ControlFlow::Continue(()),
                Verdict::Replace(_) | Verdict::Remove => ControlFlow::Break(()),
            });
        };
        let (header, batch) = match verdict {
            Verdict::Keep => (*header, batch.clone()),
            Verdict::Replace(new) => {
                (BatchHeader::parse(&new).map_err(Uncleanable::batch(header.base_offset))?, new)
            }
            Verdict::Remove => return Ok(ControlFlow::Continue(())),
        };
        if cleaned.bytes > 0 && cleaned.bytes + batch.len() as u64 > self.bytes_max {
            let next = self.cleaned_end;
            let mut full = Box::new(core::mem::replace(cleaned, Active::new(next, self.now.wall)));
            // If this batch is an abort marker, its index entry moves to the new segment too.
            cleaned.aborted = full.aborted.split_off(next);
            self.output.push(Cleaned::Roll { full, next });
        }
        cleaned.push(&header, self.rules.index_interval_bytes);
        self.cleaned_end = header.last_offset().plus(1);
        self.output.push(Cleaned::Batch(batch));
        Ok(ControlFlow::Continue(()))
    }
}
