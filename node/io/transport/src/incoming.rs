//! What a connection with TLS has received, and its reader has not taken yet.
//!
//! The kernel receives into this buffer, a record is decrypted where it is, and its data is copied to the reader's buffer.
//!
//! Invariant: between two receives, there is no buffer without bytes, and none beyond [`KEPT_BYTES_MAX`].

use flowstone_runtime::Buffer;
use flowstone_tls::{Opened, Refusal, Session, record_bytes};
use std::ops::Range;

/// About two records.
pub const KEPT_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
pub struct Incoming {
    buffer: Option<Buffer>,
    /// The decrypted bytes that were not taken.
    data: Range<usize>,
    /// Where the encrypted bytes begin.
    next: usize,
}

impl Incoming {
    /// A copy of these bytes.
    pub fn of(data: &[u8], encrypted: &[u8]) -> Self {
        let buffer = (data.len() + encrypted.len() > 0).then(|| {
            let mut buffer = Buffer::with_capacity(data.len() + encrypted.len());
            buffer.extend_from_slice(data);
            buffer.extend_from_slice(encrypted);
            buffer
        });
        Self { buffer, data: 0..data.len(), next: data.len() }
    }

    /// Takes a buffer that begins with a record.
    pub fn received(buffer: Buffer) -> Self {
        Self { buffer: Some(buffer), data: 0..0, next: 0 }
    }

    pub fn data(&self) -> &[u8] {
        &self.buffer.as_deref().unwrap_or_default()[self.data.clone()]
    }

    pub fn encrypted(&self) -> &[u8] {
        &self.buffer.as_deref().unwrap_or_default()[self.next..]
    }

    /// Whether it has data, or a whole record.
    pub fn has_more(&self) -> bool {
        !self.data.is_empty() || self.encrypted().len() >= record_bytes(self.encrypted())
    }

    /// Appends data to `into` until that has `upto` bytes, or no whole record is left.
    pub fn fill(
        &mut self,
        session: &mut Session,
        into: &mut Buffer,
        upto: usize,
    ) -> Result<(), Refusal> {
        let bytes = self.buffer.as_deref_mut().unwrap_or_default();
        while into.len() < upto {
            if self.data.is_empty() {
                let Some(Opened { data, end }) = session.open(&mut bytes[self.next..])? else {
                    break;
                };
                self.data = self.next + data.start..self.next + data.end;
                self.next += end;
            }
            let fits = self.data.len().min(upto - into.len());
            into.extend_from_slice(&bytes[self.data.start..][..fits]);
            self.data.start += fits;
        }
        Ok(())
    }

    /// A buffer for `bytes` in all, which begins with the encrypted bytes. All data must have been taken.
    pub fn into_room(self, bytes: usize) -> Buffer {
        assert!(self.data.is_empty(), "data would be lost");
        match self.buffer {
            Some(buffer) if self.next == 0 && buffer.capacity() == Buffer::capacity_for(bytes) => {
                buffer
            }
            other => {
                let mut room = Buffer::with_capacity(bytes);
                room.extend_from_slice(&other.as_deref().unwrap_or_default()[self.next..]);
                room
            }
        }
    }

    /// Gives up a buffer that is empty or large.
    pub fn shrink(&mut self) {
        let is_large = self.buffer.as_ref().is_some_and(|it| it.capacity() > KEPT_BYTES_MAX);
        if is_large || self.data.is_empty() && self.encrypted().is_empty() {
            *self = Self::of(self.data(), self.encrypted());
        }
    }

    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.buffer.as_ref().map_or(0, Buffer::capacity)
    }
}
