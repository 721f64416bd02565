//! The io_uring of a shard: submits entries and takes completions with one system call.
//!
//! Separate because this is the only file that knows the crate `io-uring`. All opcodes exist since Linux 6.1.

use std::collections::VecDeque;
use std::io;
use std::mem::size_of;
use std::ptr::null_mut;
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};

use super::call::{Call, Completion, Driver, FileCall, PAUSE, Remark, SocketCall, Submission};
use super::disks::workers_max;
use crate::launch::{freeze, topology};

/// Room for completions. The kernel keeps further ones (IORING_FEAT_NODROP) until there is room.
const COMPLETIONS_PER_ENTRY: u32 = 4;

/// Marks the completions of cancellations, which are ignored. No operation has this id.
const CANCELLATION: u64 = u64::MAX;

/// Has the notification of a `SEND_ZC` tell whether the kernel copied. Linux 6.2 has this flag.
const SEND_ZC_REPORT_USAGE: u16 = 1 << 3;

const ENTER_GETEVENTS: u32 = 1;
const ENTER_EXT_ARG: u32 = 1 << 3;
/// Linux 6.15 has this flag. It tells the kernel that a shard that waits for the network is idle. Without it,
/// the wait counts as waiting for a disk, and an idle broker shows 100 % iowait.
const ENTER_NO_IOWAIT: u32 = 1 << 7;

pub(super) struct Uring {
    ring: IoUring,
    /// Entries that did not fit into the submission queue while the kernel accepted none; in order.
    backlog: VecDeque<squeue::Entry>,
    wait_flags: u32,
    /// Whether a write to a frozen file system would block the shard's thread.
    writes_may_block: bool,
}

/// Opens the ring of a shard. Completions run only when its one thread asks for them. So nothing interrupts a
/// task, and the kernel needs no locks.
///
/// Each of the three system calls is tried once. This also creates a kernel worker for this thread. File
/// operations need one, and the kernel keeps the last worker of a thread.
fn open_ring(entries: u32) -> io::Result<IoUring> {
    let mut ring = IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .setup_submit_all()
        .setup_cqsize(COMPLETIONS_PER_ENTRY * entries)
        .dontfork()
        .build(entries)?;
    // Only later workers get these CPUs. If the kernel refuses them, the workers are only slower.
    if let Some(cpus) = topology::cpus_for_workers() {
        let _ = ring.submitter().register_iowq_aff(&cpus);
    }
    // ASYNC passes the operation to a worker.
    let no_op = opcode::Nop::new().build().flags(squeue::Flags::ASYNC);
    // SAFETY: a no-op has no pointers.
    unsafe { ring.submission().push(&no_op) }.expect("a new queue is empty");
    let done: cqueue::Entry = loop {
        match ring.submit_and_wait(1) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            Ok(_) | Err(_) => {}
        }
        if let Some(done) = ring.completion().next() {
            break done;
        }
    };
    if done.result() < 0 {
        return Err(io::Error::from_raw_os_error(-done.result()));
    }
    // The default is four for each CPU. Workers are created when they are needed.
    ring.submitter().register_iowq_max_workers(&mut [workers_max() as u32, 0])?;
    Ok(ring)
}

impl Driver for Uring {
    unsafe fn push(&mut self, submission: Submission) {
        let entry = match submission.call {
            Call::Socket(fd, call) => socket_entry(Fd(fd), call),
            Call::File(call) => file_entry(call),
        };
        let flags = if needs_worker(&submission, self.writes_may_block) {
            squeue::Flags::ASYNC
        } else {
            squeue::Flags::empty()
        };
        // SAFETY: the caller guarantees it.
        unsafe { self.queue(entry.flags(flags).user_data(submission.id)) }
    }

    fn cancel(&mut self, id: u64) {
        // SAFETY: a cancellation has no pointers.
        unsafe { self.queue(opcode::AsyncCancel::new(id).build().user_data(CANCELLATION)) }
    }

    fn is_crowded(&mut self) -> bool {
        let queue = self.ring.submission();
        !self.backlog.is_empty() || queue.len() > queue.capacity() / 2
    }

