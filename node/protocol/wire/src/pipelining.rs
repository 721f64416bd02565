//! Tagged fields of Fetch with which a follower fetches while it flushes. Apache Kafka ignores them.
//!
//! FetchOffset is always the end of the follower's durable records, so a leader that ignores the fields commits nothing too early.

use bytes::Bytes;
use flowstone_schema::UnknownTags;
use flowstone_schema::extensions::{FETCH_LOG_END, FETCH_PIPELINING, FETCH_UNANSWERED};

/// In a follower's request: how many of its earlier requests had no response yet. The next request on the connection ends the wait
/// of this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unanswered(pub u8);

impl Unanswered {
    /// Adds the field to the tags of a request.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(FETCH_UNANSWERED, vec![self.0].into());
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        tags.get(FETCH_UNANSWERED)?.first().copied().map(Self)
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

/// In a partition of a request: the follower's log end offset, if that is above FetchOffset. The leader reads from there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd(pub i64);

impl LogEnd {
    /// Adds the field to the tags of a partition.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(FETCH_LOG_END, self.0.to_be_bytes().to_vec().into());
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        Some(Self(i64::from_be_bytes(*tags.get(FETCH_LOG_END)?.first_chunk()?)))
    }
}
