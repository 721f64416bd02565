//! One TLS connection: bytes in, bytes out.
//!
//! The owner of the socket gives what it received to [`Session::receive`] and what it wants to send to
//! [`Session::send`]. After either, it sends what [`Session::take_outgoing`] returns, even after an error: that
//! tells the peer why. A session holds at most one record of the peer (during the handshake, one message), and what is not taken yet.

use crate::certificates::{name, x509};
use crate::hello::{Choice, Hello};
use crate::refusal::Refusal;
use rustls::{Connection, ProtocolVersion, ServerConfig, ServerConnection};
use std::io::{BufRead, IoSlice, Write};
use std::sync::Arc;

/// A TLS connection, of a server or a client. It can go to another thread.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    /// Of a server, until the first message of its client has come.
    hello: Option<Box<Hello>>,
    closed: bool,
    arriving: ArrivingRecord,
}

/// How much of the peer's latest record has come. rustls does not tell.
#[derive(Debug, Default)]
struct ArrivingRecord {
    /// Type, version, and the length of what follows (RFC 8446, 5.1).
    header: [u8; 5],
    bytes: usize,
}

impl ArrivingRecord {
    fn advance(&mut self, mut tls: &[u8]) {
        while let Some(first) = tls.first() {
            let mut step = 1;
            match self.header.get_mut(self.bytes) {
                Some(byte) => *byte = *first,
                None => step = tls.len().min(self.whole() - self.bytes),
            }
            (self.bytes, tls) = (self.bytes + step, &tls[step..]);
            if self.bytes == self.whole() {
                self.bytes = 0;
            }
        }
    }

    /// Bytes of the whole record, once its header has come. Until then, more than have come.
    fn whole(&self) -> usize {
        self.header.len() + usize::from(u16::from_be_bytes([self.header[3], self.header[4]]))
    }
}

/// How a handshake ended, for logs and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Agreed {
    /// `TLSv1.2` or `TLSv1.3`.
    pub protocol: &'static str,
    /// Java's name of the cipher suite.
    pub cipher_suite: String,
}

impl Session {
    pub(crate) fn new(mut connection: Connection) -> Self {
        connection.set_buffer_limit(None); // The owner takes what is there after each call.
        Self { connection, hello: None, closed: false, arriving: ArrivingRecord::default() }
    }

    /// Of a server. It has this configuration, unless the client's first message calls for another.
    pub(crate) fn accepted(config: Arc<ServerConfig>, hello: Hello) -> Self {
        Self { hello: Some(Box::new(hello)), ..Self::of_server(config) }
    }

    fn of_server(config: Arc<ServerConfig>) -> Self {
        let connection = ServerConnection::new(config);
        Self::new(connection.expect("a server's settings suit every connection").into())
    }

    /// Takes what came from the peer. Writes the decrypted bytes to `plain`, which must take them all. With what was
    /// left of a record before, they are never more than came.
    pub fn receive(&mut self, tls: &[u8], plain: &mut impl Write) -> Result<(), Refusal> {
        self.arriving.advance(tls);
        let Some(hello) = &mut self.hello else { return self.process(tls, plain) };
        let Some(Choice { instead, received }) = hello.take(tls) else { return Ok(()) };
        self.hello = None;
        if let Some(config) = instead {
            self.connection = Self::of_server(config).connection;
        }
        self.process(&received, plain)
    }

    fn process(&mut self, mut tls: &[u8], plain: &mut dyn Write) -> Result<(), Refusal> {
        while !tls.is_empty() {
            let taken = self
                .connection
                .read_tls(&mut tls)
                .map_err(|error| Refusal::Failed(error.to_string()))?;
            let state = self.connection.process_new_packets()?;
            let mut reader = self.connection.reader();
            let mut left = state.plaintext_bytes_to_read();
            while left > 0 {
                let part = reader.fill_buf().expect("there are bytes to read");
                let bytes = part.len();
                plain.write_all(part).expect("it takes all bytes");
                reader.consume(bytes);
                left -= bytes;
            }
            self.closed = state.peer_has_closed();
            if taken == 0 || self.closed {
                break; // What follows the end belongs to nobody.
            }
        }
        Ok(())
    }

    /// Encrypts all parts, in records that are as full as possible. Before the end of the handshake, those of a client wait for it.
    /// Fails once the session has refused what came from the peer.
    pub fn send(&mut self, parts: &[IoSlice<'_>]) -> Result<(), Refusal> {
        let wanted: usize = parts.iter().map(|part| part.len()).sum();
        let taken = self.connection.writer().write_vectored(parts);
        let taken = taken.map_err(|error| Refusal::Failed(error.to_string()))?;
        assert_eq!(taken, wanted, "the session has no limit for what it holds");
        Ok(())
    }

    /// Tells the peer that nothing follows.
    pub fn close(&mut self) {
        self.connection.send_close_notify();
    }

    /// Appends the bytes for the peer to `tls`.
    pub fn take_outgoing(&mut self, tls: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(tls).expect("writing to a Vec cannot fail");
        }
    }

    /// Whether the peer has said that nothing follows. A connection that ends without that was cut.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Bytes of a record that has come in part.
    pub fn held_bytes(&self) -> usize {
        self.arriving.bytes
    }

    /// Whether the handshake goes on. Its signatures cost a shard's time, about 0.1 ms with a key of a curve and
    /// 1 ms with RSA.
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// The subject of the peer's certificate, as in ACLs. `None` if it sent none. `PrincipalRules` make the
    /// principal of it.
    pub fn peer_subject(&self) -> Option<String> {
        let certificate = self.connection.peer_certificates()?.first()?;
        let subject = x509::subject(certificate).and_then(|subject| name::text(&subject));
        Some(subject.expect("the verifier has read the subject"))
    }

    /// What the peers agreed on. `None` until they have.
    pub fn agreed(&self) -> Option<Agreed> {
        let suite = self.connection.negotiated_cipher_suite()?;
        let protocol = match self.connection.protocol_version()? {
            ProtocolVersion::TLSv1_2 => "TLSv1.2",
            ProtocolVersion::TLSv1_3 => "TLSv1.3",
            other => unreachable!("{other:?} is never enabled"),
        };
        Some(Agreed { protocol, cipher_suite: crate::settings::java_name(suite) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_part_of_a_record_is_known_however_the_bytes_are_cut() {
        let record =
            |len: u16| [&[23, 3, 3], &len.to_be_bytes()[..], &vec![7; len.into()]].concat();
        let all = [record(300), record(0), record(2), record(20)[..9].to_vec()].concat();
        for piece in 1..=all.len() {
            let mut arriving = ArrivingRecord::default();
            all.chunks(piece).for_each(|piece| arriving.advance(piece));
            assert_eq!(arriving.bytes, 9, "pieces of {piece}");
        }
    }
}
