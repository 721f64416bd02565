//! The main loop of a shard, and everything that belongs to one shard.
//!
//! glommio is only the scheduler: it keeps the run queue, polls tasks and creates wakers. Its rings, timers and
//! sockets are not used.
//!
//! A task of ours, the pump, runs in turn with the others. Between two polls of the pump, every runnable task
//! has run once. If no task ran in between, all of them wait for the outside world, and the pump sleeps. It
//! sleeps in the system call that also submits everything that was queued. So a turn costs one call, and
//! sleeping costs no extra call.
//!
//! glommio's own parking can lose a wake-up: it may sleep although the run queue is not empty. The pump
//! normally prevents parking. If it happens all the same, a heartbeat timer wakes glommio within [`HEARTBEAT`].

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flowstone_types::{Instant, Timestamp};
use glommio::LocalExecutor;
use io_uring::{cqueue, opcode, squeue, types};
use tracing::warn;

use super::bell::Bell;
use super::executor::open_rings;
use super::mail::Letterboxes;
use super::op::{After, Key, Operation, Ops, Orphan, Step, cancellation, submit_detached};
use super::signal;
use super::timer::Timers;
use super::uring::Uring;
use crate::launch::NO_THREAD;
use crate::local::Notify;
use crate::memory::reserve_for_shard;
use crate::task::yield_now;

/// Limits a sleep of glommio itself (defect 1 of 0.9.0). It costs nothing, because glommio checks its timers
/// only when it parks.
const HEARTBEAT: Duration = Duration::from_millis(5);

/// Timers are set 5, 10, ... ms ahead. If the defect occurs again before the first one is set anew, there is a
/// second, and so on.
const HEARTBEATS: u32 = 8;

/// glommio's own time slice. The pump makes it unnecessary. It is long, because the defect occurs only when it
/// ends.
const PREEMPT_TIMER: Duration = Duration::from_hours(1);

/// Queued entries are submitted after this time, even if tasks keep the shard busy.
const SUBMIT_DELAY_MAX: Duration = Duration::from_micros(100);

/// The longest sleep. It only prevents arithmetic overflow.
const SLEEP_MAX: Duration = Duration::from_hours(1);

/// The shortest interval between two warnings that operations wait for a kernel worker.
const NO_WORKER_SAID_EVERY: Duration = Duration::from_secs(10);

/// How long an ending shard waits for operations that only the device can complete.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// Everything that belongs to one shard. It is never freed, because timers, operations and mailboxes point to
/// it, and some of them live longer than the shard runs.
pub(super) struct Shard {
    index: usize,
    count: usize,
    uring: RefCell<ManuallyDrop<Uring>>,
    pub(super) ops: RefCell<Ops>,
    pub(super) timers: Timers,
    pub(super) letterboxes: Letterboxes,
    pub(super) bell: Arc<Bell>,
    /// Notified once a signal has come.
    pub(super) terminated: Notify,
    /// Whether the signal listener has this shard's bell.
    pub(super) hears_signals: Cell<bool>,
    /// The number of task polls so far, without the pump.
    polls: Cell<u64>,
    /// When the pump last read the clock.
    turn_began: Cell<Instant>,
    /// Set when `main` has returned. No task is polled after that.
    has_ended: Cell<bool>,
    /// When the last warning about missing kernel workers was logged.
    no_worker_said: Cell<Option<Instant>>,
}

thread_local! {
    static SHARD: Cell<Option<&'static Shard>> = const { Cell::new(None) };
}

/// The shard that runs on this thread.
pub(super) fn shard() -> &'static Shard {
    SHARD.get().expect("I/O, time and tasks belong to a shard: this thread is none")
}

/// Whether `shard` is the one that runs on this thread.
pub(super) fn is_current(shard: &Shard) -> bool {
    SHARD.get().is_some_and(|here| std::ptr::eq(here, shard))
}

/// Whether this thread runs a shard.
pub(super) fn on_a_shard() -> bool {
    SHARD.get().is_some()
}

pub(crate) fn shard_index() -> usize {
    shard().index
}

pub(crate) fn shard_count() -> usize {
    shard().count
}

pub(crate) fn busy_nanos() -> u64 {
    // The thread's CPU time. It includes the kernel's work in our system call.
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

pub(crate) fn now() -> Instant {
    static START: OnceLock<std::time::Instant> = OnceLock::new();
    // The clock starts at 1, so that 0 can mean "never".
    Instant(START.get_or_init(std::time::Instant::now).elapsed().as_nanos() as u64 + 1)
}

pub(crate) fn turn_began() -> Instant {
    shard().turn_began.get()
}

pub(crate) fn wall_clock() -> Timestamp {
    // A clock before 1970 means that the machine has no clock. Zero is good enough then.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(since.as_millis() as i64)
}

pub(crate) fn fill_random(bytes: &mut [u8]) {
    for piece in bytes.chunks_mut(256) {
        // getrandom(2) returns up to 256 bytes at once, without interruption.
        // SAFETY: the kernel writes `piece.len()` bytes to where `piece` points.
        let got = unsafe { libc::getrandom(piece.as_mut_ptr().cast(), piece.len(), 0) };
        assert_eq!(got, piece.len() as isize, "getrandom: {}", io::Error::last_os_error());
    }
}

pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    // `spawn_local` would poll the task at once, while the caller may hold a borrow that the task needs.
    let (task, queue) = (Counted { task, shard: shard() }, glommio::TaskQueueHandle::default());
    glommio::spawn_local_into(task, queue).expect("an executor has a default queue").detach();
}

