//! Both directions of a connection with TLS.
//!
//! Invariants: no borrow of the session lasts over an `.await`, so a receiver and a sender share it. Bytes that were
//! received and not yet taken are no more than two records.

use crate::patience::within;
use bytes::{Buf, Bytes};
use flowstone_runtime::{Buffer, Connection, PAGE_BYTES};
use flowstone_tls::{Refusal, Session};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::time::Duration;

/// The most bytes of a TLS record: 16 KiB, with what encryption adds in any version.
pub const RECORD_BYTES_MAX: usize = (16 << 10) + 256 + 5;
/// What encryption adds to each record at most, with the cipher suites of TLS 1.2 and 1.3 that `flowstone_tls` has.
const RECORD_OVERHEAD: usize = 32;
/// And at least: a header and a tag.
const RECORD_OVERHEAD_MIN: usize = 5 + 16;
/// A send is encrypted in pieces of this size. The connection holds no more than one piece in encrypted form. It is a
/// multiple of 16 KiB, so that all records are full.
pub const PIECE_BYTES: usize = 128 << 10;
/// While so many bytes of a frame are missing, whole pieces of it are received.
const LARGE_BYTES_MIN: usize = 4 * RECORD_BYTES_MAX;
/// The most encrypted bytes that are received at a time.
const RECEIVE_BYTES_MAX: usize = 256 << 10;
/// How long a peer may take to accept the end of the stream. It does not need it.
const END_MAX: Duration = Duration::from_millis(100);

/// The TLS of one connection.
pub struct Secured {
    /// `None` while a step of its handshake is computed elsewhere.
    session: RefCell<Option<Box<Session>>>,
    /// Decrypted bytes that were not taken yet.
    rest: RefCell<Rest>,
    /// The peer has said that nothing follows.
    is_closed: Cell<bool>,
}

#[derive(Default)]
struct Rest {
    bytes: Vec<u8>,
    taken: usize,
}

/// How many encrypted bytes to receive at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wanted {
    Exactly(usize),
    Upto(usize),
}

/// What to receive while this many decrypted bytes are missing. Each receive costs a turn of the shard, so it should bring
/// as much as possible.
fn plan(missing: usize, has_more: bool) -> Wanted {
    if missing >= LARGE_BYTES_MIN {
        // So many are still to come for sure: the session holds less than a record.
        return Wanted::Exactly((missing - RECORD_BYTES_MAX).min(RECEIVE_BYTES_MAX));
    }
    let encrypted = missing + (missing / RECORD_BYTES_MAX + 1) * RECORD_OVERHEAD;
    // With the beginning of the next frame, probably. What has come is received at once, so that the buffer is not held for
    // long. Otherwise, a small response comes with its length: a buffer has at least a page.
    Wanted::Upto(encrypted.max(if has_more { RECORD_BYTES_MAX } else { PAGE_BYTES }))
}

impl Secured {
    pub fn new(session: Session) -> Self {
        Self {
            session: RefCell::new(Some(Box::new(session))),
            rest: RefCell::default(),
            is_closed: Cell::new(false),
        }
    }

    /// Gives the session away for a step of its handshake.
    pub fn take_session(&self) -> Box<Session> {
        self.session.take().expect("only the handshake takes it")
    }

    /// Takes it back, with what was decrypted meanwhile.
    pub fn put_session(&self, session: Box<Session>, decrypted: Vec<u8>) {
        self.is_closed.set(session.is_closed());
        self.session.replace(Some(session));
        self.rest.borrow_mut().bytes.extend(decrypted);
    }

    fn with_session<T>(&self, act: impl FnOnce(&mut Session) -> T) -> T {
        act(self.session.borrow_mut().as_mut().expect("its handshake is over"))
    }

    pub fn is_handshaking(&self) -> bool {
        self.with_session(|session| session.is_handshaking())
    }

    pub fn peer_subject(&self) -> Option<String> {
        self.with_session(|session| session.peer_subject())
    }

    pub fn has_more(&self) -> bool {
        !self.rest.borrow().is_empty()
    }

    /// The most bytes that can be taken once `unread` more are decrypted, with the part of a record that the session holds.
    pub fn decrypted_at_most(&self, unread: usize) -> usize {
        let rest = self.rest.borrow();
        let encrypted = unread + self.with_session(|session| session.held_bytes());
        let overhead = encrypted.div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_MIN;
        rest.bytes.len() - rest.taken + encrypted.saturating_sub(overhead)
    }

    pub async fn recv_upto(
        &self,
        socket: &Connection,
        mut buffer: Buffer,
        mut upto: usize,
    ) -> (io::Result<usize>, Buffer) {
        let had = buffer.len();
        loop {
            self.rest.borrow_mut().fill(&mut buffer, upto);
            let (got, room) = (buffer.len() - had, upto - buffer.len());
            let has_more = socket.has_more();
            // What has come is taken together, while whole records fit.
            let goes_on = has_more && room >= RECORD_BYTES_MAX;
            if self.is_closed.get() || got > 0 && !goes_on {
                return (Ok(got), buffer);
            }
            let received = if has_more {
                let room = room.clamp(RECORD_BYTES_MAX, RECEIVE_BYTES_MAX);
                self.pull(socket, Wanted::Upto(room), &mut buffer, upto).await
            } else {
                let received;
                (received, buffer) = self.wait(socket, buffer, upto).await;
                upto = upto.min(buffer.capacity());
                received
            };
            match received {
                Ok(bytes) if bytes > 0 => {}
                // The next receive says it again. Frames have lengths, so a cut stream is noticed.
                _ if got > 0 => return (Ok(got), buffer),
                ended => return (ended, buffer),
            }
        }
    }

