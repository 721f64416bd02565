//! Aborted transactions of a segment, and Kafka's file of them: `%020d.txnindex` (KIP-98).
//!
//! This module is separate because consumers' reads, recovery and the tools all need these
//! transactions. A transaction is in the index of the segment that has its abort marker, wherever
//! it began. Invariant: each entry ends after the previous entry, and inside its segment.

use alloc::vec::Vec;
use core::ops::Range;

use flowstone_batch::HEADER_LEN;
use flowstone_types::{Offset, ProducerId};
use thiserror::Error;

const VERSION: i16 = 0;

/// A transaction that was aborted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbortedTransaction {
    /// The transaction's producer.
    pub producer: ProducerId,
    /// The offset of its first record.
    pub first: Offset,
    /// The offset of its marker.
    pub last: Offset,
    /// Everything below was decided once this transaction had ended.
    pub last_stable: Offset,
}

/// A file that cannot be the transaction index of its segment: it must be built again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum CorruptTransactionIndex {
    /// Not a whole number of entries.
    #[error("{0} bytes are no whole number of entries")]
    Length(u64),
    /// More entries than markers fit in the segment.
    #[error("{entries} entries are more than a segment of {log_bytes} bytes has markers")]
    TooMany {
        /// The number of entries in the file.
        entries: u64,
        /// Bytes of the segment.
        log_bytes: u64,
    },
    /// An entry has an unknown version.
    #[error("entry {at} is of version {version}, only {VERSION} is read")]
    Version {
        /// The entry's number.
        at: usize,
        /// Its version.
        version: i16,
    },
    /// An entry has values that no transaction of the segment can have.
    #[error("entry {0} is impossible")]
    Entry(usize),
}

/// The aborted transactions whose markers are in one segment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TransactionIndex(Vec<AbortedTransaction>);

impl TransactionIndex {
    /// Bytes of an entry: i16 version, then producer id and the three offsets as i64.
    pub const ENTRY_BYTES: usize = 34;

    /// An empty index. A segment with an empty index has no index file.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Adds a transaction whose marker is after all other markers.
    pub fn push(&mut self, aborted: AbortedTransaction) {
        assert!(self.0.last().is_none_or(|before| before.last < aborted.last));
        self.0.push(aborted);
    }

    /// Removes and returns the transactions whose markers are at or above `end`.
    pub(crate) fn split_off(&mut self, end: Offset) -> Self {
        Self(self.0.split_off(self.0.partition_point(|aborted| aborted.last < end)))
    }

    /// The transactions, by their markers.
    pub fn entries(&self) -> &[AbortedTransaction] {
        &self.0
    }

    /// Whether no transaction was aborted here.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the transactions that overlap `range` to `found`. Returns true if later segments have
    /// no such transaction, because all transactions that began before the range's end were decided
    /// here.
    #[must_use]
    pub fn collect(&self, range: &Range<Offset>, found: &mut Vec<AbortedTransaction>) -> bool {
        self.collect_marked(&(range.start..Offset(i64::MAX)), range.end, found)
    }

    /// The same for the transactions that begin below `end`, and have their markers at these offsets.
    #[must_use]
    pub fn collect_marked(
        &self,
        markers: &Range<Offset>,
        end: Offset,
        found: &mut Vec<AbortedTransaction>,
    ) -> bool {
        let from = self.0.partition_point(|aborted| aborted.last < markers.start);
        for aborted in self.0[from..].iter().take_while(|aborted| aborted.last < markers.end) {
            found.extend((aborted.first < end).then_some(*aborted));
            if aborted.last_stable >= end {
                return true;
            }
        }
        false
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() * Self::ENTRY_BYTES);
        for AbortedTransaction { producer, first, last, last_stable } in &self.0 {
            bytes.extend_from_slice(&VERSION.to_be_bytes());
            for number in [producer.0, first.0, last.0, last_stable.0] {
                bytes.extend_from_slice(&number.to_be_bytes());
            }
        }
        bytes
    }

    /// Whether a file of `bytes` can be the index of a segment with `log_bytes` of batches. Call
    /// this before reading the file.
    pub fn check_len(bytes: u64, log_bytes: u64) -> Result<(), CorruptTransactionIndex> {
        if !bytes.is_multiple_of(Self::ENTRY_BYTES as u64) {
            return Err(CorruptTransactionIndex::Length(bytes));
        }
        let entries = bytes / Self::ENTRY_BYTES as u64;
        if entries > log_bytes / HEADER_LEN as u64 {
            return Err(CorruptTransactionIndex::TooMany { entries, log_bytes });
        }
        Ok(())
    }

    /// Reads the file of the segment that holds `segment`'s offsets.
    pub fn decode(bytes: &[u8], segment: &Range<Offset>) -> Result<Self, CorruptTransactionIndex> {
        let (entries, rest) = bytes.as_chunks::<{ Self::ENTRY_BYTES }>();
        if !rest.is_empty() {
            return Err(CorruptTransactionIndex::Length(bytes.len() as u64));
        }
        let mut found: Vec<AbortedTransaction> = Vec::with_capacity(entries.len());
        for (at, entry) in entries.iter().enumerate() {
            let version = i16::from_be_bytes([entry[0], entry[1]]);
            if version != VERSION {
                return Err(CorruptTransactionIndex::Version { at, version });
            }
            let number = |at: usize| {
                let bytes = entry[at..].first_chunk().expect("an entry has four numbers");
                i64::from_be_bytes(*bytes)
            };
            let last = number(18);
            let aborted = AbortedTransaction {
                producer: ProducerId(number(2)),
                first: Offset(number(10)),
                last: Offset(last),
                // A follower of Apache Kafka writes the offset after all the batches of one fetch.
                // That offset is higher than the marker allows, and would end searches before the
                // next aborted transaction.
                last_stable: Offset(number(26).min(last.saturating_add(1))),
            };
            let follows = found.last().is_none_or(|before| before.last < aborted.last);
            if !(aborted.is_possible() && follows && segment.contains(&aborted.last)) {
                return Err(CorruptTransactionIndex::Entry(at));
            }
            found.push(aborted);
        }
        Ok(Self(found))
    }
}

