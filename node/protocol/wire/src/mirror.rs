//! Writes to a mirror topic, and to the topic of the schema registry: Produce requests whose partitions have one more tagged field.

use bytes::{Buf, BufMut};
use flowstone_schema::extensions::MIRROR_WRITE;
use flowstone_types::{LeaderEpoch, Offset, Uuid};

use crate::messages::produce_request::PartitionProduceData;

/// The first version of Produce with tagged fields.
pub const SINCE_VERSION: i16 = 9;
const BATCHES: u8 = 0;
const PROMOTE: u8 = 1;
const REGISTRY_END: u8 = 2;
const REGISTRY_APPEND: u8 = 3;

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
    /// A request of another broker's schema registry.
    Registry(RegistryRequest),
}

/// What the schema registry asks the leader of its topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegistryRequest {
    /// The id of the topic.
    pub topic: Uuid,
    /// The leader refuses another epoch. Within one epoch, an offset names one record.
    pub leader_epoch: LeaderEpoch,
    /// `None` asks for the start and the committed end of the log.
    pub append: Option<ConditionalAppend>,
}

/// Appends the batch in `records` only if the log ends at the expected offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConditionalAppend {
    /// The expected log end offset.
    pub end: Offset,
    /// Identifies the sender, which gets the next turn after a conflict.
    pub writer: u64,
}

impl RegistryRequest {
    /// The partition index in the request. No topic has it, so a broker that ignores the field appends nothing.
    pub const INDEX: i32 = -1;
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
            kind @ (REGISTRY_END | REGISTRY_APPEND) => {
                let topic = Uuid(field.try_get_u128().ok()?);
                let leader_epoch = LeaderEpoch(field.try_get_i32().ok()?);
                let mut append = None;
                if kind == REGISTRY_APPEND {
                    let end = Offset(field.try_get_i64().ok()?);
                    append = Some(ConditionalAppend { end, writer: field.try_get_u64().ok()? });
                }
                Some(Self::Registry(RegistryRequest { topic, leader_epoch, append }))
            }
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
            Self::Registry(RegistryRequest { topic, leader_epoch, append }) => {
                field.put_u8(if append.is_some() { REGISTRY_APPEND } else { REGISTRY_END });
                field.put_u128(topic.0);
                field.put_i32(leader_epoch.0);
                if let Some(ConditionalAppend { end, writer }) = append {
                    field.put_i64(end.0);
                    field.put_u64(*writer);
                }
            }
        }
        PartitionProduceData::default().with_index(index).with_tag(MIRROR_WRITE, field.into())
    }
}
