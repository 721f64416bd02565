//! Sends records to a peer on this host without a copy: `vmsplice` into a pipe, then `splice` into the socket.
//!
//! `SEND_ZC` would copy for such a peer. The calls do not block, and are made in the shard's turn, because io_uring would
//! pass each splice to a worker thread.
//!
//! Invariants: only a [`Lent`] is spliced. A shard has one pipe, which is empty whenever a task waits.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice, PipeReader, PipeWriter};
use std::os::fd::{AsRawFd, RawFd};
use std::ptr;
use std::rc::Rc;
use std::sync::Once;

use bytes::{Buf, Bytes};
use rustix::net::{SendAncillaryBuffer, SendFlags, getpeername, sendmsg};
use tracing::info;

use super::loans::Loans;
use super::records::{Pause, are_large, tell_refusal};
use super::socket_table::SocketTable;
use super::{SEND_BYTES_MAX, Sending, Socket, shut_down};
use crate::memory::{Lent, has_cache};
use crate::net::{Sent, Unsent};
use crate::ring::parts::bytes_of;
use crate::yield_now;

/// The size of the pipe, and so of one splice. An unprivileged user has room for 128 such pipes by default.
const PIPE_BYTES: usize = 512 << 10;
/// The pause after a send of which a full socket has taken nothing.
const FULL_RETRY: std::time::Duration = std::time::Duration::from_millis(1);
/// The least that is offered to a socket that was full.
const OFFER_BYTES_MIN: usize = 64 << 10;
/// The most parts of one system call.
const PARTS_MAX: usize = 256;
/// Smaller parts are copied: they are the fields between the records of two partitions.
const RECORDS_BYTES_MIN: usize = 1 << 10;

/// A response with fewer bytes is small, as at the end of the logs. Its copy in the socket stays in
/// the processor's cache. With the default `max.partition.fetch.bytes`, a consumer that is behind
/// gets more.
const BACKLOG_BYTES_MIN: usize = 512 << 10;

static REFUSED: Once = Once::new();
static NO_CACHE: Once = Once::new();

thread_local! {
    static PIPE: RefCell<Option<Rc<Pipe>>> = const { RefCell::new(None) };
    static PAUSE: Pause = Pause::default();
}

/// What a connection keeps from one send to the next.
#[derive(Default)]
pub(super) struct State {
    /// `None` if the peer's socket cannot be seen.
    loans: OnceCell<Option<Rc<Loans>>>,
    /// How many bytes the next splice offers. What a full socket does not take was put into the pipe in vain.
    offer: Cell<usize>,
}

/// One send.
pub(super) struct Splicing {
    sending: Sending,
    pipe: Rc<Pipe>,
    loans: Rc<Loans>,
    /// For each of the [`stretches`] of the parts, whether to splice it.
    are_worthwhile: Vec<bool>,
}

/// A part that is not sent yet.
struct Part {
    bytes: Bytes,
    is_worth_splicing: bool,
}

impl Splicing {
    /// Returns `None` if the parts are to be copied.
    pub(super) fn begin(socket: &Rc<Socket>, parts: &[Bytes]) -> Option<Self> {
        if !stretches(parts).any(are_large) || !PAUSE.with(Pause::is_over) {
            return None;
        }
        if !has_cache() {
            NO_CACHE.call_once(|| {
                info!(
                    "fetch responses to clients on this host are copied. Zero-copy needs transparent huge pages, and a \
                     flowstone.memory.bytes of at least 128 MiB and 64 MiB for each shard"
                );
            });
            return None;
        }
        let is_small = bytes_of(parts) < BACKLOG_BYTES_MIN;
        let are_worthwhile: Vec<_> = stretches(parts)
            .map(|stretch| are_large(stretch) && (!is_small || is_worth_lending(stretch)))
            .collect();
        if !are_worthwhile.contains(&true) {
            return None;
        }
        let pipe = Pipe::of_shard(socket)?;
        let loans = socket.splice.loans.get_or_init(|| {
            // A splice waits for a full socket unless the socket says not to. io_uring ignores the flag.
            rustix::io::ioctl_fionbio(&socket.fd, true).ok()?;
            Loans::new(&pipe.sockets, socket.peer, socket.local)
        });
        Some(Self { loans: loans.clone()?, sending: Sending::begin(socket), pipe, are_worthwhile })
    }

