//! The main loop of a shard, and everything that belongs to one shard.
//!
//! The loop runs the tasks in rounds. When all tasks wait, it takes a turn: it submits the calls that they have queued, and
//! sleeps until one completes or a timer is due. With io_uring, a turn is one system call.

use std::cell::{Cell, RefCell, RefMut};
use std::future::Future;
use std::io;
use std::mem::MaybeUninit;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flowstone_types::{Instant, Timestamp};
use tracing::warn;

use super::bell::Bell;
use super::call::{Call, Completion, Driver, FileCall, Remark};
use super::delays::Delays;
use super::epoll::Epoll;
use super::executor::Executor;
use super::mail::Letterboxes;
use super::op::{After, Key, Operation, Ops, Orphan, Step, submit_detached};
use super::signal;
use super::timer::Timers;
use super::uring::Uring;
use crate::histogram::Histogram;
use crate::launch::{NO_THREAD, ring_if_chosen};
use crate::local::Notify;
use crate::memory::reserve_for_shard;

/// Queued entries are submitted after this time, even if tasks keep the shard busy.
const SUBMIT_DELAY_MAX: Duration = Duration::from_micros(100);

/// After it has yielded its core, a shard keeps it for this many times as long as the others had it.
const KEPT_PER_YIELDED: u32 = 8;
const KEPT_MAX: Duration = Duration::from_millis(100);
/// So much of a yield does not count. The steps of a flush take less, and its next step must not wait.
const YIELDED_FREE: Duration = Duration::from_micros(500);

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
    /// `None` once the shard has ended.
    driver: RefCell<Option<Box<dyn Driver>>>,
    pub(super) has_uring: bool,
    pub(super) executor: Executor,
    pub(super) ops: RefCell<Ops>,
    pub(super) timers: Timers,
    pub(super) letterboxes: Letterboxes,
    pub(super) bell: Arc<Bell>,
    /// Notified once a signal has come.
    pub(super) terminated: Notify,
    /// Whether the signal listener has this shard's bell.
    pub(super) hears_signals: Cell<bool>,
    /// When the loop last read the clock.
    turn_began: Cell<Instant>,
    delays: RefCell<Delays>,
    /// Until when [`give_way`] does not yield the core.
    keeps_core_until: Cell<Instant>,
    /// When the last warning about missing kernel workers was logged.
    no_worker_said: Cell<Option<Instant>>,
}

thread_local! {
    static SHARD: Cell<Option<&'static Shard>> = const { Cell::new(None) };
}

/// The shard that runs on this thread.
#[inline]
pub(super) fn shard() -> &'static Shard {
    SHARD.get().expect("I/O, time and tasks belong to a shard: this thread is none")
}

/// Whether `shard` is the one that runs on this thread.
pub(super) fn is_current(shard: &Shard) -> bool {
    SHARD.get().is_some_and(|here| std::ptr::eq(here, shard))
}

/// The shard of this thread, if it runs one.
pub(super) fn current() -> Option<&'static Shard> {
    SHARD.get()
}

pub(crate) fn shard_index() -> usize {
    shard().index
}

pub(crate) fn shard_count() -> usize {
    shard().count
}

/// The time of a clock of the kernel. A wall clock before 1970 means that the machine has none, and reads as 0.
///
/// The types of `std::time` cost four times the instructions. rustix would read the vDSO, which valgrind unmaps.
fn nanos_of(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only `time`.
    let status = unsafe { libc::clock_gettime(clock, &raw mut time) };
    assert!(status == 0, "every kernel has this clock");
    u64::try_from(time.tv_sec).map_or(0, |seconds| seconds * 1_000_000_000 + time.tv_nsec as u64)
}

pub(crate) fn busy_nanos() -> u64 {
    // It includes the kernel's work in our system call.
    nanos_of(libc::CLOCK_THREAD_CPUTIME_ID)
}

pub(crate) fn sleeps() -> u64 {
    let mut usage = MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes only `usage`.
    let status = unsafe { libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) };
    assert_eq!(status, 0, "every thread has its own counters");
    // SAFETY: all fields are numbers, and they began as zeros.
    unsafe { usage.assume_init() }.ru_nvcsw as u64
}

