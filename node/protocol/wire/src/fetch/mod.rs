//! The Fetch messages that each record passes, written and read field by field.
//!
//! The structs of `messages` have a field for every case. To build, encode and drop them costs more than the rest of a small fetch.
//!
//! Invariant: the bytes are those of these structs. The tests of each file compare both, in all versions.

mod follower;
mod plain_response;

pub use follower::{FollowerPartition, FollowerRequest, LeaderAnswer, LeaderResponse};
pub use plain_response::{PlainPartition, PlainResponse};

use flowstone_schema::{Encoding, Writer};

/// A list with an item for each partition of a fetch. Under a light load, a fetch in a session has one or two.
pub type Few<T> = smallvec::SmallVec<T, 2>;

/// The count of tagged fields, if there are none.
const NO_TAGS: [u8; 1] = [0];

fn put_varint(mut value: usize, out: &mut Writer) {
    while value >= 0x80 {
        out.put(&[value as u8 | 0x80]);
        value >>= 7;
    }
    out.put(&[value as u8]);
}

/// Appends the length of an array or of a byte field, in a flexible version.
fn put_compact_length(length: usize, out: &mut Writer) {
    put_varint(length + 1, out);
}

/// Appends the length of an array or of a byte field.
#[inline]
pub(crate) fn put_length(length: usize, encoding: Encoding, out: &mut Writer) {
    if encoding.flexible {
        put_compact_length(length, out);
    } else {
        out.put(&(length as i32).to_be_bytes());
    }
}

#[inline]
pub(crate) fn put_no_tags(encoding: Encoding, out: &mut Writer) {
    if encoding.flexible {
        out.put(&NO_TAGS);
    }
}

/// Appends a tagged field.
#[inline]
fn put_tag(tag: u32, value: &[u8], out: &mut Writer) {
    put_varint(tag as usize, out);
    put_varint(value.len(), out);
    out.put(value);
}
