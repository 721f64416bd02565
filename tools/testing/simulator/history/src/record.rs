//! Records that tell who made them.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// One record: who made it, and its place in what that producer sent to the partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RecordId {
    /// The producer.
    pub producer: u32,
    /// Counts from 0, per producer and partition.
    pub number: u32,
}

impl RecordId {
    /// The record's value: its identity, then bytes that follow from it; each length is met.
    pub fn value(self, len_max: usize) -> Vec<u8> {
        let mut value = Vec::new();
        value.extend_from_slice(&self.producer.to_be_bytes());
        value.extend_from_slice(&self.number.to_be_bytes());
        let len = self.mixed(u64::MAX) as usize % (len_max + 1);
        let filler = (0_u64..).flat_map(|index| self.mixed(index).to_be_bytes());
        value.extend(filler.take(len));
        value
    }

    /// Which record a value is of; `None` if it is of none.
    pub fn of(value: &[u8]) -> Option<Self> {
        let (producer, rest) = value.split_first_chunk()?;
        let (number, filler) = rest.split_first_chunk()?;
        let producer = u32::from_be_bytes(*producer);
        let number = u32::from_be_bytes(*number);
        let id = Self { producer, number };
        let is_own = |(index, part): (u64, &[u8])| id.mixed(index).to_be_bytes().starts_with(part);
        (0..).zip(filler.chunks(8)).all(is_own).then_some(id)
    }

    /// The record's key: up to 15 bytes, or none.
    pub fn key(self) -> Option<Vec<u8>> {
        let drawn = self.mixed(u64::MAX - 1);
        (!drawn.is_multiple_of(4)).then(|| self.bytes(drawn >> 32, drawn >> 60))
    }

    /// The record's headers: up to three, some without a value.
    pub fn headers(self) -> Vec<(String, Option<Vec<u8>>)> {
        let drawn = self.mixed(u64::MAX - 2);
        let header = |number: u64| {
            let value = drawn >> (8 * number);
            (format!("h{number}"), (value & 1 == 0).then(|| self.bytes(value, value >> 1 & 15)))
        };
        (0..drawn >> 62).map(header).collect()
    }

    fn bytes(self, from: u64, len: u64) -> Vec<u8> {
        let bytes = (from..).flat_map(|index| self.mixed(index).to_be_bytes());
        bytes.take(len as usize).collect()
    }

    fn mixed(self, index: u64) -> u64 {
        let id = u64::from(self.producer) << 32 | u64::from(self.number);
        let mixed =
            (id ^ index.wrapping_mul(0x9E37_79B9_7F4A_7C15)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
        (mixed ^ (mixed >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93)
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}#{}", self.producer, self.number)
    }
}

/// What the judge must know of a record beside its identity, to tell when retention may delete it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Made {
    /// Its timestamp; -1 for none.
    pub(crate) time: i64,
    /// What retention counts its age from.
    pub(crate) since: i64,
    /// Its share of the bytes of its batch.
    pub(crate) bytes: u32,
}

impl Made {
    /// A record with this timestamp (of a topic that stamps records itself: when it was sent), which has
    /// its share of a batch of so many bytes and records.
    pub const fn of_batch(time: i64, bytes: usize, records: usize) -> Self {
        Self { time, since: time, bytes: bytes.div_ceil(records) as u32 }
    }

    /// The same without a timestamp, in a partition where no record has one: its segment's last write
    /// stands in for it, and that was not before `sent`.
    #[must_use]
    pub const fn without_time(self, sent: i64) -> Self {
        Self { time: -1, since: sent, ..self }
    }
}

/// A record as a consumer is given it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Given<'a> {
    /// Its timestamp; -1 for none.
    pub time: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value.
    pub value: &'a [u8],
    /// Its headers.
    pub headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
}
