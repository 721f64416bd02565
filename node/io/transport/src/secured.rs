//! Both directions of a connection with TLS.
//!
//! Invariants: no borrow of the session lasts over an `.await`, so a receiver and a sender share it. Bytes that were
//! received and not yet taken are no more than two records.

use crate::incoming::{Incoming, KEPT_BYTES_MAX};
use crate::patience::within;
use crate::rest::UnsentBytes;
use bytes::{Buf, Bytes};
use flowstone_runtime::{Buffer, Connection, PAGE_BYTES, Unsent};
use flowstone_tls::{RECORD_BYTES_MAX, Refusal, Session};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::time::Duration;

/// What encryption adds to each record at most, with the cipher suites of TLS 1.2 and 1.3 that `flowstone_tls` has.
const RECORD_OVERHEAD: usize = 32;
/// And at least: a header and a tag.
const RECORD_OVERHEAD_MIN: usize = 5 + 16;
/// A send is encrypted in pieces of this size. The connection holds no more than one piece in encrypted form. It is a
/// multiple of 16 KiB, so that all records are full.
pub const PIECE_BYTES: usize = 128 << 10;
/// The most encrypted bytes that are received at a time.
const RECEIVE_BYTES_MAX: usize = 256 << 10;
/// How long a peer may take to accept the end of the stream. It does not need it.
const END_MAX: Duration = Duration::from_millis(100);

/// The TLS of one connection.
pub struct Secured {
    /// `None` while a step of its handshake is computed elsewhere.
    session: RefCell<Option<Box<Session>>>,
    incoming: RefCell<Incoming>,
}

/// Up to how many encrypted bytes to receive, the `held` ones included, if `expected` bytes of data will come. Each receive
/// costs a turn of the shard, so it should bring as much as possible. But a receive that may wait gets only a page.
fn plan(held: usize, expected: usize, has_more: bool) -> usize {
    // A frame ends with a short record. So there are up to twice as many records as full ones.
    let encrypted = expected + 2 * expected.div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD;
    encrypted.clamp(if has_more { KEPT_BYTES_MAX } else { held + PAGE_BYTES }, RECEIVE_BYTES_MAX)
}

impl Secured {
    pub fn new(session: Session) -> Self {
        Self { session: RefCell::new(Some(Box::new(session))), incoming: RefCell::default() }
    }

    /// Gives the session away for a step of its handshake.
    pub fn take_session(&self) -> Box<Session> {
        self.session.take().expect("only the handshake takes it")
    }

    /// Takes it back, with what was decrypted meanwhile.
    pub fn put_session(&self, mut session: Box<Session>, decrypted: &[u8]) {
        self.incoming.replace(Incoming::of(decrypted, &session.take_partial()));
        self.session.replace(Some(session));
    }

    fn with_session<T>(&self, act: impl FnOnce(&mut Session) -> T) -> T {
        act(self.session.borrow_mut().as_mut().expect("its handshake is over"))
    }

    pub fn is_handshaking(&self) -> bool {
        self.with_session(|session| session.is_handshaking())
    }

    pub fn is_expiring(&self) -> bool {
        self.with_session(|session| session.is_expiring())
    }

    pub fn peer_subject(&self) -> Option<String> {
        self.with_session(|session| session.peer_subject())
    }

    pub fn has_more(&self) -> bool {
        self.incoming.borrow().has_more()
    }

    /// The most bytes that can be taken once `unread` more are received.
    pub fn decrypted_at_most(&self, unread: usize) -> usize {
        let incoming = self.incoming.borrow();
        let encrypted = unread + incoming.encrypted().len();
        let overhead = encrypted.div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_MIN;
        incoming.data().len() + encrypted.saturating_sub(overhead)
    }

    pub async fn recv_upto(
        &self,
        socket: &Connection,
        mut buffer: Buffer,
        upto: usize,
    ) -> (io::Result<usize>, Buffer) {
        let had = buffer.len();
        let outcome = loop {
            let filled = self.fill(&mut buffer, upto);
            let got = buffer.len() - had;
            let room = upto - buffer.len();
            // What has come is taken together, while whole records fit.
            let goes_on = socket.has_more() && room >= RECORD_BYTES_MAX;
            if filled.is_err() || got > 0 && !goes_on {
                break filled;
            }
            let received = if socket.has_more() {
                self.pull(socket, room).await
            } else {
                // A connection that waits holds only one buffer.
                let staged = buffer.to_vec();
                let capacity = buffer.capacity();
                drop(buffer);
                let received = self.pull(socket, 0).await;
                buffer = Buffer::with_capacity(capacity);
                buffer.extend_from_slice(&staged);
                received
            };
            if !matches!(received, Ok(1..)) {
                break received.map(drop);
            }
        };
        self.incoming.borrow_mut().shrink();
        // The next receive reports an error again. Frames have lengths, so a cut stream is noticed.
        let got = buffer.len() - had;
        (if got > 0 { Ok(got) } else { outcome.map(|()| 0) }, buffer)
    }

