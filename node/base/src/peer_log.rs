//! Limits the rate of log lines that peers can cause.

use flowstone_runtime::now;
use flowstone_types::Instant;
use std::cell::Cell;
use std::time::Duration;

/// Lines about peers that one shard writes in one window. The first line of the next window says how many were
/// left out.
const LINES_MAX: u32 = 10;
/// The length of a window.
const WINDOW: Duration = Duration::from_secs(10);

/// Limits the log lines of one shard about errors of its peers.
#[derive(Default)]
pub struct PeerLog {
    since: Cell<Instant>,
    written: Cell<u32>,
    left_out: Cell<u64>,
    all: Cell<u64>,
}

impl PeerLog {
    /// Calls `write` with the number of lines left out since the last one. At the limit, it leaves this line
    /// out and counts it.
    pub fn line(&self, write: impl FnOnce(u64)) {
        self.all.set(self.all.get() + 1);
        let now = now();
        if now.since(self.since.get()) >= WINDOW {
            self.since.set(now);
            self.written.set(0);
        }
        if self.written.get() < LINES_MAX {
            self.written.set(self.written.get() + 1);
            write(self.left_out.take());
        } else {
            self.left_out.set(self.left_out.get() + 1);
        }
    }

    /// All lines so far, including those that were left out.
    pub fn count(&self) -> u64 {
        self.all.get()
    }
}
