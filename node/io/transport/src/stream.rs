//! A connection, plain or with TLS.

use crate::handshake::{self, HandshakeError, Turns};
use crate::patience::within;
use crate::secured::{PIECE_BYTES, Secured};
use bytes::Bytes;
use flowstone_runtime::{self as runtime, Buffer, Connection, Sent, Traffic};
use flowstone_tls::Session;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// An open connection. Clones are the same connection: a reader task and a writer task share it.
#[derive(Clone)]
pub struct Stream {
    socket: Connection,
    /// `None` for a plain connection.
    tls: Option<Rc<Secured>>,
}

impl Stream {
    /// A plain connection.
    pub fn plain(socket: Connection) -> Self {
        Self { socket, tls: None }
    }

    /// A connection with TLS. Its handshake comes next.
    pub fn secured(socket: Connection, session: Session) -> Self {
        Self { socket, tls: Some(Rc::new(Secured::new(session))) }
    }

    /// Performs the TLS handshake, if it is still to come. Nothing is sent or received before it has succeeded. After an
    /// error, the connection is shut down.
    pub async fn handshake(&self, turns: &Turns) -> Result<(), HandshakeError> {
        match &self.tls {
            Some(tls) if tls.is_handshaking() => handshake::perform(&self.socket, tls, turns).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Whether it has TLS.
    pub fn is_secured(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether the connection should end after the responses that it owes, because TLS 1.2 limits the records under one key.
    pub fn is_expiring(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_expiring())
    }

    /// The memory that a send of `bytes` takes besides them.
    pub fn memory_to_send(&self, bytes: usize) -> usize {
        if self.is_secured() { bytes.min(PIECE_BYTES) } else { 0 }
    }

    /// The subject of the peer's certificate. `None` if there is none.
    pub fn peer_subject(&self) -> Option<String> {
        self.tls.as_ref()?.peer_subject()
    }

    /// Receives once into the free part of the buffer, which must not be empty. On `Ok(n)`, the buffer has grown by `n`
    /// bytes. `n` is 0 at the end of the stream.
    pub async fn recv(&self, buffer: Buffer) -> (io::Result<usize>, Buffer) {
        let upto = buffer.capacity();
        self.recv_upto(buffer, upto).await
    }

    /// The same, but fills the buffer only up to `upto` bytes in all. The rest is left for the next receive.
    pub async fn recv_upto(&self, buffer: Buffer, upto: usize) -> (io::Result<usize>, Buffer) {
        match &self.tls {
            None => self.socket.recv_upto(buffer, upto).await,
            Some(tls) => Box::pin(tls.recv_upto(&self.socket, buffer, upto)).await,
        }
    }

    /// Receives until the buffer holds `want` bytes in all. Returns `UnexpectedEof` if the stream ends before.
    pub async fn recv_exact(&self, buffer: Buffer, want: usize) -> (io::Result<()>, Buffer) {
        match &self.tls {
            None => self.socket.recv_exact(buffer, want).await,
            Some(tls) => Box::pin(tls.recv_exact(&self.socket, buffer, want)).await,
        }
    }

    /// Whether the last receive left bytes here or with the kernel. The next receive then probably returns at once: a TLS
    /// record may be incomplete.
    pub fn has_more(&self) -> bool {
        self.socket.has_more() || self.tls.as_ref().is_some_and(|tls| tls.has_more())
    }

    /// How many bytes have arrived, so that a receive of them does not wait for the peer. With TLS, a few bytes for each record,
    /// and the rest of the last record, may still be to come. This is a system call.
    pub fn arrived_bytes(&self) -> usize {
        let unread = self.socket.unread();
        self.tls.as_ref().map_or(unread, |tls| tls.decrypted_at_most(unread))
    }

    /// See [`Connection::limit_receive_buffer`].
    pub fn limit_receive_buffer(&self, bytes: usize) -> bool {
        self.socket.limit_receive_buffer(bytes)
    }

    /// See [`Connection::restore_receive_buffer`].
    pub fn restore_receive_buffer(&self) {
        self.socket.restore_receive_buffer();
    }

    /// The recent activity of the connection. This is a system call, so do not use it for each request.
    pub fn traffic(&self) -> Traffic {
        self.socket.traffic()
    }

    /// Sends all parts in order. Only one task may send at a time.
    pub async fn send(&self, parts: Vec<Bytes>) -> io::Result<()> {
        match &self.tls {
            None => self.socket.send(parts).await,
            Some(tls) => Box::pin(tls.send(&self.socket, parts)).await,
        }
    }

    /// The same for parts that are mostly records. Without TLS, large ones are sent without a copy.
    pub async fn send_records(&self, parts: Vec<Bytes>) -> io::Result<Sent> {
        if self.tls.is_none() {
            return self.socket.send_records(parts).await;
        }
        let sent = Sent::copy(parts.iter().map(Bytes::len).sum());
        self.send(parts).await.map(|()| sent)
    }

    /// Sends [`crate::UnsentBytes::encrypted`]. After another interruption, what is left of them is [`crate::UnsentBytes::plain`].
    pub async fn send_encrypted(&self, parts: Vec<Bytes>) -> io::Result<()> {
        self.socket.send(parts).await
    }

    /// See [`Connection::writable`].
    pub async fn writable(&self) -> io::Result<bool> {
        self.socket.writable().await
    }

    /// See [`Connection::interrupt_send`]. [`crate::UnsentBytes::from_error`] takes the error of the send.
    pub fn interrupt_send(&self) {
        self.socket.interrupt_send();
    }

    /// See [`Connection::interrupt_receive`].
    pub fn interrupt_receive(&self) {
        self.socket.interrupt_receive();
    }

    /// The peer's address.
    pub fn peer(&self) -> SocketAddr {
        self.socket.peer()
    }

    /// Completes `task`, which uses this connection. If it takes longer than `limit`, the connection is shut down, which ends
    /// what it waits for. Returns whether it was late, too.
    pub async fn within<T>(&self, limit: Duration, task: impl Future<Output = T>) -> (T, bool) {
        within(limit, &self.socket, task).await
    }

    /// Ends both directions. Pending and later receives and sends fail. The socket is closed with the last clone.
    pub fn shutdown(&self) {
        self.socket.shutdown();
    }

    /// The same, but first tells the peer of a TLS connection that nothing follows. No task may send any more.
    pub async fn close(&self) {
        if let Some(tls) = &self.tls {
            Box::pin(tls.send_end(&self.socket)).await;
        }
        self.socket.shutdown();
    }

    /// Detaches the connection from this shard, so that it can be mailed to another. Panics if another clone or an
    /// operation on it still exists.
    pub fn detach(self) -> Detached {
        let tls = self.tls.map(|tls| {
            Box::new(Rc::into_inner(tls).expect("detached with a clone or an operation alive"))
        });
        Detached { socket: self.socket.detach(), tls }
    }
}

/// A connection on its way to another shard, with its TLS session and the bytes that it has received. Dropping it closes
/// the connection.
pub struct Detached {
    socket: runtime::Detached,
    tls: Option<Box<Secured>>,
}

impl Detached {
    /// Attaches the connection to this shard.
    pub fn attach(self) -> Stream {
        Stream { socket: self.socket.attach(), tls: self.tls.map(|tls| Rc::new(*tls)) }
    }
}
