//! Notices that this process was paused, as by SIGSTOP or a frozen virtual machine.
//!
//! Whatever has arrived meanwhile is old, and whatever has not arrived is no evidence against other nodes. So until the controller
//! answers, produces wait for a follower, and `doubts.rs` takes no leader for cut off.

use super::doubts::{fetch_timeout, may_be_replaced_as_controller};
use super::quorum_task::wait_for_metadata;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_runtime::{now, sleep};
use flowstone_types::Instant;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A timer that is later than this shows a pause.
const LATE_MAX: Duration = Duration::from_secs(1);

/// Watches until the node stops.
pub async fn watch(broker: Rc<Broker>) {
    let pause = &broker.node.status.pause;
    while broker.life.stage() < Stage::Stopping {
        let mut due = now().after(POLL_INTERVAL);
        pause.suspect_after(due.after(LATE_MAX));
        sleep(POLL_INTERVAL).await;
        while now().since(due) > LATE_MAX {
            let ms = now().since(due).as_millis();
            info!(
                "this broker has not run for {ms} ms: produces wait until a follower or the controller answers"
            );
            // By then, the fetches that have waited through the pause no longer count, and `doubts.rs` decides.
            due = now().after(fetch_timeout(&broker.node) + LATE_MAX);
            await_controller(&broker, due).await;
        }
    }
    pause.suspect_after(Instant::NEVER);
}

/// Waits until the shards follow the current metadata, or until `until`.
async fn await_controller(broker: &Rc<Broker>, until: Instant) {
    // An active controller that was paused does not know yet whether the other voters have elected another one.
    while may_be_replaced_as_controller(broker) && now() < until {
        sleep(until.since(now()).min(POLL_INTERVAL)).await;
    }
    wait_for_metadata(broker, until).await;
}
