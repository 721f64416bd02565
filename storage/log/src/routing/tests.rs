use super::Route::{Journal, Segments};
use super::*;

const MEDIUM: u64 = 16 << 10;
const MB: u64 = 1_000_000;

/// What a load does on one route: the bytes that wait on average, and the MB/s that are acknowledged and in their segments.
#[derive(Clone, Copy)]
struct Load {
    backlog_bytes: u64,
    durable_mb_s: u64,
    written_mb_s: u64,
}

const fn saturating(mb_s: u64) -> Load {
    Load { backlog_bytes: MB, durable_mb_s: mb_s, written_mb_s: mb_s }
}

const LIGHT: Load = Load { backlog_bytes: 20_000, durable_mb_s: 16, written_mb_s: 16 };

struct Disk {
    router: Router,
    /// They share each load evenly.
    shards: Vec<(Routing, DiskTotals)>,
    now: Instant,
    has_journal: bool,
    /// Of the first shard.
    switches: u32,
}

impl Disk {
    fn new() -> Self {
        Self::with_shards(1)
    }

    fn with_shards(count: usize) -> Self {
        let shard = |_| (Routing::new(RouteLimits::default()), DiskTotals::default());
        let shards = (0..count).map(shard).collect();
        Self { router: Router::default(), shards, now: Instant(1), has_journal: true, switches: 0 }
    }

    fn routing(&self) -> &Routing {
        &self.shards[0].0
    }

    /// Runs a group commit on each shard every 10 ms. Returns the percentage of them that went to the segments.
    fn run(&mut self, seconds: u64, by_journal: Load, by_segments: Load) -> u64 {
        let step = Duration::from_millis(10);
        let count = self.shards.len() as u64;
        let mut direct = 0;
        for _ in 0..seconds * 100 {
            self.now = self.now.after(step);
            for (at, (routing, totals)) in self.shards.iter_mut().enumerate() {
                let route = if self.has_journal { routing.route(MEDIUM, 0) } else { Segments };
                let load = if route == Journal { by_journal } else { by_segments };
                direct += u64::from(route == Segments);
                routing.took(route, MEDIUM);
                totals.backlog_byte_nanos +=
                    u128::from(load.backlog_bytes / count) * step.as_nanos();
                totals.durable_bytes += load.durable_mb_s * MB / 100 / count;
                totals.written_bytes += load.written_mb_s * MB / 100 / count;
                let changed = routing.report(&mut self.router, *totals, false, self.now);
                self.switches += u32::from(at == 0 && changed.is_some());
            }
        }
        direct / seconds / count
    }
}

#[test]
fn shards_that_saturate_a_disk_together_choose_its_route_together() {
    assert!(Disk::with_shards(16).run(600, saturating(12), saturating(22)) >= 98);
    assert!(Disk::with_shards(16).run(600, saturating(30), saturating(15)) <= 2);
}

#[test]
fn a_light_load_stays_in_the_journal() {
    let mut disk = Disk::new();
    assert_eq!(disk.run(600, LIGHT, LIGHT), 0);
    assert_eq!(disk.switches, 0);
}

#[test]
fn a_saturating_load_goes_to_the_segments_at_once_and_back_when_it_ends() {
    let mut disk = Disk::new();
    assert_eq!(disk.run(1, saturating(150), saturating(250)), 80, "one window is the first trial");
    assert_eq!(disk.run(600, saturating(150), saturating(250)), 99);
    assert!(disk.run(1, LIGHT, LIGHT) <= 10);
    assert_eq!(disk.router.current(), Journal);
}

#[test]
fn the_journal_must_be_clearly_faster_to_win() {
    assert!(Disk::new().run(600, saturating(105), saturating(100)) >= 99);
    assert!(Disk::new().run(600, saturating(115), saturating(100)) <= 1);
}

#[test]
fn the_journal_does_not_win_by_leaving_the_segments_for_later() {
    let without_write_back = Load { written_mb_s: 0, ..saturating(300) };
    assert!(Disk::new().run(600, without_write_back, saturating(200)) >= 99);
}

#[test]
fn a_route_does_not_win_by_a_shorter_wait_while_it_carries_far_less() {
    // A request for many partitions waits for its last flush, when most of its batches are durable.
    let wide_requests = Load { backlog_bytes: MB, ..saturating(25) };
    let by_journal = Load { backlog_bytes: 2 * MB, ..saturating(45) };
    assert!(Disk::new().run(600, by_journal, wide_requests) <= 2);
}