pub(crate) fn now() -> Instant {
    static START: OnceLock<u64> = OnceLock::new();
    let start = *START.get_or_init(|| nanos_of(libc::CLOCK_MONOTONIC));
    // The clock starts at 1, so that 0 can mean "never".
    Instant(nanos_of(libc::CLOCK_MONOTONIC).saturating_sub(start) + 1)
}

#[inline]
pub(crate) fn turn_began() -> Instant {
    shard().turn_began.get()
}

pub(crate) fn loop_delays() -> Histogram {
    shard().delays.borrow().all.clone()
}

pub(crate) fn stalled_since(since: Instant) -> Duration {
    shard().delays.borrow().stalled_since(since)
}

pub(crate) fn watch_stalls() {
    shard().delays.borrow_mut().watch(turn_began());
}

/// Kernel threads complete a flush in several steps. After its first step, such a thread does not preempt a busy shard
/// until the scheduler's next tick, which takes milliseconds.
pub(crate) async fn give_way() {
    let shard = shard();
    let began = now();
    if began >= shard.keeps_core_until.get() {
        std::thread::yield_now();
        let kept = now().since(began).saturating_sub(YIELDED_FREE) * KEPT_PER_YIELDED;
        shard.keeps_core_until.set(now().after(kept.min(KEPT_MAX)));
    }
    if now().since(shard.turn_began.get()) >= SUBMIT_DELAY_MAX {
        crate::yield_now().await;
    }
}

pub(crate) fn wall_clock() -> Timestamp {
    Timestamp((nanos_of(libc::CLOCK_REALTIME) / 1_000_000) as i64)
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
    shard().executor.spawn(Box::pin(task));
}

/// A shard that has its kernel resources, but no task yet.
pub(crate) struct Opened {
    shard: &'static Shard,
}

impl Opened {
    /// Opens the ring or epoll, and reserves the memory of shard `index` of `count`. The shard must run on this thread.
    pub(crate) fn open(index: usize, count: usize) -> io::Result<Self> {
        let bell = Arc::new(Bell::new()?);
        let uring = ring_if_chosen(count, Uring::new).map_err(io::Error::other)?;
        let has_uring = uring.is_some();
        let driver: Box<dyn Driver> = match uring {
            Some(uring) => Box::new(uring),
            None => Box::new(Epoll::new(&bell)?),
        };
        reserve_for_shard(count).map_err(|error| {
            io::Error::other(format!(
                "no address space for this shard's share of flowstone.memory.bytes: {error}; lower it, or \
                 raise what forbids it (ulimit -v, vm.overcommit_memory=2)"
            ))
        })?;
        Ok(Self { shard: Shard::new(index, count, driver, has_uring, bell) })
    }

    /// Runs `main` on this thread until it returns. Tasks that still exist then are abandoned. Their kernel
    /// operations are ended first.
    pub(crate) fn run<Fut: Future<Output = ()> + 'static>(self, main: impl FnOnce(usize) -> Fut) {
        let Self { shard } = self;
        SHARD.set(Some(shard));
        if shard.has_uring {
            submit_detached(Doorbell { bell: Arc::clone(&shard.bell), rings: Box::new(0) });
        }
        let main = main(shard.index);
        spawn(async move {
            main.await;
            shard.executor.stop();
        });
        shard.serve();
        shard.end();
    }
}

