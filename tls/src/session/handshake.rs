//! The handshake, which rustls performs.
//!
//! Invariant: rustls gets one record at a time, and none after the handshake's last.

use super::record::{HEADER_BYTES, RECORD_BYTES_MAX, record_bytes};
use super::traffic::{KeySchedule, Traffic};
use crate::refusal::Refusal;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{CommonState, Error};

/// The longest message that rustls accepts, and the rest of its last record.
const INCOMING_BYTES_MAX: usize = (64 << 10) + RECORD_BYTES_MAX;

pub enum Side {
    Client(Box<UnbufferedClientConnection>),
    Server(Box<UnbufferedServerConnection>),
}

pub struct Handshake {
    side: Side,
    /// The records of a message that is not whole yet.
    incoming: Vec<u8>,
    /// How many bytes at their end are a part of a record.
    partial_bytes: usize,
}

impl Handshake {
    pub fn new(side: Side) -> Self {
        Self { side, incoming: Vec::new(), partial_bytes: 0 }
    }

    pub fn common(&self) -> &CommonState {
        match &self.side {
            Side::Client(client) => client,
            Side::Server(server) => server,
        }
    }

    /// Takes bytes of the peer, and appends the answer to `outgoing`. Returns the bytes behind the handshake.
    pub fn receive<'a>(
        &mut self,
        mut tls: &'a [u8],
        outgoing: &mut Vec<u8>,
    ) -> Result<&'a [u8], Refusal> {
        while !tls.is_empty() && self.common().is_handshaking() {
            let start = self.incoming.len() - self.partial_bytes;
            let missing = record_bytes(&self.incoming[start..]) - self.partial_bytes;
            let (piece, rest) = tls.split_at(missing.min(tls.len()));
            if self.incoming.len() + piece.len() > INCOMING_BYTES_MAX {
                return Err(Refusal::Failed("a handshake message is too long".into()));
            }
            self.incoming.extend_from_slice(piece);
            self.partial_bytes =
                (self.partial_bytes + piece.len()) % record_bytes(&self.incoming[start..]);
            tls = rest;
            // A header already shows whether the peer speaks TLS.
            if self.partial_bytes <= HEADER_BYTES {
                self.advance(outgoing)?;
            }
        }
        Ok(tls)
    }

    /// Lets rustls work until it needs more from the peer.
    pub fn advance(&mut self, outgoing: &mut Vec<u8>) -> Result<(), Error> {
        loop {
            match self.step(outgoing) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) => {
                    // Its alert tells the peer why.
                    while self.common().wants_write() && matches!(self.step(outgoing), Ok(true)) {}
                    return Err(error);
                }
            }
        }
    }

    /// Returns whether there is more to do.
    fn step(&mut self, outgoing: &mut Vec<u8>) -> Result<bool, Error> {
        let (used, goes_on) = match &mut self.side {
            Side::Client(client) => {
                follow(client.process_tls_records(&mut self.incoming), outgoing)
            }
            Side::Server(server) => {
                follow(server.process_tls_records(&mut self.incoming), outgoing)
            }
        }?;
        self.incoming.drain(..used);
        Ok(goes_on)
    }

    /// Takes the keys of a handshake that has ended.
    pub fn into_traffic(self) -> Result<Traffic, Refusal> {
        if !self.incoming.is_empty() {
            return Err(Refusal::Failed(
                "the last record of the handshake has more behind it".into(),
            ));
        }
        let suite = self.common().negotiated_cipher_suite().expect("the handshake has ended");
        Ok(match self.side {
            Side::Client(client) => {
                let (secrets, keys) = client.dangerous_into_kernel_connection()?;
                Traffic::new(secrets, KeySchedule::Client(keys), suite)
            }
            Side::Server(server) => {
                let (secrets, keys) = server.dangerous_into_kernel_connection()?;
                Traffic::new(secrets, KeySchedule::Server(keys), suite)
            }
        })
    }
}

/// Does what rustls asks for. Returns the bytes that it has used, and whether there is more to do.
fn follow<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    outgoing: &mut Vec<u8>,
) -> Result<(usize, bool), Error> {
    match status.state? {
        ConnectionState::EncodeTlsData(mut data) => {
            let start = outgoing.len();
            while let Err(EncodeError::InsufficientSize(lack)) = data.encode(&mut outgoing[start..])
            {
                outgoing.resize(start + lack.required_size, 0);
            }
        }
        ConnectionState::TransmitTlsData(data) => data.done(),
        ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => {
            return Ok((status.discard, false));
        }
        _ => return Err(Error::HandshakeNotComplete),
    }
    Ok((status.discard, true))
}
