//! Decides whether a log's waiting batches go to the journal or directly to their segment.
//!
//! Small writes always go to the journal. For medium writes the better route depends on the disk and the load: the journal
//! writes each byte twice, and the segments cost one flush for each log. So the router measures.
//!
//! Large writes go to the segments. They count as medium while the disk is limited by latency, so
//! that its writes overlap (`overlap.rs`). The journal then saves them the waits for the file
//! system's own log.
//!
//! While few bytes wait for the disk, medium writes go to the journal, which has the lowest
//! latency. Under load they take the preferred route, and a *trial* tests the other route from time
//! to time. The route with clearly more throughput, or else with the shorter wait, becomes the
//! preferred route (`routing/score.rs`).
//!
//! The wait is the average backlog divided by the throughput (Little's law). A journaled byte counts as half done until it is
//! in its segment. Otherwise the journal would win every short trial, by leaving work for later.
//!
//! A disk has one [`Router`], to which all shards report. Each shard follows it with a [`Routing`].

mod score;

use core::mem::{replace, take};
use core::time::Duration;

use flowstone_types::Instant;

use score::{Score, per_second};

/// A *window* is one measurement. Under load, a window lasts until the disk has made this multiple
/// of its average backlog durable. So a slow disk is measured reliably too.
const WINDOW_BACKLOGS_MIN: u128 = 2;
/// The limits of the pause between two trials of the other route, in measurement windows. The pause
/// grows while the trials lose. At its longest, trials take under 1 % of the time.
const PAUSE_WINDOWS_MIN: u32 = 16;
const PAUSE_WINDOWS_MAX: u32 = 256;
/// The first trial comes sooner, because the preferred route is only a guess until then.
const FIRST_PAUSE_WINDOWS: u32 = 4;
/// How many windows a trial waits for the logs to change their route.
const TRIAL_WINDOWS_MAX: u32 = 16;
/// How many windows a trial must win, because a single win can be luck. The first lost window ends
/// the trial.
const TRIAL_WINS: u32 = 2;
/// A medium write goes to its segment only if the log's bytes that are only in the journal are at
/// most this multiple of the write's size. Those bytes must reach the segment first, so the
/// producer would wait for them too.
const UNWRITTEN_FACTOR_MAX: u64 = 4;
/// Once a log has this many bytes that are only in the journal, they are written to its segment.
const WRITE_BACK_BYTES: u64 = 1 << 20;
/// With mostly large writes, the backlog at which a disk counts as loaded is divided by this
/// number. One large write can keep a disk busy.
const LARGE_BACKLOG_DIVISOR: u64 = 4;
/// A run below this size is always copied into its frame. That costs less than writing the rest of its pages.
const COPIED_BYTES: u64 = 8 << 10;
/// The same limit for a busy disk. A run that is written in its own pages takes 4 KiB more
/// bandwidth on average.
const BUSY_COPIED_BYTES: u64 = 64 << 10;
/// Above this many bytes a second, a shard's core is nearer to its limit than the disk, and those copies would slow it down.
const BUSY_COPIED_RATE_MAX: u128 = 250_000_000;

/// Flushing limits the producers of a loaded disk if their batches wait at least this long on
/// average.
const LIMITING_WAIT_MIN: Duration = Duration::from_millis(10);
/// The long wait must occur in every window for this long. A burst or a single stall is shorter.
const LIMITING_FOR_MIN: Duration = Duration::from_secs(10);

/// Where batches become durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// One write for many logs. The segments are written later.
    Journal,
    /// One write and one flush for each log.
    Segments,
    /// One write for each log, and no flush. Only the durability mode chooses this route, never the
    /// router.
    PageCache,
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
    /// Group commits overlap on a drive with a longer latency.
    pub slow_latency: Duration,
    /// The most batches of a log that the journal takes while their segment is being created.
    pub early_batches_max: usize,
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
            // Between the latencies of a local NVMe drive and of a cloud volume.
            slow_latency: Duration::from_micros(400),
            // The limit keeps commits cheap, because each group commit scans all these batches.
            early_batches_max: 4_096,
        }
    }
}

