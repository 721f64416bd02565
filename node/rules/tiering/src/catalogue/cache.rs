//! The file `flowstone-remote`: the summaries of manifests, so that a start does not read them again. It may be lost or outdated.
//!
//! It is a row of big-endian 64-bit numbers: the version, the summaries, and the CRC-32C of all that.

use super::{Catalogue, Entry};
use crate::segment::Summary;
use alloc::vec::Vec;
use flowstone_segments::SegmentId;
use flowstone_types::{LeaderEpoch, Offset, Timestamp, Uuid};

const VERSION: i64 = 0;
/// The file is written again once it lacks an eighth of the summaries, within these bounds.
const UNSAVED_MIN: usize = 8;
const UNSAVED_MAX: usize = 1024;

impl Catalogue {
    /// The file's bytes, if enough has changed since the last call.
    pub fn take_cache(&mut self) -> Option<Vec<u8>> {
        if self.unsaved < (self.entries.len() / 8).clamp(UNSAVED_MIN, UNSAVED_MAX) {
            return None;
        }
        self.unsaved = 0;
        let mut bytes = Vec::new();
        let mut put = |numbers: &[i64]| {
            for number in numbers {
                bytes.extend_from_slice(&number.to_be_bytes());
            }
        };
        put(&[VERSION]);
        for (id, entry) in &self.entries {
            let counts = (entry.is_complete() || entry.is_new) && !entry.is_condemned;
            let Some(it) = entry.summary.as_ref().filter(|_| counts) else { continue };
            put(&[id.start.0, (id.id.0 >> 64) as i64, id.id.0 as i64, it.end.0]);
            put(&[it.bytes as i64, it.stored_bytes as i64, it.largest_timestamp.0]);
            put(&[it.has_aborted.into(), it.epochs.len() as i64]);
            for (epoch, start) in &it.epochs {
                put(&[epoch.0.into(), start.0]);
            }
        }
        let crc = u64::from(crc_fast::crc32_iscsi(&bytes));
        bytes.extend_from_slice(&crc.to_be_bytes());
        Some(bytes)
    }

    /// The catalogue in a file. `None` if the file is damaged, or of another version.
    pub fn from_cache(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk()?;
        let mut numbers = body.as_chunks().0.iter().map(|bytes| i64::from_be_bytes(*bytes));
        if u64::from_be_bytes(*crc) != u64::from(crc_fast::crc32_iscsi(body))
            || numbers.next()? != VERSION
        {
            return None;
        }
        let mut entries = Vec::new();
        let mut span_max = 0;
        while let Some(start) = numbers.next() {
            let mut next = || numbers.next();
            let id = Uuid((u128::from(next()? as u64) << 64) | u128::from(next()? as u64));
            let summary = Summary {
                end: Offset(next().filter(|end| (0..*end).contains(&start))?),
                bytes: next()? as u64,
                stored_bytes: next()? as u64,
                largest_timestamp: Timestamp(next()?),
                has_aborted: next()? != 0,
                epochs: (0..next()?)
                    .map(|_| Some((LeaderEpoch(next()? as i32), Offset(next()?))))
                    .collect::<Option<_>>()?,
            };
            span_max = (summary.end.0 - start).max(span_max);
            let stored_bytes = summary.stored_bytes;
            let summary = Some(summary);
            let entry = Entry { summary, parts: [true; 3], stored_bytes, ..Entry::default() };
            entries.push((SegmentId { start: Offset(start), id }, entry));
        }
        let epoch_bytes = entries.iter().map(|(_, entry)| entry.epoch_bytes()).sum();
        Some(Self {
            entries: entries.into_iter().collect(),
            span_max,
            epoch_bytes,
            ..Self::default()
        })
    }
}
