//! The memory for frames that need a buffer of their own, and which peer is to blame when it is used up.
//!
//! A peer that stands still in the middle of a frame keeps its memory until it is closed, and many such peers are
//! closed one after the other. A frame that the kernel has received completely does not wait for them: it has memory of
//! its own.

use flowstone_base::budget::{Budget, Growing, Held};
use flowstone_runtime::{Buffer, now, sleep};
use flowstone_transport::Stream;
use flowstone_types::Instant;
use futures_lite::future::or;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use thiserror::Error;

/// Part of the memory is reserved for frames up to this size. A batch of a busy producer fits.
const ORDINARY_BYTES_MAX: usize = 256 * 1024;
/// The reserved part: one in this many.
const ORDINARY_SHARE: u64 = 3;
/// The part for frames that the kernel has received completely: one in this many.
const COMPLETE_SHARE: u64 = 6;

/// The most bytes that the kernel is asked to hold for a frame that waits.
const KERNEL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same, for all frames of a shard together. The memory of TCP is limited for the whole host.
pub const KERNEL_ALL_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// A frame that has waited this long for memory is looked for in the kernel. Each further pause is twice as long.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// A peer that sends nothing for this long in the middle of a frame has stalled: Kafka's clients write a
/// request at once. It is disconnected if others wait for the memory that its frame holds.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A peer that could not send because it waited for us has this long to resume.
const RESUMPTION: Duration = Duration::from_secs(1);
/// How long a frame that goes over the budget may take while others wait for memory: the default of `request.timeout.ms`.
const OVERDRAFT_MAX: Duration = Duration::from_secs(30);

/// Memory for the frames of one share, of all connections of a shard.
pub struct ArrivingMemory {
    ordinary: Rc<Budget>,
    large: Rc<Budget>,
    complete: Rc<Budget>,
    /// What the kernel was asked to hold. It is not the memory of this process.
    kernel: Rc<Budget>,
}

impl ArrivingMemory {
    /// It has no bytes before [`ArrivingMemory::set_limit`]. `kernel` is the shard's budget of [`KERNEL_ALL_BYTES_MAX`].
    pub fn new(kernel: &Rc<Budget>) -> Self {
        Self {
            ordinary: Budget::new(0),
            large: Budget::new(0),
            complete: Budget::new(0),
            kernel: Rc::clone(kernel),
        }
    }

    /// Sets the total.
    pub fn set_limit(&self, bytes: u64) {
        self.ordinary.set_limit(bytes / ORDINARY_SHARE);
        self.complete.set_limit(bytes / COMPLETE_SHARE);
        self.large.set_limit(bytes - self.ordinary.limit() - self.complete.limit());
    }

    /// Its parts.
    pub const fn budgets(&self) -> [&Rc<Budget>; 3] {
        [&self.ordinary, &self.large, &self.complete]
    }

    /// Whether a frame waits for memory.
    pub fn is_awaited(&self) -> bool {
        self.budgets().iter().any(|budget| budget.is_awaited())
    }

    /// Whether the kernel may be asked to hold `missing` bytes more. A frame takes a quarter of what is left at most, so
    /// large ones that stand still leave room for smaller ones. While complete frames wait, the node is behind, and
    /// more of them would only fill the kernel.
    fn may_ask_kernel(&self, missing: usize) -> bool {
        missing <= KERNEL_BYTES_MAX.min(self.kernel.free() as usize / 4)
            && !self.complete.is_awaited()
    }

