//! Operations on sockets.

mod loans;
mod records;
mod send_zc;
mod socket_table;
mod splice;

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rustix::net::{
    AddressFamily, RecvFlags, Shutdown, SocketFlags, SocketType, bind, getpeername, getsockname,
    listen, recv, shutdown, socket_with, sockopt,
};

use self::send_zc::InKernel;
pub(crate) use self::send_zc::held_bytes as send_zc_bytes;
use super::call::{Call, SocketCall};
use super::op::{
    Key, Notified, Operation, Orphan, Step, at_once, interrupt, is_interruption, submit,
};
use super::parts::Parts;
use crate::memory::Buffer;
use crate::net::{SocketOptions, Traffic, Unsent};

/// Default number of connections that wait in the kernel to be accepted. net.core.somaxconn limits it.
const BACKLOG: u32 = 4096;

/// Maximum size of one send. The kernel copies the bytes during the shard's turn, while other tasks wait.
const SEND_BYTES_MAX: usize = 256 << 10;

/// The kernel takes no more bytes while it has so many that it has not sent. Otherwise it takes up to 4 MiB for a peer that does
/// not read, and no budget counts them. Bytes in flight are not limited, so a long link stays full.
const UNSENT_BYTES_MAX: libc::c_int = 128 << 10;

/// Maximum size of one receive.
const RECEIVE_BYTES_MAX: usize = 1 << 30;

/// The socket option whose first numbers are the used bytes of the receive buffer, and its size.
const SO_MEMINFO: libc::c_int = 55;
/// The socket option that tells which buffers have fixed sizes (Linux 5.15).
const SO_BUF_LOCK: libc::c_int = 72;
/// Its bit for the receive buffer.
const SOCK_RCVBUF_LOCK: libc::c_int = 2;

fn new_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    Ok(socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?)
}

fn address_of(address: rustix::net::SocketAddrAny) -> io::Result<SocketAddr> {
    Ok(SocketAddr::try_from(address)?)
}

fn is_on_this_host(peer: SocketAddr, local: SocketAddr) -> bool {
    let peer = peer.ip().to_canonical();
    peer.is_loopback() || peer == local.ip().to_canonical()
}

pub(crate) struct Listener {
    fd: Rc<OwnedFd>,
    address: SocketAddr,
    backlog: i32,
}

impl Listener {
    pub(crate) fn bind(address: SocketAddr, options: SocketOptions) -> io::Result<Self> {
        let fd = new_socket(address)?;
        sockopt::set_socket_reuseaddr(&fd, true)?;
        // This must happen before `listen`: accepted sockets inherit the sizes, and the TCP window scale is
        // fixed in the handshake.
        if let Some(bytes) = options.send_buffer_bytes {
            sockopt::set_socket_send_buffer_size(&fd, bytes)?;
        }
        if let Some(bytes) = options.receive_buffer_bytes {
            sockopt::set_socket_recv_buffer_size(&fd, bytes)?;
        }
        bind(&fd, &address)?;
        let address = address_of(getsockname(&fd)?)?;
        let backlog = i32::try_from(options.backlog.unwrap_or(BACKLOG)).unwrap_or(i32::MAX);
        Ok(Self { fd: Rc::new(fd), address, backlog })
    }

    pub(crate) fn listen(&self) -> io::Result<()> {
        Ok(listen(&self.fd, self.backlog)?)
    }

    pub(crate) async fn accept(&self) -> io::Result<Connection> {
        loop {
            let accept = Accept { listener: Rc::clone(&self.fd), accepted: None };
            let accepted = submit(accept).await.accepted.expect("done").and_then(Connection::new);
            match accepted {
                // The connection was closed before we accepted it. That is no error of the listener.
                Err(error) if is_gone(error.kind()) => {}
                accepted => return accepted,
            }
        }
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

fn is_gone(error: io::ErrorKind) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, InvalidInput, NotConnected};
    // Setting TCP_NODELAY on a connection that was reset gives EINVAL.
    matches!(error, ConnectionAborted | ConnectionReset | InvalidInput | NotConnected)
}

struct Accept {
    listener: Rc<OwnedFd>,
    // Dropped, and so closed, with an orphan.
    accepted: Option<io::Result<OwnedFd>>,
}

impl Operation for Accept {
    const ORPHAN: Orphan = Orphan::Cancel;