    /// Receives once, and decrypts. A connection that waits holds one buffer, no larger than it needs: it receives into
    /// that of the caller, and decrypts into a new one.
    async fn wait(
        &self,
        socket: &Connection,
        buffer: Buffer,
        upto: usize,
    ) -> (io::Result<usize>, Buffer) {
        let had = buffer.len();
        let mut waiting = buffer;
        if waiting.capacity() > had + PAGE_BYTES {
            let smaller = Buffer::with_capacity(had + PAGE_BYTES);
            let larger = std::mem::replace(&mut waiting, smaller);
            waiting.extend_from_slice(&larger);
        }
        let upto = upto.min(waiting.capacity());
        let (received, encrypted) = socket.recv_upto(waiting, upto).await;
        let mut buffer = Buffer::with_capacity(encrypted.capacity());
        buffer.extend_from_slice(&encrypted[..had]);
        let decrypted = self.decrypt(&encrypted[had..], &mut buffer, upto);
        (received.and_then(|bytes| decrypted.map(|()| bytes)), buffer)
    }

    pub async fn recv_exact(
        &self,
        socket: &Connection,
        mut buffer: Buffer,
        want: usize,
    ) -> (io::Result<()>, Buffer) {
        loop {
            self.rest.borrow_mut().fill(&mut buffer, want);
            let missing = want.saturating_sub(buffer.len());
            if missing == 0 {
                return (Ok(()), buffer);
            }
            if self.is_closed.get() {
                return (Err(io::ErrorKind::UnexpectedEof.into()), buffer);
            }
            match self.pull(socket, plan(missing, socket.has_more()), &mut buffer, want).await {
                Ok(0) => return (Err(io::ErrorKind::UnexpectedEof.into()), buffer),
                Ok(_) => {}
                Err(error) => return (Err(error), buffer),
            }
        }
    }

    /// Receives encrypted bytes into a buffer of their own, and decrypts them.
    async fn pull(
        &self,
        socket: &Connection,
        wanted: Wanted,
        buffer: &mut Buffer,
        upto: usize,
    ) -> io::Result<usize> {
        let (received, encrypted) = match wanted {
            Wanted::Exactly(bytes) => {
                let room = Buffer::with_capacity(bytes);
                let (received, encrypted) = socket.recv_exact(room, bytes).await;
                (received.map(|()| bytes), encrypted)
            }
            Wanted::Upto(bytes) => socket.recv_upto(Buffer::with_capacity(bytes), bytes).await,
        };
        let received = received?;
        self.decrypt(&encrypted, buffer, upto)?;
        Ok(received)
    }

    /// Decrypts into `buffer` up to `upto` bytes in all, and keeps the rest.
    fn decrypt(&self, encrypted: &[u8], buffer: &mut Buffer, upto: usize) -> io::Result<()> {
        let rest = &mut self.rest.borrow_mut().bytes;
        let mut plain = Plain { buffer, upto, rest };
        self.with_session(|session| {
            session.receive(encrypted, &mut plain).map_err(failed)?;
            self.is_closed.set(session.is_closed());
            Ok(())
        })
    }

    pub async fn send(&self, socket: &Connection, parts: Vec<Bytes>) -> io::Result<()> {
        let mut parts = VecDeque::from(parts);
        while !parts.is_empty() {
            let encrypted = self.with_session(|session| encrypt(session, &mut parts))?;
            socket.send(vec![encrypted]).await?;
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
    let (mut piece, mut bytes) = (Vec::new(), 0);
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
    let records = bytes / (16 << 10) + 1;
    let mut encrypted = Vec::with_capacity(bytes + records * RECORD_OVERHEAD);
    let slices: Vec<_> = piece.iter().map(|part| IoSlice::new(part)).collect();
    session.send(&slices).map_err(failed)?;
    session.take_outgoing(&mut encrypted);
    Ok(encrypted.into())
}

fn failed(refusal: Refusal) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, refusal)
}

impl Rest {
    fn is_empty(&self) -> bool {
        self.taken == self.bytes.len()
    }

    /// Moves bytes to `buffer`, up to `upto` in all.
    fn fill(&mut self, buffer: &mut Buffer, upto: usize) {
        if self.is_empty() {
            return;
        }
        let left = &self.bytes[self.taken..];
        let fits = left.len().min(upto - buffer.len());
        buffer.extend_from_slice(&left[..fits]);
        self.taken += fits;
        if self.is_empty() {
            *self = Self::default(); // An idle connection holds no memory for it.
        }
    }
}

/// Takes decrypted bytes: first into the buffer, the others into the rest.
struct Plain<'a> {
    buffer: &'a mut Buffer,
    upto: usize,
    rest: &'a mut Vec<u8>,
}

impl Write for Plain<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (fits, others) = bytes.split_at(bytes.len().min(self.upto - self.buffer.len()));
        self.buffer.extend_from_slice(fits);
        self.rest.extend_from_slice(others);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A length of four bytes must not be received alone, and no more may be waited for than is sure to come.
    #[test]
    fn a_receive_brings_as_much_as_possible() {
        assert_eq!(plan(4, false), Wanted::Upto(PAGE_BYTES));
        assert_eq!(plan(4, true), Wanted::Upto(RECORD_BYTES_MAX));
        assert_eq!(plan(16_000, false), Wanted::Upto(16_000 + RECORD_OVERHEAD));
        assert_eq!(plan(17_000, true), Wanted::Upto(17_000 + 2 * RECORD_OVERHEAD));
        assert_eq!(plan(100 << 20, true), Wanted::Exactly(RECEIVE_BYTES_MAX));
    }
}