    fn enter(&mut self, wait: Option<Duration>, into: &mut Vec<Completion>) {
        if wait.is_some() || self.wants_enter() {
            // This is not the error of an operation. The ring itself is broken, and so is the shard.
            self.submit(wait).unwrap_or_else(|error| panic!("io_uring_enter: {error}"));
        }
        let done = self.ring.completion().filter(|entry| entry.user_data() != CANCELLATION);
        into.extend(done.map(|entry| completion(&entry)));
    }
}

impl Uring {
    /// A ring that submits up to `entries` with one system call.
    pub(super) fn new(entries: u32) -> io::Result<Self> {
        let ring = open_ring(entries)?;
        let no_iowait = ring.params().is_feature_no_iowait();
        let wait_flags =
            ENTER_GETEVENTS | ENTER_EXT_ARG | if no_iowait { ENTER_NO_IOWAIT } else { 0 };
        let writes_may_block = freeze::blocks_submitter();
        Ok(Self { ring, backlog: VecDeque::new(), wait_flags, writes_may_block })
    }

    /// Queues an entry for the next [`Uring::submit`].
    ///
    /// # Safety
    /// What the entry points to must stay valid until its completion was taken.
    unsafe fn queue(&mut self, entry: squeue::Entry) {
        if self.backlog.is_empty() {
            // SAFETY: the caller guarantees it.
            if unsafe { self.ring.submission().push(&entry) }.is_ok() {
                return;
            }
            // The queue is full: submit its entries. If the kernel refuses (EAGAIN, EBUSY), a later turn does
            // it.
            let _ = self.ring.submit();
            // SAFETY: the caller guarantees it.
            if unsafe { self.ring.submission().push(&entry) }.is_ok() {
                return;
            }
        }
        self.backlog.push_back(entry);
    }

    /// Whether a call has anything to do: entries to submit, or completions to run.
    fn wants_enter(&mut self) -> bool {
        let queue = self.ring.submission();
        !queue.is_empty() || queue.taskrun() || queue.cq_overflow() || !self.backlog.is_empty()
    }

    /// Submits all entries, and runs what has completed. With `wait`, sleeps until something has, for at most
    /// that time.
    fn submit(&mut self, wait: Option<Duration>) -> io::Result<()> {
        self.refill();
        let has_completions = !self.ring.completion().is_empty();
        let wait =
            wait.filter(|wait| !wait.is_zero() && !has_completions && self.backlog.is_empty());
        let queued = self.ring.submission().len() as u32;
        let submitter = self.ring.submitter();
        let entered = match wait {
            // SAFETY: no argument is passed, and the flags need none.
            None => unsafe { submitter.enter::<libc::sigset_t>(queued, 0, ENTER_GETEVENTS, None) },
            Some(wait) => {
                let timeout = Timespec::new().sec(wait.as_secs()).nsec(wait.subsec_nanos());
                let args = SubmitArgs::new().timespec(&timeout);
                // SAFETY: EXT_ARG announces `args`. Its timeout lives longer than the call.
                unsafe { submitter.enter(queued, 1, self.wait_flags, Some(&args)) }
            }
        };
        const { assert!(size_of::<SubmitArgs<'_, '_>>() == 24) } // struct io_uring_getevents_arg.
        match entered {
            Ok(_) => Ok(()),
            // The time is over, a signal came, or the kernel lacks memory or room for completions. The latter
            // ends when completions are taken. The entries stay queued for the next turn.
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY)
                ) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn refill(&mut self) {
        let mut queue = self.ring.submission();
        while let Some(entry) = self.backlog.front() {
            // SAFETY: the caller of `push` guaranteed that the entry stays valid until its completion was
            // taken.
            if unsafe { queue.push(entry) }.is_err() {
                break;
            }
            self.backlog.pop_front();
        }
    }
}

/// Whether a kernel worker must start the call, because the call may wait. After EAGAIN or EINTR, any call may.
fn needs_worker(submission: &Submission, writes_may_block: bool) -> bool {
    let is_write = matches!(submission.call, Call::File(FileCall::Write { .. }));
    submission.is_retry || submission.may_block || is_write && writes_may_block
}

