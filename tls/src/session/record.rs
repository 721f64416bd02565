//! Encrypts and decrypts single TLS records, in place (RFC 8446, section 5; RFC 5246, section 6.2;
//! RFC 5288; RFC 7905).
//!
//! Invariant: each record takes the next sequence number of its key, so no nonce is used twice.

use crate::crypto::{Aead, NONCE_LEN, RecordKey, TAG_LEN};
use rustls::{AlertDescription, ConnectionTrafficSecrets};
use std::ops::Range;

/// A record's header has its type, the TLS version, and the length of the rest.
pub const HEADER_BYTES: usize = 5;
/// The most bytes of plaintext in a TLS record.
pub const CONTENT_BYTES_MAX: usize = 16 << 10;
/// The most bytes of a TLS record, with its header.
pub const RECORD_BYTES_MAX: usize = HEADER_BYTES + CONTENT_BYTES_MAX + 256;
/// The most bytes that we add to the content of a record.
pub const OVERHEAD_MAX: usize = HEADER_BYTES + SENT_NONCE_BYTES + TAG_LEN;
/// With AES-GCM in TLS 1.2, each record's payload begins with this many bytes: the explicit part of
/// its nonce.
const SENT_NONCE_BYTES: usize = 8;

// The types of content.
pub const ALERT: u8 = 21;
pub const HANDSHAKE: u8 = 22;
pub const DATA: u8 = 23;

/// The length of the first record in `tls`. While its header is incomplete, the length of a header.
pub fn record_bytes(tls: &[u8]) -> usize {
    let length = tls
        .first_chunk()
        .map_or(0, |&[_, _, _, high, low]: &[u8; HEADER_BYTES]| u16::from_be_bytes([high, low]));
    HEADER_BYTES + usize::from(length)
}

/// The key and sequence number for either sending or receiving. A key update replaces it.
pub struct Direction {
    key: RecordKey,
    iv: [u8; NONCE_LEN],
    sequence: u64,
    is_tls13: bool,
    sent_nonce_bytes: usize,
}

impl Direction {
    pub fn new((sequence, secrets): (u64, ConnectionTrafficSecrets), is_tls13: bool) -> Self {
        use ConnectionTrafficSecrets as Secrets;
        let (aead, key, iv) = match secrets {
            Secrets::Aes128Gcm { key, iv } => (Aead::Aes128Gcm, key, iv),
            Secrets::Aes256Gcm { key, iv } => (Aead::Aes256Gcm, key, iv),
            Secrets::Chacha20Poly1305 { key, iv } => (Aead::ChaCha20Poly1305, key, iv),
            _ => unreachable!("no other cipher is enabled"),
        };
        let sends_nonce = !is_tls13 && aead != Aead::ChaCha20Poly1305;
        Self {
            key: RecordKey::new(aead, key.as_ref()),
            iv: iv.as_ref().try_into().expect("it is as long as a nonce"),
            sequence,
            is_tls13,
            sent_nonce_bytes: if sends_nonce { SENT_NONCE_BYTES } else { 0 },
        }
    }

    /// The number of records under this key so far.
    pub fn records(&self) -> u64 {
        self.sequence
    }

    /// Appends a record of this type to `tls`. `append` appends its content.
    pub fn seal(&mut self, kind: u8, tls: &mut Vec<u8>, append: impl FnOnce(&mut Vec<u8>)) {
        let start = tls.len();
        let (sequence, nonce) = self.advance();
        tls.extend_from_slice(&[if self.is_tls13 { DATA } else { kind }, 3, 3, 0, 0]);
        tls.extend_from_slice(&nonce[NONCE_LEN - self.sent_nonce_bytes..]);
        append(tls);
        if self.is_tls13 {
            tls.push(kind);
        }
        let (header, body) = tls[start..].split_at_mut(HEADER_BYTES);
        let length = u16::try_from(body.len() + TAG_LEN).expect("the content fits a record");
        header[3..].copy_from_slice(&length.to_be_bytes());
        let content = &mut body[self.sent_nonce_bytes..];
        let of_tls12 = tls12_context(sequence, header, content.len());
        let tag = self.key.seal(nonce, if self.is_tls13 { &*header } else { &of_tls12 }, content);
        tls.extend_from_slice(&tag);
    }

    /// Decrypts a whole record. Returns the type of its content, and the content's range in
    /// `record`. The authentication tag covers the header too.
    pub fn open(&mut self, record: &mut [u8]) -> Result<(u8, Range<usize>), AlertDescription> {
        let (sequence, mut nonce) = self.advance();
        let start = HEADER_BYTES + self.sent_nonce_bytes;
        let bytes =
            record.len().checked_sub(start + TAG_LEN).ok_or(AlertDescription::BadRecordMac)?;
        let (head, tagged) = record.split_at_mut(start);
        let (header, sent_nonce) = head.split_at(HEADER_BYTES);
        nonce[NONCE_LEN - sent_nonce.len()..].copy_from_slice(sent_nonce);
        let of_tls12 = tls12_context(sequence, header, bytes);
        if !self.key.open(nonce, if self.is_tls13 { header } else { &of_tls12 }, tagged) {
            return Err(AlertDescription::BadRecordMac);
        }
        if bytes > CONTENT_BYTES_MAX + usize::from(self.is_tls13) {
            return Err(AlertDescription::RecordOverflow);
        }
        if !self.is_tls13 {
            return Ok((header[0], start..start + bytes));
        }
        // The type follows the content, and zeros may follow the type.
        match tagged[..bytes].iter().rposition(|byte| *byte != 0) {
            Some(end) if header[0] == DATA => Ok((tagged[end], start..start + end)),
            Some(_) | None => Err(AlertDescription::UnexpectedMessage),
        }
    }

    /// The sequence number and the nonce of the next record.
    fn advance(&mut self) -> (u64, [u8; NONCE_LEN]) {
        let sequence = self.sequence;
        let mut nonce = self.iv;
        self.sequence = sequence.checked_add(1).expect("2^64 records take centuries");
        for (byte, other) in nonce.iter_mut().rev().zip(sequence.to_le_bytes()) {
            *byte ^= other;
        }
        (sequence, nonce)
    }
}

/// What TLS 1.2 authenticates besides the content.
fn tls12_context(sequence: u64, header: &[u8], content_bytes: usize) -> [u8; 13] {
    let mut context = [0; 13];
    context[..8].copy_from_slice(&sequence.to_be_bytes());
    context[8..11].copy_from_slice(&header[..3]);
    context[11..].copy_from_slice(&(content_bytes as u16).to_be_bytes());
    context
}
