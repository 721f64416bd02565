//! Decides whether a log's waiting batches go to the journal or directly to their segment.
//!
//! Small writes always go to the journal, and large writes never. For medium writes the better route depends on the disk and
//! the load: the journal writes each byte twice, and the segments cost one flush for each log. So the router measures.
//!
//! While few bytes wait for the disk, medium writes go to the journal, which has the lowest latency. Under load they take the
//! preferred route, and now and then the other route for a trial. The route with the shorter wait becomes the preferred one.
//!
//! The wait is the average backlog divided by the throughput (Little's law). A journaled byte counts as half done until it is
//! in its segment. Otherwise the journal would win every short trial, by leaving work for later.

use core::time::Duration;

use flowstone_types::Instant;

/// A window under load has at least this many group commits, so that a slow disk is measured, too.
const WINDOW_GROUPS_MIN: u64 = 4;
/// Windows between two trials. The pause grows while the trials lose: at its longest, they take under 1 % of the time.
const PAUSE_WINDOWS_MIN: u32 = 16;
const PAUSE_WINDOWS_MAX: u32 = 256;
/// How many windows a trial waits for the logs to change their route.
const TRIAL_WINDOWS_MAX: u32 = 16;
/// A medium write goes to its segment only if at most so many times its bytes are journaled and not yet written there. The
/// producer would wait for those bytes, too.
const UNWRITTEN_FACTOR_MAX: u64 = 4;
/// Journaled bytes of one log at which they are written to its segment.
const WRITE_BACK_BYTES: u64 = 1 << 20;

/// Where batches become durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// One write for many logs. The segments are written later.
    Journal,
    /// One write and one flush for each log.
    Segments,
}

/// The sizes and times by which a [`Router`] decides. Only tests change them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RouteLimits {
    /// A write below this size is small.
    pub small_bytes: u64,
    /// A write from this size on is large.
    pub large_bytes: u64,
    /// The disk is under load while on average this many bytes wait for it.
    pub backlog_bytes: u64,
    /// The shortest time of one measurement.
    pub window: Duration,
}

impl Default for RouteLimits {
    fn default() -> Self {
        Self {
            // A write to a segment costs about two more pages: a partial one, and the file system's metadata.
            small_bytes: 8 << 10,
            large_bytes: 256 << 10,
            // Below this, a disk's latency limits producers more than its bandwidth does, and the journal takes half the CPU time.
            backlog_bytes: 512 << 10,
            window: Duration::from_millis(100),
        }
    }
}

/// Counters of one disk. They only grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskTotals {
    /// Group commits.
    pub groups: u64,
    /// The bytes that were not durable yet, integrated over time.
    pub backlog_byte_nanos: u128,
    /// Bytes that became durable.
    pub durable_bytes: u64,
    /// Bytes that reached their segments.
    pub written_bytes: u64,
    /// Zeros that extended the journal.
    pub zero_bytes: u64,
}

/// The routing of one disk.
#[derive(Debug)]
pub struct Router {
    limits: RouteLimits,
    phase: Phase,
    /// The route of medium writes under load.
    preferred: Route,
    /// The average cost of the preferred route in this phase.
    cost: Option<u128>,
    pause_windows: u32,
    windows_to_trial: u32,
    window: Window,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Quiet,
    Loaded,
    Trial { windows: u32 },
}

#[derive(Debug, Default)]
struct Window {
    began: Instant,
    totals: DiskTotals,
    /// Bytes of medium writes that took the current route.
    on_route_bytes: u64,
    /// Bytes of medium writes that could not take it.
    off_route_bytes: u64,
}

impl DiskTotals {
    /// The work that was done: a byte counts when it is durable, and again when it is in its segment.
    ///
    /// The journal is filled with zeros only once. They count in place of the write-back that the disk could have done meanwhile.
    fn progress_since(&self, before: &Self) -> u64 {
        let durable = self.durable_bytes - before.durable_bytes;
        let written = self.written_bytes - before.written_bytes;
        let zeros = self.zero_bytes - before.zero_bytes;
        durable + written + zeros.min(durable.saturating_sub(written))
    }
}

impl Route {
    const fn other(self) -> Self {
        match self {
            Self::Journal => Self::Segments,
            Self::Segments => Self::Journal,
        }
    }

    /// The journal wears the disk twice as fast, so it must be clearly faster to win.
    const fn cost(self, wait_nanos: u128) -> u128 {
        match self {
            Self::Journal => wait_nanos * 5,
            Self::Segments => wait_nanos * 4,
        }
    }
}

