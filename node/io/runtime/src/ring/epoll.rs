//! Performs a shard's calls without io_uring. The shard calls a socket when epoll reports it ready. A thread of the file's
//! disk makes each call on a file.
//!
//! Invariant: a socket is armed for one event at a time, and only while a call waits. So nothing has to be undone when the
//! socket is closed, or moves to another shard.

use std::collections::BTreeMap;
use std::io;
use std::mem::take;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::ptr::{null, null_mut};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::event::epoll::{CreateFlags, create};

use super::bell::Bell;
use super::call::{Call, Completion, Driver, FileCall, PAUSE, Remark, SocketCall, Submission};
use super::disks::Lane;

/// Events that one turn takes, and calls that are queued before a turn is due.
const BATCH_MAX: usize = 256;

pub(super) struct Epoll {
    fd: OwnedFd,
    queued: Vec<Submission>,
    cancelled: Vec<u64>,
    /// The calls that wait for their socket, by socket and id.
    waiting: BTreeMap<(RawFd, u64), SocketCall>,
    /// The socket of each of them.
    sockets: BTreeMap<u64, RawFd>,
    from_threads: Arc<Mutex<Vec<Completion>>>,
    bell: Arc<Bell>,
    events: Vec<libc::epoll_event>,
    /// Whether `epoll_pwait2` (Linux 5.11) works. Without it, sleeps are rounded up to milliseconds.
    has_exact_wait: bool,
}

impl Driver for Epoll {
    unsafe fn push(&mut self, submission: Submission) {
        self.queued.push(submission);
    }

    fn cancel(&mut self, id: u64) {
        self.cancelled.push(id);
    }

    fn is_crowded(&mut self) -> bool {
        self.queued.len() > BATCH_MAX
    }

    fn enter(&mut self, wait: Option<Duration>, into: &mut Vec<Completion>) {
        for Submission { id, call, lane, .. } in take(&mut self.queued) {
            match call {
                Call::Socket(socket, call) => self.begin(id, socket, call, into),
                Call::File(call) => self.give_to_thread(id, call, lane),
            }
        }
        for id in take(&mut self.cancelled) {
            self.end(completion(id, -libc::ECANCELED), into);
        }
        // A thread that ends after this finds the shard asleep, and wakes it.
        self.take_from_threads(into);
        for index in 0..self.wait(wait.filter(|_| into.is_empty()).unwrap_or_default()) {
            let event = self.events[index];
            self.serve(event.u64 as RawFd, event.events as i32, into);
        }
        self.take_from_threads(into);
    }
}

