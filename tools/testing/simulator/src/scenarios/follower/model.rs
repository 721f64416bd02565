//! What a follower's log should hold: the batches that it was given and has not lost by order.
//!
//! Separate because it outlives the node. Epochs and producers are those of the shipped code, fed with the batches in
//! their order.

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_log::{AbortedTransaction, ActiveProducer, Epochs, ProducerState};
use flowstone_store::{Log, LogState, ReadError};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

/// A batch that the log was given.
struct Given {
    header: BatchHeader,
    bytes: Bytes,
}

/// An order that the log has not confirmed yet.
#[derive(Clone, Copy, Debug)]
pub enum Order {
    /// To lose everything from the batch that holds this offset on.
    Truncate(Offset),
    /// To lose everything, and to go on there.
    StartAt(Offset),
}

/// One log.
#[derive(Default)]
pub struct Model {
    batches: Vec<Given>,
    /// Where the log ends.
    end: Offset,
    /// Everything below was reported durable.
    acknowledged: Offset,
    /// Everything below must outlast a power cut.
    durable: Offset,
    /// Whether the log's mode is `written`.
    pub is_written: bool,
    /// The log's end when its mode last changed. Earlier batches may be reported as in the earlier mode.
    mode_from: Offset,
    /// Records below were deleted.
    start: Offset,
    /// Records below were to be deleted: where they are back after a crash, their epochs may be forgotten.
    pub deleting: Offset,
    /// The highest high watermark that the log was told and may have stored.
    high_watermark: Offset,
    pub order: Option<Order>,
    /// An epoch that began without a batch.
    begun: Option<(LeaderEpoch, Offset)>,
    /// The newest epoch that any batch ever had.
    pub epoch: i32,
}

impl Model {
    /// The log took this batch.
    pub fn copied(&mut self, bytes: Bytes) {
        let header = BatchHeader::parse(&bytes).expect("a batch");
        self.end = header.last_offset().plus(1);
        self.batches.push(Given { header, bytes });
        self.begun = None;
    }

    /// The log says that everything below `end` is durable.
    pub fn durable(&mut self, end: Offset) {
        if self.order.is_none() {
            assert!(end <= self.end, "{end} is durable, and the log ends at {}", self.end);
            self.acknowledged = self.acknowledged.max(end);
            if !self.is_written && end > self.mode_from {
                self.durable = self.durable.max(end);
            }
        }
    }

    /// The log changes between `flushed` and `written`.
    pub const fn change_mode(&mut self) {
        self.is_written = !self.is_written;
        self.mode_from = self.end;
    }

    /// Everything durable is committed; returns up to where.
    pub fn commit(&mut self) -> Offset {
        self.high_watermark = self.high_watermark.max(self.acknowledged);
        self.acknowledged
    }

    /// Records below `start` were deleted.
    pub fn deleted(&mut self, start: Offset) {
        self.start = self.start.max(start);
    }

    /// An epoch began at the end.
    pub fn begun(&mut self, epoch: i32) {
        self.begun = Some((LeaderEpoch(epoch), self.end));
    }

    /// Whether an epoch waits for its first batch.
    pub const fn is_begun(&self) -> bool {
        self.begun.is_some()
    }

    /// The log did what was ordered.
    pub fn obeyed(&mut self) {
        match self.order.take() {
            Some(Order::Truncate(to)) => {
                self.begun = None;
                if to < self.end {
                    self.keep_below(to);
                    self.end = to;
                    self.durable = to;
                    self.acknowledged = to;
                    self.mode_from = Offset::ZERO;
                    self.start = self.start.min(to);
                    self.high_watermark = self.high_watermark.min(to);
                }
            }
            Some(Order::StartAt(base)) => {
                *self = self.emptied();
                self.end = base;
                self.durable = base;
                self.acknowledged = base;
                self.start = base;
                self.high_watermark = base;
            }
            None => {}
        }
    }

    fn emptied(&self) -> Self {
        Self { epoch: self.epoch, is_written: self.is_written, ..Self::default() }
    }

