//! Runs futures from blocking code, such as a command.
//!
//! The calling thread becomes a shard with epoll. Its tasks and timers run only within [`block_on`].

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

use super::shard::{Shard, current};

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// Runs `future` to its end on this thread, and this thread's tasks meanwhile. Calls may be nested: the outer future then waits.
///
/// The thread keeps two file descriptors until the process ends, so only threads that live long should call this.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut output = None;
    poll_until_ready(&mut |context| future.as_mut().poll(context).map(|it| output = Some(it)));
    output.expect("the future was ready")
}

/// Not generic, because the command calls [`block_on`] in hundreds of places.
fn poll_until_ready(poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
    let shard =
        current().unwrap_or_else(|| Shard::on_this_thread().expect("two files can be opened"));
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(Arc::clone(&woken));
    let mut completions = Vec::new();
    shard.read_clock();
    loop {
        if woken.0.swap(false, Relaxed) && poll(&mut Context::from_waker(&waker)).is_ready() {
            return;
        }
        shard.executor.run_round();
        shard.read_clock();
        shard.turn(shard.executor.is_idle() && !woken.0.load(Relaxed), &mut completions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::oneshot;
    use crate::{offload, sleep, spawn};
    use std::time::Duration;

    #[test]
    fn a_task_goes_on_in_the_next_call() {
        let (sender, receiver) = oneshot();
        block_on(async {
            spawn(async move {
                sleep(Duration::from_millis(1)).await;
                sender.send(offload(|| 7).await).unwrap();
            });
        });
        assert_eq!(block_on(receiver), Some(7));
    }

    #[test]
    fn a_task_may_block_on_another_task() {
        let (first, of_first) = oneshot();
        let (second, of_second) = oneshot();
        let sum = block_on(async {
            spawn(async move { first.send(block_on(of_second).unwrap() + 1).unwrap() });
            spawn(async move { second.send(1).unwrap() });
            of_first.await
        });
        assert_eq!(sum, Some(2));
    }
}
