//! Measures how long each Produce and Fetch spends in each of Kafka's request stages.
//!
//! | file | job |
//! |---|---|
//! | `timeline.rs` | follows one request through its stages, and keeps its longest wait |
//! | `times.rs` | the histograms |
//! | `slow.rs` | logs and remembers the requests above `flowstone.slow.request.ms` |
//!
//! All times come from the loop's cached clock. A request that is not slow reads no clock and allocates nothing here.

mod names;
mod slow;
mod timeline;
mod times;

pub use names::{Stage, Timed};
pub use slow::SlowCounts;
pub(crate) use timeline::{Position, Timeline};
pub use times::Times;

use crate::counters::counts::WINDOW;
use flowstone_base::Base;
use flowstone_replicas::causes::Cause;
use flowstone_runtime::turn_began;
use flowstone_store::Store;
use flowstone_transport::Stream;
use flowstone_types::{Instant, PartitionId};
use flowstone_wire::symptoms::SlowRequests;
use slow::{Slow, SlowLog};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use timeline::Wait;

/// The kernel reports the age of received bytes in ticks of up to 10 ms, so a wait in a socket
/// below this value counts as 0.
const SOCKET_WAIT_NANOS_MIN: u64 = 20_000_000;

/// Measures the stages of one shard's requests.
pub struct Stages {
    base: Rc<Base>,
    times: RefCell<Times>,
    window_began: Cell<Instant>,
    /// `flowstone.slow.request.ms`.
    slow_nanos: Cell<u64>,
    slow: RefCell<SlowLog>,
    /// When the shard last read a request.
    read_at: Cell<Instant>,
    /// When the shard last read a request after a pause of [`SOCKET_WAIT_NANOS_MIN`].
    resumed_at: Cell<Instant>,
}

impl Stages {
    /// No requests yet.
    pub fn new(base: &Rc<Base>, store: &Store) -> Self {
        let stages = Self {
            base: Rc::clone(base),
            times: RefCell::default(),
            window_began: Cell::default(),
            slow_nanos: Cell::default(),
            slow: RefCell::new(SlowLog::new(base, store)),
            read_at: Cell::default(),
            resumed_at: Cell::default(),
        };
        stages.tick(Instant::default());
        stages
    }

    /// The shard calls this about once a second.
    pub fn tick(&self, now: Instant) {
        let config = self.base.view.config();
        let slow = Duration::from_millis(config.settings.slow_request_ms.unsigned_abs().into());
        self.slow_nanos.set(if slow.is_zero() { u64::MAX } else { slow.as_nanos() as u64 });
        self.slow.borrow_mut().log_due(now);
        self.slow.borrow_mut().expire(now);
        if now.since(self.window_began.get()) >= WINDOW {
            self.window_began.set(now);
            self.times.borrow_mut().begin_window();
        }
    }

    /// Logs the slowest requests that are not logged yet. The shard calls this when it stops.
    pub fn log_left_out(&self) {
        self.slow.borrow_mut().log_due(Instant::NEVER);
    }

    /// The current times.
    pub fn times(&self) -> Times {
        self.times.borrow().clone()
    }

    /// The slow requests since the start.
    pub fn slow_counts(&self) -> SlowCounts {
        self.slow.borrow().counts.clone()
    }

    /// For how long the request that was just read has waited in its socket. The connection has been reading since `ready_at`.
    ///
    /// Only the kernel knows that time, and asking it costs a system call. But a shard that reads
    /// requests all the time has left no request waiting. So each connection asks only after a
    /// pause, in which the shard was either idle or stalled.
    #[inline]
    pub(crate) fn unread_nanos(&self, ready_at: Instant, socket: &Stream) -> u64 {
        let now = turn_began();
        if now.0 - self.read_at.replace(now).0 >= SOCKET_WAIT_NANOS_MIN {
            self.resumed_at.set(now);
        }
        let reading = now.0 - ready_at.0;
        if reading < SOCKET_WAIT_NANOS_MIN
            || now.0 - self.resumed_at.get().0 >= SOCKET_WAIT_NANOS_MIN
        {
            return 0;
        }
        let unread = reading.min(socket.traffic().received.as_nanos() as u64);
        if unread >= SOCKET_WAIT_NANOS_MIN { unread } else { 0 }
    }

    /// Counts the stages of a request whose response is ready. If it is slow, `partition` finds the partition that it waited for.
    #[inline]
    pub(crate) fn note_ready(
        &self,
        timed: Timed,
        timeline: &Timeline,
        partition: impl FnOnce(Position) -> Option<PartitionId>,
    ) {
        let mut times = self.times.borrow_mut();
        for (stage, nanos) in timeline.stages() {
            times.record(timed, stage, nanos);
        }
        let nanos = timeline.unwanted_nanos(timed);
        if nanos >= self.slow_nanos.get() {
            let (wait, position) = timeline.longest();
            let partition = position.and_then(partition);
            self.slow.borrow_mut().note(Slow { timed, nanos, wait, partition, peer: None });
        }
    }

    /// Notes that `socket` has taken `count` responses in one send, which started at `began`.
    #[inline]
    pub(crate) fn note_sent(&self, timed: Timed, count: usize, began: Instant, socket: &Stream) {
        let stage = Stage::ResponseSend;
        let ended = turn_began();
        let nanos = ended.0 - began.0;
        let mut times = self.times.borrow_mut();
        (0..count).for_each(|_| times.record(timed, stage, nanos));
        if nanos >= self.slow_nanos.get() {
            let wait = Wait { stage, cause: Cause::Peer.unless_stalled(began, ended), nanos };
            self.slow.borrow_mut().note(Slow {
                timed,
                nanos,
                wait,
                partition: None,
                peer: Some(socket.peer()),
            });
        }
    }

    /// The slow requests of the last minutes, for the console.
    pub fn slow_requests(&self) -> Vec<SlowRequests> {
        self.slow.borrow().report()
    }
}