/// The counters of one disk, for one shard or summed over the shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskTotals {
    /// The bytes that were not durable yet, integrated over time.
    pub backlog_byte_nanos: u128,
    /// Bytes that became durable.
    pub durable_bytes: u64,
    /// Bytes that reached their segments.
    pub written_bytes: u64,
    /// Bytes of zeros that were written to create or extend the journal's files.
    pub zero_bytes: u64,
}

/// One shard's routing for one disk.
#[derive(Debug)]
pub struct Routing {
    limits: RouteLimits,
    /// The route of medium writes, as of the last report.
    current: Route,
    /// The shard's counters at that report.
    reported: DiskTotals,
    medium: MediumBytes,
    /// Whether large writes count as medium, as of that report.
    overlaps: bool,
    /// The shard's durable bytes a second in its last window.
    rate: u128,
    /// The start time of the shard's current window, and the shard's durable bytes at that time.
    rate_from: (Instant, u64),
}

/// Bytes of medium writes.
#[derive(Clone, Copy, Debug, Default)]
struct MediumBytes {
    journal: u64,
    segments: u64,
    /// How many of the bytes in both counters are from large writes.
    large: u64,
}

/// Chooses the route of one disk's medium writes.
#[derive(Debug)]
pub struct Router {
    phase: Phase,
    /// The route of medium writes under load.
    preferred: Route,
    /// The average score of the preferred route since the load began.
    score: Option<Score>,
    pause_windows: u32,
    windows_to_trial: u32,
    window: Window,
    /// The time since which every window has had a long wait, and the wait in the last window.
    long_waits: Option<(Instant, Duration)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Quiet,
    Loaded,
    Trial {
        windows: u32,
        /// How many of those windows the tried route has won.
        wins: u32,
    },
}

/// What the shards have reported since a measurement began.
#[derive(Debug, Default)]
struct Window {
    began: Instant,
    totals: DiskTotals,
    medium: MediumBytes,
}

impl DiskTotals {
    /// Adds the growth of a shard's counters from `before` to `now`.
    const fn add_growth(&mut self, before: &Self, now: &Self) {
        self.backlog_byte_nanos += now.backlog_byte_nanos - before.backlog_byte_nanos;
        self.durable_bytes += now.durable_bytes - before.durable_bytes;
        self.written_bytes += now.written_bytes - before.written_bytes;
        self.zero_bytes += now.zero_bytes - before.zero_bytes;
    }

    /// The work that was done: a byte counts when it is durable, and again when it is in its segment.
    ///
    /// New journal files are filled with zeros, which is a one-time cost. So those zeros count as
    /// progress, in place of the frames and segment writes that the disk could have done meanwhile.
    const fn progress(&self) -> u64 {
        self.durable_bytes + self.written_bytes + self.zero_bytes
    }
}

impl Window {
    /// Whether the disk is still writing journaled bytes back to the segments. The route to the
    /// segments would then look better than it is.
    const fn flatters(&self, route: Route) -> bool {
        let DiskTotals { durable_bytes, written_bytes, .. } = self.totals;
        matches!(route, Route::Segments) && 4 * written_bytes > 5 * durable_bytes
    }

    /// Whether the window is a fair measurement of this route.
    const fn shows(&self, route: Route) -> bool {
        self.medium.on(route) >= 3 * self.medium.on(route.other()) && !self.flatters(route)
    }
}

impl MediumBytes {
    const fn on(self, route: Route) -> u64 {
        match route {
            Route::Journal => self.journal,
            Route::Segments => self.segments,
            Route::PageCache => 0,
        }
    }
}

impl Route {
    const fn other(self) -> Self {
        match self {
            Self::Journal => Self::Segments,
            Self::Segments | Self::PageCache => Self::Journal,
        }
    }

    /// The cost of a route with this wait. The journal wears the disk twice as fast, so it must be
    /// a tenth faster to win. The journal never gets more than half of the bandwidth, so a larger
    /// margin would leave a third of it to the segments.
    const fn cost(self, wait_nanos: u128) -> u128 {
        match self {
            Self::Journal => wait_nanos * 11,
            Self::Segments | Self::PageCache => wait_nanos * 10,
        }
    }
}

