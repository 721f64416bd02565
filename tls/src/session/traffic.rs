//! A TLS connection after its handshake: data, alerts and key updates.
//!
//! rustls would copy each byte three times, so this module handles the TLS records, and rustls only
//! derives the keys.

use super::record::{ALERT, CONTENT_BYTES_MAX, DATA, Direction, HANDSHAKE, OVERHEAD_MAX};
use crate::refusal::Refusal;
use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{AlertDescription as Alert, Error, ExtractedSecrets, SupportedCipherSuite};
use std::io::IoSlice;
use std::ops::Range;

/// The most consecutive records without data that a peer may send. They cost CPU time, but count
/// against no quota.
const RECORDS_WITHOUT_DATA_MAX: u8 = 32;
/// A TLS 1.2 connection should close once its key may encrypt only this many more TLS records.
/// These records hold 4 GiB, which is left for the responses that are still to be sent.
const LAST_RECORDS: u64 = 1 << 18;
/// The type and the length of a handshake message.
const MESSAGE_HEADER_BYTES: usize = 4;

// The levels of alerts.
const WARNING: u8 = 1;
const FATAL: u8 = 2;
// The types of handshake messages.
const HELLO_REQUEST: u8 = 0;
const CLIENT_HELLO: u8 = 1;
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;

/// Derives the next keys.
pub enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

pub struct Traffic {
    schedule: KeySchedule,
    sending: Direction,
    receiving: Direction,
    is_tls13: bool,
    /// The most records that may be sent under one key. TLS 1.2 cannot change keys, so a TLS 1.2
    /// connection ends at this limit.
    pub records_max: u64,
    /// Whether the peer has asked for a key update. The update is sent before the next data, so
    /// that one update answers many requests.
    owes_update: bool,
    /// The bytes received so far of the header of the peer's current handshake message.
    message: Vec<u8>,
    /// The bytes of that handshake message that are still to come after its header.
    message_left: usize,
    records_without_data: u8,
    /// Whether this side has sent its last record.
    has_ended: bool,
    /// Whether the peer has sent close_notify.
    pub is_closed: bool,
}

/// Why a record ends the connection.
enum End {
    /// The record is invalid, and the peer gets this alert.
    Invalid(Alert),
    Other(Error),
}

const UNEXPECTED: End = End::Invalid(Alert::UnexpectedMessage);

impl Traffic {
    pub fn new(
        secrets: ExtractedSecrets,
        schedule: KeySchedule,
        suite: SupportedCipherSuite,
    ) -> Self {
        let (is_tls13, common) = match suite {
            SupportedCipherSuite::Tls13(suite) => (true, &suite.common),
            SupportedCipherSuite::Tls12(suite) => (false, &suite.common),
        };
        Self {
            schedule,
            sending: Direction::new(secrets.tx, is_tls13),
            receiving: Direction::new(secrets.rx, is_tls13),
            is_tls13,
            records_max: common.confidentiality_limit,
            owes_update: false,
            message: Vec::new(),
            message_left: 0,
            records_without_data: 0,
            has_ended: false,
            is_closed: false,
        }
    }

    /// Whether the key is near its limit of records, and cannot be changed.
    pub fn is_expiring(&self) -> bool {
        !self.is_tls13 && self.records_left() <= LAST_RECORDS
    }

    fn records_left(&self) -> u64 {
        self.records_max.saturating_sub(self.sending.records())
    }