    fn call(&mut self) -> Call {
        Call::Socket(self.listener.as_raw_fd(), SocketCall::Accept)
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        // SAFETY: the kernel made it for us, and nobody else has it.
        self.accepted = Some(result.map(|fd| unsafe { OwnedFd::from_raw_fd(fd as i32) }));
        Step::Done
    }
}

pub(crate) async fn connect(address: SocketAddr) -> io::Result<Connection> {
    let socket = Rc::new(new_socket(address)?);
    let (raw, len) = raw_address(address);
    let connect = Connect { socket, address: Box::new(raw), len, result: Ok(()) };
    let connect = submit(connect).await;
    connect.result?;
    let socket = Rc::into_inner(connect.socket).expect("only the operation had it");
    Connection::new(socket)
}

pub(super) fn raw_address(address: SocketAddr) -> (libc::sockaddr_storage, u32) {
    // SAFETY: zeros are a valid address storage (family "unspecified").
    let mut storage: libc::sockaddr_storage = unsafe { std::mem::zeroed() };
    let len = match address {
        SocketAddr::V4(v4) => {
            let raw = libc::sockaddr_in {
                sin_family: libc::AF_INET as u16,
                sin_port: v4.port().to_be(),
                sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(v4.ip().octets()) },
                sin_zero: [0; 8],
            };
            // SAFETY: a storage is large enough and aligned for every kind of address.
            unsafe { (&raw mut storage).cast::<libc::sockaddr_in>().write(raw) };
            size_of_val(&raw)
        }
        SocketAddr::V6(v6) => {
            let raw = libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as u16,
                sin6_port: v6.port().to_be(),
                sin6_flowinfo: v6.flowinfo(),
                sin6_addr: libc::in6_addr { s6_addr: v6.ip().octets() },
                sin6_scope_id: v6.scope_id(),
            };
            // SAFETY: as above.
            unsafe { (&raw mut storage).cast::<libc::sockaddr_in6>().write(raw) };
            size_of_val(&raw)
        }
    };
    (storage, len as u32)
}

struct Connect {
    socket: Rc<OwnedFd>,
    address: Box<libc::sockaddr_storage>,
    len: u32,
    result: io::Result<()>,
}

impl Operation for Connect {
    const ORPHAN: Orphan = Orphan::Cancel;

    fn call(&mut self) -> Call {
        let address = (&raw const *self.address).cast();
        Call::Socket(self.socket.as_raw_fd(), SocketCall::Connect { address, len: self.len })
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        self.result = result.map(|_| ());
        Step::Done
    }
}

#[derive(Clone)]
pub(crate) struct Connection(Rc<Socket>);

struct Socket {
    fd: OwnedFd,
    peer: SocketAddr,
    local: SocketAddr,
    is_shut: Cell<bool>,
    is_sending: Cell<bool>,
    /// Whether the last receive left bytes with the kernel.
    has_more: Cell<bool>,
    /// Bytes that were sent since the connection began.
    sent: Cell<u64>,
    /// While the receive buffer is limited: the size that the kernel had given it.
    tuned_bytes: Cell<Option<usize>>,
    /// The latest operation that sends, or waits for room.
    send: Cell<Option<Key>>,
    /// The latest operation that receives.
    receive: Cell<Option<Key>>,
    splice: splice::State,
    reports: Rc<send_zc::Reports>,
}

impl Socket {
    /// The error for an interrupted send whose bytes count as sent already.
    #[cold]
    fn take_back(&self, rest: Vec<Bytes>) -> io::Error {
        self.sent.update(|sent| sent - rest.iter().map(|part| part.len() as u64).sum::<u64>());
        Unsent(rest).into()
    }

    /// Waits until the socket takes bytes, or is broken. Returns false if it was interrupted.
    async fn writable(self: &Rc<Self>) -> io::Result<bool> {
        let operation = Writable { socket: Rc::clone(self), result: Ok(()) };
        match submit(operation).noted_in(&self.send).await.result {
            Err(error) if is_interruption(&error) => Ok(false),
            result => result.map(|()| true),
        }
    }
}

impl Connection {
    pub(crate) fn new(fd: OwnedFd) -> io::Result<Self> {
        sockopt::set_tcp_nodelay(&fd, true)?;
        sockopt::set_socket_keepalive(&fd, true)?;
        // A sandbox may lack the option. The connection works without it.
        let _ = set_option(&fd, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX);
        // This fails if the peer has already disconnected.
        let peer = getpeername(&fd)?.ok_or(io::ErrorKind::NotConnected)?;
        let peer = address_of(peer)?;
        let local = address_of(getsockname(&fd)?)?;
        if is_on_this_host(peer, local) {
            // No link can be congested. BBR would still pace the sends by timers, which takes a third of a fetch's CPU time.
            // Every kernel has Reno. If it is refused, the host's default stays.
            let _ = sockopt::set_tcp_congestion(&fd, "reno");
        }
        Ok(Detached { fd, peer, local, sent: 0 }.attach())
    }