    fn keep_below(&mut self, end: Offset) {
        let count = self.batches.partition_point(|batch| batch.header.last_offset() < end);
        self.batches.truncate(count);
    }

    /// A place to truncate to: mostly where a batch begins.
    pub fn place(&self, drawn: u64) -> Offset {
        let near_end = self.batches.len().saturating_sub(drawn as usize / 16 % 40);
        let batch = match self.batches.get(near_end) {
            Some(batch) if drawn % 16 > 1 => return batch.header.base_offset.max(self.start),
            Some(batch) => batch,
            None => return self.end.plus((drawn % 3) as i64),
        };
        let records = batch.header.last_offset_delta as u64 + 1;
        batch.header.base_offset.plus((drawn / 1_000 % records) as i64).max(self.start)
    }

    /// The node was started again. What the log holds now must be what it should, as far as it was durable; it is what
    /// counts from now on.
    pub fn recovered(&mut self, seen: &Seen, log: &Log) {
        let Seen { start, end, .. } = *seen;
        match self.order.take() {
            None => {
                assert!(end >= self.durable, "{} was durable, the log ends at {end}", self.durable);
                let mut last = self.batches.iter().map(|batch| batch.header.last_offset());
                let is_back = last.any(|last| (start..self.start).contains(&last));
                assert!(!is_back, "deleted up to {}, starts at {start}", self.start);
            }
            Some(Order::Truncate(to)) => {
                let stays = |batch: &&Given| batch.header.last_offset() < to;
                let stays = self.batches.iter().take_while(stays).last();
                let least = stays.map_or(self.start, |last| last.header.last_offset().plus(1));
                let least = least.min(self.durable);
                assert!(end >= least, "{least} was durable and to stay, the log ends at {end}");
            }
            Some(Order::StartAt(base)) if seen.bytes.is_empty() => {
                *self = Self { end, high_watermark: end, ..self.emptied() };
                self.start = start.min(base);
            }
            Some(Order::StartAt(_)) => {}
        }
        assert!(end <= self.end, "the log ends at {end}, but nothing was above {}", self.end);
        self.keep_below(end);
        self.end = end;
        self.durable = end;
        self.acknowledged = end;
        self.mode_from = Offset::ZERO;
        self.begun = None;
        let stored = log.stored_high_watermark();
        let highest = self.high_watermark.max(start);
        assert!(stored <= highest, "high watermark {stored}, it was at {highest} at most");
        self.check(seen, log);
        // An order that was not confirmed may have removed what had been deleted, and more.
        self.start = self.start.max(start).min(end);
        self.deleting = self.deleting.min(end);
    }

    /// Compares everything.
    pub fn check(&self, seen: &Seen, log: &Log) {
        let start = seen.start;
        let is_online = matches!(log.state(), LogState::Online | LogState::Full);
        if !is_online || (start, seen.end) != (log.log_start(), log.log_end()) {
            return; // It went on, or failed.
        }
        assert_eq!(seen.end, self.end, "the log's end");
        let readable = self.batches.iter().filter(|batch| batch.header.last_offset() >= start);
        let right: Vec<u8> = readable.flat_map(|batch| batch.bytes.iter().copied()).collect();
        if seen.bytes != right {
            let [found, right] = [&seen.bytes, &right].map(|bytes| batches_of(bytes));
            let same = found.iter().zip(&right).take_while(|(found, right)| found == right).count();
            let [found, right] = [found, right].map(|all| all.get(same).copied());
            panic!("{found:?} is there, and {right:?} should be");
        }
        self.check_epochs(log, start.max(self.start).max(self.deleting));
        self.check_producers(seen, log);
    }

