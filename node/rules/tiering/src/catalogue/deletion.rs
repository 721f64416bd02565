//! Which objects a leader deletes, and the start markers that record it.

use super::{Catalogue, Entry, first_at};
use crate::segment::History;
use alloc::vec::Vec;
use flowstone_segments::{SegmentId, StartMarker};
use flowstone_types::{LeaderEpoch, Offset};

impl Catalogue {
    /// The highest log start that a known marker proves to the leader of `epoch`.
    pub fn marked_start(&self, epoch: LeaderEpoch, history: History<'_>) -> Offset {
        let earlier = self.markers.iter().filter(|marker| marker.epoch <= epoch);
        earlier.map(|marker| history.start_by(*marker)).max().unwrap_or(Offset::ZERO)
    }

    /// This marker exists.
    pub fn marked(&mut self, marker: StartMarker) {
        self.markers.insert(marker);
    }

    /// Forgets and returns the markers that say no more than `newest`.
    pub fn take_markers_before(&mut self, newest: StartMarker) -> Vec<StartMarker> {
        self.markers.extract_if(..newest, |it| it.epoch <= newest.epoch).collect()
    }

    /// All known uploads, unless they have records of an epoch after `epoch`.
    pub fn all_until(&self, epoch: LeaderEpoch) -> Vec<SegmentId> {
        let goes = |entry: &Entry| entry.summary.as_ref().is_none_or(|it| it.last_epoch() <= epoch);
        self.entries.iter().filter(|(_, entry)| goes(entry)).map(|(id, _)| *id).collect()
    }

    /// The number and the bytes of the known segments that end at or below `start`.
    pub fn size_below(&self, start: Offset) -> (u64, u64) {
        let below = self.entries.range(..first_at(start)).filter_map(|(_, it)| it.summary.as_ref());
        below.filter(|it| it.end <= start).fold((0, 0), |sum, it| (sum.0 + 1, sum.1 + it.bytes))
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

    /// Whether the deletion of a segment has begun.
    pub fn is_condemned(&self, id: SegmentId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.is_condemned)
    }

    /// Forgets what ends at or below the log start, for a replica that deletes nothing.
    pub fn forget_below(&mut self, start: Offset) {
        let below = self.entries.range(..first_at(start));
        let gone =
            below.filter(|(_, entry)| entry.summary.as_ref().is_none_or(|it| it.end <= start));
        let gone: Vec<_> = gone.map(|(id, _)| *id).collect();
        // Only once for each start: the next listing may show these objects again, and must not cause another one.
        if !gone.is_empty() && self.forgotten_below != start {
            self.forgotten_below = start;
            self.forget(&gone);
            self.markers.retain(|marker| marker.offset >= start);
            self.outdate();
        }
    }
}