    pub(crate) fn recv_upto(
        &self,
        buffer: Buffer,
        upto: usize,
    ) -> impl Future<Output = (io::Result<usize>, Buffer)> {
        self.receive(buffer, Want::Some { upto })
    }

    pub(crate) async fn recv_exact(&self, buffer: Buffer, want: usize) -> (io::Result<()>, Buffer) {
        let (received, buffer) = self.receive(buffer, Want::All { upto: want }).await;
        (received.map(drop), buffer)
    }

    async fn receive(&self, buffer: Buffer, want: Want) -> (io::Result<usize>, Buffer) {
        if self.0.is_shut.get() {
            return (Err(shut_down()), buffer);
        }
        let before = buffer.len();
        let operation = Receive { socket: Rc::clone(&self.0), buffer, want, result: Ok(()) };
        let Receive { buffer, result, .. } = *submit(operation).noted_in(&self.0.receive).await;
        let result = match (result, want) {
            (Err(error), _) if !is_interruption(&error) => Err(error),
            (Ok(()), Want::Some { .. }) => Ok(buffer.len() - before),
            (Ok(()), Want::All { upto }) if buffer.len() == upto => Ok(upto - before),
            _ => Err(io::ErrorKind::Interrupted.into()),
        };
        (result, buffer)
    }

    pub(crate) async fn send(&self, parts: Vec<Bytes>) -> io::Result<()> {
        self.0
            .sent
            .set(self.0.sent.get() + parts.iter().map(|part| part.len() as u64).sum::<u64>());
        let parts = Parts::new(parts, SEND_BYTES_MAX);
        if self.0.is_shut.get() {
            return Err(shut_down());
        }
        if parts.is_empty() {
            return Ok(());
        }
        let operation = Send::new(Sending::begin(&self.0), parts, None);
        let done = submit(operation).noted_in(&self.0.send).await;
        if done.is_interrupted() {
            return Err(self.0.take_back(done.parts.into_rest()));
        }
        done.result
    }

    pub(crate) async fn writable(&self) -> io::Result<bool> {
        self.0.writable().await
    }

    pub(crate) fn interrupt_send(&self) {
        interrupt(&self.0.send);
    }

    pub(crate) fn interrupt_receive(&self) {
        interrupt(&self.0.receive);
    }

    pub(crate) fn has_more(&self) -> bool {
        self.0.has_more.get()
    }

    pub(crate) fn unread(&self) -> usize {
        rustix::io::ioctl_fionread(&self.0.fd).map_or(0, |bytes| bytes as usize)
    }

    pub(crate) fn limit_receive_buffer(&self, bytes: usize) -> bool {
        let Socket { fd, tuned_bytes, .. } = &*self.0;
        // The kernel would drop what it has offered to take, and the peer would back off for seconds.
        if !is_window_closed(fd) {
            return false;
        }
        if tuned_bytes.get().is_none() {
            // A size that the operator has set stays. Without the option, the limit could not be ended.
            if buffer_locks(fd).is_none_or(|locks| locks & SOCK_RCVBUF_LOCK != 0) {
                return false;
            }
            tuned_bytes.set(sockopt::socket_recv_buffer_size(fd).ok());
        }
        // The kernel doubles the value, and stops its tuning.
        sockopt::set_socket_recv_buffer_size(fd, bytes / 2).expect("every TCP socket has this");
        // The answer to a probe of the peer may have opened the window meanwhile.
        let is_safe = is_window_closed(fd);
        if !is_safe {
            self.restore_receive_buffer();
        }
        is_safe
    }

    pub(crate) fn restore_receive_buffer(&self) {
        // The kernel's tuning acts only on a rate above the earlier maximum, which a small buffer cannot reach.
        if let Some(bytes) = self.0.tuned_bytes.get() {
            self.make_room(bytes / 2);
            self.0.tuned_bytes.set(None);
        }
    }

