//! Decides when the next group commit of a route may begin, from the groups in flight.
//!
//! On a fast drive, one group is in flight to the journal, and two to the segments. On a slow drive,
//! each of these routes has up to [`GROUPS_MAX`], as `overlap.rs` decides. The page cache has one.

use core::time::Duration;

use flowstone_types::Instant;

use crate::overlap::{GROUPS_MAX, Overlap};
use crate::routing::{Route, RouteLimits};

/// The groups in flight of one shard on one drive.
#[derive(Debug)]
pub struct Groups {
    journal: InFlight,
    segments: InFlight,
    page_cache: InFlight,
    /// The earliest time at which the next journal write may begin while others are in flight.
    journal_due: Instant,
    /// Whether the last group for the segments began while another one was in flight.
    have_segments_overlapped: bool,
    backlog_bytes: u64,
}

/// The groups of one route.
#[derive(Debug)]
struct InFlight {
    groups: usize,
    logs: usize,
    overlap: Overlap,
}

/// How a group for the segments begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentsGroup {
    /// Whether no other group for the segments is in flight.
    pub is_alone: bool,
    /// Whether the next group's write may begin during this group's flush.
    pub overlaps: bool,
}

impl Groups {
    /// No group is in flight. Without direct I/O, journal writes never overlap: the kernel may report
    /// the error of one synchronous write to another one (fsyncgate).
    pub fn new(limits: &RouteLimits, has_direct_io: bool) -> Self {
        let in_flight = |slow| InFlight { groups: 0, logs: 0, overlap: Overlap::new(slow) };
        Self {
            journal: in_flight(if has_direct_io { limits.slow_latency } else { Duration::MAX }),
            segments: in_flight(limits.slow_latency),
            page_cache: in_flight(Duration::MAX),
            journal_due: Instant::default(),
            have_segments_overlapped: false,
            backlog_bytes: limits.backlog_bytes,
        }
    }

    /// How many groups of this route are in flight.
    pub const fn count(&self, route: Route) -> usize {
        self.of(route).groups
    }

    /// Whether groups of this route overlap now, so that a log may be in several of them.
    pub const fn overlaps(&self, route: Route) -> bool {
        self.of(route).overlap.is_on()
    }

    /// Whether the drive is limited by latency: its writes are slow, but they do not slow each
    /// other down.
    pub const fn has_room_to_overlap(&self) -> bool {
        self.journal.overlap.is_on() || self.segments.overlap.is_on()
    }

    /// If a group for the journal is in flight: the earliest time at which the next one may begin.
    pub fn journal_due(&self) -> Option<Instant> {
        (self.journal.groups > 0).then_some(self.journal_due)
    }

    /// Whether a group of `logs` may begin for the segments, while `waiting_bytes` wait for the drive.
    /// A second group in flight costs the drive another flush. So on a fast drive, a second group
    /// begins only under load, and only once it has as many logs as the running one.
    pub const fn may_write_segments(&self, logs: usize, waiting_bytes: u64) -> bool {
        match self.segments.groups {
            0 => true,
            1 if waiting_bytes >= self.backlog_bytes && logs >= self.segments.logs => true,
            _ => self.segments.overlap.is_on(),
        }
    }

    /// Notes that a group of `logs` begins. Returns how many other groups are in flight on the drive.
    pub fn begin(&mut self, route: Route, logs: usize) -> usize {
        let others = self.journal.groups + self.segments.groups;
        let in_flight = self.of_mut(route);
        assert!(in_flight.groups < GROUPS_MAX, "a route has a limited number of groups");
        in_flight.groups += 1;
        in_flight.logs += logs;
        others
    }

    /// Notes that a group's write to the journal begins. Returns whether the next write may begin
    /// before this one ends.
    pub fn begin_append(&mut self, now: Instant) -> bool {
        let overlap = &self.journal.overlap;
        if overlap.is_on() {
            self.journal_due = now.after(overlap.spacing());
        }
        overlap.is_on()
    }

    /// Notes that a group's writes to the segments begin.
    pub const fn begin_in_segments(&mut self) -> SegmentsGroup {
        let is_alone = self.segments.groups == 1;
        let is_busy = self.have_segments_overlapped || !is_alone;
        self.have_segments_overlapped = !is_alone;
        SegmentsGroup { is_alone, overlaps: is_busy && self.segments.overlap.is_on() }
    }

    /// Notes that the drive has made a group's `bytes` durable in `nanos`.
    pub fn measured(&mut self, route: Route, nanos: u64, bytes: usize, was_alone: bool) {
        self.of_mut(route).overlap.ended(nanos, bytes, was_alone);
    }

    /// Notes that a group of `logs` has ended.
    pub fn end(&mut self, route: Route, logs: usize) {
        let in_flight = self.of_mut(route);
        assert!(in_flight.groups > 0 && in_flight.logs >= logs, "a group ends once");
        in_flight.groups -= 1;
        in_flight.logs -= logs;
    }

    const fn of(&self, route: Route) -> &InFlight {
        match route {
            Route::Journal => &self.journal,
            Route::Segments => &self.segments,
            Route::PageCache => &self.page_cache,
        }
    }

    const fn of_mut(&mut self, route: Route) -> &mut InFlight {
        match route {
            Route::Journal => &mut self.journal,
            Route::Segments => &mut self.segments,
            Route::PageCache => &mut self.page_cache,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_drive_gets_a_second_group_for_the_segments_only_under_load() {
        let limits = RouteLimits::default();
        let mut groups = Groups::new(&limits, true);
        let load = limits.backlog_bytes;
        assert!(groups.may_write_segments(1, 0));
        groups.begin(Route::Segments, 3);
        assert!(!groups.may_write_segments(3, load - 1) && !groups.may_write_segments(2, load));
        assert!(groups.may_write_segments(3, load));
        groups.begin(Route::Segments, 3);
        assert!(!groups.may_write_segments(100, load));
    }

    #[test]
    fn journal_writes_of_a_slow_drive_are_spaced_and_need_direct_io() {
        for has_direct_io in [true, false] {
            let mut groups = Groups::new(&RouteLimits::default(), has_direct_io);
            groups.measured(Route::Journal, 4_000_000, 0, true);
            assert_eq!(groups.journal_due(), None);
            groups.begin(Route::Journal, 1);
            assert_eq!(groups.begin_append(Instant(0)), has_direct_io);
            assert_eq!(groups.journal_due() == Some(Instant(1_000_000)), has_direct_io);
        }
    }
}
