//! Listeners and connections.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::Add;
use std::time::Duration;

use bytes::Bytes;

use crate::memory::Buffer;
use crate::ring;

/// A bound TCP port.
pub struct Listener(ListenerInner);

enum ListenerInner {
    Ring(ring::Listener),
    #[cfg(feature = "sim")]
    Sim(crate::sim::Listener),
}

/// Options for the kernel. The simulation ignores them. By default, the kernel chooses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SocketOptions {
    /// Maximum number of connections that wait to be accepted. net.core.somaxconn limits it.
    pub backlog: Option<u32>,
    /// Send buffer of each connection, in bytes. Its size is then fixed.
    pub send_buffer_bytes: Option<usize>,
    /// Receive buffer of each connection, in bytes. Its size is then fixed.
    pub receive_buffer_bytes: Option<usize>,
}

/// The name by which other hosts know this one: the whole one, if `/etc/hosts` or a name server has it.
pub async fn host_name() -> String {
    world!(crate::offload(ring::host_name).await, "localhost".to_owned())
}

/// The addresses of a host name, with port 0. Lookups have threads of their own, so a silent name server delays only its like.
pub async fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    let name = (host.to_owned(), 0);
    let resolve = move || name.to_socket_addrs().map(Vec::from_iter);
    world!(ring::offload_lookup(resolve).await, crate::sim::look_up(host).await)
}

/// The recent activity of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Traffic {
    /// Time since bytes last came from the peer.
    pub received: Duration,
    /// Time since bytes were last sent. If bytes are waiting to be sent, the peer has taken none since.
    pub sent: Duration,
    /// Whether the peer closed its end, or the connection broke.
    pub peer_closed: bool,
}

/// Bytes of records by the way in which they were sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sent {
    /// Copied into the kernel.
    pub copy: u64,
    /// Spliced to a peer on this host.
    pub splice: u64,
    /// Read from our memory by the network card.
    pub send_zc: u64,
}

impl Sent {
    /// All of `bytes` were copied.
    pub fn copy(bytes: usize) -> Self {
        Self { copy: bytes as u64, ..Self::default() }
    }
}

impl Add for Sent {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            copy: self.copy + other.copy,
            splice: self.splice + other.splice,
            send_zc: self.send_zc + other.send_zc,
        }
    }
}

/// The error of a send that [`Connection::interrupt_send`] has ended: the bytes that the kernel has not taken. The connection
/// works on, and they must be sent next.
#[derive(Debug)]
pub struct Unsent(pub Vec<Bytes>);

impl fmt::Display for Unsent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the send was interrupted")
    }
}

impl Error for Unsent {}

impl From<Unsent> for io::Error {
    fn from(unsent: Unsent) -> Self {
        Self::new(io::ErrorKind::Interrupted, unsent)
    }
}

impl Listener {
    /// Binds and listens, with SO_REUSEADDR. Port 0 takes a free port.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let bound = Self::bind_with(address, SocketOptions::default()).await?;
        bound.listen()?;
        Ok(bound)
    }

    /// Binds, with options for accepted connections. Peers are refused until [`Listener::listen`].
    #[allow(clippy::unused_async, reason = "the simulated twin awaits")]
    pub async fn bind_with(address: SocketAddr, options: SocketOptions) -> io::Result<Self> {
        world!(
            Ok(Self(ListenerInner::Ring(ring::Listener::bind(address, options)?))),
            Ok(Self(ListenerInner::Sim(crate::sim::Listener::bind(address).await?)))
        )
    }

    /// From now on, peers can connect.
    pub fn listen(&self) -> io::Result<()> {
        match &self.0 {
            ListenerInner::Ring(listener) => listener.listen(),
            #[cfg(feature = "sim")]
            ListenerInner::Sim(listener) => {
                listener.listen();
                Ok(())
            }
        }
    }

    /// Waits for the next connection, which has TCP_NODELAY and SO_KEEPALIVE. Cancel-safe: a connection that
    /// arrives after the future was dropped is closed.
    pub async fn accept(&self) -> io::Result<Connection> {
        match &self.0 {
            ListenerInner::Ring(listener) => Ok(Connection(Inner::Ring(listener.accept().await?))),
            #[cfg(feature = "sim")]
            ListenerInner::Sim(listener) => Ok(Connection(Inner::Sim(listener.accept().await?))),
        }
    }

    /// The bound address, with the real port.
    pub fn local_addr(&self) -> SocketAddr {
        match &self.0 {
            ListenerInner::Ring(listener) => listener.local_addr(),
            #[cfg(feature = "sim")]
            ListenerInner::Sim(listener) => listener.local_addr(),
        }
    }
}

/// Opens a connection with TCP_NODELAY and SO_KEEPALIVE.
pub async fn connect(address: SocketAddr) -> io::Result<Connection> {
    world!(
        Ok(Connection(Inner::Ring(ring::connect(address).await?))),
        Ok(Connection(Inner::Sim(crate::sim::connect(address).await?)))
    )
}

/// An open TCP connection. Clones are the same connection: a reader task and a writer task share it.
#[derive(Clone)]
pub struct Connection(Inner);

#[derive(Clone)]
enum Inner {
    Ring(ring::Connection),
    #[cfg(feature = "sim")]
    Sim(crate::sim::Connection),
}

