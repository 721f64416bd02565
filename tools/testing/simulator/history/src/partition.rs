//! What clients sent to one partition, were told of it, and read from it.

use crate::record::{Given, Made, RecordId};
use crate::violation::{Retention, Violation};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

struct Sent {
    attempts: u32,
    idempotent: bool,
    made: Made,
}

impl Sent {
    /// How often it may be in the log.
    const fn copies_max(&self) -> u32 {
        if self.idempotent { 1 } else { self.attempts }
    }
}

/// What is known of one partition.
#[derive(Default)]
pub struct PartitionHistory {
    sent: BTreeMap<RecordId, Sent>,
    /// What somebody was told is at an offset: by an acknowledgement or a read.
    known: BTreeMap<i64, RecordId>,
    acknowledged: BTreeMap<RecordId, i64>,
    watermark: i64,
    retention: Retention,
    /// DeleteRecords was asked to delete everything below this offset.
    deleted: i64,
    /// Where the log begins: what was below it is gone by right, and forgotten here.
    start: i64,
    forgotten: usize,
}

impl PartitionHistory {
    /// A partition in which nothing was written, of a topic with these limits.
    pub fn new(retention: Retention) -> Self {
        Self { retention, ..Self::default() }
    }

    /// A producer begins to send a record (again, for a retry).
    pub fn sending(&mut self, record: RecordId, idempotent: bool, made: Made) {
        self.sent.entry(record).or_insert(Sent { attempts: 0, idempotent, made }).attempts += 1;
    }

    /// Somebody asks to delete all records below `offset` (DeleteRecords).
    pub fn deleting(&mut self, offset: i64) {
        self.deleted = self.deleted.max(offset);
    }

    /// A producer was told that its record is at `offset`.
    pub fn acknowledged(&mut self, record: RecordId, offset: i64) -> Result<(), Violation> {
        let earlier = self.acknowledged.range(..record).next_back();
        if let Some((&first, &place)) = earlier
            && first.producer == record.producer
            && place >= offset
        {
            return Err(Violation::Reordered { offset, first: record, second: first });
        }
        self.acknowledged.insert(record, offset);
        self.know(offset, record)
    }

    /// A consumer was given `value` at `offset`.
    pub fn read(&mut self, offset: i64, value: &[u8]) -> Result<RecordId, Violation> {
        // Below the start, an answer that was under way while retention deleted it.
        let is_known = |record: &RecordId| offset < self.start || self.sent.contains_key(record);
        let record = RecordId::of(value).filter(is_known);
        let Some(record) = record else {
            let what = RecordId::of(value).map_or(format!("{value:02x?}"), |id| id.to_string());
            return Err(Violation::Phantom { offset, what });
        };
        self.know(offset, record)?;
        Ok(record)
    }

