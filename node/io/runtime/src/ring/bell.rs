//! Wakes a shard from other threads, with a flag and an eventfd. The eventfd is written only while the shard
//! sleeps.
//!
//! No other thread ever holds a task's waker, because it works only on its shard. It rings the bell,
//! and the shard then checks what there is to do.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

pub(crate) struct Bell {
    eventfd: OwnedFd,
    rung: AtomicBool,
    sleeping: AtomicBool,
    ending: AtomicBool,
}

impl Bell {
    pub(crate) fn new() -> io::Result<Self> {
        // SAFETY: a plain system call; a non-negative result is a descriptor that is ours alone.
        let eventfd = unsafe {
            let fd = libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK);
            if fd < 0 {
                return Err(io::Error::last_os_error());
            }
            OwnedFd::from_raw_fd(fd)
        };
        let off = || AtomicBool::new(false);
        Ok(Self { eventfd, rung: off(), sleeping: off(), ending: off() })
    }

    /// Called by any thread: there is something to do. Costs a system call only if the shard sleeps.
    pub(crate) fn ring(&self) {
        // Each side writes its own flag and then reads the other's, all SeqCst. So either this thread sees that
        // the shard sleeps, or the shard sees the ring before it sleeps.
        self.rung.store(true, SeqCst);
        if self.sleeping.load(SeqCst) && self.sleeping.swap(false, SeqCst) {
            self.write();
        }
    }

    fn write(&self) {
        // The only possible error is EAGAIN: the counter is at its limit, and so the eventfd is readable.
        let _ = rustix::io::write(&self.eventfd, &1u64.to_ne_bytes());
    }

    /// Called by the shard: rings one last time, to end the operation that waits for the bell.
    pub(super) fn ring_to_end(&self) {
        self.ending.store(true, SeqCst);
        self.write();
    }

    /// Called by the shard: whether that was the last ring.
    pub(super) fn is_ending(&self) -> bool {
        self.ending.load(SeqCst)
    }

    /// Called by the shard: whether another thread rang since the last call.
    pub(super) fn take(&self) -> bool {
        self.rung.load(SeqCst) && self.rung.swap(false, SeqCst)
    }

    /// Called by the shard before it sleeps. Returns `false` if it must not sleep, because another thread rang.
    pub(super) fn fall_asleep(&self) -> bool {
        self.sleeping.store(true, SeqCst);
        if self.rung.load(SeqCst) {
            self.sleeping.store(false, SeqCst);
            return false;
        }
        true
    }

    /// Called by the shard when it is awake again.
    pub(super) fn wake_up(&self) {
        self.sleeping.store(false, SeqCst);
    }

    /// This descriptor becomes readable when the bell rings while the shard sleeps.
    pub(super) fn fd(&self) -> RawFd {
        self.eventfd.as_raw_fd()
    }
}
