//! The pace of the checks. It follows `flowstone.silence.ms`, which may change at any time.

use flowstone_base::cluster_view::ClusterView;
use flowstone_partition::stalls::{Check, Lateness, Timing};
use flowstone_runtime::{now, sleep};
use std::time::Duration;

/// The longest pause, so that a new value of the key soon applies.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// `None` while only Kafka's timeouts apply.
pub fn in_force(view: &ClusterView) -> Option<Timing> {
    Timing::of(view.config().settings.silence_ms)
}

/// Waits for the next check. Returns `None` after a pause while only Kafka's timeouts apply.
pub async fn next_check(view: &ClusterView, lateness: &mut Lateness) -> Option<Check> {
    let timing = in_force(view);
    let since = now();
    let due = since.after(timing.map_or(PAUSE_MAX, Timing::interval));
    while now() < due && in_force(view) == timing {
        sleep(due.since(now()).min(PAUSE_MAX)).await;
    }
    timing.map(|timing| lateness.check(timing, since, now()))
}