    /// Appends all parts to `tls`, in records that are as full as possible.
    pub fn send(&mut self, parts: &[IoSlice<'_>], tls: &mut Vec<u8>) -> Result<(), Refusal> {
        let mut left: usize = parts.iter().map(|part| part.len()).sum();
        if self.has_ended && left > 0 {
            return Err(Refusal::Failed("this side has closed the connection".into()));
        }
        let records = left.div_ceil(CONTENT_BYTES_MAX);
        // One record is kept for close_notify.
        if !self.is_tls13 && records as u64 >= self.records_left() {
            return Err(Refusal::Failed(
                "the connection has sent as many records as TLS 1.2 allows under one key; TLS 1.3 has no such limit".into(),
            ));
        }
        tls.reserve(left + records * OVERHEAD_MAX);
        let mut parts = parts.iter();
        let mut part: &[u8] = &[];
        while left > 0 {
            // The last record of a key announces the next key.
            if self.owes_update || self.records_left() <= 1 {
                self.update_own_key(tls)?;
            }
            let mut room = left.min(CONTENT_BYTES_MAX);
            left -= room;
            self.sending.seal(DATA, tls, |tls| {
                while part.len() < room {
                    tls.extend_from_slice(part);
                    room -= part.len();
                    part = parts.next().expect("their bytes were counted");
                }
                tls.extend_from_slice(&part[..room]);
                part = &part[room..];
            });
        }
        Ok(())
    }

    pub fn send_record(&mut self, kind: u8, content: &[u8], tls: &mut Vec<u8>) {
        if !self.has_ended {
            self.sending.seal(kind, tls, |tls| tls.extend_from_slice(content));
        }
    }

    pub fn close(&mut self, tls: &mut Vec<u8>) {
        self.send_record(ALERT, &[WARNING, Alert::CloseNotify.into()], tls);
        self.has_ended = true;
    }

    /// Ends the connection because of an invalid record, and tells the peer.
    pub fn refuse(&mut self, alert: Alert, tls: &mut Vec<u8>) -> Refusal {
        self.send_record(ALERT, &[FATAL, alert.into()], tls);
        Refusal::Failed(format!("the peer sent an invalid record ({alert:?})"))
    }

    /// Decrypts a whole record in place. Returns where its data is. If the record is invalid, appends an alert to `tls`.
    pub fn open(&mut self, record: &mut [u8], tls: &mut Vec<u8>) -> Result<Range<usize>, Refusal> {
        self.take_record(record).map_err(|end| match end {
            End::Invalid(alert) => self.refuse(alert, tls),
            End::Other(error) => error.into(),
        })
    }

    fn take_record(&mut self, record: &mut [u8]) -> Result<Range<usize>, End> {
        let (kind, content) = self.receiving.open(record).map_err(End::Invalid)?;
        match kind {
            HANDSHAKE if !content.is_empty() => self.take_messages(&record[content])?,
            _ if !self.message.is_empty() => return Err(UNEXPECTED),
            ALERT => self.take_alert(&record[content])?,
            DATA if content.is_empty() => {}
            DATA => {
                self.records_without_data = 0;
                return Ok(content);
            }
            _ => return Err(UNEXPECTED),
        }
        self.records_without_data += 1;
        if self.records_without_data > RECORDS_WITHOUT_DATA_MAX {
            Err(UNEXPECTED)
        } else {
            Ok(0..0)
        }
    }

    fn take_alert(&mut self, content: &[u8]) -> Result<(), End> {
        let [level @ (WARNING | FATAL), alert] = *content else {
            return Err(End::Invalid(Alert::DecodeError));
        };
        match Alert::from(alert) {
            Alert::CloseNotify => self.is_closed = true,
            // Java sends user_canceled before close_notify. TLS 1.3 has no other warning.
            alert if level == WARNING && (!self.is_tls13 || alert == Alert::UserCanceled) => {}
            alert => return Err(End::Other(Error::AlertReceived(alert))),
        }
        Ok(())
    }

    /// Handles handshake messages that arrive after the handshake. A record may hold several
    /// messages, or parts of them. Only their headers are kept.
    fn take_messages(&mut self, mut content: &[u8]) -> Result<(), End> {
        while let Some(&first) = content.first() {
            if self.message.len() < MESSAGE_HEADER_BYTES {
                self.message.push(first);
                content = &content[1..];
                let [kind, high, middle, low] = self.message[..] else { continue };
                self.message_left = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.check_message(kind)?;
            } else {
                let taken = content.len().min(self.message_left);
                self.message_left -= taken;
                content = &content[taken..];
                if self.message[0] == KEY_UPDATE {
                    // Bytes after a key update must use the new key, so they cannot be in this
                    // record.
                    if !content.is_empty() {
                        return Err(UNEXPECTED);
                    }
                    self.update_peers_key(first)?;
                }
            }
            if self.message_left == 0 {
                self.message.clear();
            }
        }
        Ok(())
    }

    fn check_message(&self, kind: u8) -> Result<(), End> {
        use KeySchedule::{Client, Server};
        match (self.is_tls13, kind, &self.schedule) {
            (true, KEY_UPDATE, _) if self.message_left != 1 => {
                Err(End::Invalid(Alert::DecodeError))
            }
            // Our clients resume no sessions, so they skip tickets.
            (true, KEY_UPDATE, _) | (true, NEW_SESSION_TICKET, Client(_)) => Ok(()),
            // Renegotiation closes the connection, as in Kafka. A mere warning would deadlock: it
            // would be sent with the next response, while the peer waits for the warning.
            (false, HELLO_REQUEST, Client(_)) | (false, CLIENT_HELLO, Server(_)) => {
                Err(End::Invalid(Alert::NoRenegotiation))
            }
            _ => Err(UNEXPECTED),
        }
    }

    fn update_peers_key(&mut self, request: u8) -> Result<(), End> {
        if request > 1 {
            return Err(End::Invalid(Alert::IllegalParameter));
        }
        self.owes_update |= request == 1;
        let next = match &mut self.schedule {
            KeySchedule::Client(keys) => keys.update_rx_secret(),
            KeySchedule::Server(keys) => keys.update_rx_secret(),
        };
        self.receiving = Direction::new(next.map_err(End::Other)?, self.is_tls13);
        Ok(())
    }

    fn update_own_key(&mut self, tls: &mut Vec<u8>) -> Result<(), Error> {
        let next = match &mut self.schedule {
            KeySchedule::Client(keys) => keys.update_tx_secret()?,
            KeySchedule::Server(keys) => keys.update_tx_secret()?,
        };
        // Not every peer limits how many records it sends under one key. So ask the peer to update
        // its key too, unless this update answers the peer's request.
        let request = u8::from(!std::mem::take(&mut self.owes_update));
        self.send_record(HANDSHAKE, &[KEY_UPDATE, 0, 0, 1, request], tls);
        self.sending = Direction::new(next, self.is_tls13);
        Ok(())
    }
}
