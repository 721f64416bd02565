//! The memory for frames that need a buffer of their own. Also tracks which frames hold that memory
//! while they wait for their peers.
//!
//! A frame that the kernel has received completely has a separate budget, so it does not wait for
//! frames that are still arriving.

use super::parking::must_park;
use flowstone_base::budget::{Budget, Growing};
use flowstone_runtime::{Buffer, now, sleep};
use flowstone_transport::Stream;
use flowstone_types::Instant;
use futures_lite::future::or;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Part of the memory is reserved for frames up to this size. A batch of a busy producer fits.
const ORDINARY_BYTES_MAX: usize = 256 * 1024;
/// The reserved part is the total divided by this number.
const ORDINARY_SHARE: u64 = 3;
/// The part for frames that the kernel has received completely is the total divided by this number.
const COMPLETE_SHARE: u64 = 6;

/// After a frame has waited this long for memory, the connection checks whether the kernel has all
/// of it. Each further pause is twice as long.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Memory for the frames of one share, of all connections of a shard.
pub struct ArrivingMemory {
    ordinary: Rc<Budget>,
    large: Rc<Budget>,
    complete: Rc<Budget>,
}

impl Default for ArrivingMemory {
    /// The budgets are empty until [`ArrivingMemory::set_limit`] is called.
    fn default() -> Self {
        Self { ordinary: Budget::new(0), large: Budget::new(0), complete: Budget::new(0) }
    }
}

impl ArrivingMemory {
    /// Sets the total.
    pub fn set_limit(&self, bytes: u64) {
        self.ordinary.set_limit(bytes / ORDINARY_SHARE);
        self.complete.set_limit(bytes / COMPLETE_SHARE);
        self.large.set_limit(bytes - self.ordinary.limit() - self.complete.limit());
    }

    /// The three budgets.
    pub const fn budgets(&self) -> [&Rc<Budget>; 3] {
        [&self.ordinary, &self.large, &self.complete]
    }

    /// Whether a frame waits for memory.
    pub fn is_awaited(&self) -> bool {
        self.budgets().iter().any(|budget| budget.is_awaited())
    }

    /// An empty reservation in the budget for a frame of this size.
    fn none_for(&self, frame: usize) -> Growing {
        Growing::new(if frame <= ORDINARY_BYTES_MAX { &self.ordinary } else { &self.large })
    }

    /// Takes memory for a whole frame once the kernel has its `missing` bytes.
    async fn once_complete(&self, connection: &Stream, frame: usize, missing: usize) -> Growing {
        let mut pause = POLL_INTERVAL_MIN;
        loop {
            sleep(pause).await;
            if connection.arrived_bytes() >= missing {
                let mut held = Growing::new(&self.complete);
                held.grow(Buffer::capacity_for(frame) as u64).await;
                return held;
            }
            pause = POLL_INTERVAL_MAX.min(pause * 2);
        }
    }
}

/// The memory of one frame while it arrives.
pub struct ArrivingFrame<'a> {
    memory: &'a ArrivingMemory,
    arrival: &'a Arrival,
    /// Bytes of the whole frame.
    frame: usize,
    held: Growing,
}

impl<'a> ArrivingFrame<'a> {
    /// A frame of `frame` bytes that holds nothing yet. `arrival` belongs to its connection.
    pub fn new(memory: &'a ArrivingMemory, arrival: &'a Arrival, frame: usize) -> Self {
        Self { memory, arrival, frame, held: memory.none_for(frame) }
    }

    /// Bytes of the whole frame.
    pub const fn bytes(&self) -> usize {
        self.frame
    }

    /// Takes memory for `bytes` of the frame, of which `received` have arrived, and notes that the
    /// connection waits for the rest. Returns how many bytes it has memory for, which is `bytes` or
    /// the whole frame.
    pub async fn grow(&mut self, connection: &Stream, received: usize, mut bytes: usize) -> usize {
        self.pause();
        let Self { memory, frame, held, .. } = self;
        let in_order = async {
            held.grow(Buffer::capacity_for(bytes) as u64).await;
            None
        };
        // This future is boxed when it is first polled, which happens only if the frame has to
        // wait.
        let complete = async {
            Some(Box::pin(memory.once_complete(connection, *frame, *frame - received)).await)
        };
        if let Some(complete) = or(in_order, complete).await {
            *held = complete;
            bytes = *frame;
        }
        self.resume(now());
        bytes
    }

    /// Notes that the frame waits for this node. Returns since when it has waited for its peer.
    pub fn pause(&self) -> Option<Instant> {
        let since = self.arrival.awaits_peer_since();
        self.arrival.0.replace(Waits::ForNode);
        since
    }

    /// Notes that the frame holds its memory, and has waited for its peer since `since`.
    pub fn resume(&self, since: Instant) {
        self.arrival.0.replace(Waits::InMemory(Rc::clone(self.held.budget()), since));
    }

    /// Gives up the memory, and notes that the frame waits for its peer.
    pub fn park(&mut self) {
        self.held = self.memory.none_for(self.frame);
        self.arrival.0.replace(Waits::Parked(now()));
    }

    /// Notes that the frame is complete. Returns the memory.
    pub fn end(self) -> Growing {
        self.arrival.0.take();
        self.held
    }
}

/// The frame that a connection is receiving in pieces. The connection watch learns from it which
/// connections hold memory.
#[derive(Default)]
pub struct Arrival(RefCell<Waits>);

#[derive(Default)]
enum Waits {
    /// There is no such frame.
    #[default]
    No,
    /// The frame waits for memory or for the spill file. The peer may be unable to send meanwhile.
    ForNode,
    /// The frame has waited for the peer since this time, and holds memory of this budget.
    InMemory(Rc<Budget>, Instant),
    /// The frame has waited for the peer since this time, and holds no memory.
    Parked(Instant),
}

impl Arrival {
    /// Since when the frame has waited for its peer.
    pub fn awaits_peer_since(&self) -> Option<Instant> {
        match *self.0.borrow() {
            Waits::No | Waits::ForNode => None,
            Waits::InMemory(_, since) | Waits::Parked(since) => Some(since),
        }
    }

    /// Whether the frame waits for this node.
    pub fn awaits_node(&self) -> bool {
        matches!(*self.0.borrow(), Waits::ForNode)
    }

    /// Whether the frame has given up its memory.
    pub fn is_parked(&self) -> bool {
        matches!(*self.0.borrow(), Waits::Parked(_))
    }

    /// Whether the frame must give up its memory.
    pub fn must_park(&self, now: Instant) -> bool {
        matches!(&*self.0.borrow(), Waits::InMemory(budget, since) if must_park(budget, now.since(*since)))
    }

    /// Whether the frame has waited for its peer for `time`, with memory that others wait for.
    pub fn is_in_the_way(&self, time: Duration, now: Instant) -> bool {
        matches!(&*self.0.borrow(), Waits::InMemory(budget, since) if budget.is_awaited() && now.since(*since) >= time)
    }
}
