//! The tasks of a replica. Each runs a round after a change, and at each retention check. An idle leader lists
//! its partition once a day, and an idle follower makes no call.
//!
//! They are separate, so that neither a slow upload nor a long listing delays the others.

use crate::error::RemoteError;
use crate::expiry::Expiry;
use crate::log::RemoteLog;
use crate::offload::Offload;
use crate::reconciliation::Reconciler;
use crate::upload::upload_due;
use flowstone_runtime::{deadline, now, sleep, spawn, yield_now};
use flowstone_types::Instant;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// The pause after a failed round. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A task counts as failing once its pause has grown to this, which is at the third failure in a row.
const RETRY_OF_FAILING: Duration = Duration::from_secs(2);

impl RemoteLog {
    pub(crate) fn spawn_tasks(self: &Rc<Self>) {
        let mut offload = Offload::default();
        let mut expiry = Expiry::default();
        spawn(run(Rc::clone(self), "upload segments", async |it, _| upload_due(it).await));
        let what = "check the copies of segments, or apply local retention";
        spawn(run(Rc::clone(self), what, async move |it, is_check| {
            offload.round(it, is_check).await
        }));
        let what = "apply retention to remote segments";
        spawn(run(Rc::clone(self), what, async move |it, is_check| {
            expiry.round(it, is_check).await
        }));
        let mut reconciler = Reconciler::default();
        let what = "compare the log with the store";
        spawn(run(Rc::clone(self), what, async move |it, _| reconciler.round(it).await));
    }

    /// What is wrong with this replica although the store answers: the store may be full, lack a segment, or be ahead of the log.
    pub fn problem(&self) -> Option<String> {
        let failing = || {
            let failing = self.failing.borrow();
            failing.first_key_value().map(|(what, error)| format!("cannot {what}: {error}"))
        };
        let conflict = self.conflict().map(|why| format!("refuses records: {why}"));
        let problem = conflict.or_else(failing).or_else(|| self.hole.borrow().clone())?;
        Some(format!("{}-{}: {problem}", self.topic, self.id.index))
    }
}

/// `round` is told whether a retention check is due. It returns when it wants to run again.
async fn run(
    remote: Rc<RemoteLog>,
    what: &'static str,
    mut round: impl AsyncFnMut(&Rc<RemoteLog>, bool) -> Result<Instant, RemoteError>,
) {
    let mut next_check = now();
    let mut pause = RETRY_MIN;
    while remote.log().is_ok() {
        let changed = remote.changed.notified();
        let is_check = now() >= next_check;
        if is_check {
            next_check = now().after(remote.tier.check_interval());
        }
        // Boxed, so that an idle replica takes little memory.
        let result = Box::pin(round(&remote, is_check)).await;
        remote.count_memory();
        Box::pin(remote.sync_doubt()).await;
        Box::pin(remote.write_cache()).await;
        match result {
            Ok(next) => {
                pause = RETRY_MIN;
                remote.failing.borrow_mut().remove(what);
                yield_now().await;
                deadline(next.min(next_check), changed).await;
            }
            // The tier has logged its outage, and fails rounds without a call.
            Err(error) if matches!(error, RemoteError::Closed) || remote.tier.is_down() => {
                sleep(RETRY_MIN).await;
            }
            Err(error) => {
                let (topic, partition) = (&*remote.topic, remote.id.index);
                remote.tier.lines.line(|left_out| {
                    warn!(topic, partition, left_out, "cannot {what}; will try again: {error}");
                });
                if pause >= RETRY_OF_FAILING {
                    remote.failing.borrow_mut().insert(what, error);
                }
                let until = now().after(pause);
                pause = RETRY_MAX.min(pause * 2);
                sleep(RETRY_MIN).await;
                deadline(until, changed).await;
            }
        }
    }
}
