//! Plays a replay beside a trickle of commits on a model of a drive, with the scheduler and the pacer.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use flowstone_types::Instant;

use super::{Pacer, Work};
use crate::scheduling::{COMMITS_EXPECTED_FOR, Class, Commits, Scheduler, Ticket};

const READERS: usize = 16;
const READ_BYTES: usize = 512 << 10;
const COMMIT_BYTES: usize = 4096;

/// A drive moves the bytes of one request at a time. After that, requests wait for their latency in parallel.
#[derive(Clone, Copy)]
struct Drive {
    latency: Duration,
    bytes_a_micro: usize,
    /// One in this many commits takes three times as long, whatever the load is.
    late_every: usize,
}

const PARALLEL: Drive =
    Drive { latency: Duration::from_millis(20), bytes_a_micro: 100_000, late_every: usize::MAX };
const SERIAL: Drive = Drive { latency: Duration::from_micros(200), bytes_a_micro: 200, ..PARALLEL };

#[derive(Clone, Copy)]
struct Load {
    commit_every: Duration,
    /// The commits, or else the reads, begin a second earlier.
    commits_come_first: bool,
    /// Without this, the pacer never learns that reads wait, and the limit stays at its lowest.
    may_rise: bool,
    length: Duration,
}

const TRICKLE: Load = Load {
    commit_every: Duration::from_millis(50),
    commits_come_first: true,
    may_rise: true,
    length: Duration::from_mins(1),
};

enum Event {
    CommitBegins,
    CommitEnds(Instant),
    ReaderAsks(usize),
    ReadBegins(usize),
    ReadEnds(usize, Instant),
}

#[derive(Default)]
struct Run {
    pacer: Pacer,
    scheduler: Scheduler<usize>,
    tickets: BTreeMap<usize, Ticket>,
    /// By their time, and then in the order in which they were added.
    events: BTreeMap<(Instant, usize), Event>,
    added: usize,
    busy_until: Instant,
    commits_until: Instant,
    reads: usize,
    commit_times: Vec<Duration>,
}

impl Run {
    fn of(drive: Drive, load: Load) -> Self {
        let mut run = Self::default();
        let [first, second] = [1, 2].map(|seconds| Instant(0).after(Duration::from_secs(seconds)));
        let (commits, reads) =
            if load.commits_come_first { (first, second) } else { (second, first) };
        run.add(commits, Event::CommitBegins);
        (0..READERS).for_each(|reader| run.add(reads, Event::ReaderAsks(reader)));
        while let Some(((now, _), event)) = run.events.pop_first()
            && now < second.after(load.length)
        {
            run.handle(drive, load, now, &event);
        }
        run.commit_times.sort();
        run
    }

    fn handle(&mut self, drive: Drive, load: Load, now: Instant, event: &Event) {
        match *event {
            Event::CommitBegins => {
                self.commits_until = Instant::NEVER;
                let is_late = (self.commit_times.len() + 1).is_multiple_of(drive.late_every);
                let late = if is_late { drive.latency * 2 } else { Duration::ZERO };
                let end = self.serve(drive, COMMIT_BYTES, now).after(late);
                self.add(end, Event::CommitEnds(now));
            }
            Event::CommitEnds(began) => {
                self.commits_until = now.after(COMMITS_EXPECTED_FOR);
                self.pacer.committed(COMMIT_BYTES, began, now);
                self.commit_times.push(now.since(began));
                self.add(began.after(load.commit_every).max(now), Event::CommitBegins);
            }
            Event::ReaderAsks(reader) => {
                let commits = self.commits(now);
                let mut waits = false;
                let ticket = self.scheduler.ask(Class::Fetch, READ_BYTES, commits, || {
                    waits = true;
                    reader
                });
                self.tickets.insert(reader, ticket);
                if !waits {
                    self.admit(reader, now);
                } else if load.may_rise {
                    self.pacer.read_has_waited();
                }
            }
            Event::ReadBegins(reader) => {
                let end = self.serve(drive, READ_BYTES, now);
                self.add(end, Event::ReadEnds(reader, now));
            }
            Event::ReadEnds(reader, began) => {
                self.reads += 1;
                if self.commits(now) != Commits::Idle {
                    self.pacer.worked(Work::Read, READ_BYTES, began, now);
                }
                self.scheduler.end(&self.tickets[&reader]);
                while let Some(next) = self.scheduler.admit(self.commits(now)) {
                    self.admit(next, now);
                }
                self.add(now, Event::ReaderAsks(reader));
            }
        }
    }

