//! The records of a batch, held against the rules of its topic.
//!
//! Separate because records come whole or in pieces, and one verdict is given on all of them.

use alloc::vec::Vec;
use core::mem;
use flowstone_types::Timestamp;

use crate::check::{Invalid, RECORD_ERRORS_MAX, RecordError, RecordFault, Rejected, Rules};
use crate::error::Malformed;
use crate::header::{BatchHeader, TimestampType};
use crate::long::LongRecord;
use crate::record::{RawRecord, Survey, survey};
use crate::stored::Strictness;
use crate::varint::Cursor;

/// The timestamps that a record may have, both ends included. Everything where the broker's clock
/// counts, and "none" (-1) always.
pub(crate) struct Window {
    pub earliest: i64,
    pub latest: i64,
}

impl Window {
    pub(crate) fn new(rules: &Rules, now: Timestamp) -> Self {
        match rules.timestamp_type {
            TimestampType::LogAppendTime => Self { earliest: i64::MIN, latest: i64::MAX },
            TimestampType::CreateTime => Self {
                earliest: now.0.saturating_sub(rules.timestamp_before_max_ms),
                latest: now.0.saturating_add(rules.timestamp_after_max_ms),
            },
        }
    }

    pub(crate) fn holds(&self, timestamp: i64) -> bool {
        timestamp == Timestamp::NONE.0 || (self.earliest..=self.latest).contains(&timestamp)
    }
}

/// What is found of a batch's records.
pub(crate) struct Inspection<'a> {
    pub header: &'a BatchHeader,
    pub rules: &'a Rules,
    window: &'a Window,
    index: i32, // Of the next record.
    timestamp_max: i64,
    errors: Vec<RecordError>,
    timestamps: bool,
}

impl<'a> Inspection<'a> {
    pub(crate) const fn new(header: &'a BatchHeader, rules: &'a Rules, window: &'a Window) -> Self {
        Self {
            header,
            rules,
            window,
            index: 0,
            timestamp_max: Timestamp::NONE.0,
            errors: Vec::new(),
            timestamps: false,
        }
    }

    /// Proves that `bytes` are the next `count` records, and notes which of them break a rule.
    #[inline]
    pub(crate) fn piece(&mut self, bytes: &[u8], count: i32) -> Result<(), Rejected> {
        let end = self.index + count;
        let survey =
            survey(bytes, self.index..end, self.header.base_timestamp).map_err(Invalid::from)?;
        if breaks_a_rule(&survey, self.rules, self.window) {
            self.note_errors(bytes, end)?;
        }
        self.timestamp_max = self.timestamp_max.max(survey.timestamp_max);
        self.index = end;
        Ok(())
    }

    /// The same for one record that was passed without its key and value.
    pub(crate) fn long_record(&mut self, record: LongRecord) -> Result<(), Rejected> {
        if record.offset_delta != self.index {
            let lie = Malformed::OffsetDelta(self.index, record.offset_delta);
            return Err(Invalid::from(lie).into());
        }
        let timestamp = self.header.base_timestamp.0.checked_add(record.timestamp_delta);
        let timestamp = timestamp.ok_or(Invalid::from(Malformed::Timestamp))?;
        self.note_error(self.index, timestamp, record.has_key);
        self.timestamp_max = self.timestamp_max.max(timestamp);
        self.index += 1;
        Ok(())
    }

    /// The greatest timestamp, when all records were seen.
    pub(crate) fn end(&mut self) -> Result<Timestamp, Rejected> {
        assert_eq!(self.index, self.header.count, "pieces add up to the batch");
        if !self.errors.is_empty() {
            let errors = mem::take(&mut self.errors);
            return Err(Rejected::Records { timestamps: self.timestamps, errors });
        }
        Ok(Timestamp(self.timestamp_max))
    }

    /// Says which records break the rules; none may, where only "none" looked out of range.
    #[cold]
    fn note_errors(&mut self, bytes: &[u8], end: i32) -> Result<(), Rejected> {
        let mut cursor = Cursor::new(bytes);
        for index in self.index..end {
            let record =
                RawRecord::read(&mut cursor, index, Strictness::Produced).map_err(Invalid::from)?;
            let timestamp = self.header.base_timestamp.0.wrapping_add(record.timestamp_delta);
            self.note_error(index, timestamp, record.key.is_some());
        }
        Ok(())
    }

    fn note_error(&mut self, index: i32, timestamp: i64, has_key: bool) {
        let fault = if self.rules.compacted && !has_key {
            RecordFault::NoKey
        } else if self.window.holds(timestamp) {
            return;
        } else {
            self.timestamps = true;
            RecordFault::Timestamp {
                timestamp: Timestamp(timestamp),
                earliest: Timestamp(self.window.earliest),
                latest: Timestamp(self.window.latest),
            }
        };
        if self.errors.len() < RECORD_ERRORS_MAX {
            self.errors.push(RecordError { index, fault });
        }
    }
}

fn breaks_a_rule(survey: &Survey, rules: &Rules, window: &Window) -> bool {
    (rules.compacted && survey.keyless)
        || !window.holds(survey.timestamp_min)
        || !window.holds(survey.timestamp_max)
        // With "none" among them the least timestamp hides the others.
        || (survey.timestamp_min == Timestamp::NONE.0 && window.earliest > Timestamp::NONE.0)
}