    pub(super) async fn send(self, parts: Vec<Bytes>) -> io::Result<Sent> {
        let socket = &self.sending.0;
        let mut left = VecDeque::with_capacity(parts.len());
        for (stretch, &is_worth_splicing) in stretches(&parts).zip(&self.are_worthwhile) {
            let some = stretch.iter().filter(|bytes| !bytes.is_empty());
            left.extend(some.map(|bytes| Part { bytes: bytes.clone(), is_worth_splicing }));
        }
        drop(parts);
        let mut sent = Sent::default();
        let mut in_this_turn = 0;
        while !left.is_empty() {
            if socket.is_shut.get() {
                return Err(shut_down());
            }
            if in_this_turn >= PIPE_BYTES {
                in_this_turn = 0;
                yield_now().await;
            }
            let (taken, counter) = match self.splice(&left) {
                Some(taken) => (taken, &mut sent.splice),
                None => (copy(socket, &left), &mut sent.copy),
            };
            let Taken { bytes, is_full } = taken?;
            *counter += bytes as u64;
            socket.sent.set(socket.sent.get() + bytes as u64);
            advance(&mut left, bytes);
            in_this_turn += bytes;
            if is_full {
                in_this_turn = 0;
                if !socket.writable().await? {
                    return Err(Unsent(left.into_iter().map(|part| part.bytes).collect()).into());
                }
                // Many kernels end each poll at once after the peer has shut down its side.
                if bytes == 0 {
                    crate::sleep(FULL_RETRY).await;
                }
            }
        }
        Ok(sent)
    }

    /// Splices the first parts. Returns `None` if the first must be copied.
    fn splice(&self, left: &VecDeque<Part>) -> Option<io::Result<Taken>> {
        if !left[0].is_worth_splicing || self.pipe.is_given_up.get() {
            return None;
        }
        let socket = &self.sending.0;
        self.loans.end_those_read_if_due(socket.sent.get());
        let offer = socket.splice.offer.get().max(OFFER_BYTES_MIN);
        let mut lent = Vec::new();
        let mut room = offer;
        for part in left.iter().take(PARTS_MAX).take_while(|part| part.is_worth_splicing) {
            let Some(more) = Lent::of(part.bytes.slice(..part.bytes.len().min(room))) else {
                break;
            };
            room -= more.len();
            lent.push(more);
        }
        let is_all = lent.last()?.len() == left.back()?.bytes.len() && lent.len() == left.len();
        let taken = match self.pipe.pass(&lent, socket, is_all) {
            Ok(taken) => taken,
            Err(Failure::Socket(error)) => return Some(Err(error)),
            Err(Failure::Refused(error)) => {
                self.pipe.is_given_up.set(true);
                refused("vmsplice or splice", &error, "Allow both system calls");
                return None;
            }
        };
        let next = if taken.is_full { taken.bytes.max(offer / 2) } else { offer * 2 };
        socket.splice.offer.set(next.min(PIPE_BYTES));
        let start = socket.sent.get();
        let mut at = start;
        let end = start + taken.bytes as u64;
        for part in lent {
            if at < end {
                at = end.min(at + part.len() as u64);
                self.loans.add(at, part.into_loan());
            }
        }
        Some(Ok(taken))
    }
}

/// Groups the parts: those with records that follow each other, and each other part alone.
fn stretches(parts: &[Bytes]) -> impl Iterator<Item = &[Bytes]> {
    parts.chunk_by(|one, next| one.len().min(next.len()) >= RECORDS_BYTES_MIN)
}

/// Whether to splice a stretch of a small response.
fn is_worth_lending(stretch: &[Bytes]) -> bool {
    let longest = stretch.iter().max_by_key(|part| part.len()).expect("a stretch has a part");
    Lent::is_worthwhile(longest, bytes_of(stretch))
}

/// Copies the first part, and those behind it that are not worth splicing.
fn copy(socket: &Socket, left: &VecDeque<Part>) -> io::Result<Taken> {
    let others = left.iter().skip(1).take_while(|part| !part.is_worth_splicing);
    let mut slices = Vec::new();
    let mut offered = 0;
    let mut whole = 0;
    for Part { bytes, .. } in left.front().into_iter().chain(others).take(PARTS_MAX) {
        let len = bytes.len().min(SEND_BYTES_MAX - offered);
        slices.push(IoSlice::new(&bytes[..len]));
        offered += len;
        whole += usize::from(len == bytes.len());
    }
    let mut flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    flags.set(SendFlags::MORE, whole < left.len());
    let sent = sendmsg(&socket.fd, &slices, &mut SendAncillaryBuffer::default(), flags);
    Taken::of(sent.map_err(io::Error::from), offered)
}

fn advance(left: &mut VecDeque<Part>, mut bytes: usize) {
    while let Some(part) = left.pop_front_if(|part| part.bytes.len() <= bytes) {
        bytes -= part.bytes.len();
    }
    if let Some(part) = left.front_mut() {
        part.bytes.advance(bytes);
    }
}

fn refused(what: &str, error: &io::Error, remedy: &str) {
    PAUSE.with(Pause::begin);
    PIPE.take();
    tell_refusal(&REFUSED, what, error, remedy);
}

/// What a socket took of an offer.
struct Taken {
    bytes: usize,
    is_full: bool,
}