    /// Takes memory for a whole frame once the kernel has its `missing` bytes.
    async fn once_complete(&self, connection: &Stream, frame: usize, missing: usize) -> Growing {
        let mut pause = POLL_INTERVAL_MIN;
        let mut asked = Held::none(&self.kernel);
        loop {
            sleep(pause).await;
            if connection.arrived_bytes() >= missing {
                let mut held = Growing::new(&self.complete);
                held.grow(Buffer::capacity_for(frame) as u64).await;
                return held;
            }
            if asked.bytes() == 0 && self.may_ask_kernel(missing) {
                asked.set(missing as u64);
                connection.make_room(missing);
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
    /// When the frame went over the budget.
    overdrawn_since: Option<Instant>,
}

impl<'a> ArrivingFrame<'a> {
    /// A frame of `frame` bytes that holds nothing yet. `arrival` is that of its connection.
    pub fn new(memory: &'a ArrivingMemory, arrival: &'a Arrival, frame: usize) -> Self {
        let budget = if frame <= ORDINARY_BYTES_MAX { &memory.ordinary } else { &memory.large };
        Self { memory, arrival, frame, held: Growing::new(budget), overdrawn_since: None }
    }

    /// Takes memory for `bytes` of the frame, of which `received` are here, and notes that the connection waits for
    /// them. Returns how many it has memory for: those, or the whole frame.
    pub async fn grow(&mut self, connection: &Stream, received: usize, bytes: usize) -> usize {
        let Self { memory, arrival, frame, held, overdrawn_since } = self;
        arrival.piece.take();
        arrival.missing.set(Some(*frame - received));
        let in_order = async {
            held.grow(Buffer::capacity_for(bytes) as u64).await;
            None
        };
        // Boxed when it is first polled, which is only when the frame has to wait.
        let complete = async {
            Some(Box::pin(memory.once_complete(connection, *frame, *frame - received)).await)
        };
        let mut bytes = bytes;
        if let Some(complete) = or(in_order, complete).await {
            *held = complete;
            bytes = *frame;
        }
        arrival.missing.set(None);
        let since = now();
        if held.is_overdrawn() {
            overdrawn_since.get_or_insert(since);
        }
        let budget = Rc::clone(held.budget());
        arrival.piece.replace(Some(Piece { budget, since, overdrawn_since: *overdrawn_since }));
        bytes
    }

    /// Notes that the connection no longer waits for its peer. Returns the memory.
    pub fn end(self) -> Growing {
        self.arrival.piece.take();
        self.held
    }
}

/// The frame that a connection is receiving in pieces. It tells the connection watch who holds memory.
#[derive(Default)]
pub struct Arrival {
    piece: RefCell<Option<Piece>>,
    /// While the frame waits for memory: its bytes that are not received.
    missing: Cell<Option<usize>>,
}

/// A piece of a frame that the connection waits for.
struct Piece {
    /// Where its memory is from.
    budget: Rc<Budget>,
    since: Instant,
    /// When the frame went over the budget.
    overdrawn_since: Option<Instant>,
}

/// Why a peer is to blame that others wait for memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Hindrance {
    /// It sends nothing.
    #[error("the client stalled within a request, and other clients wait for the memory")]
    Stalled,
    /// It sends, but its frame is over the budget for too long.
    #[error(
        "the client has not finished a request within {} seconds, and other clients wait for the memory",
        OVERDRAFT_MAX.as_secs()
    )]
    TooSlow,
}

impl Arrival {
    /// The bytes that the kernel may be asked to hold for a frame that waits for memory.
    pub fn awaited_bytes(&self) -> usize {
        self.missing.get().map_or(0, |missing| missing.min(KERNEL_BYTES_MAX))
    }

    /// Whether the frame waits for memory, or has got it after `since`. The peer could not send before.
    pub fn has_waited(&self, since: Instant) -> bool {
        self.missing.get().is_some()
            || self.piece.borrow().as_ref().is_some_and(|piece| piece.since >= since)
    }

    /// Whether other connections wait for memory that this frame holds, and its peer is to blame. The peer has sent nothing for
    /// `silence`.
    pub fn hindrance(&self, now: Instant, silence: impl FnOnce() -> Duration) -> Option<Hindrance> {
        let piece = self.piece.borrow();
        let piece = piece.as_ref().filter(|piece| piece.budget.is_awaited())?;
        let could_send_for = |since: Instant| now.since(since);
        if could_send_for(piece.since) >= RESUMPTION && silence() >= SILENCE_MAX {
            return Some(Hindrance::Stalled);
        }
        (could_send_for(piece.overdrawn_since?) >= OVERDRAFT_MAX).then_some(Hindrance::TooSlow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn large_frames_that_stand_still_leave_the_kernel_room_for_smaller_ones() {
        let memory = ArrivingMemory::new(&Budget::new(KERNEL_ALL_BYTES_MAX));
        let mut asked = Held::none(&memory.kernel);
        for _ in 0..1000 {
            if memory.may_ask_kernel(KERNEL_BYTES_MAX) {
                asked.set(asked.bytes() + KERNEL_BYTES_MAX as u64);
            }
        }
        assert_eq!(asked.bytes(), 52 << 20);
        assert!(memory.may_ask_kernel(1 << 20));
    }

    #[test]
    fn a_sender_is_blamed_only_for_the_time_in_which_it_could_send() {
        let budget = Budget::new(10);
        let _frame = budget.hold(20);
        let since = Instant(0);
        let piece = Piece { budget: Rc::clone(&budget), since, overdrawn_since: Some(since) };
        let arrival = Arrival { piece: RefCell::new(Some(piece)), ..Arrival::default() };
        let after = |seconds, silence| {
            let now = since.after(Duration::from_secs(seconds));
            arrival.hindrance(now, || Duration::from_secs(silence))
        };
        assert_eq!(after(60, 60), None, "nobody needs the memory");
        let mut other = pin!(budget.take(1));
        assert!(other.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(after(29, 0), None);
        assert_eq!(after(30, 0), Some(Hindrance::TooSlow));
        assert_eq!(after(3, 3), Some(Hindrance::Stalled));
    }
}