fn socket_entry(fd: Fd, call: SocketCall) -> squeue::Entry {
    // With MSG_WAITALL, the kernel continues after a short send.
    const SEND_FLAGS: u32 = (libc::MSG_NOSIGNAL | libc::MSG_WAITALL) as u32;
    match call {
        SocketCall::Accept => {
            opcode::Accept::new(fd, null_mut(), null_mut()).flags(libc::SOCK_CLOEXEC).build()
        }
        SocketCall::Connect { address, len } => opcode::Connect::new(fd, address, len).build(),
        // Without MSG_WAITALL: after 128 short receives of one operation, the kernel would block a worker thread in it.
        SocketCall::Receive { to, len, .. } => opcode::Recv::new(fd, to, len).build(),
        SocketCall::Send { message, is_zero_copy: false } => {
            opcode::SendMsg::new(fd, message).flags(SEND_FLAGS).build()
        }
        SocketCall::Send { message, is_zero_copy: true } => opcode::SendMsgZc::new(fd, message)
            .flags(SEND_FLAGS)
            .ioprio(SEND_ZC_REPORT_USAGE)
            .build(),
        SocketCall::Writable => opcode::PollAdd::new(fd, libc::POLLOUT as u32).build(),
    }
}

fn file_entry(call: FileCall) -> squeue::Entry {
    static TIMEOUT: Timespec = Timespec::new().nsec(PAUSE.subsec_nanos());
    match call {
        FileCall::Open { path, flags, mode } => {
            opcode::OpenAt::new(Fd(libc::AT_FDCWD), path).flags(flags).mode(mode).build()
        }
        FileCall::Read { fd, to, len, offset } => {
            opcode::Read::new(Fd(fd), to, len).offset(offset).build()
        }
        FileCall::Write { fd, vectors, count, offset, flags } => {
            opcode::Writev::new(Fd(fd), vectors, count).offset(offset).rw_flags(flags).build()
        }
        FileCall::Sync { fd, only_data } => {
            let flags = if only_data { FsyncFlags::DATASYNC } else { FsyncFlags::empty() };
            opcode::Fsync::new(Fd(fd)).flags(flags).build()
        }
        FileCall::Allocate { fd, offset, len } => {
            opcode::Fallocate::new(Fd(fd), len).offset(offset).build()
        }
        FileCall::Size { fd, to } => opcode::Statx::new(Fd(fd), c"".as_ptr(), to.cast())
            .flags(libc::AT_EMPTY_PATH)
            .mask(libc::STATX_SIZE)
            .build(),
        FileCall::Close { fd } => opcode::Close::new(Fd(fd)).build().flags(squeue::Flags::ASYNC),
        FileCall::Pause => opcode::Timeout::new(&raw const TIMEOUT).build(),
        #[cfg(test)]
        FileCall::Nothing => opcode::Nop::new().build(),
    }
}

fn completion(entry: &cqueue::Entry) -> Completion {
    let remark = match entry.flags() {
        // The highest bit is IORING_NOTIF_USAGE_ZC_COPIED.
        flags if cqueue::notif(flags) => Remark::Notification { was_copied: entry.result() < 0 },
        flags if cqueue::more(flags) => Remark::NotificationFollows,
        flags if cqueue::sock_nonempty(flags) => Remark::LeavesMore,
        _ => Remark::None,
    };
    Completion { id: entry.user_data(), result: entry.result(), remark }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::disks::Lane;

    #[test]
    fn on_an_old_kernel_the_shard_starts_no_write() {
        let first = |call| Submission {
            id: 1,
            call,
            lane: Lane::default(),
            is_retry: false,
            may_block: false,
        };
        let write = FileCall::Write { fd: 3, vectors: null_mut(), count: 0, offset: 0, flags: 0 };
        let read = FileCall::Read { fd: 3, to: null_mut(), len: 0, offset: 0 };
        assert!(needs_worker(&first(Call::File(write)), true));
        assert!(!needs_worker(&first(Call::File(write)), false));
        assert!(!needs_worker(&first(Call::File(read)), true));
        assert!(needs_worker(&Submission { may_block: true, ..first(Call::File(read)) }, false));
    }
}
