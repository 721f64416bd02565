//! Tagged fields of Fetch with which a follower fetches while it flushes. Apache Kafka ignores them.
//!
//! FetchOffset is always the end of the follower's durable records, so a leader that ignores the fields commits nothing too early.

use bytes::Bytes;
use flowstone_schema::UnknownTags;

/// Far from the tags that Apache Kafka gives out.
const TAG: u32 = 0x4653;

/// In a follower's request: how many of its earlier requests had no response yet. The next request on the connection ends the wait
/// of this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unanswered(pub u8);

impl Unanswered {
    /// Adds the field to the tags of a request.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(TAG, vec![self.0].into());
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        tags.get(TAG)?.first().copied().map(Self)
    }
}

/// In the response to such a request: the leader keeps a session, and knows all of these fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pipelining {
    /// Whether the request has waited for records.
    pub has_waited: bool,
}

impl Pipelining {
    /// Adds the field to the tags of a response.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(TAG, Bytes::from_static(if self.has_waited { &[1] } else { &[0] }));
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        tags.get(TAG)?.first().map(|flags| Self { has_waited: flags & 1 != 0 })
    }
}

/// In a partition of a request: the follower's log end offset, if that is above FetchOffset. The leader reads from there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd(pub i64);

impl LogEnd {
    /// Adds the field to the tags of a partition.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(TAG, self.0.to_be_bytes().to_vec().into());
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        Some(Self(i64::from_be_bytes(*tags.get(TAG)?.first_chunk()?)))
    }
}
