//! Writes to a mirror topic: Produce requests whose partitions have one more tagged field.

use bytes::{Buf, BufMut};
use flowstone_schema::extensions::MIRROR_WRITE;
use flowstone_types::Offset;

use crate::messages::produce_request::PartitionProduceData;

/// The first version of Produce with tagged fields.
pub const SINCE_VERSION: i16 = 9;
const BATCHES: u8 = 0;
const PROMOTE: u8 = 1;

/// What a write asks of a partition. The `base_offset` of the response is the end of the log: after the batches, or
/// before the promotion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MirrorWrite {
    /// Appends the batches in `records` at their own offsets.
    Batches {
        /// The topic's `flowstone.mirror.source`.
        source: String,
        /// The source has no other batches from this offset to the last of these.
        from: Offset,
    },
    /// Aborts the open transactions, and forgets the source's producers.
    Promote,
}

impl MirrorWrite {
    /// Whether a partition of a request has the field.
    pub fn is_in(data: &PartitionProduceData) -> bool {
        data.unknown_tags.get(MIRROR_WRITE).is_some()
    }

    /// Reads the field. `None` if it is missing or not valid.
    pub fn of(data: &PartitionProduceData) -> Option<Self> {
        let mut field = &data.unknown_tags.get(MIRROR_WRITE)?[..];
        match field.try_get_u8().ok()? {
            BATCHES => {
                let from = Offset(field.try_get_i64().ok()?);
                Some(Self::Batches { source: str::from_utf8(field).ok()?.to_owned(), from })
            }
            PROMOTE => Some(Self::Promote),
            _ => None,
        }
    }

    /// A partition of a request with this field, and without records.
    pub fn to_partition(&self, index: i32) -> PartitionProduceData {
        let mut field = Vec::new();
        match self {
            Self::Batches { source, from } => {
                field.put_u8(BATCHES);
                field.put_i64(from.0);
                field.put_slice(source.as_bytes());
            }
            Self::Promote => field.put_u8(PROMOTE),
        }
        PartitionProduceData::default().with_index(index).with_tag(MIRROR_WRITE, field.into())
    }
}
