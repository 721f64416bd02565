//! The memory for frames that have arrived in part, and which peer is to blame when it is used up.
//!
//! A peer that stands still in the middle of a frame keeps its memory until it is closed, and many such peers are
//! closed one after the other. A frame that the kernel has received completely does not wait for them: it has memory of
//! its own.

use flowstone_base::budget::{Budget, Growing, Held};
use flowstone_runtime::{Buffer, now, sleep};
use flowstone_transport::Stream;
use flowstone_types::Instant;
use futures_lite::future::or;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Part of the memory is reserved for frames up to this size. A batch of a busy producer fits.
const ORDINARY_BYTES_MAX: usize = 256 * 1024;
/// The reserved part: one in this many.
const ORDINARY_SHARE: u64 = 4;
/// The part for frames that the kernel has received completely: one in this many. As much again is for receives of
/// several frames at once.
const COMPLETE_SHARE: u64 = 8;

/// The most bytes that the kernel is asked to hold for a frame that waits.
const KERNEL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same, for all frames of a shard together. The memory of TCP is limited for the whole host.
const KERNEL_ALL_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// A frame that has waited this long for memory is looked for in the kernel. Each further pause is twice as long.
const LOOK_FIRST: Duration = Duration::from_millis(5);
/// The longest pause between two looks.
const LOOK_MAX: Duration = Duration::from_millis(200);

/// A peer that sends nothing for this long in the middle of a frame has stalled: Kafka's clients write a
/// request at once. It is disconnected if others wait for the memory that its frame holds.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A peer that could not send because it waited for us has this long to resume.
const RESUMPTION: Duration = Duration::from_secs(1);
/// How long a frame that goes over the budget may take while others wait for memory.
const OVERDRAFT_MAX: Duration = Duration::from_secs(10);

/// Memory for frames that have arrived in part, of all connections of a shard.
pub struct ArrivingMemory {
    ordinary: Rc<Budget>,
    large: Rc<Budget>,
    complete: Rc<Budget>,
    /// For receives of several frames. Nobody waits for it: without it, a connection receives a page.
    pub receives: Rc<Budget>,
    /// What the kernel was asked to hold. It is not the memory of this process.
    kernel: Rc<Budget>,
}

/// One of the budgets of [`ArrivingMemory`].
#[derive(Clone, Copy)]
enum Part {
    Ordinary,
    Large,
    Complete,
}

impl ArrivingMemory {
    /// `bytes` is the total.
    pub fn new(bytes: u64) -> Rc<Self> {
        let (ordinary, complete) = (bytes / ORDINARY_SHARE, bytes / COMPLETE_SHARE);
        Rc::new(Self {
            ordinary: Budget::new(ordinary),
            large: Budget::new(bytes - ordinary - 2 * complete),
            receives: Budget::new(complete),
            complete: Budget::new(complete),
            kernel: Budget::new(KERNEL_ALL_BYTES_MAX),
        })
    }

    /// Bytes in use now.
    pub fn used(&self) -> u64 {
        self.ordinary.used() + self.large.used() + self.complete.used() + self.receives.used()
    }

    /// Whether a frame waits for memory.
    pub fn is_awaited(&self) -> bool {
        self.ordinary.is_awaited() || self.large.is_awaited() || self.complete.is_awaited()
    }

    const fn budget(&self, part: Part) -> &Rc<Budget> {
        match part {
            Part::Ordinary => &self.ordinary,
            Part::Large => &self.large,
            Part::Complete => &self.complete,
        }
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
        let (mut pause, mut asked) = (LOOK_FIRST, Held::none(&self.kernel));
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
            pause = LOOK_MAX.min(pause * 2);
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
    piece: Piece,
}

impl<'a> ArrivingFrame<'a> {
    /// A frame of `frame` bytes that holds nothing yet. `arrival` is that of its connection.
    pub fn new(memory: &'a ArrivingMemory, arrival: &'a Arrival, frame: usize) -> Self {
        let part = if frame <= ORDINARY_BYTES_MAX { Part::Ordinary } else { Part::Large };
        let piece = Piece { part, since: now(), overdrawn_since: None };
        Self { memory, arrival, frame, held: Growing::new(memory.budget(part)), piece }
    }

    /// Takes memory for `bytes` of the frame, of which `received` are here, and notes that the connection waits for
    /// them. Returns how many it has memory for: those, or the whole frame.
    pub async fn grow(&mut self, connection: &Stream, received: usize, bytes: usize) -> usize {
        let Self { memory, arrival, frame, held, piece } = self;
        arrival.0.set(None);
        let in_turn = async {
            held.grow(Buffer::capacity_for(bytes) as u64).await;
            None
        };
        // Boxed when it is first polled, which is only when the frame has to wait.
        let complete = async {
            Some(Box::pin(memory.once_complete(connection, *frame, *frame - received)).await)
        };
        let mut bytes = bytes;
        if let Some(complete) = or(in_turn, complete).await {
            (*held, piece.part, bytes) = (complete, Part::Complete, *frame);
        }
        piece.since = now();
        if held.is_overdrawn() {
            piece.overdrawn_since.get_or_insert(piece.since);
        }
        arrival.0.set(Some(*piece));
        bytes
    }

    /// Notes that the connection no longer waits for its peer. Returns the memory.
    pub fn end(self) -> Growing {
        self.arrival.0.set(None);
        self.held
    }
}

/// The frame that a connection is receiving in pieces. It tells the connection watch who holds memory.
#[derive(Default)]
pub struct Arrival(Cell<Option<Piece>>);

/// A piece of a frame that the connection waits for.
#[derive(Clone, Copy)]
struct Piece {
    /// Where its memory is from.
    part: Part,
    since: Instant,
    /// When the frame went over the budget.
    overdrawn_since: Option<Instant>,
}

impl Arrival {
    /// Whether other connections wait for memory that this frame holds, and its peer is to blame: it sent
    /// nothing for `silence`, or takes too long for a frame that is over the budget.
    pub fn is_in_the_way(
        &self,
        memory: &ArrivingMemory,
        now: Instant,
        silence: impl FnOnce() -> Duration,
    ) -> bool {
        let Some(piece) = self.0.get() else { return false };
        if !memory.budget(piece.part).is_awaited() {
            return false;
        }
        piece.overdrawn_since.is_some_and(|since| now.since(since) >= OVERDRAFT_MAX)
            || now.since(piece.since) >= RESUMPTION && silence() >= SILENCE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_frames_that_stand_still_leave_the_kernel_room_for_smaller_ones() {
        let memory = ArrivingMemory::new(8 << 20);
        let mut asked = Held::none(&memory.kernel);
        for _ in 0..1000 {
            if memory.may_ask_kernel(KERNEL_BYTES_MAX) {
                asked.set(asked.bytes() + KERNEL_BYTES_MAX as u64);
            }
        }
        assert_eq!(asked.bytes(), 52 << 20);
        assert!(memory.may_ask_kernel(1 << 20));
    }
}
