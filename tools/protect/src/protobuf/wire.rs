//! The wire format of Protobuf: a message is a list of numbered fields.

use flowstone_formats::varint::{put_unsigned, unsigned};

pub(super) const VARINT: u8 = 0;
pub(super) const FIXED_64: u8 = 1;
pub(super) const LENGTH: u8 = 2;
pub(super) const FIXED_32: u8 = 5;

/// One field of a message.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub number: u64,
    pub wire_type: u8,
    /// The encoded value, without its length.
    pub bytes: &'a [u8],
}

impl<'a> Item<'a> {
    /// Takes a field from the front of a message. Groups, which proto3 does not have, are not read.
    pub(super) fn read(message: &mut &'a [u8]) -> Option<Self> {
        let tag = unsigned(message)?;
        Self::read_value(tag >> 3, (tag & 7) as u8, message)
    }

    /// The same without a tag, as in a packed list.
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

    /// The value of a field that is a number.
    pub(super) fn integer(mut self) -> u64 {
        if self.wire_type == VARINT {
            return unsigned(&mut self.bytes).unwrap_or_default();
        }
        self.bytes.iter().rev().fold(0, |value, byte| (value << 8) | u64::from(*byte))
    }

    /// Appends the field with another value.
    pub(super) fn put(self, bytes: &[u8], out: &mut Vec<u8>) {
        put_unsigned(out, (self.number << 3) | u64::from(self.wire_type));
        if self.wire_type == LENGTH {
            put_unsigned(out, bytes.len() as u64);
        }
        out.extend_from_slice(bytes);
    }
}
