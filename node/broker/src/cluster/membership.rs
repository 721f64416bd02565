//! The state of this broker's membership in the cluster.

use flowstone_base::node::Node;
use flowstone_controller::messages::RecoveredLog;
use flowstone_runtime::local::Notify;
use flowstone_types::{Instant, NodeId, Uuid, millis};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// `broker.heartbeat.interval.ms`.
pub(super) fn interval(node: &Node) -> Duration {
    millis(node.config.settings.broker_heartbeat_interval_ms.max(1))
}

/// `broker.session.timeout.ms`. A broker's file may have a long interval, and lack the controller's long session.
pub(super) fn session(node: &Node) -> Duration {
    millis(node.config.settings.broker_session_timeout_ms).max(2 * interval(node))
}

/// What this broker wants from the controller, and what it was told.
#[derive(Default)]
pub struct Membership {
    /// Its logs are open, so it may lead.
    pub(super) is_ready: Cell<bool>,
    /// It may shut down.
    pub(super) may_stop: Cell<bool>,
    /// Another process has registered with this node id.
    pub(super) is_replaced: Cell<bool>,
    /// Heartbeats are being sent.
    pub(super) beats: Cell<bool>,
    /// When the controller has last answered one.
    pub(super) answered: Cell<Instant>,
    /// Since when the controller has answered each heartbeat, although no metadata came.
    pub(super) stale_since: Cell<Option<Instant>>,
    /// One of these has changed, or a heartbeat is due for another reason.
    pub(super) changed: Notify,
    /// The brokers that it watches, and whether the connection to each is lost.
    pub(super) neighbours: RefCell<BTreeMap<NodeId, bool>>,
    /// Those to which it has had a connection. A broker listens only once it is unfenced, so the first attempts may be refused.
    pub(super) met_neighbours: RefCell<BTreeSet<NodeId>>,
    /// The connection for heartbeats has ended, or the answer to a heartbeat is late.
    pub(super) lost_controller: Cell<bool>,
    /// One of these has changed, or `standing.rs` must check for another reason.
    pub(super) standing_changed: Notify,
    /// The voters that it reaches, for a witness that is the active controller.
    pub(super) reached_voters: RefCell<BTreeSet<NodeId>>,
    /// When it last sent requests to the voters for that.
    pub(super) voters_probed: Cell<Option<Instant>>,
    /// The operator has allowed this start to drop flushed records.
    pub(super) may_lack_records: Cell<bool>,
    /// A new image has changed brokers.
    pub(super) brokers_changed: Notify,
    /// What the last process has left in `flowstone-flushed`.
    pub(super) last_run: RefCell<Option<FlushedRun>>,
    /// What this process has written there.
    pub(super) this_run: RefCell<Option<FlushedRun>>,
    /// What the latest image needs there.
    pub(super) wanted_run: RefCell<Option<FlushedRun>>,
    /// One of these two has changed.
    pub(super) run_changed: Notify,
    /// The logs that may have lost their end in the last crash, until their partitions have an election.
    pub(super) recovered_logs: RefCell<Vec<RecoveredLog>>,
}

/// A run of this broker in which every record was flushed before it counted as replicated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FlushedRun {
    /// The broker epoch of the run.
    pub epoch: i64,
    /// The topics that had a weaker `flowstone.durability` at some time.
    pub except: BTreeSet<Uuid>,
    /// The log directories that need a copy of the file.
    pub dirs: BTreeSet<Uuid>,
}

impl Membership {
    /// Waits until another process has registered with this node id.
    pub async fn replaced(&self) {
        while !self.is_replaced.get() {
            self.changed.notified().await;
        }
    }

    /// The neighbours to which this broker has no connection.
    pub fn unreachable(&self) -> Vec<i32> {
        self.neighbours
            .borrow()
            .iter()
            .filter(|(_, is_lost)| **is_lost)
            .map(|(id, _)| id.0)
            .collect()
    }

    /// Whether it has had a connection to one of its neighbours, and has none now.
    pub fn has_lost_all_neighbours(&self) -> bool {
        !self.met_neighbours.borrow().is_empty()
            && self.neighbours.borrow().values().all(|is_lost| *is_lost)
    }

    /// Notes whether the connection to a neighbour is lost. `None` if the broker is no neighbour any more.
    pub fn note_neighbour(&self, id: NodeId, is_lost: Option<bool>) {
        let before = if let Some(is_lost) = is_lost {
            self.neighbours.borrow_mut().insert(id, is_lost)
        } else {
            self.met_neighbours.borrow_mut().remove(&id);
            self.neighbours.borrow_mut().remove(&id)
        };
        if before != is_lost {
            self.standing_changed.notify_all();
        }
        if (before == Some(true)) != (is_lost == Some(true)) {
            // The next heartbeat is sent at once: the controller keeps the last report until then.
            self.changed.notify_all();
        }
    }

    /// Sets [`Self::lost_controller`].
    pub fn note_controller(&self, is_lost: bool) {
        if self.lost_controller.replace(is_lost) != is_lost {
            self.standing_changed.notify_all();
        }
    }
}