impl AbortedTransaction {
    fn is_possible(&self) -> bool {
        self.producer.0 >= 0
            && (Offset::ZERO..self.last).contains(&self.first)
            && self.last_stable >= Offset::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn aborted(producer: i64, first: i64, last: i64, last_stable: i64) -> AbortedTransaction {
        let producer = ProducerId(producer);
        let [first, last, last_stable] = [first, last, last_stable].map(Offset);
        AbortedTransaction { producer, first, last, last_stable }
    }

    /// Producer 2's transaction began before the segment; 3's was open when 1's ended.
    fn index() -> TransactionIndex {
        let mut index = TransactionIndex::new();
        for entry in
            [aborted(2, 90, 103, 104), aborted(1, 110, 120, 115), aborted(3, 115, 130, 131)]
        {
            index.push(entry);
        }
        index
    }

    const SEGMENT: Range<Offset> = Offset(100)..Offset(200);

    #[test]
    fn the_file_is_kafkas() {
        let mut one = TransactionIndex::new();
        one.push(aborted(0x0102, 3, 0x0405, 6));
        let mut want = vec![0; TransactionIndex::ENTRY_BYTES];
        (want[8], want[9], want[17]) = (1, 2, 3);
        (want[24], want[25], want[33]) = (4, 5, 6);
        assert_eq!(one.encode(), want);
        assert_eq!(TransactionIndex::decode(&index().encode(), &SEGMENT), Ok(index()));
        assert_eq!(TransactionIndex::decode(&[], &SEGMENT), Ok(TransactionIndex::new()));
    }

    #[test]
    fn a_last_stable_offset_of_a_follower_is_cut_to_what_the_marker_decided() {
        let mut written = TransactionIndex::new();
        written.push(aborted(1, 100, 101, 103));
        let read = TransactionIndex::decode(&written.encode(), &SEGMENT).unwrap();
        assert_eq!(read.0, [aborted(1, 100, 101, 102)]);
    }

    /// As Kafka's `TransactionIndex.collectAbortedTxns`.
    #[test]
    fn a_read_gets_what_reaches_into_it() {
        for (range, producers, is_complete) in [
            (100..104, vec![2], true),
            (100..111, vec![2, 1], true),
            (104..110, vec![], true),
            (104..116, vec![1, 3], true),
            (121..131, vec![3], true),
            (121..140, vec![3], false),
            (131..140, vec![], false),
        ] {
            let mut found = Vec::new();
            let complete = index().collect(&(Offset(range.start)..Offset(range.end)), &mut found);
            let found: Vec<i64> = found.iter().map(|aborted| aborted.producer.0).collect();
            assert_eq!((found, complete), (producers, is_complete), "{range:?}");
        }
    }

    #[test]
    fn damage_is_told() {
        use CorruptTransactionIndex::{Entry, Length, TooMany, Version};
        let decode = |change: fn(&mut Vec<u8>)| {
            let mut bytes = index().encode();
            change(&mut bytes);
            TransactionIndex::decode(&bytes, &SEGMENT).unwrap_err()
        };
        assert_eq!(decode(|bytes| bytes.truncate(101)), Length(101));
        assert_eq!(decode(|bytes| bytes[35] = 1), Version { at: 1, version: 1 });
        assert_eq!(decode(|bytes| bytes[2] = 0x80), Entry(0), "a negative producer id");
        assert_eq!(decode(|bytes| bytes[17] = 104), Entry(0), "it ends before it begins");
        assert_eq!(decode(|bytes| bytes[25] = 99), Entry(0), "it ends before the segment");
        assert_eq!(decode(|bytes| bytes[26] = 0x80), Entry(0), "no offset is negative");
        assert_eq!(decode(|bytes| bytes.copy_within(..34, 34)), Entry(1), "twice the same");
        assert_eq!(decode(|bytes| bytes[68 + 25] = 200), Entry(2), "behind the segment");
        assert_eq!(TransactionIndex::check_len(68, 122), Ok(()));
        let too_many = TooMany { entries: 2, log_bytes: 121 };
        assert_eq!(TransactionIndex::check_len(68, 121), Err(too_many));
        assert_eq!(TransactionIndex::check_len(67, 9999), Err(Length(67)));
    }
}
