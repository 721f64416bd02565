//! Threads beside the shards, for work that would block a shard: calls to disks and heavy computation.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::mail::mailbox;
use super::panic::EndOnPanic;
use crate::launch::topology::unpin;

/// Maximum number of threads for computation on a host with few CPUs, and as many for logins. Some of them may wait for a KDC.
const SMALL_HOST_MAX: usize = 8;

/// Maximum number of threads for computations whose cost a client chooses.
const COSTLY_MAX: usize = 2;

/// Maximum number of threads that wait for a file server.
const REMOTE_MAX: usize = 64;

/// Maximum number of threads that wait for a name server.
const LOOKUPS_MAX: usize = 16;

/// An idle thread ends after this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

type Work = Box<dyn FnOnce() + Send>;

static COMPUTING: Pool = Pool::new(SMALL_HOST_MAX);
static LOGINS: Pool = Pool::new(SMALL_HOST_MAX);
static COSTLY: Pool = Pool::new(COSTLY_MAX);
static REMOTE: Pool = Pool::new(REMOTE_MAX);
static LOOKUPS: Pool = Pool::new(LOOKUPS_MAX);

/// Threads that are started when there is work.
pub(super) struct Pool {
    state: Mutex<State>,
    more: Condvar,
    threads_max: AtomicUsize,
    /// Starts a thread that serves the pool.
    start: fn(&'static Self) -> io::Result<()>,
}

struct State {
    /// Each waiting task has at most one piece of work here, so the number of tasks limits the queue.
    queue: VecDeque<Work>,
    threads: usize,
    idle: usize,
}

/// Lets computations use all of `cpus`. Logins get half of them, so that a storm of logins leaves CPU time for records.
pub(crate) fn size_pools(cpus: usize) {
    COMPUTING.threads_max.fetch_max(cpus, Relaxed);
    LOGINS.threads_max.fetch_max(cpus / 2, Relaxed);
}

/// Runs a computation beside the shards.
pub(crate) async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    COMPUTING.ask(work).await
}

/// Runs a step of a handshake or a login. Other computations do not wait for it.
pub(crate) async fn offload_login<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    LOGINS.ask(work).await
}

/// Runs a computation that may take seconds. Other computations do not wait for it.
pub(crate) async fn offload_costly<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    COSTLY.ask(work).await
}

/// Runs calls to a file server, which may never return.
pub(crate) async fn offload_remote<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    REMOTE.ask(work).await
}

/// Runs a call to a name server.
pub(crate) async fn offload_lookup<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    LOOKUPS.ask(work).await
}

fn start_thread(pool: &'static Pool) -> io::Result<()> {
    thread::Builder::new().name("offload".into()).spawn(|| pool.serve()).map(drop)
}

impl Pool {
    pub(super) const fn new(threads_max: usize) -> Self {
        Self::started_by(threads_max, start_thread)
    }

    const fn started_by(threads_max: usize, start: fn(&'static Self) -> io::Result<()>) -> Self {
        let state = State { queue: VecDeque::new(), threads: 0, idle: 0 };
        let threads_max = AtomicUsize::new(threads_max);
        Self { state: Mutex::new(state), more: Condvar::new(), threads_max, start }
    }

    /// Runs `work`, and waits for its result.
    pub(super) async fn ask<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (mailer, mut answer) = mailbox(1);
        // The first receive binds the mailbox to this shard.
        let before = answer.try_recv();
        assert!(before.is_none());
        self.run(Box::new(move || {
            let sent = mailer.send(work());
            assert!(sent.is_ok(), "one answer fits");
        }));
        answer.recv().await
    }

    /// Queues `work`. Starts a thread, unless the idle ones suffice for the queue.
    pub(super) fn run(&'static self, work: Work) {
        let mut state = self.lock();
        state.queue.push_back(work);
        if state.idle >= state.queue.len() || state.threads >= self.threads_max.load(Relaxed) {
            drop(state);
            self.more.notify_one();
            return;
        }
        state.threads += 1;
        drop(state);
        if (self.start)(self).is_err() {
            // No thread could be started. An existing thread will take the work. If there is none, this thread
            // does all queued work now, because others may have relied on the new thread.
            let mut state = self.lock();
            state.threads -= 1;
            while state.threads == 0
                && let Some(work) = state.queue.pop_front()
            {
                drop(state);
                work();
                state = self.lock();
            }
        }
    }

    fn serve(&self) {
        let _end = EndOnPanic::on_this_thread();
        unpin();
        let mut state = self.lock();
        loop {
            if let Some(work) = state.queue.pop_front() {
                drop(state);
                work();
                state = self.lock();
                continue;
            }
            state.idle += 1;
            let (again, waited) =
                self.more.wait_timeout(state, IDLE_MAX).unwrap_or_else(PoisonError::into_inner);
            state = again;
            state.idle -= 1;
            if waited.timed_out() && state.queue.is_empty() {
                state.threads -= 1;
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{block_on, deadline, now, spawn};
    use std::sync::Barrier;
    use std::sync::atomic::Ordering::SeqCst;

    /// The logins end only after all computations have run at the same time.
    #[test]
    fn each_of_64_cpus_computes_while_logins_take_all_their_threads() {
        static COMPUTATIONS: Barrier = Barrier::new(64);
        static LOGINS_END: Barrier = Barrier::new(32 + 1);
        size_pools(64);
        let all_done = block_on(async {
            (0..32).for_each(|_| spawn(offload_login(|| _ = LOGINS_END.wait())));
            (1..64).for_each(|_| spawn(offload(|| _ = COMPUTATIONS.wait())));
            let last = offload(|| (COMPUTATIONS.wait(), LOGINS_END.wait()));
            deadline(now().after(Duration::from_mins(2)), last).await
        });
        assert!(all_done.is_some(), "work waits for a thread");
    }

    #[test]
    fn all_work_is_done_where_no_thread_can_be_made() {
        static BOTH: Barrier = Barrier::new(2);
        static LEFT: AtomicUsize = AtomicUsize::new(2);
        static POOL: Pool = Pool::started_by(SMALL_HOST_MAX, |_| {
            BOTH.wait(); // Each has queued its work and counts on the other's thread.
            Err(io::ErrorKind::WouldBlock.into())
        });
        let work = || {
            POOL.run(Box::new(|| {
                LEFT.fetch_sub(1, SeqCst);
            }));
        };
        thread::scope(|scope| {
            scope.spawn(work);
            scope.spawn(work);
        });
        assert_eq!(LEFT.load(SeqCst), 0);
    }
}