impl Epoll {
    pub(super) fn new(bell: &Arc<Bell>) -> io::Result<Self> {
        let epoll = Self {
            fd: create(CreateFlags::CLOEXEC)?,
            queued: Vec::new(),
            cancelled: Vec::new(),
            waiting: BTreeMap::new(),
            sockets: BTreeMap::new(),
            from_threads: Arc::default(),
            bell: Arc::clone(bell),
            events: vec![libc::epoll_event { events: 0, u64: 0 }; BATCH_MAX],
            has_exact_wait: true,
        };
        // Each write to an eventfd is an edge, so it never has to be read.
        match epoll.control(libc::EPOLL_CTL_ADD, bell.fd(), libc::EPOLLIN | libc::EPOLLET) {
            0 => Ok(epoll),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    }

    fn give_to_thread(&self, id: u64, call: FileCall, lane: Lane) {
        let done = Arc::clone(&self.from_threads);
        let bell = Arc::clone(&self.bell);
        lane.threads().run(Box::new(move || {
            // SAFETY: the caller of `push` guarantees it.
            let result = unsafe { call_file(call) };
            done.lock().unwrap_or_else(PoisonError::into_inner).push(completion(id, result));
            bell.ring();
        }));
    }

    fn take_from_threads(&self, into: &mut Vec<Completion>) {
        into.append(&mut self.from_threads.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn begin(&mut self, id: u64, socket: RawFd, call: SocketCall, into: &mut Vec<Completion>) {
        let waits_first =
            matches!(call, SocketCall::Writable | SocketCall::Receive { has_arrived: false, .. });
        if !waits_first {
            // SAFETY: the caller of `push` guarantees it.
            if let Some(done) = unsafe { call_socket(id, socket, call) } {
                into.push(done);
                return;
            }
        }
        self.waiting.insert((socket, id), call);
        self.sockets.insert(id, socket);
        self.arm(socket, into);
    }

    /// Repeats the calls that wait for these events.
    fn serve(&mut self, socket: RawFd, events: i32, into: &mut Vec<Completion>) {
        for (id, call) in self.calls_on(socket).collect::<Vec<_>>() {
            if events & (event_of(call) | libc::EPOLLERR | libc::EPOLLHUP) == 0 {
                continue;
            }
            // SAFETY: the caller of `push` guarantees it.
            if let Some(done) = unsafe { call_socket(id, socket, call) } {
                self.end(done, into);
            }
        }
        self.arm(socket, into);
    }

    /// Ends a call, if it waits for its socket.
    fn end(&mut self, done: Completion, into: &mut Vec<Completion>) {
        if let Some(socket) = self.sockets.remove(&done.id) {
            self.waiting.remove(&(socket, done.id));
            into.push(done);
        }
    }

    fn calls_on(&self, socket: RawFd) -> impl Iterator<Item = (u64, SocketCall)> {
        self.waiting.range((socket, 0)..=(socket, u64::MAX)).map(|((_, id), call)| (*id, *call))
    }

    /// Asks for the next event that a call on `socket` waits for. If the kernel refuses, the calls fail.
    fn arm(&mut self, socket: RawFd, into: &mut Vec<Completion>) {
        let events = self.calls_on(socket).fold(0, |events, (_, call)| events | event_of(call));
        if events == 0 {
            return;
        }
        let mut result = self.control(libc::EPOLL_CTL_MOD, socket, events | libc::EPOLLONESHOT);
        if result == -libc::ENOENT {
            result = self.control(libc::EPOLL_CTL_ADD, socket, events | libc::EPOLLONESHOT);
        }
        if result < 0 {
            for (id, _) in self.calls_on(socket).collect::<Vec<_>>() {
                self.end(completion(id, result), into);
            }
        }
    }

    fn control(&self, operation: i32, fd: RawFd, events: i32) -> i32 {
        let mut event = libc::epoll_event { events: events as u32, u64: fd as u64 };
        // SAFETY: the kernel only reads `event`.
        or_errno(unsafe { libc::epoll_ctl(self.fd.as_raw_fd(), operation, fd, &raw mut event) })
    }

    /// Returns the number of events.
    fn wait(&mut self, limit: Duration) -> usize {
        let fd = self.fd.as_raw_fd();
        let to = self.events.as_mut_ptr();
        let room = BATCH_MAX as i32;
        let exact =
            libc::timespec { tv_sec: limit.as_secs() as i64, tv_nsec: limit.subsec_nanos().into() };
        // SAFETY: the kernel writes at most `room` events, and reads `exact`.
        let result = or_errno(unsafe {
            if self.has_exact_wait {
                let exact = &raw const exact;
                let signals = null::<libc::sigset_t>();
                libc::syscall(libc::SYS_epoll_pwait2, fd, to, room, exact, signals, 0_usize) as i32
            } else {
                libc::epoll_wait(fd, to, room, limit.as_nanos().div_ceil(1_000_000) as i32)
            }
        });
        if result < 0 && result != -libc::EINTR {
            assert!(self.has_exact_wait, "epoll_wait: {}", io::Error::from_raw_os_error(-result));
            self.has_exact_wait = false;
        }
        result.max(0) as usize
    }
}

fn event_of(call: SocketCall) -> i32 {
    match call {
        SocketCall::Accept | SocketCall::Receive { .. } => libc::EPOLLIN,
        SocketCall::Connect { .. } | SocketCall::Send { .. } | SocketCall::Writable => {
            libc::EPOLLOUT
        }
    }
}

/// Returns `None` if the socket is not ready.
///
/// # Safety
/// What the call names must be valid.
unsafe fn call_socket(id: u64, socket: RawFd, call: SocketCall) -> Option<Completion> {
    let yes: libc::c_int = 1;
    let mut unread: libc::c_int = 0;
    // SAFETY: the caller guarantees it. Both ioctls take an int.
    let result = or_errno(unsafe {
        match call {
            // These two have no flag that keeps them from blocking.
            SocketCall::Accept | SocketCall::Connect { .. }
                if libc::ioctl(socket, libc::FIONBIO, &raw const yes) < 0 =>
            {
                -1
            }
            SocketCall::Accept => libc::accept4(socket, null_mut(), null_mut(), libc::SOCK_CLOEXEC),
            // A second call returns the outcome of the first.
            SocketCall::Connect { address, len } => libc::connect(socket, address, len),
            SocketCall::Receive { to, len, .. } => {
                let got = libc::recv(socket, to.cast(), len as usize, libc::MSG_DONTWAIT) as i32;
                if got == len as i32 {
                    libc::ioctl(socket, libc::FIONREAD, &raw mut unread);
                }
                got
            }
            SocketCall::Send { message, .. } => {
                libc::sendmsg(socket, message, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as i32
            }
            SocketCall::Writable => 0,
        }
    });
    let remark = if unread > 0 { Remark::LeavesMore } else { Remark::None };
    let is_ready = !matches!(-result, libc::EAGAIN | libc::EINPROGRESS | libc::EALREADY);
    is_ready.then_some(Completion { id, result, remark })
}

/// Blocks until the call has ended. The kernel transfers less than 2 GiB at once, so each count fits the result.
///
/// # Safety
/// What the call names must be valid.
unsafe fn call_file(call: FileCall) -> i32 {
    // SAFETY: the caller guarantees it.
    or_errno(unsafe {
        match call {
            FileCall::Open { path, flags, mode } => libc::open(path, flags, mode),
            FileCall::Read { fd, to, len, offset } => {
                libc::pread(fd, to.cast(), len as usize, offset as i64) as i32
            }
            FileCall::Write { fd, vectors, count, offset, flags } => {
                let write =
                    |flags| libc::pwritev2(fd, vectors, count as i32, offset as i64, flags) as i32;
                let result = or_errno(write(flags));
                if result != -libc::EOPNOTSUPP {
                    return result;
                }
                // Where RWF_DSYNC is not supported, a flush does the same.
                let written = write(0);
                if written < 0 || libc::fdatasync(fd) < 0 { -1 } else { written }
            }
            FileCall::Sync { fd, only_data: true } => libc::fdatasync(fd),
            FileCall::Sync { fd, only_data: false } => libc::fsync(fd),
            FileCall::Allocate { fd, offset, len } => {
                libc::fallocate(fd, 0, offset as i64, len as i64)
            }
            FileCall::Size { fd, to } => {
                libc::statx(fd, c"".as_ptr(), libc::AT_EMPTY_PATH, libc::STATX_SIZE, to)
            }
            FileCall::Close { fd } => libc::close(fd),
            FileCall::Pause => {
                std::thread::sleep(PAUSE);
                0
            }
            #[cfg(test)]
            FileCall::Nothing => 0,
        }
    })
}

/// The result of the last system call, as io_uring reports it.
fn or_errno(result: i32) -> i32 {
    if result < 0 {
        -io::Error::last_os_error().raw_os_error().expect("it is errno")
    } else {
        result
    }
}

fn completion(id: u64, result: i32) -> Completion {
    Completion { id, result, remark: Remark::None }
}
