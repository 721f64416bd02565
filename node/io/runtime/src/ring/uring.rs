//! The io_uring of a shard: submits entries and takes completions with one system call.
//!
//! Separate because this is the only file that knows the flags of the crate `io-uring`. All opcodes, here and
//! in the users of `op.rs`, exist since Linux 6.1.

use std::collections::VecDeque;
use std::io;
use std::mem::size_of;
use std::time::Duration;

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{IoUring, Probe, cqueue, opcode, squeue};

/// Maximum number of entries that one call submits. More entries in one turn cost a second call.
const SUBMISSIONS: u32 = 1024;
/// Number of completions that fit. The kernel keeps further ones (IORING_FEAT_NODROP) until there is room.
const COMPLETIONS: u32 = 4 * SUBMISSIONS;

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
}

/// Opens the ring of a shard. Completions run only when its one thread asks for them. So nothing interrupts a
/// task, and the kernel needs no locks.
///
/// Each of the three system calls is tried once. This also creates a kernel worker for this thread. File
/// operations need one, and the kernel keeps the last worker of a thread.
pub(crate) fn open_ring() -> io::Result<IoUring> {
    let mut ring = IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .setup_submit_all()
        .setup_cqsize(COMPLETIONS)
        .dontfork()
        .build(SUBMISSIONS)?;
    ring.submitter().register_probe(&mut Probe::new())?;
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
    Ok(ring)
}

impl Uring {
    pub(super) fn new() -> io::Result<Self> {
        let ring = open_ring()?;
        let no_iowait = ring.params().is_feature_no_iowait();
        let wait_flags =
            ENTER_GETEVENTS | ENTER_EXT_ARG | if no_iowait { ENTER_NO_IOWAIT } else { 0 };
        Ok(Self { ring, backlog: VecDeque::new(), wait_flags })
    }

    /// Queues an entry for the next [`Uring::enter`].
    ///
    /// # Safety
    /// What the entry points to must stay valid until its completion was taken.
    pub(super) unsafe fn push(&mut self, entry: squeue::Entry) {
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

    /// Whether so many entries are queued that they should be submitted now.
    pub(super) fn is_crowded(&mut self) -> bool {
        !self.backlog.is_empty() || self.ring.submission().len() > SUBMISSIONS as usize / 2
    }

    /// Whether a call has anything to do: entries to submit, or completions to run.
    pub(super) fn wants_enter(&mut self) -> bool {
        let queue = self.ring.submission();
        !queue.is_empty() || queue.taskrun() || queue.cq_overflow() || !self.backlog.is_empty()
    }

    /// Submits all entries, and runs what has completed. With `wait`, sleeps until something has, for at most
    /// that time.
    pub(super) fn enter(&mut self, wait: Option<Duration>) -> io::Result<()> {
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

    /// Moves the completions into `into`, which is emptied first.
    pub(super) fn reap(&mut self, into: &mut Vec<cqueue::Entry>) {
        into.clear();
        into.extend(self.ring.completion());
    }
}
