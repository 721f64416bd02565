//! One TLS connection: bytes in, bytes out.
//!
//! The owner of the socket gives what it received to [`Session::receive`] and what it wants to send to
//! [`Session::send`]. After either, it sends what [`Session::take_outgoing`] returns, even after an error: that
//! tells the peer why. A session holds at most one record of the peer (during the handshake, one message), and what is not taken yet.
//!
//! Invariant: after its first refusal, a session neither decrypts nor encrypts.

mod handshake;
pub(crate) mod hello;
mod record;
#[cfg(test)]
mod tests;
mod traffic;

use crate::certificates::{name, x509};
use crate::refusal::Refusal;
use handshake::{Handshake, Side};
use hello::{Choice, Hello};
pub use record::{RECORD_BYTES_MAX, record_bytes};
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::CertificateDer;
use rustls::server::UnbufferedServerConnection;
use rustls::{AlertDescription, ServerConfig, SupportedCipherSuite};
use std::fmt;
use std::io::{IoSlice, Write};
use std::mem::{replace, take};
use std::ops::Range;
use std::sync::Arc;
use traffic::Traffic;

/// A TLS connection, of a server or a client. It can go to another thread.
pub struct Session {
    stage: Stage,
    outgoing: Vec<u8>,
    /// A record that [`Session::receive`] has got in part.
    partial: Vec<u8>,
    /// Set when the handshake has succeeded.
    suite: Option<SupportedCipherSuite>,
    peer_certificate: Option<CertificateDer<'static>>,
}

enum Stage {
    /// A server waits for the first message. It has this configuration, unless the message calls for another.
    Hello(Box<Hello>, Arc<ServerConfig>),
    Handshake(Handshake),
    Traffic(Box<Traffic>),
    Refused(Refusal),
}

/// How a handshake ended, for logs and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Agreed {
    /// `TLSv1.2` or `TLSv1.3`.
    pub protocol: &'static str,
    /// Java's name of the cipher suite.
    pub cipher_suite: String,
}

/// A record that was decrypted in place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Opened {
    /// Where its data is. Some records have none.
    pub data: Range<usize>,
    /// Where the next record begins.
    pub end: usize,
}

impl Session {
    pub(crate) fn connecting(client: UnbufferedClientConnection) -> Result<Self, Refusal> {
        let mut handshake = Handshake::new(Side::Client(Box::new(client)));
        let mut outgoing = Vec::new();
        handshake.advance(&mut outgoing)?;
        Ok(Self::new(Stage::Handshake(handshake), outgoing))
    }

    pub(crate) fn accepted(config: Arc<ServerConfig>, hello: Hello) -> Self {
        Self::new(Stage::Hello(Box::new(hello), config), Vec::new())
    }

    fn new(stage: Stage, outgoing: Vec<u8>) -> Self {
        Self { stage, outgoing, partial: Vec::new(), suite: None, peer_certificate: None }
    }

    /// Takes what came from the peer. Writes the decrypted bytes to `plain`, which must take them all. With what was
    /// left of a record before, they are never more than came.
    pub fn receive(&mut self, tls: &[u8], plain: &mut impl Write) -> Result<(), Refusal> {
        let taken = self.process(tls, plain);
        self.remember(taken)
    }

    fn process(&mut self, mut tls: &[u8], plain: &mut dyn Write) -> Result<(), Refusal> {
        match &mut self.stage {
            Stage::Hello(hello, usual) => {
                let Some(Choice { instead, received }) = hello.take(tls) else { return Ok(()) };
                let server =
                    UnbufferedServerConnection::new(instead.unwrap_or_else(|| Arc::clone(usual)))?;
                self.stage = Stage::Handshake(Handshake::new(Side::Server(Box::new(server))));
                return self.process(&received, plain);
            }
            Stage::Handshake(handshake) => {
                tls = handshake.receive(tls, &mut self.outgoing)?;
                if !handshake.common().is_handshaking() {
                    self.begin_traffic()?;
                }
            }
            Stage::Traffic(_) => {}
            Stage::Refused(refusal) => return Err(refusal.clone()),
        }
        let mut record = take(&mut self.partial);
        // What follows the end belongs to nobody.
        while !tls.is_empty() && !self.is_closed() {
            let (piece, rest) = tls.split_at(tls.len().min(record_bytes(&record) - record.len()));
            record.extend_from_slice(piece);
            tls = rest;
            if let Some(Opened { data, .. }) = self.open(&mut record)? {
                plain.write_all(&record[data]).expect("it takes all bytes");
                record.clear();
            }
        }
        if !record.is_empty() {
            self.partial = record;
        }
        Ok(())
    }

