//! The wire format of Protobuf: a message is a list of numbered fields.
//!
//! Validation, the field rules, `flowstone consume --decode` and descriptors all read with it.

use crate::varint::{put_unsigned, unsigned};

/// The wire type of most integers.
pub const VARINT: u8 = 0;
/// The wire type of numbers of 8 bytes.
pub const FIXED_64: u8 = 1;
/// The wire type of strings, bytes, messages and packed lists.
pub const LENGTH: u8 = 2;
pub(super) const GROUP_START: u8 = 3;
pub(super) const GROUP_END: u8 = 4;
/// The wire type of numbers of 4 bytes.
pub const FIXED_32: u8 = 5;

/// One field of a message.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    /// The field's number.
    pub number: u64,
    /// How the value is delimited.
    pub wire_type: u8,
    /// The encoded value, without its length.
    pub bytes: &'a [u8],
}

/// The fields of a message. `None` stands for a malformed field, and is the last. Groups, which proto3 does not have, are not read.
pub fn items(message: &[u8]) -> impl Iterator<Item = Option<Item<'_>>> {
    until_empty(message, |rest| {
        let (number, wire_type) = read_tag(rest)?;
        Item::read_value(number, wire_type, rest)
    })
}

/// Takes the number and the wire type of a field from the front of a message.
#[inline]
pub(super) fn read_tag(message: &mut &[u8]) -> Option<(u64, u8)> {
    unsigned(message).map(|tag| (tag >> 3, (tag & 7) as u8))
}

#[inline]
fn until_empty<'a>(
    mut rest: &'a [u8],
    read: impl Fn(&mut &'a [u8]) -> Option<Item<'a>>,
) -> impl Iterator<Item = Option<Item<'a>>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let item = read(&mut rest);
        if item.is_none() {
            rest = &[];
        }
        Some(item)
    })
}

impl<'a> Item<'a> {
    /// The numbers of a packed list, in the form of [`items`].
    #[inline]
    pub fn unpacked(self, wire_type: u8) -> impl Iterator<Item = Option<Self>> {
        until_empty(self.bytes, move |rest| Self::read_value(self.number, wire_type, rest))
    }

    /// Takes the value that follows a tag from the front of a message.
    #[inline]
    pub(super) fn read_value(number: u64, wire_type: u8, message: &mut &'a [u8]) -> Option<Self> {
        let len = match wire_type {
            VARINT => {
                let mut rest = *message;
                unsigned(&mut rest)?;
                message.len() - rest.len()
            }
            FIXED_64 => 8,
            LENGTH => usize::try_from(unsigned(message)?).ok()?,
            FIXED_32 => 4,
            _ => return None,
        };
        Some(Self { number, wire_type, bytes: message.split_off(..len).filter(|_| number > 0)? })
    }

    /// The bits of a field that is a number.
    pub fn integer(mut self) -> u64 {
        if self.wire_type == VARINT {
            return unsigned(&mut self.bytes).unwrap_or_default();
        }
        self.bytes.iter().rev().fold(0, |value, byte| (value << 8) | u64::from(*byte))
    }

    /// Appends the field with another value.
    pub fn put(self, bytes: &[u8], out: &mut Vec<u8>) {
        put_tag(out, self.number, self.wire_type);
        if self.wire_type == LENGTH {
            put_unsigned(out, bytes.len() as u64);
        }
        out.extend_from_slice(bytes);
    }
}

pub(super) fn put_tag(out: &mut Vec<u8>, number: u64, wire_type: u8) {
    put_unsigned(out, (number << 3) | u64::from(wire_type));
}

/// Appends a string, bytes, a message or a packed list.
pub(super) fn put_bytes(out: &mut Vec<u8>, number: u64, bytes: impl AsRef<[u8]>) {
    Item { number, wire_type: LENGTH, bytes: &[] }.put(bytes.as_ref(), out);
}

/// Appends a number without its tag.
pub(super) fn put_bits(out: &mut Vec<u8>, wire_type: u8, bits: u64) {
    match wire_type {
        FIXED_32 => out.extend((bits as u32).to_le_bytes()),
        FIXED_64 => out.extend(bits.to_le_bytes()),
        _ => put_unsigned(out, bits),
    }
}

pub(super) fn put_integer(out: &mut Vec<u8>, number: u64, value: impl Into<i64>) {
    put_tag(out, number, VARINT);
    put_unsigned(out, value.into() as u64);
}
