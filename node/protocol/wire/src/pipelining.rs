//! Tagged fields of Fetch with which a follower fetches while it flushes. Apache Kafka ignores them.
//!
//! A leader that knows them moves a partition's position in the fetch session behind the records
//! that it sends. The follower then acknowledges whole responses, and names no partition.
//!
//! A partition that a request names or forgets is left out of all earlier responses, so no
//! acknowledgement counts for those records. A follower names a partition only if its whole log is
//! durable. So a leader that ignores the fields commits nothing too early.

use bytes::Bytes;
use flowstone_schema::UnknownTags;
use flowstone_schema::extensions::{FETCH_ACKNOWLEDGEMENT, FETCH_PIPELINING};
use flowstone_types::{Offset, PartitionId, Uuid};

/// The bytes of the two counts of an [`Acknowledgement`].
const COUNTS_BYTES: usize = 1 + 4;
/// The bytes of each of its partitions: the topic id, the index and the offset.
const PARTITION_BYTES: usize = 16 + 4 + 8;

/// In a follower's request: what has become of the earlier responses of its fetch session. The next
/// request on the connection ends the wait of this one.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Acknowledgement {
    /// How many of the latest responses the follower had not received.
    pub unanswered: u8,
    /// How many of the latest responses it does not acknowledge, including the unanswered ones. The
    /// records of all earlier responses are durable.
    pub unflushed: u32,
    /// The partitions that have durable records in those responses, each with its durable end. So a
    /// slow disk does not delay the acknowledgements of other disks.
    pub ahead: Vec<(PartitionId, Offset)>,
}

impl Acknowledgement {
    /// Adds the field to the tags of a request.
    pub fn add_to(&self, tags: &mut UnknownTags) {
        let mut value = Vec::with_capacity(self.bytes());
        self.write(|bytes| value.extend_from_slice(bytes));
        tags.insert(FETCH_ACKNOWLEDGEMENT, value.into());
    }

    /// The length of the field's value.
    pub(crate) const fn bytes(&self) -> usize {
        COUNTS_BYTES + self.ahead.len() * PARTITION_BYTES
    }

    /// Passes the field's value to `put`, in pieces.
    pub(crate) fn write(&self, mut put: impl FnMut(&[u8])) {
        put(&[self.unanswered]);
        put(&self.unflushed.to_be_bytes());
        for (id, durable) in &self.ahead {
            put(&id.topic.to_bytes());
            put(&id.index.to_be_bytes());
            put(&durable.0.to_be_bytes());
        }
    }

    /// `None` if the field is missing or malformed.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        let (unanswered, rest) = tags.get(FETCH_ACKNOWLEDGEMENT)?.split_first()?;
        let (unflushed, mut rest) = rest.split_first_chunk()?;
        let unflushed = u32::from_be_bytes(*unflushed);
        if unflushed < u32::from(*unanswered) {
            return None;
        }
        let mut ahead = Vec::with_capacity(rest.len() / PARTITION_BYTES);
        while !rest.is_empty() {
            let topic = Uuid(u128::from_be_bytes(take(&mut rest)?));
            let index = i32::from_be_bytes(take(&mut rest)?);
            let durable = Offset(i64::from_be_bytes(take(&mut rest)?));
            ahead.push((PartitionId { topic, index }, durable));
        }
        Some(Self { unanswered: *unanswered, unflushed, ahead })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// In the response to such a request: the leader keeps a session, and takes acknowledgements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pipelining {
    /// Whether the request has waited for records.
    pub has_waited: bool,
}

impl Pipelining {
    /// Adds the field to the tags of a response.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(FETCH_PIPELINING, Bytes::from_static(self.value()));
    }

    pub(crate) const fn value(self) -> &'static [u8] {
        if self.has_waited { &[1] } else { &[0] }
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        Self::of_value(tags.get(FETCH_PIPELINING)?)
    }

    pub(crate) fn of_value(value: &[u8]) -> Option<Self> {
        value.first().map(|flags| Self { has_waited: flags & 1 != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(value: &[u8]) -> Option<Acknowledgement> {
        let mut tags = UnknownTags::default();
        tags.insert(18_004, Bytes::copy_from_slice(value));
        Acknowledgement::of(&tags)
    }

    #[test]
    fn an_acknowledgement_has_these_bytes() {
        let partition = [&[0; 15][..], &[7], &[0, 0, 0, 2], &[0; 7], &[9]].concat();
        let value = [&[1, 0, 0, 1, 3][..], &partition].concat();
        let ahead = vec![(PartitionId { topic: Uuid(7), index: 2 }, Offset(9))];
        let acknowledgement = Acknowledgement { unanswered: 1, unflushed: 259, ahead };
        let mut tags = UnknownTags::default();
        acknowledgement.add_to(&mut tags);
        assert_eq!(tags.get(18_004).unwrap()[..], value[..]);
        assert_eq!(read(&value), Some(acknowledgement));
        for end in (0..value.len()).filter(|end| *end != COUNTS_BYTES) {
            assert_eq!(read(&value[..end]), None, "{end}");
        }
    }

    #[test]
    fn a_response_that_has_not_arrived_cannot_be_acknowledged() {
        assert!(read(&[2, 0, 0, 0, 2]).is_some());
        assert_eq!(read(&[2, 0, 0, 0, 1]), None);
    }
}
