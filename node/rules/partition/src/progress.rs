//! What the leader knows about one follower.
//!
//! Separate because "in sync", "caught up" and "eligible" have rules of their own.
//!
//! Invariant: everything here comes from fetches in the current leader epoch. A follower may have truncated its
//! log in an epoch that this leader never saw, so nothing is kept from earlier ones.

use crate::confirm::{FETCHES_IN_FLIGHT_MAX, Rounds};
use crate::metadata::Broker;
use core::time::Duration;
use flowstone_types::{Instant, NodeId, Offset};

/// The state of a follower, according to its fetches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The follower.
    pub node: NodeId,
    /// Its registration in the latest metadata image.
    pub broker: Option<Broker>,
    /// Its last fetch. `None` before the first one.
    pub last: Option<LastFetch>,
    /// The latest time at which it had all records of the leader. `None` if that was never so.
    pub caught_up: Option<Instant>,
    /// Once its records are durable up to this offset, it was caught up at this time.
    catching_up: Option<(Offset, Instant)>,
    /// The leader's log end offset and the time at each of its last fetches, the newest first.
    arrivals: [Option<(Offset, Instant)>; FETCHES_IN_FLIGHT_MAX],
    pub(crate) rounds: Rounds,
    /// When its log end offset last grew.
    advanced: Option<Instant>,
    /// Its broker was found silent, and it has not fetched since.
    pub(crate) is_silent: bool,
}

/// A fetch of a follower, as it was received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastFetch {
    /// When it was received.
    pub at: Instant,
    /// Its fetch offset. The follower holds everything below it, as its own durability mode requires.
    pub end: Offset,
    /// The end of its log, with the records that are on their way or not yet durable.
    pub received: Offset,
    /// Its log start offset.
    pub log_start: Offset,
    /// The broker epoch in the request. -1 if there is none.
    pub broker_epoch: i64,
    /// The leader's log end offset at that time, or when it was last told to the fetch sessions.
    pub leader_end: Offset,
}

impl Progress {
    pub(crate) fn new(node: NodeId, broker: Option<Broker>, caught_up: Option<Instant>) -> Self {
        Self {
            node,
            broker,
            last: None,
            caught_up,
            catching_up: None,
            arrivals: [None; FETCHES_IN_FLIGHT_MAX],
            rounds: Rounds::default(),
            advanced: None,
            is_silent: false,
        }
    }

    /// Whether a fetch with `broker_epoch` comes from an earlier run of the broker (KIP-903).
    pub(crate) fn is_stale(&self, broker_epoch: i64) -> bool {
        let registered = self.broker.map_or(-1, |broker| broker.epoch);
        let fetched = self.last.map_or(-1, |last| last.broker_epoch);
        broker_epoch != -1 && broker_epoch < registered.max(fetched)
    }

    /// Notes a fetch. A follower is caught up if it has all records of the leader. If it has all records that
    /// existed at its previous fetch, it was caught up at that time. Without the second rule, a follower of a
    /// busy leader would never count as caught up. Both rules take effect once those records are durable there.
    ///
    /// The fetch was sent before the answers to the last `unanswered` ones, so the one before those is its previous fetch.
    pub(crate) fn fetched(&mut self, fetch: LastFetch, unanswered: u8) {
        if self.last.is_some_and(|last| last.broker_epoch != fetch.broker_epoch) {
            // The broker has restarted. Its earlier fetches say nothing about this process.
            self.last = None;
            self.caught_up = None;
            self.catching_up = None;
            self.arrivals.fill(None);
        }
        let caught_up = if fetch.received >= fetch.leader_end {
            Some(fetch.at)
        } else {
            let mut recent = self.arrivals.iter().take(usize::from(unanswered) + 1).flatten();
            recent.find(|(leader_end, _)| fetch.received >= *leader_end).map(|(_, at)| *at)
        };
        self.arrivals.copy_within(..FETCHES_IN_FLIGHT_MAX - 1, 1);
        self.arrivals[0] = Some((fetch.leader_end, fetch.at));
        let earlier = self.catching_up.take();
        let latest = caught_up.map(|at| (fetch.received, at));
        for (offset, at) in earlier.into_iter().chain(latest) {
            if offset <= fetch.end {
                self.caught_up = self.caught_up.max(Some(at));
            } else {
                self.catching_up.get_or_insert((offset, at));
            }
        }
        if self.last.is_some_and(|last| fetch.end > last.end) {
            self.advanced = Some(fetch.at);
        }
        self.is_silent = false;
        self.last = Some(fetch);
    }

    /// The end of its durable records. `None` before its first fetch.
    pub fn end(&self) -> Option<Offset> {
        self.last.map(|last| last.end)
    }

    /// Whether it has all records of the leader, or had them within `lag_time_max`.
    pub fn is_caught_up(&self, leader_end: Offset, now: Instant, lag_time_max: Duration) -> bool {
        self.end() == Some(leader_end)
            || self.caught_up.is_some_and(|at| now.since(at) <= lag_time_max)
    }

    /// Whether it has got more records, or had all of them, within `time`.
    pub(crate) fn makes_progress(&self, now: Instant, time: Duration) -> bool {
        self.advanced.max(self.caught_up).is_some_and(|at| now.since(at) <= time)
    }

    /// Whether the controller would accept it in the ISR: its broker is not fenced and not shutting down
    /// (KIP-841), and the fetch came from the registered run of the broker (KIP-903).
    pub fn is_eligible(&self) -> bool {
        self.broker.zip(self.last).is_some_and(|(broker, last)| {
            !broker.fenced
                && !broker.shutting_down
                && (last.broker_epoch == -1 || last.broker_epoch == broker.epoch)
        })
    }

    /// Whether it joins the ISR as soon as it has caught up.
    pub(crate) fn may_join(&self) -> bool {
        self.is_eligible() && !self.is_silent
    }

    /// Whether its broker is alive. The low watermark covers only live replicas.
    pub(crate) fn is_alive(&self) -> bool {
        self.broker.is_some_and(|broker| !broker.fenced)
    }
}