impl Routing {
    /// The routing of a shard that has not reported yet.
    pub fn new(limits: RouteLimits) -> Self {
        Self {
            limits,
            current: Route::Journal,
            reported: DiskTotals::default(),
            medium: MediumBytes::default(),
            overlaps: false,
            rate: 0,
            rate_from: (Instant::default(), 0),
        }
    }

    /// The route of a write of `bytes`, to a log with `unwritten_bytes` that are only in the journal.
    /// The write's first batch fits into a frame.
    pub const fn route(&self, bytes: u64, unwritten_bytes: u64) -> Route {
        if bytes >= self.limits.large_bytes && !self.overlaps {
            Route::Segments
        } else if self.is_medium(bytes) && unwritten_bytes <= UNWRITTEN_FACTOR_MAX * bytes {
            self.current
        } else {
            Route::Journal
        }
    }

    /// Whether a log that has just journaled `bytes` should be written to its segment now. That is
    /// true if the log has enough unwritten bytes for a large write, or if its next write should go
    /// to the segment.
    pub fn wants_write_back(&self, bytes: u64, unwritten_bytes: u64) -> bool {
        unwritten_bytes >= WRITE_BACK_BYTES
            || bytes >= self.limits.large_bytes
            || (self.is_medium(bytes) && self.current == Route::Segments)
    }

    /// Whether a run of `bytes` is copied into its frame, while `waiting_bytes` wait for the disk.
    /// Otherwise the journal writes the run's own pages.
    pub const fn copies(&self, bytes: u64, waiting_bytes: u64) -> bool {
        let is_busy = waiting_bytes >= self.limits.backlog_bytes / 2;
        let has_time = self.rate <= BUSY_COPIED_RATE_MAX;
        bytes < if is_busy && has_time { BUSY_COPIED_BYTES } else { COPIED_BYTES }
    }

    /// Notes the route that a write of `bytes` took. Returns whether it was a medium write on the current route.
    pub fn took(&mut self, route: Route, bytes: u64) -> bool {
        if !self.is_medium(bytes) {
            return false;
        }
        match route {
            Route::Journal => self.medium.journal += bytes,
            Route::Segments => self.medium.segments += bytes,
            Route::PageCache => {}
        }
        if bytes >= self.limits.large_bytes {
            self.medium.large += bytes;
        }
        route == self.current
    }

    /// Reports the shard's counters to the disk's router. The counters only grow. `overlaps` says
    /// whether the shard's group commits overlap. Returns the route of medium writes if it has
    /// changed for this shard.
    pub fn report(
        &mut self,
        router: &mut Router,
        totals: DiskTotals,
        overlaps: bool,
        now: Instant,
    ) -> Option<Route> {
        self.overlaps = overlaps;
        self.measure_rate(totals.durable_bytes, now);
        let window = &mut router.window;
        window.totals.add_growth(&replace(&mut self.reported, totals), &totals);
        let medium = take(&mut self.medium);
        window.medium.journal += medium.journal;
        window.medium.segments += medium.segments;
        window.medium.large += medium.large;
        router.measure(&self.limits, now);
        let route = router.current();
        (replace(&mut self.current, route) != route).then_some(route)
    }

    fn measure_rate(&mut self, durable_bytes: u64, now: Instant) {
        let (began, bytes_before) = self.rate_from;
        let elapsed = now.since(began);
        if elapsed >= self.limits.window {
            self.rate = per_second(durable_bytes - bytes_before, elapsed);
            self.rate_from = (now, durable_bytes);
        }
    }

    const fn is_medium(&self, bytes: u64) -> bool {
        self.limits.small_bytes <= bytes && (bytes < self.limits.large_bytes || self.overlaps)
    }
}

impl Default for Router {
    /// The router of a disk without load.
    fn default() -> Self {
        Self {
            phase: Phase::Quiet,
            preferred: Route::Segments,
            score: None,
            pause_windows: FIRST_PAUSE_WINDOWS,
            windows_to_trial: FIRST_PAUSE_WINDOWS,
            window: Window::default(),
            long_waits: None,
        }
    }
}

