//! Checksums of a segment's time index and transaction index. Kafka's formats have none, and the plugin refuses further fields
//! in a manifest. So they are in the id of the upload, whose other 58 bits are random.
//!
//! Such an id is a UUID of version 8. Apache Kafka draws UUIDs of version 4.

use crate::names::SegmentId;
use flowstone_types::{Offset, Uuid};

const VERSION_BYTE: usize = 6;
const VERSION: u8 = 0x80;
/// Where each checksum is in the id.
const TRANSACTIONS_AT: usize = 12;
const TIMES_AT: usize = 2;

impl SegmentId {
    /// The id of an upload with these indexes. `random` is a UUID of version 4. A missing index counts as empty.
    pub fn with_checksums(start: Offset, random: Uuid, times: &[u8], transactions: &[u8]) -> Self {
        let mut bytes = random.to_bytes();
        bytes[VERSION_BYTE] = (bytes[VERSION_BYTE] & 0x0f) | VERSION;
        bytes[TIMES_AT..][..4].copy_from_slice(&checksum(times));
        bytes[TRANSACTIONS_AT..][..4].copy_from_slice(&checksum(transactions));
        Self { start, id: Uuid::from_bytes(bytes) }
    }

    /// False if the id shows that this is not the segment's time index.
    pub fn admits_times(self, index: &[u8]) -> bool {
        self.admits(TIMES_AT, index)
    }

    /// The same for the transaction index.
    pub fn admits_transactions(self, index: &[u8]) -> bool {
        self.admits(TRANSACTIONS_AT, index)
    }

    fn admits(self, at: usize, index: &[u8]) -> bool {
        let bytes = self.id.to_bytes();
        bytes[VERSION_BYTE] & 0xf0 != VERSION || bytes[at..][..4] == checksum(index)
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc_fast::crc32_iscsi(bytes).to_be_bytes()
}