#[test]
fn at_a_fixed_rate_the_shorter_wait_wins() {
    let waiting = |backlog_bytes| Load { backlog_bytes, ..saturating(100) };
    let without_write_back = Load { written_mb_s: 0, ..waiting(600_000) };
    assert!(Disk::new().run(600, without_write_back, waiting(3 * MB)) <= 2);
    assert!(Disk::new().run(600, waiting(3 * MB), waiting(MB)) >= 98);
}

#[test]
fn a_change_of_the_load_is_noticed_within_half_a_minute() {
    let mut disk = Disk::new();
    disk.run(600, saturating(160), saturating(80));
    disk.run(30, saturating(160), saturating(300));
    assert!(disk.run(60, saturating(160), saturating(300)) >= 98);
}

#[test]
fn a_backlog_that_only_the_segments_cause_does_not_keep_the_load_there() {
    let mut disk = Disk::new();
    let slow = Load { backlog_bytes: 600_000, ..LIGHT };
    disk.run(1, saturating(150), saturating(250));
    disk.run(2, LIGHT, slow);
    assert_eq!(disk.run(60, LIGHT, slow), 0);
}

#[test]
fn a_journal_that_takes_nothing_wins_no_trial() {
    let mut disk = Disk::new();
    disk.has_journal = false;
    disk.run(1, LIGHT, saturating(100));
    for mb_s in [400, 800] {
        disk.run(1, LIGHT, saturating(mb_s));
        assert_eq!(disk.router.preferred, Segments);
    }
    assert_eq!((disk.router.current(), disk.switches), (Segments, 3));
}

#[test]
fn small_and_large_writes_have_their_routes_under_any_load_of_a_fast_disk() {
    let mut disk = Disk::new();
    for load in [LIGHT, saturating(100)] {
        disk.run(1, load, load);
        assert_eq!(disk.routing().route((8 << 10) - 1, 0), Journal);
        assert_eq!(disk.routing().route(256 << 10, MB), Segments);
    }
}

#[test]
fn a_log_leaves_the_journal_after_its_write_back() {
    let mut disk = Disk::new();
    assert!(!disk.routing().wants_write_back(MEDIUM, MB));
    assert!(disk.routing().wants_write_back(100, 1 << 20));
    disk.run(1, saturating(100), saturating(100));
    assert_eq!(disk.routing().route(MEDIUM, MB), Journal);
    assert!(disk.routing().wants_write_back(MEDIUM, MB));
    assert!(!disk.routing().wants_write_back(100, MB));
    assert_eq!(disk.routing().route(MEDIUM, MEDIUM), Segments);
}

#[test]
fn flushing_is_the_limit_only_while_batches_keep_waiting() {
    let mut disk = Disk::new();
    let mut wait_ms = |seconds, load| {
        disk.run(seconds, load, load);
        disk.router.limiting_wait(disk.now).map(|wait| wait.as_millis())
    };
    assert_eq!(wait_ms(20, LIGHT), None);
    assert_eq!(wait_ms(20, saturating(500)), None, "a batch waits for 2 ms");
    assert_eq!(wait_ms(9, saturating(40)), None);
    assert_eq!(wait_ms(2, saturating(40)), Some(25));
    assert_eq!(wait_ms(1, LIGHT), None);
    assert_eq!(wait_ms(11, saturating(40)), Some(25));
    assert_eq!(disk.router.limiting_wait(disk.now.after(LIMITING_FOR_MIN)), None);
}

#[test]
fn a_shard_at_a_high_rate_does_not_copy_medium_runs_for_a_busy_disk() {
    let mut router = Router::default();
    let mut routing = Routing::new(RouteLimits::default());
    let mut totals = DiskTotals::default();
    for (second, bytes, is_copied) in
        [(1, 60_000_000, true), (2, 800_000_000, false), (3, 60_000_000, true)]
    {
        totals.durable_bytes += bytes;
        routing.report(&mut router, totals, false, Instant(second * 1_000_000_000));
        assert_eq!(routing.copies(16 << 10, 1 << 20), is_copied, "{bytes} bytes a second");
        assert!(routing.copies(1 << 10, 1 << 20));
    }
}
