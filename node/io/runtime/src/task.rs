//! Tasks, time, random numbers, and the identity of the shard.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};
use std::time::Duration;

use flowstone_types::{Instant, Timestamp};
use rustix::process::{Resource, getrlimit};
use signal_hook::consts::SIGHUP;

use crate::histogram::Histogram;
use crate::ring;

/// A future behind a pointer. The compiler copies an `async fn` into each crate that awaits it. A large function that is off the path
/// of a produce and a fetch returns this type instead, and is compiled once.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Starts a task on this shard. It cannot be cancelled. A task that should stop must watch a flag or a queue.
/// The task does not run before the caller yields.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    world!(ring::spawn(task), crate::sim::spawn(task));
}

/// Returns once `delay` has passed. Cancel-safe.
pub async fn sleep(delay: Duration) {
    sleep_until(now().after(delay)).await;
}

/// Returns once [`turn_began`] has reached `at`, and at once if it has already. Cancel-safe.
pub async fn sleep_until(at: Instant) {
    world!(ring::sleep_until(at).await, crate::sim::sleep_until(at).await);
}

/// Lets every other runnable task of this shard run once.
pub async fn yield_now() {
    let mut yielded = false;
    poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Work that commits should not wait for calls this after each step. The kernel's threads on this core then run, and so do the
/// other tasks if this one has run for long.
pub async fn give_way() {
    world!(ring::give_way().await, yield_now().await);
}

/// The monotonic clock. In a simulation, it is virtual time.
pub fn now() -> Instant {
    world!(ring::now(), crate::sim::now())
}

/// The monotonic clock when the shard last read it between its tasks. It costs no read of the clock, and is behind [`now`]
/// by as long as the tasks of this turn have run.
#[inline]
pub fn turn_began() -> Instant {
    world!(ring::turn_began(), crate::sim::now())
}

/// The wall clock, in milliseconds. It may jump, so deadlines use [`now`].
pub fn wall_clock() -> Timestamp {
    world!(ring::wall_clock(), crate::sim::wall_clock())
}

/// Random bytes from the kernel (from the seed in a simulation).
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fill_random(&mut bytes);
    bytes
}

/// A random number from the kernel (from the seed in a simulation).
pub fn random_u64() -> u64 {
    u64::from_le_bytes(random_bytes())
}

fn fill_random(bytes: &mut [u8]) {
    world!(ring::fill_random(bytes), crate::sim::fill_random(bytes));
}

/// The index of this shard, from 0. Panics outside of a shard.
pub fn shard_index() -> usize {
    world!(ring::shard_index(), crate::sim::shard_index())
}

/// The number of shards. Panics outside of a shard.
pub fn shard_count() -> usize {
    world!(ring::shard_count(), crate::sim::shard_count())
}

/// Runs `task` until it is ready. At time `at`, returns `None` and drops `task`.
///
/// Use it only for futures that lose nothing when dropped: [`crate::local`], mailboxes, sleeps. Never use it
/// for I/O.
pub async fn deadline<T>(at: Instant, task: impl Future<Output = T>) -> Option<T> {
    if at == Instant::NEVER {
        return Some(task.await);
    }
    First { task: pin!(task), alarm: pin!(sleep_until(at)) }.await
}

struct First<T, A> {
    task: T,
    alarm: A,
}

impl<T, F, A> Future for First<Pin<&mut F>, Pin<&mut A>>
where
    F: Future<Output = T>,
    A: Future<Output = ()>,
{
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        // The task is polled first, so that a value that is ready at the deadline is not lost.
        if let Poll::Ready(value) = self.task.as_mut().poll(context) {
            return Poll::Ready(Some(value));
        }
        self.alarm.as_mut().poll(context).map(|()| None)
    }
}

/// Runs blocking or CPU-heavy work on a thread beside the shards. It is completed even if the returned future
/// is dropped. In a simulation, it runs at once on the same thread.
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    world!(ring::offload(work).await, crate::sim::offload(work).await)
}

/// As [`offload`], for TLS handshakes and SASL. They have threads of their own, so records never wait behind them.
pub async fn offload_login<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    world!(ring::offload_login(work).await, crate::sim::offload(work).await)
}

/// As [`offload`], for work whose cost a client chooses. Such work has a few threads of its own and runs in the order of
/// arrival, so it delays only its like.
pub async fn offload_costly<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    world!(ring::offload_costly(work).await, crate::sim::offload(work).await)
}

/// As [`offload`], for calls to a file server. They have threads of their own, so a hung mount delays only its like. The
/// end of the process does not wait for them.
pub async fn offload_remote<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    world!(ring::offload_remote(work).await, crate::sim::offload(work).await)
}

/// Returns once the process was asked to stop by SIGTERM or SIGINT. In a simulation, the test decides when. Any
/// number of tasks on any shard may wait. Cancel-safe.
pub async fn termination() {
    world!(ring::termination().await, crate::sim::termination().await);
}

/// From now on, SIGHUP does not end the process, but sets this flag. In a simulation, nobody sets it.
pub fn hangups() -> Arc<AtomicBool> {
    let flag = Arc::default();
    world!(
        {
            signal_hook::flag::register(SIGHUP, Arc::clone(&flag))
                .unwrap_or_else(|error| panic!("cannot listen for signals: {error}"));
            flag
        },
        flag
    )
}

/// How many files and sockets the process may have open. `None` means no limit.
pub fn open_files_max() -> Option<u64> {
    world!(getrlimit(Resource::Nofile).current, crate::sim::open_files_max())
}

/// Nanoseconds that this shard has worked, and not waited, since it started.
pub fn busy_nanos() -> u64 {
    world!(ring::busy_nanos(), crate::sim::busy_nanos())
}

/// How often this shard has run out of work and slept, since it started. The simulator does not count that.
pub fn sleeps() -> u64 {
    world!(ring::sleeps(), 0)
}

/// For each turn of this shard's loop so far, how long the loop did not look at its sockets and drives. The simulator has no turns.
pub fn loop_delays() -> Histogram {
    world!(ring::loop_delays(), Histogram::default())
}

/// For how long this shard's loop has stalled since then: in long tasks, in the kernel, or without a CPU.
pub fn stalled_since(since: Instant) -> Duration {
    world!(ring::stalled_since(since), crate::sim::paused_since(since))
}

/// Call this when a request begins to wait. For a second, [`stalled_since`] then includes stalls that begin while the shard sleeps.
pub fn watch_stalls() {
    #[cfg(feature = "sim")]
    if crate::sim::is_active() {
        return;
    }
    ring::watch_stalls();
}
