//! Figures of the metadata quorum for metrics: those of Kafka's `KafkaRaftMetrics` and `QuorumControllerMetrics`.

use crate::changes::Changes;
use crate::quorum::MetadataQuorum;
use flowstone_raft::ReplicaKey;
use flowstone_runtime::now;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, Timestamp};
use std::cell::Cell;
use std::time::Duration;

/// A window has two halves of this length, as Kafka's metrics have (`metrics.sample.window.ms`).
const HALF: Duration = Duration::from_secs(30);

/// This node's replica of the metadata log.
#[derive(Clone, Debug)]
pub struct Figures {
    /// Kafka's name of its state.
    pub state: &'static str,
    /// The leader that it knows.
    pub leader: Option<NodeId>,
    /// Its epoch.
    pub epoch: LeaderEpoch,
    /// Its vote in this epoch.
    pub vote: Option<ReplicaKey>,
    /// The high watermark.
    pub high_watermark: Option<Offset>,
    /// The end of its log.
    pub log_end: Offset,
    /// The epoch of its last batch.
    pub log_end_epoch: LeaderEpoch,
    /// The voters that it knows.
    pub voters: usize,
    /// Whether this node is the active controller.
    pub is_active: bool,
    /// When the last batch that it has applied was appended.
    pub applied_at: Timestamp,
    /// Failures to read or apply the metadata log, or to write a snapshot of it.
    pub errors: u64,
    /// Active controllers that it has seen begin.
    pub controllers_seen: u64,
    /// What it has decided as the active controller.
    pub changes: Changes,
    /// Brokers that it has fenced because they were not heard.
    pub timed_out_brokers: u64,
    /// Milliseconds until a decision of this controller was committed.
    pub commits: Sum,
    /// Milliseconds without a known leader.
    pub elections: Sum,
    /// Records appended as the leader.
    pub appended: Sum,
    /// Records fetched from the leader.
    pub fetched: Sum,
}

/// Values of the last 30 to 60 seconds.
#[derive(Clone, Copy, Default, Debug)]
pub struct Sum {
    count: u64,
    total: f64,
    max: f64,
    seconds: f64,
}

impl Sum {
    /// Their average. Not a number if there are none, as in Kafka.
    pub fn average(self) -> f64 {
        self.total / self.count as f64
    }

    /// The largest. Not a number if there are none.
    pub fn max(self) -> f64 {
        if self.count == 0 { f64::NAN } else { self.max }
    }

    /// Their sum for each second.
    pub fn rate(self) -> f64 {
        self.total / self.seconds.max(1.0)
    }

    fn add(&mut self, value: f64) {
        self.count += 1;
        self.total += value;
        self.max = self.max.max(value);
    }
}

/// Collects values.
#[derive(Default)]
pub(crate) struct Window {
    /// When the newer half began, and both halves.
    halves: Cell<(Instant, Sum, Sum)>,
}

impl Window {
    fn turn(&self, now: Instant) -> (Instant, Sum, Sum) {
        let (began, older, newer) = self.halves.get();
        match now.since(began) {
            age if age < HALF => (began, older, newer),
            age if age < HALF * 2 => (began.after(HALF), newer, Sum::default()),
            _ => (now, Sum::default(), Sum::default()),
        }
    }

    pub fn add(&self, now: Instant, value: f64) {
        let (began, older, mut newer) = self.turn(now);
        newer.add(value);
        self.halves.set((began, older, newer));
    }

    pub fn sum(&self, now: Instant) -> Sum {
        let (began, older, newer) = self.turn(now);
        Sum {
            count: older.count + newer.count,
            total: older.total + newer.total,
            max: older.max.max(newer.max),
            seconds: (HALF + now.since(began)).as_secs_f64(),
        }
    }
}

/// What is counted while the node runs.
#[derive(Default)]
pub(crate) struct Counts {
    pub errors: Cell<u64>,
    pub controllers_seen: Cell<u64>,
    pub applied_at: Cell<Timestamp>,
    pub changes: Cell<Changes>,
    pub timed_out_brokers: Cell<u64>,
    pub commits: Window,
    pub elections: Window,
    pub appended: Window,
    pub fetched: Window,
    leaderless: Cell<Option<Instant>>,
}

impl Counts {
    /// The epoch or its leader has changed.
    pub fn leader_changed(&self, now: Instant, is_known: bool) {
        if !is_known {
            self.leaderless.set(self.leaderless.get().or(Some(now)));
            return;
        }
        self.controllers_seen.set(self.controllers_seen.get() + 1);
        if let Some(since) = self.leaderless.take() {
            self.elections.add(now, now.since(since).as_secs_f64() * 1e3);
        }
    }

    pub fn failed(&self) {
        self.errors.set(self.errors.get() + 1);
    }
}

impl MetadataQuorum {
    /// The figures of this moment.
    pub fn figures(&self) -> Figures {
        let raft = self.0.raft.borrow();
        let counts = &self.0.counts;
        let now = now();
        Figures {
            state: raft.reported_state(),
            leader: raft.leader(),
            epoch: raft.epoch(),
            vote: raft.vote(),
            high_watermark: raft.high_watermark(),
            log_end: raft.log_end(),
            log_end_epoch: raft.log_end_epoch(),
            voters: raft.quorum().len(),
            is_active: self.is_active(),
            applied_at: counts.applied_at.get(),
            errors: counts.errors.get(),
            controllers_seen: counts.controllers_seen.get(),
            changes: counts.changes.get(),
            timed_out_brokers: counts.timed_out_brokers.get(),
            commits: counts.commits.sum(now),
            elections: counts.elections.sum(now),
            appended: counts.appended.sum(now),
            fetched: counts.fetched.sum(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(sum: Sum) -> (i64, i64) {
        (sum.average().round() as i64, sum.max().round() as i64)
    }

    #[test]
    fn a_window_forgets_after_a_minute() {
        let window = Window::default();
        let at = |s| Instant(1).after(Duration::from_secs(s));
        assert!(window.sum(at(0)).average().is_nan() && window.sum(at(0)).max().is_nan());
        window.add(at(100), 30.0);
        window.add(at(129), 10.0);
        window.add(at(131), 50.0);
        let sum = window.sum(at(131));
        assert_eq!(whole(sum), (30, 50));
        assert_eq!((sum.rate() * 31.0).round() as i64, 90);
        let sum = window.sum(at(161));
        assert_eq!(whole(sum), (50, 50), "the first half is over");
        assert!(window.sum(at(200)).average().is_nan());
    }

    #[test]
    fn an_election_lasts_until_a_leader_is_known() {
        let counts = Counts::default();
        let at = |ms| Instant(1).after(Duration::from_millis(ms));
        counts.leader_changed(at(0), true);
        assert!(counts.elections.sum(at(0)).max().is_nan(), "the first leader replaces nobody");
        counts.leader_changed(at(1_000), false);
        counts.leader_changed(at(1_200), false);
        counts.leader_changed(at(1_250), true);
        assert_eq!(counts.elections.sum(at(2_000)).max().round() as i64, 250);
        assert_eq!(counts.controllers_seen.get(), 2);
    }
}