    fn commits(&self, now: Instant) -> Commits {
        let active = Commits::Active { bytes: 0, extra_read_bytes: self.pacer.extra_read_bytes() };
        if now < self.commits_until { active } else { Commits::Idle }
    }

    fn admit(&mut self, reader: usize, now: Instant) {
        self.add(self.pacer.paused_until(Work::Read).max(now), Event::ReadBegins(reader));
    }

    /// When a request that begins now ends.
    fn serve(&mut self, drive: Drive, bytes: usize, now: Instant) -> Instant {
        let transfer = Duration::from_micros((bytes / drive.bytes_a_micro) as u64);
        self.busy_until = self.busy_until.max(now).after(transfer);
        self.busy_until.after(drive.latency)
    }

    fn add(&mut self, at: Instant, event: Event) {
        self.added += 1;
        self.events.insert((at, self.added), event);
    }

    fn commit_time(&self, percent: usize) -> Duration {
        self.commit_times[self.commit_times.len() * percent / 100]
    }
}

/// The reads beside this load, in percent of those on a parallel drive without commits.
fn percent_of_alone(drive: Drive, load: Load) -> usize {
    let rounds = (load.length.as_micros() / drive.latency.as_micros()) as usize;
    Run::of(drive, load).reads * 100 / (rounds * READERS)
}

#[test]
fn a_replay_uses_a_parallel_drive_beside_a_trickle() {
    assert_eq!(percent_of_alone(PARALLEL, Load { may_rise: false, ..TRICKLE }), 12);
    let short = Load { length: Duration::from_secs(5), ..TRICKLE };
    assert!(percent_of_alone(PARALLEL, short) >= 85);
    for load in [
        TRICKLE,
        Load { commits_come_first: false, ..TRICKLE },
        Load { commit_every: Duration::ZERO, ..TRICKLE },
        Load { commit_every: Duration::from_millis(250), ..TRICKLE },
    ] {
        assert!(percent_of_alone(PARALLEL, load) >= 95);
    }
}

#[test]
fn a_rare_late_commit_does_not_slow_the_replay() {
    assert!(percent_of_alone(Drive { late_every: 400, ..PARALLEL }, TRICKLE) >= 95);
}

#[test]
fn commits_on_a_serial_drive_wait_no_longer_than_at_the_lowest_limit() {
    for commits_come_first in [true, false] {
        let load = Load { commits_come_first, ..TRICKLE };
        let [run, lowest] =
            [true, false].map(|may_rise| Run::of(SERIAL, Load { may_rise, ..load }));
        for percent in [50, 99] {
            let time = run.commit_time(percent);
            let at_lowest = lowest.commit_time(percent);
            assert!(time <= at_lowest * 21 / 20, "p{percent}: {time:?}, not {at_lowest:?}");
        }
        assert!(run.reads * 100 >= lowest.reads * 95);
    }
}

/// The drive moves 2 MB in the time of its latency, and the readers would keep four times as much in its queue.
#[test]
fn the_limit_stops_where_the_drive_is_full() {
    let drive = Drive { bytes_a_micro: 100, ..PARALLEL };
    for commits_come_first in [true, false] {
        let run = Run::of(drive, Load { commits_come_first, ..TRICKLE });
        assert!(run.commit_time(50) <= drive.latency * 3 / 2, "{:?}", run.commit_time(50));
        assert!(run.commit_time(98) < drive.latency * 2, "{:?}", run.commit_time(98));
        let capacity = drive.bytes_a_micro * TRICKLE.length.as_micros() as usize;
        assert!(run.reads * READ_BYTES >= capacity * 2 / 3, "{}", run.reads);
    }
}