impl Connection {
    /// Takes over a connection that a thread has accepted by itself. It gets TCP_NODELAY and SO_KEEPALIVE.
    pub fn adopt(stream: std::net::TcpStream) -> io::Result<Self> {
        Ok(Self(Inner::Ring(ring::Connection::new(stream.into())?)))
    }

    /// Receives once into the free part of the buffer, which must not be empty. On `Ok(n)`, the buffer has
    /// grown by `n` bytes. `n` is 0 at the end of the stream.
    pub async fn recv(&self, buffer: Buffer) -> (io::Result<usize>, Buffer) {
        let upto = buffer.capacity();
        self.recv_upto(buffer, upto).await
    }

    /// The same, but fills the buffer only up to `upto` bytes in all. The rest is left for the next receive.
    pub async fn recv_upto(&self, buffer: Buffer, upto: usize) -> (io::Result<usize>, Buffer) {
        assert!((buffer.len() + 1..=buffer.capacity()).contains(&upto), "no room to receive into");
        each!(&self.0, connection => connection.recv_upto(buffer, upto).await)
    }

    /// Receives until the buffer holds `want` bytes in all. Returns `UnexpectedEof` if the stream ends before.
    pub async fn recv_exact(&self, buffer: Buffer, want: usize) -> (io::Result<()>, Buffer) {
        assert!(want <= buffer.capacity(), "want {want} bytes in {}", buffer.capacity());
        if buffer.len() >= want {
            return (Ok(()), buffer);
        }
        each!(&self.0, connection => connection.recv_exact(buffer, want).await)
    }

    /// Whether the last receive left bytes with the kernel. The next receive then returns at once.
    pub fn has_more(&self) -> bool {
        each!(&self.0, connection => connection.has_more())
    }

    /// How many bytes the kernel has received that were not taken yet. This is a system call.
    pub fn unread(&self) -> usize {
        each!(&self.0, connection => connection.unread())
    }

    /// Shrinks the receive buffer to `bytes`, or to twice `net.core.rmem_max`, until [`Connection::restore_receive_buffer`].
    /// Returns false and changes nothing if its size is fixed, or if the peer may still send into it.
    pub fn limit_receive_buffer(&self, bytes: usize) -> bool {
        match &self.0 {
            Inner::Ring(connection) => connection.limit_receive_buffer(bytes),
            #[cfg(feature = "sim")]
            Inner::Sim(_) => false,
        }
    }

    /// Ends that limit. The buffer gets about its earlier size.
    pub fn restore_receive_buffer(&self) {
        match &self.0 {
            Inner::Ring(connection) => connection.restore_receive_buffer(),
            #[cfg(feature = "sim")]
            Inner::Sim(_) => {}
        }
    }

    /// The recent activity of the connection. This is a system call, so do not use it for each request.
    pub fn traffic(&self) -> Traffic {
        each!(&self.0, connection => connection.traffic())
    }

    /// Sends all parts in order. Only one task may send at a time.
    pub async fn send(&self, parts: Vec<Bytes>) -> io::Result<()> {
        each!(&self.0, connection => connection.send(parts).await)
    }

    /// The same, but without a copy where that is cheaper.
    pub async fn send_records(&self, parts: Vec<Bytes>) -> io::Result<Sent> {
        each!(&self.0, connection => connection.send_records(parts).await)
    }

    /// Waits until a send would pass on some bytes at once, or would fail. Returns false if it was interrupted.
    pub async fn writable(&self) -> io::Result<bool> {
        each!(&self.0, connection => connection.writable().await)
    }

    /// Ends a send that waits for the peer with the error [`Unsent`]. A send that makes progress at this moment may go on.
    pub fn interrupt_send(&self) {
        each!(&self.0, connection => connection.interrupt_send());
    }

    /// The same for a receive. Its error is `Interrupted`, and its buffer has all that was taken from the kernel.
    pub fn interrupt_receive(&self) {
        each!(&self.0, connection => connection.interrupt_receive());
    }

    /// The peer's address.
    pub fn peer(&self) -> SocketAddr {
        each!(&self.0, connection => connection.peer())
    }

    /// Our own address.
    pub fn local(&self) -> SocketAddr {
        each!(&self.0, connection => connection.local())
    }

    /// Ends both directions. Pending and later receives and sends fail. The socket is closed with the last
    /// clone.
    pub fn shutdown(&self) {
        each!(&self.0, connection => connection.shutdown());
    }

    /// Detaches the connection from this shard, so that it can be mailed to another. Panics if another clone or
    /// an operation on it still exists.
    pub fn detach(self) -> Detached {
        Detached(match self.0 {
            Inner::Ring(connection) => DetachedInner::Ring(connection.detach()),
            #[cfg(feature = "sim")]
            Inner::Sim(connection) => DetachedInner::Sim(connection.detach()),
        })
    }
}

/// A connection on its way to another shard. Dropping it closes the connection.
pub struct Detached(DetachedInner);

enum DetachedInner {
    Ring(ring::Detached),
    #[cfg(feature = "sim")]
    Sim(crate::sim::Detached),
}

impl Detached {
    /// Attaches the connection to this shard.
    pub fn attach(self) -> Connection {
        Connection(match self.0 {
            DetachedInner::Ring(detached) => Inner::Ring(detached.attach()),
            #[cfg(feature = "sim")]
            DetachedInner::Sim(detached) => Inner::Sim(detached.attach()),
        })
    }
}
