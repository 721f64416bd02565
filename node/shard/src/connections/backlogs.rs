//! Limits the bytes of requests that wait in the kernel's receive buffers. Those bytes count
//! against a cgroup's memory limit.
//!
//! The kernel enlarges the buffer of a busy producer to megabytes. Such a buffer keeps a long link
//! busy, and takes no memory while the node keeps up. Once the sockets of a shard hold too much
//! together, the sockets above an equal share get smaller buffers, until they have no backlog. A
//! buffer shrinks only while it is full, so the kernel keeps the bytes that it has offered to take.

use flowstone_runtime::turn_began;
use flowstone_transport::Stream;
use flowstone_types::Instant;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// No buffer is made smaller than this. With Kafka's default of `socket.receive.buffer.bytes`, Linux allows 200 KiB.
const BUFFER_BYTES_MIN: u64 = 256 << 10;
/// A socket with more unread bytes than this has a backlog. A full buffer of the smallest size is
/// above this value.
const BACKLOG_BYTES_MIN: u64 = BUFFER_BYTES_MIN / 4;
/// A socket is measured again after this many bytes of requests. The kernel enlarges a buffer only
/// while the buffer is read.
const MEASURE_AFTER_BYTES: usize = 256 << 10;
/// A socket gets its buffer back after this time without a backlog.
const RESTORE_AFTER: Duration = Duration::from_secs(10);

/// The backlogs in the sockets of one shard.
#[derive(Default)]
pub struct Backlogs {
    limit: Cell<u64>,
    bytes: Cell<u64>,
    sockets: Cell<u64>,
}

impl Backlogs {
    /// Sets the bytes above which buffers are made smaller.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.set(bytes);
    }

    /// The sum of all backlogs.
    pub fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// The size limit of each buffer, if the sockets hold too much.
    fn buffer_bytes_max(&self) -> Option<u64> {
        let even = || BUFFER_BYTES_MIN.max(self.limit.get() / self.sockets.get());
        (self.bytes.get() > self.limit.get()).then(even)
    }
}

/// The backlog in one socket.
pub struct Backlog {
    all: Rc<Backlogs>,
    bytes: Cell<u64>,
    /// Bytes of requests until the next measurement.
    countdown: Cell<usize>,
    /// Whether the socket has received enough to have a large buffer.
    is_busy: Cell<bool>,
    /// While the socket's buffer is limited: when the socket last had a backlog.
    limited: Cell<Option<Instant>>,
}

impl Backlog {
    /// An empty backlog, which counts in `all`.
    pub fn new(all: &Rc<Backlogs>) -> Self {
        Self {
            all: Rc::clone(all),
            bytes: Cell::new(0),
            countdown: Cell::new(MEASURE_AFTER_BYTES),
            is_busy: Cell::new(false),
            limited: Cell::new(None),
        }
    }

    /// Notes that a request of `bytes` was read.
    #[inline]
    pub fn received(&self, socket: &Stream, bytes: usize) {
        self.countdown.update(|left| left.saturating_sub(bytes));
        if self.countdown.get() == 0 {
            self.countdown.set(MEASURE_AFTER_BYTES);
            self.is_busy.set(true);
            self.measure(socket, socket.has_more());
        }
    }

    /// Measures the backlog, and limits or restores the socket's buffer. The socket counts as empty
    /// unless `may_have_more` is set.
    pub fn measure(&self, socket: &Stream, may_have_more: bool) {
        let unread = if may_have_more && self.is_busy.get() { socket.arrived_bytes() } else { 0 };
        let bytes = Some(unread as u64).filter(|it| *it > BACKLOG_BYTES_MIN).unwrap_or(0);
        self.count(bytes);
        let now = turn_began();
        let max = self.all.buffer_bytes_max().filter(|max| bytes > *max);
        if max.is_some_and(|max| socket.limit_receive_buffer(max as usize)) {
            self.limited.set(Some(now));
        } else if let Some(last_backlog) = self.limited.get() {
            if bytes > 0 {
                self.limited.set(Some(now));
            } else if now.since(last_backlog) >= RESTORE_AFTER {
                self.restore(socket);
            }
        }
    }

    /// Restores the socket's buffer, if it is limited.
    pub fn restore(&self, socket: &Stream) {
        if self.limited.take().is_some() {
            socket.restore_receive_buffer();
        }
    }

    fn count(&self, bytes: u64) {
        let before = self.bytes.replace(bytes);
        self.all.bytes.update(|all| all - before + bytes);
        self.all.sockets.update(|all| all - u64::from(before > 0) + u64::from(bytes > 0));
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.count(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn sockets_that_hold_too_much_get_even_parts() {
        let all = Rc::new(Backlogs::default());
        all.set_limit(8 * MIB);
        let with = |bytes| {
            let backlog = Backlog::new(&all);
            backlog.count(bytes);
            backlog
        };
        let _first = [with(7 * MIB), with(0)];
        assert_eq!(all.buffer_bytes_max(), None);
        let second = with(2 * MIB);
        assert_eq!(all.buffer_bytes_max(), Some(4 * MIB));
        let many: Vec<_> = (0..100).map(|_| with(MIB)).collect();
        assert_eq!(all.buffer_bytes_max(), Some(BUFFER_BYTES_MIN));
        drop((second, many));
        assert_eq!((all.bytes(), all.buffer_bytes_max()), (7 * MIB, None));
    }
}
