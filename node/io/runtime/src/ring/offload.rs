//! Threads beside the shards, for work that would block a shard: directory operations and heavy computation.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::mail::mailbox;
use super::panic::EndOnPanic;
use crate::launch::topology::unpin;
use crate::{deadline, now};

/// Maximum number of threads for computation.
const COMPUTING_MAX: usize = 8;

/// Maximum number of threads for computations whose cost a client chooses.
const COSTLY_MAX: usize = 2;

/// Maximum number of threads that wait for disks, while operations end.
const WAITING_MAX: usize = 64;

/// If no operation has ended for this long, a disk hangs and has all threads. More are started for the other disks.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// Maximum number of threads that wait for disks, the stuck ones included.
const WITH_STUCK_MAX: usize = 4096;

/// An idle thread ends after this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

type Work = Box<dyn FnOnce() + Send>;

static COMPUTING: Pool = Pool::new(COMPUTING_MAX, start_thread);
static COSTLY: Pool = Pool::new(COSTLY_MAX, start_thread);
static WAITING: Pool = Pool::new(WAITING_MAX, start_thread);

struct Pool {
    state: Mutex<State>,
    more: Condvar,
    threads_max: usize,
    /// Starts a thread that serves the pool.
    start: fn(&'static Self) -> io::Result<()>,
}

struct State {
    /// Each waiting task has at most one piece of work here, so the number of tasks limits the queue.
    queue: VecDeque<Work>,
    threads: usize,
    idle: usize,
    /// Pieces of work that the threads have done.
    done: u64,
}

/// Runs a computation beside the shards.
pub(crate) async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    run_on(&COMPUTING, work).await
}

/// Runs a computation that may take seconds. Other computations do not wait for it.
pub(crate) async fn offload_costly<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    run_on(&COSTLY, work).await
}

/// Runs a disk operation beside the shards. Computations do not delay it.
pub(crate) async fn ask_disk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    run_past_stuck(&WAITING, work).await
}

/// Runs `work`, also if all threads of the pool are stuck.
async fn run_past_stuck<T: Send + 'static>(
    pool: &'static Pool,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let mut running = pin!(run_on(pool, work));
    loop {
        let done = pool.lock().done;
        if let Some(answer) = deadline(now().after(STUCK_AFTER), running.as_mut()).await {
            return answer;
        }
        let state = pool.lock();
        if state.done == done {
            pool.add_thread(state, WITH_STUCK_MAX);
        }
    }
}

async fn run_on<T: Send + 'static>(
    pool: &'static Pool,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (mailer, mut answer) = mailbox(1);
    // The first receive binds the mailbox to this shard.
    let before = answer.try_recv();
    assert!(before.is_none());
    pool.run(Box::new(move || {
        let sent = mailer.send(work());
        assert!(sent.is_ok(), "one answer fits");
    }));
    answer.recv().await
}

fn start_thread(pool: &'static Pool) -> io::Result<()> {
    thread::Builder::new().name("offload".into()).spawn(|| pool.serve()).map(drop)
}

impl Pool {
    const fn new(threads_max: usize, start: fn(&'static Self) -> io::Result<()>) -> Self {
        let state = State { queue: VecDeque::new(), threads: 0, idle: 0, done: 0 };
        Self { state: Mutex::new(state), more: Condvar::new(), threads_max, start }
    }

    fn run(&'static self, work: Work) {
        let mut state = self.lock();
        state.queue.push_back(work);
        self.add_thread(state, self.threads_max);
    }

    /// Starts a thread, unless the idle ones suffice for the queue.
    fn add_thread(&'static self, mut state: MutexGuard<'_, State>, threads_max: usize) {
        if state.idle >= state.queue.len() || state.threads >= threads_max {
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
                state.done += 1;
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
    use crate::{Plan, launch};
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    #[test]
    fn a_disk_that_hangs_with_all_threads_holds_up_no_other() {
        static POOL: Pool = Pool::new(1, start_thread);
        static DISK: Mutex<()> = Mutex::new(());
        let _hangs = DISK.lock().expect("nobody else has it");
        for _ in 0..2 {
            POOL.run(Box::new(|| drop(DISK.lock())));
        }
        let other_disk = |_| async {
            let until = now().after(Duration::from_mins(1));
            assert_eq!(deadline(until, run_past_stuck(&POOL, || 7)).await, Some(7));
        };
        launch(Plan { cpus: vec![0] }, other_disk).expect("a shard");
    }

    #[test]
    fn all_work_is_done_where_no_thread_can_be_made() {
        static BOTH: Barrier = Barrier::new(2);
        static LEFT: AtomicUsize = AtomicUsize::new(2);
        static POOL: Pool = Pool::new(COMPUTING_MAX, |_| {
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
