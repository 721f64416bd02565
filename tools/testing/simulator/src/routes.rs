//! Makes the small loads of a scenario take both routes of a group commit, and counts that they do.
//!
//! With the daemon's own limits, a disk is under load only when far more bytes wait than a scenario sends.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{random_u64, sleep, spawn};
use flowstone_store::{CommitStats, RouteLimits};

/// How often the counters are read. A crash loses what was counted since.
const READ_EVERY: Duration = Duration::from_millis(25);

/// Limits for one life of a store. Mostly they are so low that the route changes every few groups.
pub fn drawn_limits() -> RouteLimits {
    let drawn = random_u64();
    let usual = RouteLimits::default();
    let pick = |shift: u32, from: [u64; 4]| from[(drawn >> shift) as usize % from.len()];
    if drawn.is_multiple_of(4) {
        return usual;
    }
    RouteLimits {
        small_bytes: pick(2, [1, 1, 200, 1_000]),
        large_bytes: pick(4, [4_000, 30_000, usual.large_bytes, usual.large_bytes]),
        backlog_bytes: pick(6, [10, 200, 2_000, 20_000]),
        window: Duration::from_millis(pick(8, [1, 1, 5, 20])),
        slow_latency: Duration::from_micros(pick(10, [1, 1, 60, 1_000_000])),
        early_batches_max: pick(12, [0, 3, 100, 100]) as usize,
    }
}

/// The commit counters of all lives of a node's stores.
#[derive(Clone, Default)]
pub struct Commits(Rc<RefCell<Vec<Rc<Cell<CommitStats>>>>>);

impl Commits {
    /// Keeps reading the counters of a store on this shard, until `read` finds it gone or the shard ends.
    pub fn watch(&self, read: impl Fn() -> Option<CommitStats> + 'static) {
        let last = Rc::new(Cell::default());
        self.0.borrow_mut().push(Rc::clone(&last));
        spawn(async move {
            while let Some(stats) = read() {
                last.set(stats);
                sleep(READ_EVERY).await;
            }
        });
    }

    /// Their sum.
    pub fn total(&self) -> CommitStats {
        let mut total = CommitStats::default();
        self.0.borrow().iter().for_each(|life| total += life.get());
        total
    }
}

/// Panics unless writes took both routes, changed between them, and overlapped, each at least `times`.
pub fn assert_all_taken(commits: CommitStats, times: u64) {
    let CommitStats { journaled, diverted, switches, overlapped, .. } = commits;
    assert!(journaled.min(diverted).min(switches).min(overlapped) >= times, "{commits:?}");
}
