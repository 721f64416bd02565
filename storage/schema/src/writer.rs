//! The bytes of a message while it is written.

use alloc::vec::{IntoIter, Vec};
use bytes::Bytes;

/// Shorter byte fields are copied. That costs less than a slice of their own, with its iovec and reference count.
const COPIED_BELOW: usize = 512;

/// Collects encoded fields. Long byte fields are not copied, so records can go from the log to the socket as they are.
#[derive(Default)]
pub struct Writer {
    pub(crate) bytes: Vec<u8>,
    /// Long byte fields, each with the position in `bytes` before which it belongs.
    shared: Vec<(usize, Bytes)>,
    /// The total length of `shared`.
    shared_bytes: usize,
    /// The slices that are written in place of the next byte fields.
    pub(crate) replacements: IntoIter<Vec<Bytes>>,
    /// The position of the first byte of each replacement so far.
    pub(crate) replaced_at: Vec<usize>,
}

impl Writer {
    /// Writes after `bytes`.
    #[inline]
    pub fn new(bytes: Vec<u8>) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Writes these slices in place of the next byte fields, one list for each field.
    pub fn replace_byte_fields(&mut self, slices: Vec<Vec<Bytes>>) {
        self.shared.reserve(slices.len());
        self.replacements = slices.into_iter();
    }

    /// Takes the position of each list of [`Writer::replace_byte_fields`] that was written.
    pub fn take_replaced_positions(&mut self) -> Vec<usize> {
        core::mem::take(&mut self.replaced_at)
    }

    /// Appends a copy of `bytes`.
    #[inline]
    pub fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends `bytes` without a copy, unless they are few.
    pub fn share(&mut self, bytes: Bytes) {
        if bytes.len() < COPIED_BELOW {
            self.put(&bytes);
        } else {
            self.shared_bytes += bytes.len();
            self.shared.push((self.bytes.len(), bytes));
        }
    }

    /// The number of bytes so far.
    pub const fn written(&self) -> usize {
        self.bytes.len() + self.shared_bytes
    }

    /// The most parts that [`Writer::into_parts`] appends.
    pub const fn parts_max(&self) -> usize {
        2 * self.shared.len() + 1
    }

    /// Overwrites the first bytes, which were a placeholder.
    #[inline]
    pub fn set_prefix(&mut self, prefix: &[u8]) {
        self.bytes[..prefix.len()].copy_from_slice(prefix);
    }

    /// Appends all bytes to `parts`. Each long byte field is a part of its own, and no part is empty.
    pub fn into_parts(self, parts: &mut Vec<Bytes>) {
        let mut rest = Bytes::from(self.bytes);
        let mut taken = 0;
        for (position, slice) in self.shared {
            parts.extend((position > taken).then(|| rest.split_to(position - taken)));
            parts.push(slice);
            taken = position;
        }
        parts.extend((!rest.is_empty()).then_some(rest));
    }

    /// All bytes in one buffer.
    pub fn into_vec(mut self) -> Vec<u8> {
        let mut unmoved = self.bytes.len();
        let mut end = self.written();
        self.bytes.resize(end, 0);
        // From the back, so that each byte moves once.
        for (position, slice) in self.shared.iter().rev() {
            let after = end - (unmoved - position);
            self.bytes.copy_within(*position..unmoved, after);
            unmoved = *position;
            end = after - slice.len();
            self.bytes[end..after].copy_from_slice(slice);
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn long_fields_keep_their_places() {
        let long = |byte| vec![byte; COPIED_BELOW];
        let fields = [long(1), vec![2, 3], long(4), long(5), vec![6], long(7)];
        for count in 0..=fields.len() {
            let written = || {
                let mut writer = Writer::default();
                for field in &fields[..count] {
                    writer.share(field.clone().into());
                }
                writer
            };
            let mut parts = Vec::new();
            written().into_parts(&mut parts);
            assert_eq!(parts, fields[..count]);
            assert_eq!(written().into_vec(), parts.concat());
        }
    }
}
