//! A log whose sealed segments are replaced by cleaned ones.

use super::Log;
use crate::compaction::Span;
use crate::segment::Segment;
use flowstone_types::Timestamp;

impl Log {
    /// The sealed segments, from the one with the log start on.
    pub fn spans(&self) -> impl Iterator<Item = Span> {
        let ends = self.sealed.iter().skip(1).map(|next| next.base).chain([self.active.base]);
        let spans = self.sealed.iter().zip(ends).map(|(it, end)| Span { segment: *it, end });
        spans.skip_while(|span| span.end <= self.start)
    }

    /// The largest timestamp in the last segment that has records, or the time of its file.
    pub fn newest_timestamp(&self, now: Timestamp) -> Option<Timestamp> {
        let active = self.active.describe(now);
        let last = self.sealed.iter().chain([&active]).rfind(|segment| segment.bytes > 0)?;
        Some(last.age_by().unwrap_or(last.modified))
    }

    /// Whether these are still sealed segments of the log.
    pub fn has_spans(&self, group: &[Span]) -> bool {
        group.iter().all(|span| {
            let found = self.locate(span.segment.base);
            (found.base, found.bytes, found.next)
                == (span.segment.base, span.segment.bytes, Some(span.end))
        })
    }

    /// Replaces a group of segments with its cleaned segments.
    pub fn replace(&mut self, group: &[Span], cleaned: &[Segment]) {
        assert!(self.has_spans(group), "nothing changes a group during its swap");
        assert_eq!(group[0].segment.base, cleaned[0].base);
        let from = self.sealed.partition_point(|segment| segment.base < cleaned[0].base);
        self.sealed.splice(from..from + group.len(), cleaned.iter().copied());
    }
}