    pub async fn recv_exact(
        &self,
        socket: &Connection,
        mut buffer: Buffer,
        want: usize,
    ) -> (io::Result<()>, Buffer) {
        let outcome = loop {
            let filled = self.fill(&mut buffer, want);
            if filled.is_err() || buffer.len() >= want {
                break filled;
            }
            match self.pull(socket, want - buffer.len()).await {
                Ok(0) => break Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) => break Err(error),
            }
        };
        self.incoming.borrow_mut().shrink();
        (outcome, buffer)
    }

    fn fill(&self, buffer: &mut Buffer, upto: usize) -> io::Result<()> {
        self.with_session(|session| self.incoming.borrow_mut().fill(session, buffer, upto))
            .map_err(failed)
    }

    /// Receives encrypted bytes once. Returns 0 at the end of the stream.
    async fn pull(&self, socket: &Connection, expected: usize) -> io::Result<usize> {
        let incoming = self.incoming.take();
        if self.with_session(|session| session.is_closed()) {
            return Ok(0);
        }
        let upto = plan(incoming.encrypted().len(), expected, socket.has_more());
        let (received, buffer) = socket.recv_upto(incoming.into_room(upto), upto).await;
        self.incoming.replace(Incoming::received(buffer));
        received
    }

    pub async fn send(&self, socket: &Connection, parts: Vec<Bytes>) -> io::Result<()> {
        let mut parts = VecDeque::from(parts);
        while !parts.is_empty() {
            let encrypted = self.with_session(|session| encrypt(session, &mut parts))?;
            if let Err(error) = socket.send(vec![encrypted]).await {
                let Unsent(encrypted) = error.downcast()?;
                let rest = UnsentBytes { encrypted, plain: parts.into() };
                return Err(io::Error::new(io::ErrorKind::Interrupted, rest));
            }
        }
        Ok(())
    }

    /// Tells the peer that nothing follows. Errors do not matter: the connection is closed next.
    pub async fn send_end(&self, socket: &Connection) {
        let mut encrypted = Vec::new();
        // There is no session if the handshake was given up.
        if let Some(session) = &mut *self.session.borrow_mut() {
            session.close();
            session.take_outgoing(&mut encrypted);
        }
        let _ = within(END_MAX, socket, socket.send(vec![encrypted.into()])).await;
    }
}

/// Encrypts the next piece of `parts`, and removes it from them.
fn encrypt(session: &mut Session, parts: &mut VecDeque<Bytes>) -> io::Result<Bytes> {
    let mut piece = Vec::new();
    let mut bytes = 0;
    while bytes < PIECE_BYTES
        && let Some(part) = parts.front_mut()
    {
        let taken = part.split_to(part.len().min(PIECE_BYTES - bytes));
        bytes += taken.len();
        piece.push(taken);
        if !part.has_remaining() {
            parts.pop_front();
        }
    }
    let mut encrypted = Vec::new();
    let slices: Vec<_> = piece.iter().map(|part| IoSlice::new(part)).collect();
    session.send(&slices).map_err(failed)?;
    session.take_outgoing(&mut encrypted);
    Ok(encrypted.into())
}

fn failed(refusal: Refusal) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, refusal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handshake::tests::sides;
    use crate::handshake::{Turns, perform};
    use flowstone_runtime::{Listener, connect, launch_unpinned, spawn};

    /// A length of four bytes must not be received alone, and an idle connection has only a page.
    #[test]
    fn a_receive_brings_as_much_as_possible() {
        assert_eq!(plan(0, 0, false), PAGE_BYTES);
        assert_eq!(plan(0, 4, false), PAGE_BYTES);
        assert_eq!(plan(0, 4, true), KEPT_BYTES_MAX);
        assert_eq!(plan(16_000, 4, false), 16_000 + PAGE_BYTES);
        assert_eq!(plan(9, 17_000, false), 17_000 + 4 * RECORD_OVERHEAD);
        assert_eq!(plan(0, 100 << 20, true), RECEIVE_BYTES_MAX);
    }

    #[test]
    fn data_arrives_in_receives_of_any_size_and_little_is_kept() {
        const SIZES: [usize; 7] = [1, 16_384, 300_000, 4, 40_000, 16_385, 4_096];
        let test = |_| async {
            let (server, client) = sides();
            let all: Bytes = (0..2_000_000_u32).map(|at| (at % 251) as u8).collect();
            let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let to_server = connect(listener.local_addr()).await.unwrap();
            let socket = to_server.clone();
            let mut unsent = all.clone();
            spawn(async move {
                let tls = Secured::new(client.connect("localhost").unwrap());
                perform(&socket, &tls, &Turns::default()).await.unwrap();
                for size in SIZES.into_iter().rev().cycle().take(50) {
                    tls.send(&socket, vec![unsent.split_to(size.min(unsent.len()))]).await.unwrap();
                }
                tls.with_session(Session::close);
                tls.send(&socket, vec![Bytes::new()]).await.unwrap();
            });
            let socket = listener.accept().await.unwrap();
            let tls = Secured::new(server.accept());
            perform(&socket, &tls, &Turns::default()).await.unwrap();
            let mut got = Vec::new();
            for (turn, size) in SIZES.into_iter().cycle().enumerate() {
                let mut buffer = Buffer::with_capacity(1 + size);
                buffer.extend_from_slice(b">");
                buffer = if turn % 2 == 0 {
                    tls.recv_upto(&socket, buffer, 1 + size).await.1
                } else {
                    tls.recv_exact(&socket, buffer, 1 + size).await.1
                };
                assert!(
                    buffer.len() <= 1 + size && tls.incoming.borrow().capacity() <= KEPT_BYTES_MAX
                );
                match buffer.strip_prefix(b">").unwrap() {
                    [] => break,
                    data => got.extend_from_slice(data),
                }
            }
            assert!(got == all && tls.with_session(|session| session.is_closed()));
            assert_eq!(tls.incoming.borrow().capacity(), 0);
        };
        launch_unpinned(1, test).unwrap();
    }
}