/// Counts how often a task is polled.
struct Counted<F> {
    task: F,
    shard: &'static Shard,
}

impl<F: Future> Future for Counted<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.shard.has_ended.get() {
            return Poll::Pending;
        }
        self.shard.polls.set(self.shard.polls.get() + 1);
        // SAFETY: `task` is pinned because `self` is. It is never moved out, and `Counted` has no `Drop`.
        unsafe { self.map_unchecked_mut(|counted| &mut counted.task) }.poll(context)
    }
}

/// A shard that has its kernel resources, but no task yet.
pub(crate) struct Opened {
    shard: &'static Shard,
    executor: LocalExecutor,
}

impl Opened {
    /// Opens the rings and reserves the memory of shard `index` of `count`. The shard must run on this thread.
    pub(crate) fn open(index: usize, count: usize) -> io::Result<Self> {
        Self::open_with(PREEMPT_TIMER, index, count)
    }

    fn open_with(preempt_timer: Duration, index: usize, count: usize) -> io::Result<Self> {
        let (uring, executor) = open_rings(preempt_timer)?;
        reserve_for_shard(count).map_err(|error| {
            io::Error::other(format!(
                "no address space for this shard's share of flowstone.memory.bytes: {error}; lower it, or \
                 raise what forbids it (ulimit -v, vm.overcommit_memory=2)"
            ))
        })?;
        let shard = Box::leak(Box::new(Shard {
            index,
            count,
            uring: RefCell::new(ManuallyDrop::new(uring)),
            ops: RefCell::default(),
            timers: Timers::default(),
            letterboxes: Letterboxes::default(),
            bell: Arc::new(Bell::new()?),
            terminated: Notify::new(),
            hears_signals: Cell::new(false),
            polls: Cell::new(0),
            turn_began: Cell::new(now()),
            has_ended: Cell::new(false),
            no_worker_said: Cell::new(None),
        }));
        Ok(Self { shard, executor })
    }

    /// Runs `main` on this thread until it returns. Tasks that still exist then are abandoned. Their kernel
    /// operations are ended first.
    pub(crate) fn run<Fut: Future<Output = ()> + 'static>(self, main: impl FnOnce(usize) -> Fut) {
        let Self { shard, executor } = self;
        SHARD.set(Some(shard));
        executor.run(async move {
            for heartbeat in 1..=HEARTBEATS {
                glommio::spawn_local(async move {
                    loop {
                        glommio::timer::sleep(HEARTBEAT * heartbeat).await;
                    }
                })
                .detach();
            }
            submit_detached(Doorbell { bell: Arc::clone(&shard.bell), rings: Box::new(0) });
            let main = main(shard.index);
            spawn(async move {
                main.await;
                shard.has_ended.set(true);
            });
            pump(shard).await;
            shard.end();
        });
    }
}

async fn pump(shard: &'static Shard) {
    let mut completions = Vec::new();
    let mut polls = shard.polls.get();
    let mut entered = now();
    loop {
        // Every runnable task runs once.
        yield_now().await;
        if shard.has_ended.get() {
            return;
        }
        let ran = shard.polls.get() != polls;
        polls = shard.polls.get();
        let is_late = || shard.read_clock().since(entered) >= SUBMIT_DELAY_MAX;
        if !ran || is_late() || shard.uring.borrow_mut().is_crowded() {
            shard.turn(!ran, &mut completions);
            entered = shard.turn_began.get();
        }
        // Otherwise, the tasks that just ran may have woken others. Their entries are submitted together.
    }
}

impl Shard {
    fn read_clock(&self) -> Instant {
        self.turn_began.set(now());
        self.turn_began.get()
    }

    /// Submits queued entries, takes completions, and wakes the tasks concerned. If `idle`, sleeps until there
    /// is something to do.
    fn turn(&self, idle: bool, completions: &mut Vec<cqueue::Entry>) {
        let due = self.timers.next_at();
        if idle && self.bell.fall_asleep() {
            // No task has run since the clock was read.
            let sleep = due.map_or(SLEEP_MAX, |at| at.since(self.turn_began.get()).min(SLEEP_MAX));
            self.enter(Some(sleep));
            self.bell.wake_up();
        } else if self.uring.borrow_mut().wants_enter() {
            self.enter(None);
        }
        self.uring.borrow_mut().reap(completions);
        for completion in &*completions {
            self.completed(completion);
        }
        self.timers.fire(self.read_clock());
        if self.bell.take() {
            self.letterboxes.wake_receivers();
            if signal::has_come() {
                self.terminated.notify_all();
            }
        }
    }

