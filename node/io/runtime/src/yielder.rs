//! Lets long work of [`crate::offload`] give its core to a shard that has work.
//!
//! A shard that wakes on the same core would wait for the next tick of the kernel's scheduler, which takes milliseconds. A
//! lower priority is not used, because a busy host could then stop the work for minutes.

use std::time::{Duration, Instant};

/// The work between two yields. A yield takes less than a microsecond if no other thread wants the core.
const STEP: Duration = Duration::from_micros(40);
/// The work waits at most this many times as long as it has run. It then keeps its core like any other thread.
const WAIT_PER_WORK: u32 = 3;

/// The times of one piece of work.
pub struct Yielder {
    step_began: Instant,
    worked: Duration,
    waited: Duration,
}

impl Default for Yielder {
    fn default() -> Self {
        Self { step_began: Instant::now(), worked: Duration::ZERO, waited: Duration::ZERO }
    }
}

impl Yielder {
    /// The work calls this often. Other threads of this core then run, if a step is over.
    pub fn give_way(&mut self) {
        let now = Instant::now();
        if now - self.step_began < STEP {
            return;
        }
        self.worked += now - self.step_began;
        if self.waited <= self.worked * WAIT_PER_WORK {
            std::thread::yield_now();
        }
        self.step_began = Instant::now();
        self.waited += self.step_began - now;
    }
}