impl Router {
    /// How long batches wait for their flush, if this wait has limited the disk's producers for a
    /// while and still limits them.
    pub fn limiting_wait(&self, now: Instant) -> Option<Duration> {
        let (since, wait) = self.long_waits?;
        // Without commits, no window ends.
        let is_current = now.since(self.window.began) < LIMITING_FOR_MIN;
        (is_current && self.window.began.since(since) >= LIMITING_FOR_MIN).then_some(wait)
    }

    /// The route of medium writes now.
    const fn current(&self) -> Route {
        match self.phase {
            Phase::Quiet => Route::Journal,
            Phase::Loaded => self.preferred,
            Phase::Trial { .. } => self.preferred.other(),
        }
    }

    /// Ends the current measurement if it has lasted long enough, and updates the choice of route.
    fn measure(&mut self, limits: &RouteLimits, now: Instant) {
        let elapsed = now.since(self.window.began);
        if elapsed < limits.window {
            return;
        }
        let totals = self.window.totals;
        let backlog_bytes = totals.backlog_byte_nanos / elapsed.as_nanos();
        let is_large = 2 * self.window.medium.large > totals.durable_bytes;
        let loaded_bytes = limits.backlog_bytes / if is_large { LARGE_BACKLOG_DIVISOR } else { 1 };
        if backlog_bytes < u128::from(loaded_bytes) {
            if matches!(self.phase, Phase::Trial { .. }) {
                self.end_trial(true); // The backlog went away on the route that was tried.
            }
            self.phase = Phase::Quiet;
            self.long_waits = None;
        } else if u128::from(totals.durable_bytes) >= WINDOW_BACKLOGS_MIN * backlog_bytes {
            self.end_loaded_window(Score::of(self.current(), &totals, elapsed));
            self.note_wait(totals, now);
        } else {
            return;
        }
        self.window = Window { began: now, ..Window::default() };
    }

    fn note_wait(&mut self, totals: DiskTotals, now: Instant) {
        let nanos = totals.backlog_byte_nanos / u128::from(totals.durable_bytes.max(1));
        let wait = Duration::from_nanos(nanos as u64);
        let since = self.long_waits.map_or(now, |(since, _)| since);
        self.long_waits = (wait >= LIMITING_WAIT_MIN).then_some((since, wait));
    }

    fn end_loaded_window(&mut self, score: Score) {
        match self.phase {
            Phase::Quiet => (self.phase, self.score) = (Phase::Loaded, None),
            Phase::Loaded if self.window.flatters(self.preferred) => {}
            Phase::Loaded => {
                self.score = Some(self.score.map_or(score, |average| average.averaged_with(score)));
                self.windows_to_trial -= 1;
                if self.windows_to_trial == 0 {
                    self.phase = Phase::Trial { windows: 1, wins: 0 };
                }
            }
            Phase::Trial { windows, wins } => self.end_trial_window(score, windows, wins),
        }
    }

    fn end_trial_window(&mut self, score: Score, windows: u32, wins: u32) {
        if self.window.shows(self.current()) {
            let has_won = self.score.is_some_and(|preferred| score.beats(preferred));
            if has_won && wins + 1 < TRIAL_WINS {
                self.phase = Phase::Trial { windows, wins: wins + 1 };
            } else {
                self.end_trial(has_won);
            }
            return;
        }
        // A journal that grows will take the writes soon. That time does not count, unless the disk
        // does clearly less work meanwhile.
        let is_growing = self.current() == Route::Journal && self.window.totals.zero_bytes > 0;
        let is_losing = self.score.is_some_and(|preferred| score.waits_clearly_longer(preferred));
        if is_growing && is_losing || windows == TRIAL_WINDOWS_MAX {
            self.end_trial(false);
        } else if !is_growing {
            self.phase = Phase::Trial { windows: windows + 1, wins };
        }
    }

    fn end_trial(&mut self, has_won: bool) {
        if has_won {
            self.preferred = self.preferred.other();
            self.score = None;
            self.pause_windows = PAUSE_WINDOWS_MIN;
        } else {
            self.pause_windows = (4 * self.pause_windows).min(PAUSE_WINDOWS_MAX);
        }
        self.windows_to_trial = self.pause_windows;
        self.phase = Phase::Loaded;
    }
}

#[cfg(test)]
mod drive_model;
#[cfg(test)]
mod tests;
