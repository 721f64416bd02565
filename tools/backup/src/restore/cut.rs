//! Where a restored partition begins, and where `--until` ends it.

use bytes::Bytes;
use flowstone_batch::{BatchError, Limits, Selection, batches, records};

use crate::Segment;

/// The part of a segment before the end of a restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// Whole batches. The last one may have lost records.
    pub batches: Bytes,
    /// The offset of the first record that is not restored.
    pub end: i64,
}

/// The batches of a segment without the records below the offset `start`, which may lie within a batch.
pub fn without_records_before(segment: &Segment, start: i64) -> Result<Bytes, BatchError> {
    let all = &segment.batches;
    let limits = Limits::default();
    for batch in batches(all) {
        let (position, header, batch) = batch?;
        if header.base_offset.0 >= start {
            return Ok(all.slice(position..));
        }
        if header.last_offset().0 >= start {
            let batch = all.slice_ref(batch);
            let later = Selection::new(&batch, &limits, |it| it.offset.0 >= start)?;
            let rest = &all[position + batch.len()..];
            let first = later.rewrite(None, &limits)?.unwrap_or(batch);
            return Ok([&first, rest].concat().into());
        }
    }
    Ok(Bytes::new())
}

/// Cuts a segment before its first record with a timestamp after `until`. `None` if it has no such record.
pub fn cut(segment: &Segment, until: i64) -> Result<Option<Cut>, BatchError> {
    let all = &segment.batches;
    let limits = Limits::default();
    for batch in batches(all) {
        let (position, header, batch) = batch?;
        if header.max_timestamp.0 <= until {
            continue;
        }
        let batch = all.slice_ref(batch);
        for record in records(&batch, &limits)? {
            let record = record?;
            if record.timestamp.0 > until {
                let earlier = Selection::new(&batch, &limits, |it| it.offset < record.offset)?;
                let rest =
                    if earlier.is_empty() { None } else { earlier.rewrite(None, &limits)? };
                let batches = [&all[..position], &rest.unwrap_or_default()].concat().into();
                return Ok(Some(Cut { batches, end: record.offset.0 }));
            }
        }
    }
    Ok(None)
}
