//! What an operation asks of the kernel, and the answer. `uring.rs` and `epoll.rs` perform the same calls.
//!
//! Invariant: the operation owns the descriptors and the memory that its call names, until the completion was taken.

use std::os::fd::RawFd;
use std::time::Duration;

use super::disks::Lane;

/// The pause before an operation is repeated for which the kernel could not create a worker thread.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(super) enum Call {
    Socket(RawFd, SocketCall),
    File(FileCall),
}

/// A call that waits for a peer.
#[derive(Clone, Copy)]
pub(super) enum SocketCall {
    Accept,
    Connect {
        address: *const libc::sockaddr,
        len: u32,
    },
    /// `has_arrived` is true if the socket is known to hold bytes.
    Receive {
        to: *mut u8,
        len: u32,
        has_arrived: bool,
    },
    /// With `is_zero_copy`, a notification may follow the completion.
    Send {
        message: *const libc::msghdr,
        is_zero_copy: bool,
    },
    /// Waits until the socket takes bytes, or is broken.
    Writable,
}

/// A call that may block a thread.
#[derive(Clone, Copy)]
pub(super) enum FileCall {
    Open {
        path: *const libc::c_char,
        flags: i32,
        mode: u32,
    },
    Read {
        fd: RawFd,
        to: *mut u8,
        len: u32,
        offset: u64,
    },
    Write {
        fd: RawFd,
        vectors: *const libc::iovec,
        count: u32,
        offset: u64,
        flags: i32,
    },
    Sync {
        fd: RawFd,
        only_data: bool,
    },
    Allocate {
        fd: RawFd,
        offset: u64,
        len: u64,
    },
    Size {
        fd: RawFd,
        to: *mut libc::statx,
    },
    Close {
        fd: RawFd,
    },
    /// Waits for [`PAUSE`].
    Pause,
    #[cfg(test)]
    Nothing,
}

// SAFETY: the shard does not touch the memory of a call until it has taken the completion.
unsafe impl Send for FileCall {}

/// One call of an operation.
#[derive(Clone, Copy)]
pub(super) struct Submission {
    /// Names the operation.
    pub id: u64,
    pub call: Call,
    /// The lane of a call on a file.
    pub lane: Lane,
    /// Whether the last attempt ended with EAGAIN or EINTR.
    pub is_retry: bool,
    /// Whether the thread that starts the call may have to wait for the disk.
    pub may_block: bool,
}

/// The end of a call.
#[derive(Clone, Copy)]
pub(super) struct Completion {
    pub id: u64,
    /// A negative number is an `errno`.
    pub result: i32,
    pub remark: Remark,
}

#[derive(Clone, Copy)]
pub(super) enum Remark {
    None,
    /// The socket holds more bytes than were received.
    LeavesMore,
    /// The kernel still reads the memory of this send.
    NotificationFollows,
    /// This ends no call. The kernel is done with the memory of an earlier send.
    Notification {
        was_copied: bool,
    },
}

/// Performs the calls of one shard.
pub(super) trait Driver {
    /// Queues a call for the next [`Driver::enter`].
    ///
    /// # Safety
    /// What the call names must stay valid until its completion was taken.
    unsafe fn push(&mut self, submission: Submission);

    /// Queues the cancellation of a call. If it is in time, the call ends with ECANCELED.
    fn cancel(&mut self, id: u64);

    /// Whether so many calls are queued that they should be submitted now.
    fn is_crowded(&mut self) -> bool;

    /// Submits all calls, and appends the completions to `into`. With `wait`, sleeps until there is one or the bell rings,
    /// for at most that time.
    fn enter(&mut self, wait: Option<Duration>, into: &mut Vec<Completion>);
}
