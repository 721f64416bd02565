//! Detects a *doubt*: other brokers may have taken over this broker's partitions, and this broker
//! would not know. During a doubt, a leader refuses `acks=1` records unless its followers still
//! fetch.
//!
//! Invariant: a doubt outlasts its cause until the broker has new metadata. Only new metadata shows
//! whether the broker was fenced meanwhile.

use super::health;
use super::membership::{interval, session};
use super::stalls::cut_off;
use crate::broker::Broker;
use flowstone_base::node::Node;
use flowstone_partition::stalls::FetchTimeouts;
use flowstone_runtime::{deadline, now};
use flowstone_types::{Instant, millis};
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// A healthy follower's next fetch comes at most this much later than `replica.fetch.wait.max.ms`.
const FOLLOWER_LATE_MAX: Duration = Duration::from_secs(1);
/// How often the causes of doubts are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the causes are checked during a doubt.
const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One reason to doubt the leaderships of this broker.
struct Doubt {
    has_cause: fn(&Broker) -> bool,
    /// How long a follower may take for its next fetch before its leader refuses `acks=1`.
    fetch_timeout: Duration,
    /// The cause, as the log line names it.
    why: &'static str,
    /// When the cause was last seen. `None` once the broker has newer metadata.
    seen_at: Option<Instant>,
}

impl Doubt {
    fn new(has_cause: fn(&Broker) -> bool, fetch_timeout: Duration, why: &'static str) -> Self {
        Self { has_cause, fetch_timeout, why, seen_at: None }
    }

    fn check(&mut self, broker: &Broker) {
        let has_caught_up =
            |since| broker.quorum().replica().is_some_and(|it| it.has_caught_up_since(since));
        if (self.has_cause)(broker) {
            self.seen_at = Some(now());
        } else if self.seen_at.is_some_and(has_caught_up) {
            self.seen_at = None;
        }
    }
}

/// Checks the causes of doubts until the node stops. A controlled shutdown counts as a doubt too,
/// because the controller then moves this broker's leaderships.
pub async fn watch(broker: Rc<Broker>) {
    let node = &broker.node;
    let membership = broker.membership();
    let fetch_timeout = fetch_timeout(node);
    // If a network partition has blocked the controller's answers for a whole broker session, it
    // has blocked the followers' fetches for at least this long.
    let of_one = session(node).saturating_sub(interval(node)).max(fetch_timeout);
    let timeouts = FetchTimeouts { of_all: fetch_timeout, of_one };
    // If several doubts apply, the first one gives the timeout and the log line.
    let mut doubts = [
        Doubt::new(
            |broker| session_left(broker).is_zero(),
            fetch_timeout,
            "no controller has answered for broker.session.timeout.ms",
        ),
        Doubt::new(
            is_cut_off,
            Duration::ZERO,
            "this broker has lost its connections to the controller and to other brokers",
        ),
        Doubt::new(
            health::is_metadata_disk_full,
            fetch_timeout,
            "the disk of the metadata log is full, so this broker asks to be fenced until there is space",
        ),
        Doubt::new(
            health::has_old_metadata,
            fetch_timeout,
            "this broker has old metadata, and would not learn of a successor",
        ),
    ];
    let mut told = None;
    let mut paused_at = None;
    let mut leaders = cut_off::Leaders::default();
    while !membership.may_stop.get() && !membership.is_replaced.get() {
        let left = session_left(&broker);
        let changed = membership.connections_changed.notified();
        for doubt in &mut doubts {
            doubt.check(&broker);
        }
        let doubt = doubts.iter().find(|it| it.seen_at.is_some());
        let while_leaving = node.status.is_leaving().then_some(fetch_timeout);
        let unconfirmed = doubt.map(|it| it.fetch_timeout).or(while_leaving);
        if unconfirmed != told {
            told = unconfirmed;
            if let Some(Doubt { why, .. }) = doubt {
                warn!("{why}: partitions whose followers have stopped fetching refuse acks=1");
            }
            let tell = move |broker: Rc<Broker>| async move {
                broker.replicas.work.unconfirmed.set(unconfirmed);
            };
            broker.on_all(tell).await;
        }
        let [no_controller, ..] = &doubts;
        if node.status.pause.is_suspected(now()) {
            paused_at = Some(now());
        }
        let is_lost = no_controller.seen_at.is_some()
            && paused_at.is_none_or(|at| now().since(at) >= session(node));
        leaders.check(&broker, is_lost.then_some(timeouts)).await;
        let pause = if told.is_some() { SHORT_POLL_INTERVAL } else { left.min(POLL_INTERVAL) };
        deadline(now().after(pause), changed).await;
    }
}

/// The longest time between two fetches of a healthy follower.
pub(super) fn fetch_timeout(node: &Node) -> Duration {
    millis(node.config.settings.replica_fetch_wait_ms_max) + FOLLOWER_LATE_MAX
}

/// The time left until a whole `broker.session.timeout.ms` has passed without an answer to a
/// heartbeat.
fn session_left(broker: &Broker) -> Duration {
    session(&broker.node).saturating_sub(now().since(broker.membership().answered.get()))
}

/// Whether the other nodes may assume that this broker was killed, and fence it within
/// `flowstone.broker.disconnect.grace.ms`.
fn is_cut_off(broker: &Broker) -> bool {
    let membership = broker.membership();
    membership.has_lost_all_neighbours()
        && (membership.lost_controller.get() || may_be_replaced_as_controller(broker))
}

/// Whether this node is the active controller, and cannot tell whether the other voters elect another one.
pub(super) fn may_be_replaced_as_controller(broker: &Broker) -> bool {
    broker.quorum().replica().is_some_and(|it| it.is_active() && !it.is_only_voter())
}
