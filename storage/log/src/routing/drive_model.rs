//! The router against a model of a drive, a journal and producers that keep a fixed number of requests in flight.
//!
//! One round commits all those requests. It takes the drive's time for all writes of the round, or their latency if that is more.

use super::*;

const PAGE: u64 = 4096;
const JOURNAL_BYTES: u64 = 128 << 20;
const SECOND: u64 = 1_000_000_000;

#[derive(Clone, Copy)]
struct Drive {
    bytes_per_second: u64,
    requests_per_second: u64,
    latency: Duration,
}

/// A cloud volume.
const QUOTA: Drive = Drive {
    bytes_per_second: 125_000_000,
    requests_per_second: 3_000,
    latency: Duration::from_millis(1),
};
const SLOW_WITH_ROOM: Drive = Drive {
    bytes_per_second: 2_000_000_000,
    requests_per_second: 100_000,
    latency: Duration::from_millis(20),
};

#[derive(Clone, Copy)]
struct Load {
    logs: usize,
    /// The logs that have a write in one round.
    logs_in_flight: usize,
    bytes: u64,
}

struct Model {
    drive: Drive,
    router: Router,
    routing: Routing,
    totals: DiskTotals,
    /// For each log, the bytes that are only in the journal.
    unwritten: Vec<u64>,
    next_log: usize,
    journaled_bytes: u64,
    now: Instant,
    /// The drive's time for the requests of this round.
    busy_nanos: u64,
}

impl Model {
    fn request(&mut self, bytes: u64) {
        let transfer = bytes * SECOND / self.drive.bytes_per_second;
        self.busy_nanos += transfer.max(SECOND / self.drive.requests_per_second);
    }

    /// Writes `bytes` to a log's segment, behind its journaled ones.
    fn write_segment(&mut self, log: usize, bytes: u64) {
        let bytes = bytes + take(&mut self.unwritten[log]);
        self.request(bytes + PAGE);
        self.totals.written_bytes += bytes;
    }

    fn round(&mut self, load: Load) {
        let backlog = load.bytes * load.logs_in_flight as u64;
        let mut framed = 0;
        let mut flushed_logs = 0_u64;
        for _ in 0..load.logs_in_flight {
            // The steps are uneven, so the logs do not fill in step.
            self.next_log = (self.next_log * 31 + 17) % 1_000_003;
            let log = self.next_log % load.logs;
            let route = self.routing.route(load.bytes, self.unwritten[log]);
            self.routing.took(route, load.bytes);
            if route == Route::Segments {
                self.write_segment(log, load.bytes);
                flushed_logs += 1;
                continue;
            }
            let padding = if self.routing.copies(load.bytes, backlog) { 100 } else { PAGE };
            framed += load.bytes + padding;
            self.unwritten[log] += load.bytes;
            if self.routing.wants_write_back(load.bytes, self.unwritten[log]) {
                self.write_segment(log, 0);
            }
        }
        // The file system logs the flushes of several logs with one request.
        (0..flushed_logs.div_ceil(8)).for_each(|_| self.request(PAGE));
        self.append(framed);
        let latency = self.drive.latency.as_nanos() as u64 * if flushed_logs > 0 { 3 } else { 1 };
        let nanos = take(&mut self.busy_nanos).max(latency);
        self.now = self.now.after(Duration::from_nanos(nanos));
        self.totals.durable_bytes += backlog;
        self.totals.backlog_byte_nanos += u128::from(backlog) * u128::from(nanos);
        self.routing.report(&mut self.router, self.totals, true, self.now);
    }

    /// A new journal is filled with zeros ahead of its frames. Each half of it is emptied with a flush of all logs.
    fn append(&mut self, bytes: u64) {
        if bytes == 0 {
            return;
        }
        self.request(bytes);
        let zeros = (4 * bytes).min(JOURNAL_BYTES - self.totals.zero_bytes);
        if zeros > 0 {
            self.request(zeros);
            self.totals.zero_bytes += zeros;
        }
        let half = |bytes: u64| bytes / (JOURNAL_BYTES / 2);
        if half(self.journaled_bytes + bytes) > half(self.journaled_bytes) {
            for log in 0..self.unwritten.len() {
                self.write_segment(log, 0);
                self.request(PAGE);
            }
        }
        self.journaled_bytes += bytes;
    }
}

/// After a warm-up of 5 s: the percentage of the bandwidth that producers get in a minute, and the percentage of their bytes that is journaled.
fn shares(drive: Drive, load: Load) -> (u64, u64) {
    let mut model = Model {
        drive,
        router: Router::default(),
        routing: Routing::new(RouteLimits::default()),
        totals: DiskTotals::default(),
        unwritten: vec![0; load.logs],
        next_log: 0,
        journaled_bytes: 0,
        now: Instant(1),
        busy_nanos: 0,
    };
    let mut run_until = |seconds: u64| {
        while model.now.0 < seconds * SECOND {
            model.round(load);
        }
        (model.totals.durable_bytes, model.journaled_bytes)
    };
    let before = run_until(5);
    let after = run_until(65);
    let durable = after.0 - before.0;
    (100 * durable / (60 * drive.bytes_per_second), 100 * (after.1 - before.1) / durable)
}

#[test]
fn the_journal_carries_almost_half_the_bandwidth_under_a_quota_of_requests() {
    for (logs_in_flight, bytes) in [(20, 15_300), (80, 15_300), (100, 10_000), (100, 5_000)] {
        let (share, journaled) = shares(QUOTA, Load { logs: 100, logs_in_flight, bytes });
        assert!(share >= 44 && journaled >= 95, "{bytes} bytes: {share} %, {journaled} %");
    }
}

#[test]
fn loads_that_get_more_than_half_from_the_segments_stay_there() {
    let loads = [(80, 25_000, 51), (40, 128_000, 90), (5, 300_000, 90), (1, 300_000, 75)];
    for (logs_in_flight, bytes, least) in loads {
        let (share, journaled) = shares(QUOTA, Load { logs: 100, logs_in_flight, bytes });
        assert!(share >= least && journaled <= 2, "{bytes} bytes: {share} %, {journaled} %");
    }
}

#[test]
fn large_writes_take_the_journal_of_a_slow_drive_with_room() {
    for (logs, logs_in_flight, bytes) in [(3, 5, 300_000), (100, 1, 300_000), (100, 5, 1_000_000)] {
        let (_, journaled) = shares(SLOW_WITH_ROOM, Load { logs, logs_in_flight, bytes });
        assert!(journaled >= 95, "{logs_in_flight} times {bytes} bytes: {journaled} %");
    }
}