impl Shard {
    fn new(
        index: usize,
        count: usize,
        driver: Box<dyn Driver>,
        has_uring: bool,
        bell: Arc<Bell>,
    ) -> &'static Self {
        Box::leak(Box::new(Self {
            index,
            count,
            driver: RefCell::new(Some(driver)),
            has_uring,
            executor: Executor::new(index),
            ops: RefCell::new(Ops::new(has_uring)),
            timers: Timers::default(),
            letterboxes: Letterboxes::default(),
            bell,
            terminated: Notify::new(),
            hears_signals: Cell::new(false),
            turn_began: Cell::new(now()),
            delays: RefCell::default(),
            keeps_core_until: Cell::new(now()),
            no_worker_said: Cell::new(None),
        }))
    }

    /// Makes this thread a shard with epoll, for `block_on`. Its buffers come from the allocator.
    pub(super) fn on_this_thread() -> io::Result<&'static Self> {
        let bell = Arc::new(Bell::new()?);
        let shard = Self::new(0, 1, Box::new(Epoll::new(&bell)?), false, bell);
        SHARD.set(Some(shard));
        Ok(shard)
    }

    fn serve(&self) {
        let mut completions = Vec::new();
        let mut entered = self.read_clock();
        loop {
            self.executor.run_round();
            if self.executor.has_stopped() {
                return;
            }
            let is_late = self.read_clock().since(entered) >= SUBMIT_DELAY_MAX;
            let is_idle = self.executor.is_idle();
            // Otherwise, the tasks that were just woken run first. Their calls are submitted together.
            if is_idle || is_late || self.driver().is_crowded() {
                self.turn(is_idle, &mut completions);
                entered = self.turn_began.get();
            }
        }
    }

    fn driver(&self) -> RefMut<'_, Box<dyn Driver>> {
        RefMut::map(self.driver.borrow_mut(), |driver| driver.as_mut().expect("the shard runs"))
    }

    pub(super) fn read_clock(&self) -> Instant {
        self.turn_began.set(now());
        self.turn_began.get()
    }

    /// Submits queued entries, takes completions, and wakes the tasks concerned. If `idle`, sleeps until there
    /// is something to do.
    pub(super) fn turn(&self, idle: bool, completions: &mut Vec<Completion>) {
        // No task has run since the clock was read.
        let entered = self.turn_began.get();
        let mut due = entered;
        if idle && self.bell.fall_asleep() {
            due = self.timers.next_at().unwrap_or(Instant::NEVER).min(entered.after(SLEEP_MAX));
            due = self.delays.borrow().wakes_at(due, entered);
            self.driver().enter(Some(due.since(entered)), completions);
            self.bell.wake_up();
        } else {
            self.driver().enter(None, completions);
        }
        for completion in completions.drain(..) {
            self.completed(completion);
        }
        let ended = self.read_clock();
        self.delays.borrow_mut().turned(entered, due, ended);
        self.timers.fire(ended);
        if self.bell.take() {
            self.letterboxes.wake_receivers();
            if signal::has_come() {
                self.terminated.notify_all();
            }
        }
    }

    fn completed(&self, Completion { id, result, remark }: Completion) {
        let mut ops = self.ops.borrow_mut();
        match remark {
            Remark::None => {}
            Remark::LeavesMore => ops.leaves_more(id),
            Remark::NotificationFollows => ops.expect_notification(id),
            Remark::Notification { was_copied } => {
                let kept = ops.notification(id);
                drop(ops);
                kept.inspect(|kept| kept.notified(was_copied));
                return;
            }
        }
        let after = ops.completed(id, result);
        let admitted = ops.admitted.take();
        drop(ops);
        if let Some(key) = admitted {
            self.push_op(key);
        }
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
        let submission = self.ops.borrow_mut().submission(key);
        // SAFETY: an operation owns what its entries point to. It stays in its slot until its last completion
        // was taken (see `op.rs`).
        unsafe { self.driver().push(submission) }
    }

    /// Queues the cancellation of an operation.
    pub(super) fn push_cancel(&self, key: Key) {
        self.driver().cancel(key.user_data());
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
            self.driver().enter(Some(Duration::from_millis(10)), &mut completions);
            for completion in completions.drain(..) {
                self.completed(completion);
            }
        }
        if self.ops.borrow().in_flight() == 0 {
            self.driver.take();
        }
        // A disk that hangs may still use their memory.
        std::mem::forget(self.ops.take());
        // Values dropped from here on find no shard to submit to.
        SHARD.set(None);
    }
}

/// Waits repeatedly for another thread to ring the bell. epoll watches the bell itself.
struct Doorbell {
    bell: Arc<Bell>,
    rings: Box<u64>,
}

impl Operation for Doorbell {
    const ORPHAN: Orphan = Orphan::Finish;

    fn call(&mut self) -> Call {
        let to = (&raw mut *self.rings).cast();
        Call::File(FileCall::Read {
            fd: self.bell.fd(),
            to,
            len: size_of::<u64>() as u32,
            offset: 0,
        })
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        result.unwrap_or_else(|error| panic!("the eventfd of a shard: {error}"));
        if self.bell.is_ending() { Step::Done } else { Step::Again }
    }
}