    fn enter(&self, wait: Option<Duration>) {
        let entered = self.uring.borrow_mut().enter(wait);
        // This is not the error of an operation. The ring itself is broken, and so is the shard.
        entered.unwrap_or_else(|error| panic!("io_uring_enter: {error}"));
    }

    fn completed(&self, completion: &cqueue::Entry) {
        let (user_data, result, flags) =
            (completion.user_data(), completion.result(), completion.flags());
        if cqueue::notif(flags) {
            let kept = self.ops.borrow_mut().notification(user_data);
            // The highest bit is IORING_NOTIF_USAGE_ZC_COPIED.
            kept.inspect(|kept| kept.notified(result < 0));
            return;
        }
        if cqueue::more(flags) {
            self.ops.borrow_mut().expect_notification(user_data);
        }
        if cqueue::sock_nonempty(flags) {
            self.ops.borrow_mut().leaves_more(user_data);
        }
        let after = self.ops.borrow_mut().completed(user_data, result);
        match after {
            After::Nothing => {}
            After::Wake(waker) => waker.wake(),
            After::Resubmit(key) => self.push_op(key),
            After::Pause(key) => {
                self.say_no_worker();
                self.push_op(key);
            }
            After::Drop(operation) => drop(operation),
        }
    }

    fn say_no_worker(&self) {
        let since = now().before(NO_WORKER_SAID_EVERY);
        if self.no_worker_said.get().is_none_or(|said| said <= since) {
            self.no_worker_said.set(Some(now()));
            warn!("file operations wait for a kernel worker: {NO_THREAD}");
        }
    }

    /// Queues the next submission of an operation.
    pub(super) fn push_op(&self, key: Key) {
        let entry = self.ops.borrow_mut().entry(key);
        // SAFETY: an operation owns what its entries point to. It stays in its slot until its last completion
        // was taken (see `op.rs`).
        unsafe { self.uring.borrow_mut().push(entry) }
    }

    /// Queues the cancellation of an operation.
    pub(super) fn push_cancel(&self, key: Key) {
        // SAFETY: a cancellation has no pointers.
        unsafe { self.uring.borrow_mut().push(cancellation(key)) }
    }

    /// Ends the shard: cancels operations that wait for the outside world, completes writes, and closes the
    /// ring.
    fn end(&self) {
        let mut completions = Vec::new();
        let until = now().after(DRAIN_MAX);
        // The doorbell is an operation too. It ends when the bell rings.
        let cancelled = self.ops.borrow_mut().cancel_all();
        for key in cancelled {
            self.push_cancel(key);
        }
        self.bell.ring_to_end();
        while self.ops.borrow().in_flight() > 0 && now() < until {
            self.enter(Some(Duration::from_millis(10)));
            self.uring.borrow_mut().reap(&mut completions);
            for completion in &completions {
                self.completed(completion);
            }
        }
        // Wakers must not be dropped after the executor is gone. Tasks that are pending now stay pending.
        self.timers.forget();
        self.letterboxes.forget();
        if self.ops.borrow().in_flight() == 0 {
            // SAFETY: only the shard's thread uses the ring, and it no longer does.
            unsafe { ManuallyDrop::drop(&mut self.uring.borrow_mut()) };
        }
        std::mem::forget(self.ops.take());
        // Values dropped from here on find no shard to submit to.
        SHARD.set(None);
    }
}

/// Waits repeatedly for another thread to ring the bell.
struct Doorbell {
    bell: Arc<Bell>,
    rings: Box<u64>,
}

impl Operation for Doorbell {
    const ORPHAN: Orphan = Orphan::Finish;

    fn entry(&mut self) -> squeue::Entry {
        let to = (&raw mut *self.rings).cast();
        opcode::Read::new(types::Fd(self.bell.fd()), to, size_of::<u64>() as u32).build()
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        result.unwrap_or_else(|error| panic!("the eventfd of a shard: {error}"));
        if self.bell.is_ending() { Step::Done } else { Step::Again }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{mailbox, sleep};

    /// Defect 1 of glommio 0.9.0: where its preempt timer fires before the first task of a round,
    /// the executor parks although tasks are runnable, until something outside happens. A timer
    /// that is always about to fire makes it do so often: without the heartbeats this hangs in 9 of
    /// 12 runs.
    #[test]
    fn a_parked_executor_with_runnable_tasks_goes_on() {
        let (done, was_done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let opened = Opened::open_with(Duration::from_micros(50), 0, 1).unwrap();
            opened.run(|_| async move {
                let (mailer, mut mailbox) = mailbox(1);
                for round in 0..5000 {
                    let mailer = mailer.clone();
                    spawn(async move {
                        yield_now().await;
                        mailer.send(round).unwrap();
                    });
                    assert_eq!(mailbox.recv().await, round);
                    sleep(Duration::from_micros(10)).await;
                }
            });
            done.send(()).unwrap();
        });
        let in_time = was_done.recv_timeout(Duration::from_secs(20));
        assert_eq!(in_time, Ok(()), "the shard hangs");
    }
}