impl Router {
    /// The router of a disk without load.
    pub fn new(limits: RouteLimits, now: Instant) -> Self {
        Self {
            limits,
            phase: Phase::Quiet,
            preferred: Route::Segments,
            cost: None,
            pause_windows: PAUSE_WINDOWS_MIN,
            windows_to_trial: PAUSE_WINDOWS_MIN,
            window: Window { began: now, ..Window::default() },
        }
    }

    /// The route of medium writes now.
    pub const fn current(&self) -> Route {
        match self.phase {
            Phase::Quiet => Route::Journal,
            Phase::Loaded => self.preferred,
            Phase::Trial { .. } => self.preferred.other(),
        }
    }

    /// The route of a write of `bytes`, to a log with `unwritten_bytes` that are only in the journal.
    pub const fn route(&self, bytes: u64, unwritten_bytes: u64) -> Route {
        if bytes >= self.limits.large_bytes {
            Route::Segments
        } else if self.is_medium(bytes) && unwritten_bytes <= UNWRITTEN_FACTOR_MAX * bytes {
            self.current()
        } else {
            Route::Journal
        }
    }

    /// Whether a log that just journaled `bytes` is to be written to its segment: because it has enough for a large write, or
    /// so that its next write can go there.
    pub fn wants_write_back(&self, bytes: u64, unwritten_bytes: u64) -> bool {
        unwritten_bytes >= WRITE_BACK_BYTES
            || (self.is_medium(bytes) && self.current() == Route::Segments)
    }

    /// Notes the route that a write of `bytes` took. Returns whether it was a medium write on the current route.
    pub fn took(&mut self, route: Route, bytes: u64) -> bool {
        if !self.is_medium(bytes) {
            return false;
        }
        let is_on_route = route == self.current();
        if is_on_route {
            self.window.on_route_bytes += bytes;
        } else {
            self.window.off_route_bytes += bytes;
        }
        is_on_route
    }

    /// Takes the disk's counters after a group commit. Returns whether the route of medium writes has changed.
    pub fn measure(&mut self, totals: DiskTotals, now: Instant) -> bool {
        let (elapsed, before) = (now.since(self.window.began), self.window.totals);
        if elapsed < self.limits.window {
            return false;
        }
        let backlog = totals.backlog_byte_nanos - before.backlog_byte_nanos;
        let is_loaded = backlog >= u128::from(self.limits.backlog_bytes) * elapsed.as_nanos();
        if is_loaded && totals.groups - before.groups < WINDOW_GROUPS_MIN {
            return false;
        }
        let route = self.current();
        if is_loaded {
            let progress = totals.progress_since(&before).max(1);
            self.end_loaded_window(route.cost(backlog / u128::from(progress)));
        } else {
            if matches!(self.phase, Phase::Trial { .. }) {
                self.end_trial(true); // The backlog went away on the route that was tried.
            }
            self.phase = Phase::Quiet;
        }
        self.window = Window { began: now, totals, ..Window::default() };
        route != self.current()
    }

    const fn is_medium(&self, bytes: u64) -> bool {
        self.limits.small_bytes <= bytes && bytes < self.limits.large_bytes
    }

    fn end_loaded_window(&mut self, cost: u128) {
        match self.phase {
            Phase::Quiet => (self.phase, self.cost) = (Phase::Loaded, None),
            Phase::Loaded => {
                self.cost = Some(self.cost.map_or(cost, |average| (3 * average + cost) / 4));
                self.windows_to_trial -= 1;
                if self.windows_to_trial == 0 {
                    self.phase = Phase::Trial { windows: 1 };
                }
            }
            Phase::Trial { windows } => {
                let has_changed_over =
                    self.window.on_route_bytes >= 3 * self.window.off_route_bytes;
                if has_changed_over || windows == TRIAL_WINDOWS_MAX {
                    self.end_trial(has_changed_over && Some(cost) < self.cost);
                } else {
                    self.phase = Phase::Trial { windows: windows + 1 };
                }
            }
        }
    }

    fn end_trial(&mut self, has_won: bool) {
        if has_won {
            (self.preferred, self.cost) = (self.preferred.other(), None);
            self.pause_windows = PAUSE_WINDOWS_MIN;
        } else {
            self.pause_windows = (4 * self.pause_windows).min(PAUSE_WINDOWS_MAX);
        }
        self.windows_to_trial = self.pause_windows;
        self.phase = Phase::Loaded;
    }
}

#[cfg(test)]
mod tests;