    fn begin_traffic(&mut self) -> Result<(), Refusal> {
        let Stage::Handshake(handshake) = replace(&mut self.stage, Stage::Refused(too_early()))
        else {
            unreachable!("a handshake has just ended");
        };
        let suite = handshake.common().negotiated_cipher_suite();
        let certificate = handshake.common().peer_certificates().and_then(<[_]>::first).cloned();
        self.stage = Stage::Traffic(Box::new(handshake.into_traffic()?));
        self.suite = suite;
        self.peer_certificate = certificate;
        Ok(())
    }

    /// Gives up the beginning of a record that [`Session::receive`] holds. The owner goes on with [`Session::open`].
    pub fn take_partial(&mut self) -> Vec<u8> {
        take(&mut self.partial)
    }

    /// After the handshake, decrypts the record at the start of `tls` in place. Returns `None` if the record is not whole,
    /// or if the peer has closed the connection before it.
    pub fn open(&mut self, tls: &mut [u8]) -> Result<Option<Opened>, Refusal> {
        let traffic = self.stage.traffic()?;
        let end = record_bytes(tls);
        let data = match tls.get_mut(..end) {
            _ if traffic.is_closed => return Ok(None),
            _ if end > RECORD_BYTES_MAX => {
                Err(traffic.refuse(AlertDescription::RecordOverflow, &mut self.outgoing))
            }
            Some(record) => traffic.open(record, &mut self.outgoing),
            None => return Ok(None),
        };
        Ok(Some(Opened { data: self.remember(data)?, end }))
    }

    /// Encrypts all parts, in records that are as full as possible. Fails before the end of the handshake, and once the
    /// session has refused what came from the peer.
    pub fn send(&mut self, parts: &[IoSlice<'_>]) -> Result<(), Refusal> {
        let sent = self.stage.traffic()?.send(parts, &mut self.outgoing);
        self.remember(sent)
    }

    /// Encrypts one record with any type and content, as a broken peer may. This is for tests of the receiver.
    #[doc(hidden)]
    pub fn send_record(&mut self, kind: u8, content: &[u8]) -> Result<(), Refusal> {
        self.stage.traffic()?.send_record(kind, content, &mut self.outgoing);
        Ok(())
    }

    fn remember<T>(&mut self, outcome: Result<T, Refusal>) -> Result<T, Refusal> {
        outcome.inspect_err(|refusal| self.stage = Stage::Refused(refusal.clone()))
    }

    /// Tells the peer that nothing follows.
    pub fn close(&mut self) {
        if let Stage::Traffic(traffic) = &mut self.stage {
            traffic.close(&mut self.outgoing);
        }
    }

    /// Appends the bytes for the peer to `tls`. If that is empty, they are not copied.
    pub fn take_outgoing(&mut self, tls: &mut Vec<u8>) {
        let outgoing = take(&mut self.outgoing);
        if tls.is_empty() {
            *tls = outgoing;
        } else {
            tls.extend(outgoing);
        }
    }

    /// Whether the peer has said that nothing follows. A connection that ends without that was cut.
    pub fn is_closed(&self) -> bool {
        matches!(&self.stage, Stage::Traffic(traffic) if traffic.is_closed)
    }

    /// Whether the owner should end the connection once it has sent what it owes. TLS 1.2 cannot change its key, and
    /// [`Session::send`] fails at the key's limit of records.
    pub fn is_expiring(&self) -> bool {
        matches!(&self.stage, Stage::Traffic(traffic) if traffic.is_expiring())
    }

    /// Whether the handshake goes on. Its signatures cost a shard's time, about 0.1 ms with a key of a curve and
    /// 1 ms with RSA.
    pub fn is_handshaking(&self) -> bool {
        self.suite.is_none()
    }

    /// The subject of the peer's certificate, as in ACLs. `None` if it sent none. `PrincipalRules` make the
    /// principal of it.
    pub fn peer_subject(&self) -> Option<String> {
        let certificate = self.peer_certificate.as_ref()?;
        let subject = x509::subject(certificate).and_then(|subject| name::text(&subject));
        Some(subject.expect("the verifier has read the subject"))
    }

    /// What the peers agreed on. `None` until they have.
    pub fn agreed(&self) -> Option<Agreed> {
        let suite = self.suite?;
        let protocol = if suite.tls13().is_some() { "TLSv1.3" } else { "TLSv1.2" };
        Some(Agreed { protocol, cipher_suite: crate::settings::java_name(suite) })
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("suite", &self.suite).finish_non_exhaustive()
    }
}

impl Stage {
    fn traffic(&mut self) -> Result<&mut Traffic, Refusal> {
        match self {
            Self::Traffic(traffic) => Ok(traffic),
            Self::Refused(refusal) => Err(refusal.clone()),
            Self::Hello(..) | Self::Handshake(_) => Err(too_early()),
        }
    }
}

fn too_early() -> Refusal {
    Refusal::Failed("the handshake has not ended".into())
}