    /// The same, of the whole record.
    pub fn given(&mut self, offset: i64, given: &Given<'_>) -> Result<RecordId, Violation> {
        let record = self.read(offset, given.value)?;
        let headers = record.headers();
        let headers = headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_deref()))
            .collect::<Vec<_>>();
        let what = match () {
            () if record.key().as_deref() != given.key => "key",
            () if headers != given.headers => "headers",
            () if self.time_of(record).is_some_and(|time| time != given.time) => "time",
            () => return Ok(record),
        };
        Err(Violation::Changed { offset, record, what })
    }

    /// The answer, at the time `now`, to the question for the first record that is not older than `time`. It was asked
    /// when [`PartitionHistory::watermark`] was `floor`.
    pub fn first_since(
        &self,
        floor: i64,
        time: i64,
        found: Option<i64>,
        now: i64,
    ) -> Result<(), Violation> {
        let time_of = |record: &RecordId| self.sent.get(record).map_or(-1, |sent| sent.made.time);
        let not_first = |offset: i64, record: RecordId| {
            Err(Violation::NotFirst { time, found, offset, record, its_time: time_of(&record) })
        };
        let before = self.known.range(self.start..found.unwrap_or(floor).max(self.start));
        // Unless the log begins behind it by now.
        if let Some((&offset, &record)) = before.into_iter().find(|(_, it)| time_of(it) >= time)
            && self.may_start_at(offset + 1, now).is_err()
        {
            return not_first(offset, record);
        }
        match found.and_then(|offset| Some((offset, *self.known.get(&offset)?))) {
            Some((offset, record)) if time_of(&record) < time => not_first(offset, record),
            Some(_) | None => Ok(()),
        }
    }

    fn know(&mut self, offset: i64, second: RecordId) -> Result<(), Violation> {
        if offset < self.start {
            return Ok(()); // Deleted before its producer was told that it is there.
        }
        match self.known.insert(offset, second) {
            Some(first) if first != second => Err(Violation::TwoValues { offset, first, second }),
            Some(_) | None => Ok(()),
        }
    }

    /// Where the log begins, as far as is known.
    pub fn start(&self) -> i64 {
        self.start
    }

    /// The log was seen to begin at `start`, at the time `now`: an error where something below it
    /// should still be there. What is known of those offsets is forgotten, so that a long run's
    /// history does not grow without end.
    pub fn starts_at(&mut self, start: i64, now: i64) -> Result<(), Violation> {
        if start < self.start {
            let what = "the start of the log";
            return Err(Violation::WentBack { what, before: self.start, after: start });
        }
        if start == self.start {
            return Ok(());
        }
        self.may_start_at(start, now)?;
        self.start = start;
        let kept = self.known.split_off(&start);
        for record in core::mem::replace(&mut self.known, kept).into_values() {
            // A second copy of a record that was sent again may lie above: then it is not forgotten.
            let has_one_copy = self.sent.get(&record).is_some_and(|sent| sent.copies_max() == 1);
            let is_told = self.acknowledged.get(&record).is_some_and(|offset| *offset < start);
            if has_one_copy && is_told {
                self.acknowledged.remove(&record);
                self.sent.remove(&record);
                self.forgotten += 1;
            }
        }
        Ok(())
    }

    /// A record may go if DeleteRecords asked for it, if it is older than `retention.ms`, or if at least
    /// `retention.bytes` are left behind it.
    fn may_start_at(&self, start: i64, now: i64) -> Result<(), Violation> {
        let Self { retention, deleted, .. } = *self;
        // Records whose place nobody was told may be anywhere: they count as left.
        let bytes_max = |sent: &Sent| u64::from(sent.copies_max()) * u64::from(sent.made.bytes);
        let mut left: u64 = self.sent.values().map(bytes_max).sum();
        for (&offset, &record) in self.known.range(..start) {
            let Some(Sent { made, .. }) = self.sent.get(&record) else { continue };
            left = left.saturating_sub(u64::from(made.bytes));
            let age_ms = now.saturating_sub(made.since);
            let may_go = offset < deleted
                || retention.ms.is_some_and(|limit| age_ms > limit)
                || retention.bytes.is_some_and(|limit| left >= limit);
            if !may_go {
                return Err(Violation::TooEarly { offset, record, age_ms, left, retention });
            }
        }
        Ok(())
    }

    /// The timestamp of a record that was sent and not deleted since; -1 for none.
    pub fn time_of(&self, record: RecordId) -> Option<i64> {
        self.sent.get(&record).map(|sent| sent.made.time)
    }

    /// The offset after the last record that was acknowledged.
    pub fn acknowledged_end(&self) -> i64 {
        self.acknowledged.values().max().map_or(0, |last| last + 1)
    }

    /// What a question about the watermark that is asked now must at least be answered.
    pub fn watermark(&self) -> i64 {
        self.watermark
    }

    /// The answer to a question that was asked when [`PartitionHistory::watermark`] was `floor`.
    pub fn watermark_is(&mut self, floor: i64, watermark: i64) -> Result<(), Violation> {
        self.watermark = self.watermark.max(watermark);
        if watermark < floor {
            let what = "the high watermark";
            return Err(Violation::WentBack { what, before: floor, after: watermark });
        }
        Ok(())
    }

    /// Nothing is under way any more and `log` is the whole partition, from its first offset on
    /// (0, or what [`PartitionHistory::starts_at`] was told).
    pub fn is_all(&self, log: &[(i64, RecordId)]) -> Result<(), Violation> {
        if let Some((&(got, _), expected)) =
            log.iter().zip(self.start..).find(|(it, at)| it.0 != *at)
        {
            return Err(Violation::Skipped { expected, got });
        }
        self.is_all_with_gaps(log)
    }

    /// The same for a log that may lack offsets, as one with compaction or transactions does.
    pub fn is_all_with_gaps(&self, log: &[(i64, RecordId)]) -> Result<(), Violation> {
        let mut copies = BTreeMap::<RecordId, u32>::new();
        let mut newest = BTreeMap::<u32, RecordId>::new();
        for &(offset, record) in log {
            let count = copies.entry(record).or_default();
            *count += 1;
            let sent = &self.sent[&record];
            let attempts = sent.copies_max();
            if *count > attempts {
                return Err(Violation::Duplicated { record, copies: *count, attempts });
            }
            if sent.idempotent
                && let Some(first) = newest.insert(record.producer, record)
                && first > record
            {
                return Err(Violation::Reordered { offset, first, second: record });
            }
        }
        let end = log.last().map_or(self.start, |(offset, _)| offset + 1);
        for (&offset, &record) in &self.known {
            match log.binary_search_by_key(&offset, |it| it.0).ok().map(|at| &log[at]) {
                None => return Err(Violation::Lost { offset, record, end }),
                Some((_, second)) if *second != record => {
                    return Err(Violation::TwoValues { offset, first: record, second: *second });
                }
                Some(_) => {}
            }
        }
        if end < self.watermark {
            let what = "the end of the log";
            return Err(Violation::WentBack { what, before: self.watermark, after: end });
        }
        Ok(())
    }

    /// How many records were sent, and how many acknowledged.
    pub fn counts(&self) -> (usize, usize) {
        (self.forgotten + self.sent.len(), self.forgotten + self.acknowledged.len())
    }
}
