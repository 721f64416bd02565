//! Which objects a leader deletes, and the start markers that record it.

use super::ranges::END;
use super::{ABANDONED_AFTER_MS, Catalogue, Entry, Missing, Wanted, first_at, unread};
use crate::segment::History;
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_segments::{SegmentId, StartMarker};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

/// Segments that are deleted at a time. The leader then checks that it still may.
const DELETIONS_AT_ONCE: usize = 16;

impl Catalogue {
    /// Whether a listing has reached the start markers.
    pub fn has_markers(&self) -> Result<(), Missing> {
        let last = END.plus(-1);
        if self.listed.gap_up_to(last).end == END { Err(Missing::Listing(last)) } else { Ok(()) }
    }

    /// The highest log start that a known marker proves to the leader of `epoch`.
    pub fn marked_start(&self, epoch: LeaderEpoch, history: History<'_>) -> Offset {
        let earlier = self.markers.iter().filter(|marker| marker.epoch <= epoch);
        earlier.map(|marker| history.start_by(*marker)).max().unwrap_or(Offset::ZERO)
    }

    /// Whether this marker is known to exist.
    pub fn has_marker(&self, marker: StartMarker) -> bool {
        self.markers.contains(&marker)
    }

    /// This marker exists.
    pub fn marked(&mut self, marker: StartMarker) {
        self.markers.insert(marker);
    }

    /// Forgets and returns the markers that say no more than `newest`.
    pub fn take_markers_before(&mut self, newest: StartMarker) -> Vec<StartMarker> {
        let is_older = |it: &StartMarker| *it < newest && it.epoch <= newest.epoch;
        let older = self.markers.iter().copied().filter(is_older).collect();
        self.markers.retain(|it| !is_older(it));
        older
    }

    /// The next segments that end at or below `start`, of any history up to `epoch`. Empty if there is none left.
    pub fn obsolete(&self, start: Offset, epoch: LeaderEpoch) -> Result<Vec<SegmentId>, Missing> {
        let listed = self.listed.first_gap();
        let below = || self.entries.range(..first_at(start.min(listed)));
        let goes = |entry: &Entry| match &entry.summary {
            Some(summary) => summary.end <= start && summary.last_epoch() <= epoch,
            // Only a manifest tells where a segment ends. That does not matter if all go.
            None => start == END && !entry.is_unread(),
        };
        let going = below().filter(|(_, entry)| goes(entry)).map(|(id, _)| *id);
        let going: Vec<_> = going.take(DELETIONS_AT_ONCE).collect();
        if !going.is_empty() {
            return Ok(going);
        }
        match unread(below()) {
            manifests if !manifests.is_empty() => Err(Missing::Manifests(manifests)),
            _ if listed < start => Err(Missing::Listing(listed)),
            _ => Ok(going),
        }
    }

    /// The number and the bytes of the known segments that end at or below `start`.
    pub fn size_below(&self, start: Offset) -> (u64, u64) {
        let below = self.entries.range(..first_at(start)).filter_map(|(_, it)| it.summary.as_ref());
        below.filter(|it| it.end <= start).fold((0, 0), |sum, it| (sum.0 + 1, sum.1 + it.bytes))
    }

    /// The next uploads that will never have a manifest. `remote` has the offsets without a local segment. An upload that may be
    /// the only copy of such an offset stays: somebody may have deleted its manifest.
    pub fn orphans(
        &self,
        remote: &Range<Offset>,
        history: History<'_>,
        now: Timestamp,
    ) -> Result<Vec<SegmentId>, Missing> {
        let mut orphans = Vec::new();
        let is_unfinished = |entry: &Entry| !entry.has_manifest() && entry.summary.is_none();
        for (id, entry) in self.entries.iter().filter(|(_, entry)| is_unfinished(entry)) {
            if !entry.is_abandoned && now.0.saturating_sub(entry.modified.0) > ABANDONED_AFTER_MS {
                return Err(Missing::Listing(id.start)); // It may have been finished since.
            }
            let mut at = id.start.max(remote.start);
            let next = self.entries.range(first_at(at).max(*id)..).find(|it| it.0.start > at);
            let end = next.map_or(remote.end, |(next, _)| next.start.min(remote.end));
            while at < end
                && let Some(other) = self.known_at(at, Wanted::Records, history)
            {
                at = other.end;
            }
            if entry.is_abandoned && at >= end && orphans.len() < DELETIONS_AT_ONCE {
                orphans.push(*id);
            }
        }
        Ok(orphans)
    }

    /// An upload of this replica has failed before its manifest.
    pub fn abandon(&mut self, id: SegmentId) {
        self.entries.entry(id).or_default().is_abandoned = true;
    }

    /// These segments are about to be deleted. They never count again, even if that call fails.
    pub fn condemn(&mut self, ids: &[SegmentId]) {
        for id in ids {
            self.entries.entry(*id).or_default().is_condemned = true;
        }
    }

    /// Forgets what ends at or below the log start, for a replica that deletes nothing.
    pub fn forget_below(&mut self, start: Offset) {
        let below = self.entries.range(..first_at(start));
        let gone =
            below.filter(|(_, entry)| entry.summary.as_ref().is_none_or(|it| it.end <= start));
        let gone: Vec<_> = gone.map(|(id, _)| *id).collect();
        if !gone.is_empty() {
            self.forget(&gone);
            self.markers.retain(|marker| marker.offset >= start);
            self.outdate();
        }
    }
}