    /// Enlarges the receive buffer for `bytes`, up to the maximum of `net.ipv4.tcp_rmem`.
    fn make_room(&self, bytes: usize) {
        if let Some(locks) = self.0.tuned_bytes.get().and_then(|_| buffer_locks(&self.0.fd)) {
            let _ =
                set_option(&self.0.fd, libc::SOL_SOCKET, SO_BUF_LOCK, locks & !SOCK_RCVBUF_LOCK);
        }
        // The kernel enlarges the receive buffer until it holds the low-water mark (tcp_set_rcvlowat), and leaves it so.
        // Unlike SO_RCVBUF, this does not end its own tuning. Half as much again is for its bookkeeping.
        set_low_water(&self.0.fd, i32::try_from(bytes + bytes / 2).unwrap_or(i32::MAX));
        set_low_water(&self.0.fd, 1);
        // Only a receive tells the peer of the larger window. If it takes an error, the next one finds the end of the stream.
        let _ = recv(&self.0.fd, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let info = tcp_info(&self.0.fd);
        let ago = |ms| Duration::from_millis(u64::from(ms));
        Traffic {
            received: ago(info.tcpi_last_data_recv),
            sent: ago(info.tcpi_last_data_sent),
            peer_closed: matches!(info.tcpi_state, TCP_CLOSE | TCP_CLOSE_WAIT),
        }
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    pub(crate) fn local(&self) -> SocketAddr {
        self.0.local
    }

    pub(crate) fn shutdown(&self) {
        self.0.is_shut.set(true);
        // This fails if the peer has already closed the connection.
        let _ = shutdown(&self.0.fd, Shutdown::Both);
    }

    pub(crate) fn detach(self) -> Detached {
        let socket = Rc::into_inner(self.0).expect("detached with a clone or an operation alive");
        Detached { fd: socket.fd, peer: socket.peer, local: socket.local, sent: socket.sent.get() }
    }
}

/// TCP states in which the peer sends no more (include/net/tcp_states.h).
const TCP_CLOSE: u8 = 7;
/// See `TCP_CLOSE`.
const TCP_CLOSE_WAIT: u8 = 8;

fn tcp_info(fd: &OwnedFd) -> libc::tcp_info {
    // SAFETY: the struct has only numbers, for which zeros are valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = size_of_val(&info) as libc::socklen_t;
    let to = (&raw mut info).cast();
    // SAFETY: the kernel writes at most `len` bytes to `info`, which is that long.
    let result = unsafe {
        libc::getsockopt(fd.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut len)
    };
    assert_eq!(result, 0, "every TCP socket has this: {}", io::Error::last_os_error());
    info
}

/// Whether the peer may send nothing: the last window that it was offered is empty.
fn is_window_closed(fd: &OwnedFd) -> bool {
    /// The place of `tcpi_rcv_wnd` in `tcp_info` (Linux 6.2). The crate libc lacks that field.
    const WINDOW_AT: usize = 58;
    match numbers::<{ WINDOW_AT + 1 }>(fd, libc::IPPROTO_TCP, libc::TCP_INFO) {
        Some(info) => info[WINDOW_AT] == 0,
        None => is_full_and_quiet(fd),
    }
}

/// The same for Linux 6.1. It offers no window once less than a sixteenth of the buffer is free, and a peer that has paused
/// since then has used its last window.
fn is_full_and_quiet(fd: &OwnedFd) -> bool {
    const QUIET_MS_MIN: u32 = 500;
    let memory = numbers(fd, libc::SOL_SOCKET, SO_MEMINFO);
    memory.is_some_and(|[used, size]| size.saturating_sub(used) < size / 16)
        && tcp_info(fd).tcpi_last_data_recv >= QUIET_MS_MIN
}

/// The first numbers of a socket option, if the kernel has so many.
fn numbers<const N: usize>(
    fd: &OwnedFd,
    level: libc::c_int,
    name: libc::c_int,
) -> Option<[u32; N]> {
    let mut numbers = [0; N];
    let mut len = size_of_val(&numbers) as libc::socklen_t;
    let to = numbers.as_mut_ptr().cast();
    // SAFETY: the kernel writes at most `len` bytes to `numbers`, which is that long.
    let result = unsafe { libc::getsockopt(fd.as_raw_fd(), level, name, to, &raw mut len) };
    (result == 0 && len as usize == size_of_val(&numbers)).then_some(numbers)
}

/// The value of [`SO_BUF_LOCK`], if the kernel has that option.
fn buffer_locks(fd: &OwnedFd) -> Option<libc::c_int> {
    numbers(fd, libc::SOL_SOCKET, SO_BUF_LOCK).map(|[locks]| locks.cast_signed())
}

fn set_low_water(fd: &OwnedFd, bytes: libc::c_int) {
    set_option(fd, libc::SOL_SOCKET, libc::SO_RCVLOWAT, bytes).expect("every TCP socket has this");
}

fn set_option(
    fd: &OwnedFd,
    level: libc::c_int,
    name: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the kernel reads `len` bytes of `value`, which is that long.
    let result =
        unsafe { libc::setsockopt(fd.as_raw_fd(), level, name, (&raw const value).cast(), len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn shut_down() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the connection was shut down on our side")
}

#[derive(Clone, Copy)]
enum Want {
    /// Any number of bytes, up to `upto` in the buffer in all.
    Some { upto: usize },
    /// Exactly `upto` bytes in the buffer in all.
    All { upto: usize },
}

struct Receive {
    socket: Rc<Socket>,
    buffer: Buffer,
    want: Want,
    result: io::Result<()>,
}

impl Operation for Receive {
    const ORPHAN: Orphan = Orphan::Cancel;

    fn call(&mut self) -> Call {
        let has_arrived = self.socket.has_more.replace(false);
        let held = self.buffer.len();
        let (Want::Some { upto } | Want::All { upto }) = self.want;
        let want = at_once((upto - held).min(RECEIVE_BYTES_MAX));
        // SAFETY: `held` is within the buffer.
        let to = unsafe { self.buffer.start().add(held) };
        let call = SocketCall::Receive { to, len: want as u32, has_arrived };
        Call::Socket(self.socket.fd.as_raw_fd(), call)
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        match result {
            Ok(0) if self.socket.is_shut.get() => self.result = Err(shut_down()),
            Ok(0) => match self.want {
                Want::Some { .. } => {}
                Want::All { .. } => self.result = Err(io::ErrorKind::UnexpectedEof.into()),
            },
            Ok(got) => {
                let held = self.buffer.len() + got as usize;
                self.buffer.set_len(held);
                if let Want::All { upto } = self.want
                    && held < upto
                {
                    return Step::Again;
                }
            }
            Err(error) => self.result = Err(error),
        }
        Step::Done
    }

    fn leaves_more(&mut self) {
        self.socket.has_more.set(true);
    }
}

/// Holds the socket, and ensures that only one task sends on it.
struct Sending(Rc<Socket>);

impl Sending {
    fn begin(socket: &Rc<Socket>) -> Self {
        assert!(!socket.is_sending.replace(true), "one sender at a time");
        Self(Rc::clone(socket))
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.is_sending.set(false);
    }
}

struct Send {
    sending: Sending,
    parts: Parts,
    /// The same bytes, if the kernel is to send them without a copy.
    in_kernel: Option<Rc<InKernel>>,
    message: libc::msghdr,
    result: io::Result<()>,
}

impl Send {
    fn new(sending: Sending, parts: Parts, in_kernel: Option<Rc<InKernel>>) -> Self {
        // SAFETY: zeros are a valid message header without address, data or control.
        let message = unsafe { std::mem::zeroed() };
        Self { sending, parts, in_kernel, message, result: Ok(()) }
    }

    /// Whether it has ended before its last byte, although the connection works.
    fn is_interrupted(&self) -> bool {
        !self.parts.is_empty() && self.result.as_ref().err().is_none_or(is_interruption)
    }
}

impl Operation for Send {
    // A partly sent frame cannot be taken back, and the connection is useless after it.
    const ORPHAN: Orphan = Orphan::Cancel;

    fn call(&mut self) -> Call {
        let (start, count) = self.parts.vectors();
        self.message.msg_iov = start;
        self.message.msg_iovlen = count;
        let message = &raw const self.message;
        let is_zero_copy = self.in_kernel.is_some();
        Call::Socket(self.sending.0.fd.as_raw_fd(), SocketCall::Send { message, is_zero_copy })
    }

    fn kept(&self) -> Option<Rc<dyn Notified>> {
        Some(self.in_kernel.clone()?)
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        match result {
            Ok(0) => self.result = Err(io::ErrorKind::WriteZero.into()),
            Ok(sent) => {
                self.parts.advance(sent as usize);
                if !self.parts.is_empty() {
                    return Step::Again;
                }
            }
            Err(error) => self.result = Err(error),
        }
        Step::Done
    }
}

/// Waits until a socket takes bytes, or is broken.
struct Writable {
    socket: Rc<Socket>,
    result: io::Result<()>,
}

impl Operation for Writable {
    const ORPHAN: Orphan = Orphan::Cancel;

    fn call(&mut self) -> Call {
        Call::Socket(self.socket.fd.as_raw_fd(), SocketCall::Writable)
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        self.result = result.map(drop);
        Step::Done
    }
}

pub(crate) struct Detached {
    fd: OwnedFd,
    peer: SocketAddr,
    local: SocketAddr,
    sent: u64,
}

impl Detached {
    pub(crate) fn attach(self) -> Connection {
        let Self { fd, peer, local, sent } = self;
        let sent = Cell::new(sent);
        let splice = splice::State::default();
        let reports = Rc::default();
        let [is_shut, is_sending, has_more] = [(); 3].map(|()| Cell::new(false));
        Connection(Rc::new(Socket {
            fd,
            peer,
            local,
            is_shut,
            is_sending,
            has_more,
            sent,
            tuned_bytes: Cell::new(None),
            send: Cell::new(None),
            receive: Cell::new(None),
            splice,
            reports,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Or the connection of a host that lost its power stays for ever while its request waits.
    #[test]
    fn the_kernel_probes_a_silent_peer() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = Connection::new(listener.accept().unwrap().0.into()).unwrap();
        assert_eq!(sockopt::socket_keepalive(&accepted.0.fd), Ok(true));
    }

    fn send_until(client: &std::net::TcpStream, is_done: impl Fn() -> bool) {
        while !is_done() {
            let _ = rustix::net::send(client, &[0; 16 << 10], rustix::net::SendFlags::DONTWAIT);
            std::thread::sleep(Duration::from_micros(100));
        }
    }

    /// Sends until the window of `accepted` is closed.
    fn fill(client: &std::net::TcpStream, accepted: &Connection) {
        send_until(client, || is_window_closed(&accepted.0.fd));
    }

    #[test]
    fn a_receive_buffer_is_limited_and_restored_unless_the_operator_has_set_its_size() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = Connection::new(listener.accept().unwrap().0.into()).unwrap();
        let fd = &accepted.0.fd;
        let size = || sockopt::socket_recv_buffer_size(fd).unwrap();
        accepted.make_room(1 << 20);
        assert!(!accepted.limit_receive_buffer(200_000), "the peer may use its window");
        assert!(size() > 1 << 20, "{}", size());
        while !accepted.limit_receive_buffer(200_000) {
            fill(&client, &accepted);
        }
        assert_eq!(size(), 200_000);
        accepted.restore_receive_buffer();
        assert!(size() > 1 << 20, "{}", size());
        assert_eq!(buffer_locks(fd), Some(0), "the kernel tunes it again");

        sockopt::set_socket_recv_buffer_size(fd, 150_000).unwrap();
        fill(&client, &accepted);
        assert!(!accepted.limit_receive_buffer(200_000));
        accepted.restore_receive_buffer();
        assert_eq!((size(), buffer_locks(fd)), (300_000, Some(SOCK_RCVBUF_LOCK)));
    }

    #[test]
    fn a_buffer_that_shrinks_under_a_busy_peer_first_takes_what_it_has_offered() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = Connection::new(listener.accept().unwrap().0.into()).unwrap();
        let fd = &accepted.0.fd;
        accepted.make_room(2 << 20);
        send_until(&client, || {
            accepted.unread() > 512 << 10 && accepted.limit_receive_buffer(256 << 10)
        });
        assert!(accepted.unread() > 1 << 20, "{}", accepted.unread());
        while accepted.unread() > 0 {
            recv(fd, &mut [0; 16 << 10], RecvFlags::DONTWAIT).unwrap();
        }
        // Linux 6.1 closes the window of so small a buffer while a third is free, which `is_full_and_quiet` does not see.
        let is_quiet = || accepted.unread() > 0 && tcp_info(fd).tcpi_last_data_recv >= 2000;
        send_until(&client, || is_window_closed(fd) || is_quiet());
        assert!(accepted.unread() < 512 << 10, "{}", accepted.unread());
    }

    #[test]
    fn the_kernel_takes_little_for_a_peer_that_does_not_read() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        sockopt::set_socket_recv_buffer_size(&client, 64 << 10).unwrap();
        let accepted = Connection::new(listener.accept().unwrap().0.into()).unwrap();
        let bytes = vec![0; SEND_BYTES_MAX];
        let send = || rustix::net::send(&accepted.0.fd, &bytes, rustix::net::SendFlags::DONTWAIT);
        let taken: usize = std::iter::from_fn(|| send().ok()).sum();
        assert!(taken < 512 << 10, "{taken}");
    }
}
