//! A witness (`flowstone.controller.witness`) does not stay the active controller, if another voter can replace it.
//!
//! It hears both rooms when the link between them is cut, so it would fence nobody, and each room would keep half of the leaders. It
//! must still be able to win an election, because it may have the longest log.
//!
//! Its successor fences the brokers that do not reach that successor. So an active witness asks the brokers which voters they
//! reach, and resigns only for a voter with which no partition stops. If a room is lost to the witness too, it first fences that
//! room, because the sessions would begin again at its successor.

use crate::broker::Broker;
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::{now, sleep, spawn};
use flowstone_types::Instant;
use flowstone_wire::messages::ApiVersionsRequest;
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// How often an active witness looks for a successor.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a resignation after which no other voter has led. If no other voter can win, the witness must lead long enough to fence brokers.
const RESIGNATIONS_APART: Duration = Duration::from_secs(30);
/// A witness that has found no successor for this long logs that. The fencing of a lost room takes less by default.
const WARN_AFTER: Duration = Duration::from_secs(15);
/// How long a voter may take to answer a broker, and the least time between two requests to it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Resigns whenever another voter can take over, until the node stops.
pub async fn keep_resigning(quorum: MetadataQuorum) {
    let mut warn_at = None;
    while !quorum.is_stopping() {
        if !quorum.is_active() {
            warn_at = None;
            quorum.leader_changed().await;
        } else if let Some(successor) = quorum.resign_for_successor() {
            info!(
                "this voter is a witness (flowstone.controller.witness): resigning, because voter {successor} has caught up"
            );
            warn_at = None;
            let until = now().after(RESIGNATIONS_APART);
            while now() < until && quorum.last_append_of_other_leader().is_none() {
                sleep(POLL_INTERVAL).await;
            }
        } else {
            if now() >= *warn_at.get_or_insert(now().after(WARN_AFTER)) {
                warn_at = Some(Instant::NEVER);
                warn!(
                    "this voter is a witness (flowstone.controller.witness), and stays active: no other voter has caught up and \
                     is reachable from the in-sync replicas of all partitions"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Called with each response to a heartbeat. If the controller wants that, sends a request to each other voter.
pub fn probe_voters(broker: &Rc<Broker>, is_wanted: bool) {
    let membership = broker.membership();
    let Some(quorum) = broker.quorum().replica().filter(|_| is_wanted) else {
        membership.voters_probed.set(None);
        return membership.reached_voters.borrow_mut().clear();
    };
    if membership.voters_probed.get().is_some_and(|at| now().since(at) < PROBE_TIMEOUT) {
        return;
    }
    membership.voters_probed.set(Some(now()));
    for (id, address) in quorum.other_voters() {
        let link = broker.quorum().links.to(&address);
        let broker = Rc::clone(broker);
        spawn(async move {
            let answer = link.call_in(0..=2, &ApiVersionsRequest::default(), PROBE_TIMEOUT).await;
            let membership = broker.membership();
            let mut ids = membership.reached_voters.borrow_mut();
            let has_changed = if answer.is_ok() { ids.insert(id) } else { ids.remove(&id) };
            if has_changed {
                membership.changed.notify_all(); // The next heartbeat is sent at once.
            }
        });
    }
}
