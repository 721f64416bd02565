//! When a broker counts as silent, and a disk as slow.

use flowstone_partition::stalls::DiskSpeed::{Doubtful, Quick, Slow, Testing};
use flowstone_partition::stalls::*;
use flowstone_types::Instant;
use std::time::Duration;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Default)]
struct Checks {
    now: Instant,
    lateness: Lateness,
    silence: Silence,
    disk: DiskWatch,
}

impl Checks {
    fn after(&mut self, pause_ms: u64) -> Check {
        let since = self.now;
        self.now = since.after(ms(pause_ms));
        self.lateness.check(Timing::of(1000).unwrap(), since, self.now)
    }

    /// The result of so many checks of a broker.
    fn broker(&mut self, count: u32, is_awaited: bool) -> Hearing {
        for _ in 0..count {
            let check = self.after(200);
            self.silence.check(check, is_awaited);
        }
        self.silence.hearing()
    }

    /// The result of so many checks of a disk.
    fn disk(&mut self, count: u32, sample: DiskSample) -> DiskSpeed {
        for _ in 0..count {
            let check = self.after(200);
            self.disk.check(check, sample);
        }
        self.disk.speed()
    }
}

const HEALTHY: DiskSample = DiskSample {
    has_late_commit: false,
    commit_running: ms(0),
    bytes: 0,
    write_back_delay: ms(0),
    test: Some(TestWrite::Took(ms(10))),
};
const CRAWLS: DiskSample = DiskSample {
    has_late_commit: true,
    bytes: 4096,
    test: Some(TestWrite::Took(ms(200))),
    ..HEALTHY
};
const HANGS: DiskSample = DiskSample { test: Some(TestWrite::Running(ms(200))), ..CRAWLS };

#[test]
fn a_broker_is_silent_after_a_second_of_waiting_and_until_it_is_heard() {
    let mut checks = Checks::default();
    assert_eq!(checks.broker(100, false), Hearing::Fine);
    assert_eq!(checks.broker(5, true), Hearing::Overdue);
    let silent = checks.broker(1, true);
    assert_eq!(silent, Hearing::Silent);
    assert_eq!(checks.broker(100, false), silent);
    checks.silence.heard(checks.now);
    assert_eq!(checks.broker(1, true), Hearing::Fine);
}

#[test]
fn a_busy_broker_that_answers_is_not_silent() {
    let mut checks = Checks::default();
    for _ in 0..100 {
        assert_eq!(checks.broker(5, true), Hearing::Overdue);
        checks.silence.heard(checks.now);
    }
}

#[test]
fn a_broker_that_was_paused_itself_counts_again() {
    let mut checks = Checks::default();
    checks.broker(5, true);
    let late = checks.after(3000);
    assert_eq!(checks.silence.check(late, true), Hearing::Fine);
    assert_eq!(checks.broker(4, true), Hearing::Overdue);

    checks.disk(4, HANGS);
    let late = checks.after(3000);
    checks.disk.check(late, HANGS);
    assert_eq!(checks.disk(4, HANGS), Doubtful);
}

#[test]
fn a_disk_is_slow_after_a_second_and_quick_with_its_first_quick_write() {
    let mut checks = Checks::default();
    for fault in [HANGS, CRAWLS, HANGS, CRAWLS] {
        assert_eq!(checks.disk(1, HEALTHY), Quick);
        assert_eq!([1, 3, 1].map(|count| checks.disk(count, fault)), [Testing, Doubtful, Slow]);
    }
}

#[test]
fn a_commit_that_hangs_for_ten_seconds_counts_although_test_writes_are_quick() {
    let mut checks = Checks::default();
    let speeds = [400, 1000, 9800, 10_000, 10_200].map(|age| {
        checks.disk(1, DiskSample { has_late_commit: true, commit_running: ms(age), ..HEALTHY })
    });
    assert_eq!(speeds, [Testing, Doubtful, Doubtful, Slow, Slow]);
    assert_eq!(checks.disk(1, HEALTHY), Quick);
}

#[test]
fn a_busy_disk_is_not_slow() {
    let mut checks = Checks::default();
    assert_eq!(checks.disk(3000, DiskSample { has_late_commit: true, ..HEALTHY }), Testing);
    assert_eq!(checks.disk(3000, DiskSample { bytes: 20 << 20, ..CRAWLS }), Doubtful);
    for _ in 0..100 {
        assert_eq!([checks.disk(1, HEALTHY), checks.disk(4, CRAWLS)], [Quick, Doubtful]);
    }
}

#[test]
fn a_disk_that_writes_dirty_pages_back_is_not_slow_unless_it_hangs() {
    let mut checks = Checks::default();
    let writes_back = DiskSample { write_back_delay: ms(5000), ..CRAWLS };
    assert_eq!(checks.disk(100, writes_back), Doubtful);
    let hangs = DiskSample { test: Some(TestWrite::Running(ms(5000))), ..writes_back };
    assert_eq!([checks.disk(4, hangs), checks.disk(1, hangs)], [Doubtful, Slow]);
}

#[test]
fn a_host_that_is_short_of_cpu_has_more_patience() {
    let mut checks = Checks::default();
    let mut starved = |count: u32, sample| {
        for _ in 0..count {
            let check = checks.after(260);
            checks.silence.check(check, true);
            checks.disk.check(check, sample);
        }
        (checks.silence.hearing() == Hearing::Overdue, checks.disk.speed())
    };
    assert_eq!(starved(12, CRAWLS), (true, Doubtful));
    assert_eq!(starved(1000, CRAWLS), (false, Doubtful));
    assert_eq!(starved(12, HANGS), (false, Slow));
    checks.broker(20, false);
    assert_eq!(checks.after(220).patience, ms(1000));
}
