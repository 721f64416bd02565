//! Which tombstones a leader has removed: one more tagged field in a Fetch response, for a follower of a compacted partition
//! that is behind. Apache Kafka ignores the field.

use flowstone_schema::UnknownTags;
use flowstone_schema::extensions::FETCH_EXPIRED_BELOW;
use flowstone_types::Offset;

/// The offset after the last tombstone or marker that the leader has removed. A leader that does not know it omits the field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExpiredBelow(pub Offset);

impl ExpiredBelow {
    /// Adds the field to the tags of a partition.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(FETCH_EXPIRED_BELOW, self.0.0.to_be_bytes().to_vec().into());
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        let offset = i64::from_be_bytes(*tags.get(FETCH_EXPIRED_BELOW)?.first_chunk()?);
        (offset >= 0).then_some(Self(Offset(offset)))
    }
}
