//! Gives a reconciliation all uploads, and keeps what a look at their content has shown.

use super::{Catalogue, Entry, MANIFESTS_AT_ONCE, Missing, first_at, unread};
use crate::reconcile::{Condition, LeaderView, Reconciliation, Stored, reconcile};
use crate::segment::{History, RemoteSegment};
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_segments::SegmentId;
use flowstone_types::{Offset, Timestamp};

/// The entries that one [`Catalogue::known_from`] looks at.
const ENTRIES_AT_ONCE: usize = 16 * MANIFESTS_AT_ONCE;

/// What the content of a segment has shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// This replica has just uploaded it, and its local segment is deleted next.
    Fresh,
    /// At this time, it was damaged or could not be decrypted.
    Unusable(Timestamp),
    /// It has other batches than the log.
    Different,
}

impl Entry {
    fn condition(&self) -> Condition {
        match self.verdict {
            _ if self.is_unreadable => Condition::Unusable,
            _ if self.summary.is_none() || !self.is_complete() => Condition::Incomplete,
            Some(Verdict::Unusable(_)) => Condition::Unusable,
            Some(Verdict::Different) => Condition::Different,
            Some(Verdict::Fresh) | None => Condition::Sound,
        }
    }
}

impl Catalogue {
    /// An offset above `from`, up to which all segments are listed and their manifests are read. At last it is `i64::MAX`.
    pub fn known_from(&self, from: Offset) -> Result<Offset, Missing> {
        let listed = self.listed.end_from(from).ok_or(Missing::Listing(from))?;
        let entries = || self.entries.range(first_at(from)..first_at(listed));
        let next =
            entries().skip(ENTRIES_AT_ONCE).map(|(id, _)| id.start).find(|base| *base > from);
        let end = next.unwrap_or(listed);
        match unread(entries().take_while(|(id, _)| id.start < end)) {
            manifests if manifests.is_empty() => Ok(end),
            manifests => Err(Missing::Manifests(manifests)),
        }
    }

    /// Compares what is known with a leader's log.
    pub fn reconcile(&self, log: &LeaderView<'_>) -> Reconciliation {
        let entries = self.entries.iter().filter(|(_, entry)| !entry.is_condemned);
        let segments: Vec<_> = entries
            .map(|(id, it)| Stored {
                id: *id,
                summary: it.summary.as_ref(),
                condition: it.condition(),
            })
            .collect();
        reconcile(log, &segments, &self.markers.iter().copied().collect::<Vec<_>>())
    }

    /// All known segments that a read of these offsets may use, on this replica or on another. Unusable ones are left out.
    pub fn overlapping(&self, offsets: &Range<Offset>, history: History<'_>) -> Vec<RemoteSegment> {
        let first = offsets.start.plus(-self.span_max).min(offsets.end);
        let entries = self.entries.range(first_at(first)..first_at(offsets.end));
        let sound = entries.filter(|(_, it)| {
            matches!(it.condition(), Condition::Sound | Condition::Different) && !it.is_condemned
        });
        sound
            .filter_map(|(id, entry)| {
                let summary = entry.summary.as_ref()?;
                let end = history.agrees_until(summary)?;
                (end > offsets.start.max(id.start)).then(|| summary.up_to(*id, end))
            })
            .collect()
    }

    /// Notes a verdict, and returns whether the segment had counted as sound.
    pub fn judge(&mut self, id: SegmentId, verdict: Verdict) -> bool {
        let entry = self.entries.get_mut(&id).filter(|it| it.verdict != Some(Verdict::Different));
        let Some(entry) = entry else { return false };
        entry.is_rewritten = false;
        matches!(entry.verdict.replace(verdict), Some(Verdict::Fresh) | None)
    }

    /// Whether a segment is [`Verdict::Fresh`].
    pub fn is_fresh(&self, id: SegmentId) -> bool {
        self.entries.get(&id).is_some_and(|it| it.verdict == Some(Verdict::Fresh))
    }

    /// Whether a segment is [`Verdict::Different`].
    pub fn is_different(&self, id: SegmentId) -> bool {
        self.entries.get(&id).is_some_and(|it| it.verdict == Some(Verdict::Different))
    }

    /// The log has no record any more, so no segment differs from it.
    pub fn forget_differences(&mut self) {
        for entry in self.entries.values_mut() {
            entry.verdict.take_if(|it| *it == Verdict::Different);
        }
    }

    /// Whether a manifest is damaged.
    pub fn has_unreadable(&self) -> bool {
        self.entries.values().any(|it| it.is_unreadable)
    }

    /// Whether a segment is known to have records of the log from `start` on.
    pub fn serves(&self, id: SegmentId, start: Offset, history: History<'_>) -> bool {
        let summary = self.entries.get(&id).and_then(|it| it.summary.as_ref());
        summary.and_then(|it| history.agrees_until(it)).is_some_and(|end| end > start.max(id.start))
    }
}
