//! Gives a reconciliation all uploads, and keeps what a look at their content has shown.

use super::{Catalogue, Entry, MANIFESTS_AT_ONCE, Missing, first_at, unread};
use crate::reconcile::{Condition, LeaderView, Reconciliation, StoredUpload, reconcile};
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
    /// At this time, it was damaged or could not be decrypted.
    Unusable(Timestamp),
    /// It has other batches than the log.
    Different,
}

impl Entry {
    fn condition(&self) -> Condition {
        match self.verdict {
            _ if self.is_unreadable => Condition::Unusable,
            _ if self.summary.is_none() && self.is_abandoned && !self.has_manifest() => {
                Condition::Abandoned
            }
            _ if self.summary.is_none() || self.is_condemned => Condition::Incomplete,
            _ if !self.is_complete() && !self.is_new => Condition::Incomplete,
            Some(Verdict::Unusable(_)) => Condition::Unusable,
            Some(Verdict::Different) => Condition::Different,
            None => Condition::Sound,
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
        let segments: Vec<_> = self
            .entries
            .iter()
            .map(|(id, it)| StoredUpload {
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
        let sound = entries
            .filter(|(_, it)| matches!(it.condition(), Condition::Sound | Condition::Different));
        sound
            .filter_map(|(id, entry)| {
                let summary = entry.summary.as_ref()?;
                let end = history.agrees_until(summary)?;
                (end > offsets.start.max(id.start)).then(|| summary.up_to(*id, end))
            })
            .collect()
    }

    /// Notes a verdict.
    pub fn judge(&mut self, id: SegmentId, verdict: Verdict) {
        let entry = self.entries.get_mut(&id).filter(|it| it.verdict != Some(Verdict::Different));
        if let Some(entry) = entry {
            entry.verdict = Some(verdict);
        }
    }

    /// The segments that are [`Verdict::Different`].
    pub fn different(&self) -> impl Iterator<Item = SegmentId> {
        self.entries.iter().filter(|it| it.1.verdict == Some(Verdict::Different)).map(|it| *it.0)
    }

    /// The log has no record any more, so no segment differs from it.
    pub fn forget_differences(&mut self) {
        for entry in self.entries.values_mut() {
            entry.verdict.take_if(|it| *it == Verdict::Different);
        }
    }
}