impl Taken {
    fn of(result: io::Result<usize>, offered: usize) -> io::Result<Self> {
        use io::ErrorKind::{Interrupted, WouldBlock};
        match result {
            Ok(bytes) => Ok(Self { bytes, is_full: bytes < offered }),
            Err(error) if matches!(error.kind(), WouldBlock | Interrupted) => {
                Ok(Self { bytes: 0, is_full: true })
            }
            Err(error) => Err(error),
        }
    }
}

enum Failure {
    /// The connection is broken.
    Socket(io::Error),
    /// The kernel does not splice. Nothing was sent.
    Refused(io::Error),
}

/// A shard's pipe.
struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
    /// Takes what a full socket has left in the pipe.
    null: File,
    sockets: Rc<SocketTable>,
    /// Set after a refusal. The pipe may hold bytes then, so sends that are under way copy the rest.
    is_given_up: Cell<bool>,
}

impl Pipe {
    /// The pipe, which is opened for the first `socket` that needs it.
    fn of_shard(socket: &Socket) -> Option<Rc<Self>> {
        if let Some(pipe) = PIPE.with_borrow(Clone::clone) {
            return Some(pipe);
        }
        let sockets = SocketTable::open().and_then(|sockets| {
            let found = sockets.find(socket.local, socket.peer)?;
            found.map(|_| sockets).ok_or(io::ErrorKind::Unsupported.into())
        });
        // A connection that was reset is in no table.
        getpeername(&socket.fd).ok()?;
        let remedy = "Allow the address family AF_NETLINK, and load the module tcp_diag";
        let sockets = sockets.inspect_err(|error| refused("sock_diag", error, remedy)).ok()?;
        let remedy = "Check fs.pipe-max-size, fs.pipe-user-pages-soft and the limit of open files";
        let pipe = Self::open(sockets).inspect_err(|error| refused("a pipe", error, remedy));
        let pipe = Rc::new(pipe.ok()?);
        PIPE.set(Some(Rc::clone(&pipe)));
        Some(pipe)
    }

    fn open(sockets: SocketTable) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        // SAFETY: the call takes only numbers.
        if unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETPIPE_SZ, PIPE_BYTES) } < 0 {
            return Err(io::Error::last_os_error());
        }
        // `splice` has no MSG_NOSIGNAL, and signals the calling thread.
        // SAFETY: zeros are a valid set. The calls read and write only that set.
        unsafe {
            let mut signals: libc::sigset_t = std::mem::zeroed();
            libc::sigaddset(&raw mut signals, libc::SIGPIPE);
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, ptr::null_mut());
        }
        let null = File::options().write(true).open("/dev/null")?;
        Ok(Self { reader, writer, null, sockets: Rc::new(sockets), is_given_up: Cell::new(false) })
    }

    /// Passes as much of `parts` to the socket as it takes now. `is_all` says that no bytes follow them.
    fn pass(&self, parts: &[Lent], socket: &Socket, is_all: bool) -> Result<Taken, Failure> {
        let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let pipe = self.writer.as_raw_fd();
        let vectors = slices.as_ptr().cast();
        // SAFETY: an `IoSlice` is an `iovec`. The kernel only reads the bytes, and they are never written again.
        let piped = unsafe { libc::vmsplice(pipe, vectors, slices.len(), libc::SPLICE_F_NONBLOCK) };
        let piped = count(piped).map_err(Failure::Refused)?;
        let is_last = is_all && piped == parts.iter().map(|part| part.len()).sum::<usize>();
        let more = if is_last { 0 } else { libc::SPLICE_F_MORE };
        let taken = Taken::of(self.drain(socket.fd.as_raw_fd(), piped, more), piped);
        let rest = piped - taken.as_ref().map_or(0, |taken| taken.bytes);
        if rest > 0 && self.drain(self.null.as_raw_fd(), rest, 0).ok() != Some(rest) {
            self.is_given_up.set(true);
            refused("a splice to /dev/null", &io::Error::last_os_error(), "Check that device");
        }
        taken.map_err(|error| match error.raw_os_error() {
            Some(libc::EINVAL | libc::ENOSYS | libc::EOPNOTSUPP | libc::EPERM | libc::EACCES) => {
                Failure::Refused(error)
            }
            _ => Failure::Socket(error),
        })
    }

    fn drain(&self, to: RawFd, bytes: usize, flags: u32) -> io::Result<usize> {
        let from = self.reader.as_raw_fd();
        let nowhere = ptr::null_mut();
        let flags = flags | libc::SPLICE_F_NONBLOCK;
        // SAFETY: no pointer is passed.
        count(unsafe { libc::splice(from, nowhere, to, nowhere, bytes, flags) })
    }
}

/// The result of a system call that returns a number of bytes.
fn count(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}
