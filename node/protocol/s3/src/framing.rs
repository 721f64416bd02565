//! The encoding `aws-chunked`, which lets a checksum follow a streamed body. The server stores nothing if that differs.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

/// The name of the checksum.
pub(crate) const TRAILER: &str = "x-amz-checksum-crc32c";
/// The size of all chunks but the last. Amazon requires at least 8 KiB.
const CHUNK_BYTES: u64 = 1 << 20;

/// Encodes one object, without copying it.
pub struct Framing {
    length: u64,
    position: u64,
    crc: Digest,
}

impl Framing {
    /// For an object of `length` bytes, which is not empty.
    pub fn new(length: u64) -> Self {
        Self { length, position: 0, crc: Digest::new(CrcAlgorithm::Crc32Iscsi) }
    }

    /// The `Content-Length` of the request.
    pub fn body_bytes(&self) -> u64 {
        let heads = (0..self.length).step_by(CHUNK_BYTES as usize).map(|at| self.head_at(at).len());
        self.length + (heads.sum::<usize>() + self.trailer().len()) as u64
    }

    /// What is sent for the next piece of the object.
    pub fn frame(&mut self, mut piece: Bytes) -> Vec<Bytes> {
        self.crc.update(&piece);
        let mut parts = Vec::new();
        while !piece.is_empty() {
            let room = CHUNK_BYTES - self.position % CHUNK_BYTES;
            if room == CHUNK_BYTES {
                parts.push(self.head_at(self.position));
            }
            let bytes = room.min(piece.len() as u64);
            parts.push(piece.split_to(bytes as usize));
            self.position += bytes;
        }
        if self.position == self.length {
            parts.push(self.trailer());
        }
        parts
    }

    /// The checksum of the pieces so far.
    pub fn checksum(&self) -> String {
        BASE64_STANDARD.encode((self.crc.finalize() as u32).to_be_bytes())
    }

    /// Ends the chunk before `position`, and begins the next one.
    fn head_at(&self, position: u64) -> Bytes {
        let end = if position > 0 { "\r\n" } else { "" };
        format!("{end}{:x}\r\n", CHUNK_BYTES.min(self.length - position)).into()
    }

    fn trailer(&self) -> Bytes {
        format!("\r\n0\r\n{TRAILER}:{}\r\n\r\n", self.checksum()).into()
    }
}
