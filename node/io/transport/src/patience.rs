//! Time limits for what waits for a peer.

use flowstone_runtime::{Connection, sleep};
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Completes `task`. If it takes longer than `limit`, the connection is shut down, which ends what it waits for. So no
/// receive or send is dropped half-way. Returns whether it was late, too.
pub async fn within<T>(
    limit: Duration,
    socket: &Connection,
    task: impl Future<Output = T>,
) -> (T, bool) {
    let mut task = pin!(task);
    let mut alarm = pin!(sleep(limit));
    let mut is_late = false;
    poll_fn(|context| {
        if let Poll::Ready(value) = task.as_mut().poll(context) {
            return Poll::Ready((value, is_late));
        }
        if !is_late && alarm.as_mut().poll(context).is_ready() {
            is_late = true;
            socket.shutdown();
        }
        Poll::Pending
    })
    .await
}