    fn check_epochs(&self, log: &Log, start: Offset) {
        let mut epochs = Epochs::default();
        for Given { header, .. } in &self.batches {
            epochs.assign(header.leader_epoch, header.base_offset);
        }
        if let Some((epoch, at)) = self.begun {
            epochs.assign(epoch, at);
        }
        let readable = self.batches.iter().filter(|batch| batch.header.base_offset >= start);
        for Given { header, .. } in readable {
            let base = header.base_offset;
            let epoch = header.leader_epoch;
            assert_eq!(log.epoch_of(base), epoch, "epoch of the batch at {base}");
            let end = epochs.end_of(epoch, self.end);
            assert_eq!(log.epoch_end_offset(epoch), end, "end of epoch {epoch}");
        }
        if self.begun.is_some()
            || self.batches.last().is_some_and(|last| last.header.last_offset() >= start)
        {
            assert_eq!(log.latest_epoch(), epochs.latest());
        }
    }

    /// What was written below the log's start may be forgotten: recovery does not read it.
    fn check_producers(&self, seen: &Seen, log: &Log) {
        let start = seen.start;
        let mut producers = ProducerState::new();
        let mut aborted = Vec::new();
        for Given { header, bytes } in &self.batches {
            aborted.extend(producers.replay(header, bytes, Timestamp(0)));
        }
        let last = |id, is_control| {
            let is_of = |header: &BatchHeader| {
                header.producer_id == id && header.attributes.is_control() == is_control
            };
            self.batches
                .iter()
                .rfind(|batch| is_of(&batch.header))
                .map(|last| last.header.last_offset())
        };
        let known = |mut one: ActiveProducer| {
            if last(one.id, false) < Some(start) {
                return None;
            }
            if last(one.id, true) < Some(start) {
                one.coordinator_epoch = -1;
            }
            let readable = |header: &BatchHeader| {
                header.producer_id == one.id && header.last_offset() >= start
            };
            let first = self.batches.iter().find(|batch| readable(&batch.header));
            let first = first.map_or(start, |first| first.header.base_offset);
            one.transaction_start = one.transaction_start.map(|began| began.max(first));
            Some(one)
        };
        let right: Vec<_> = producers.active().filter_map(known).collect();
        let found: Vec<_> = log.producers().into_iter().filter_map(known).collect();
        assert_eq!(found, right, "producers");
        // Of a log that was to begin anew and did not, nobody told this model what is below its start.
        let is_known = |right: &AbortedTransaction| {
            let same = |found: &&AbortedTransaction| {
                (found.producer, found.last) == (right.producer, right.last)
            };
            seen.aborted.iter().find(same).is_some_and(|found| found.first <= right.first)
        };
        for right in aborted.iter().filter(|right| right.first >= start) {
            assert!(is_known(right), "{right:?} is not among {:?}", seen.aborted);
        }
    }
}

/// Base offset, epoch and checksum of each batch.
fn batches_of(bytes: &[u8]) -> Vec<(Offset, LeaderEpoch, u32)> {
    let whole = flowstone_batch::batches(bytes).map_while(Result::ok);
    whole.map(|(_, header, _)| (header.base_offset, header.leader_epoch, header.crc)).collect()
}

/// What a reader finds in a log.
pub struct Seen {
    start: Offset,
    end: Offset,
    bytes: Vec<u8>,
    aborted: Vec<AbortedTransaction>,
}

impl Seen {
    /// Reads all that there is; `None` where the log changed meanwhile.
    pub async fn of(log: &Log) -> Result<Option<Self>, ReadError> {
        let (start, end) = (log.log_start(), log.log_end());
        match Self::read(log, start, end).await {
            Err(ReadError::OutOfRange { .. }) => Ok(None),
            read => read.map(Some),
        }
    }

    async fn read(log: &Log, start: Offset, end: Offset) -> Result<Self, ReadError> {
        let mut bytes = Vec::new();
        let mut next = start;
        while next < end {
            let out = log.read(next, end, 50_000, true).await?;
            if out.bytes == 0 {
                break;
            }
            next = out.next;
            bytes.extend(out.parts.iter().flatten());
        }
        let aborted = log.aborted(start..end).await?;
        Ok(Self { start, end, bytes, aborted })
    }
}
