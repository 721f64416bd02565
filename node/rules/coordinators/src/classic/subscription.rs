//! Reads and writes the subscriptions and assignments of classic consumers.
//!
//! Separate because only this file knows what members send each other. Each version of these formats begins with
//! the fields of the version before, so a later version is read as the newest known one.

use crate::records::versioned;
use crate::request::Text;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{Message, Reader, schema};

schema! {
    /// The part that all versions of a consumer's subscription begin with.
    message SubscribedTopics = -1, versions 0..=0, flexible never {
        /// Topic names.
        topics: Vec<String>,
    }

    /// What a consumer sends in JoinGroup.
    message ConsumerProtocolSubscription = -1, versions 0..=3, flexible never {
        /// Topic names.
        topics: Vec<String>,
        /// Data for the assignor.
        user_data: Option<Bytes>,
        /// The partitions that the consumer keeps during the rebalance.
        owned_partitions: Vec<NamedPartitions> [since(1)],
        /// The generation of those partitions.
        generation_id: i32 [since(2)] = -1,
        /// `client.rack`.
        rack_id: Option<String> [since(3)],
    }

    /// What a consumer gets in SyncGroup.
    message ConsumerProtocolAssignment = -1, versions 0..=3, flexible never {
        /// The partitions.
        assigned_partitions: Vec<NamedPartitions>,
        /// Data of the assignor.
        user_data: Option<Bytes>,
    }

    /// Partitions of one topic.
    struct NamedPartitions {
        /// The topic's name.
        topic: String,
        /// The partition indexes.
        partitions: Vec<i32>,
    }
}

/// Partition indexes by topic name.
pub(crate) type ByTopicName = Vec<(String, Vec<i32>)>;

pub(crate) struct Subscription {
    pub topics: BTreeSet<Text>,
    pub owned: ByTopicName,
    pub rack: Option<Text>,
}

#[derive(Default)]
pub(crate) struct Assignment {
    pub partitions: ByTopicName,
    pub has_user_data: bool,
}

impl Subscription {
    /// `None` if `metadata` is not a subscription.
    pub fn read(metadata: &[u8]) -> Option<Self> {
        let subscription: ConsumerProtocolSubscription = read(metadata)?;
        Some(Self {
            topics: subscription.topics.into_iter().map(Text::from).collect(),
            owned: pairs(subscription.owned_partitions),
            rack: subscription.rack_id.filter(|rack| !rack.is_empty()).map(Text::from),
        })
    }
}

/// `None` if `bytes` is not an assignment. A member that never got one has no bytes.
pub(crate) fn read_assignment(bytes: &[u8]) -> Option<Assignment> {
    if bytes.is_empty() {
        return Some(Assignment::default());
    }
    let assignment: ConsumerProtocolAssignment = read(bytes)?;
    Some(Assignment {
        partitions: pairs(assignment.assigned_partitions),
        has_user_data: assignment.user_data.is_some_and(|data| !data.is_empty()),
    })
}

/// An assignment in the version of the member's `subscription`.
pub(crate) fn write_assignment(
    subscription: &[u8],
    topics: impl Iterator<Item = (Text, Vec<i32>)>,
) -> Bytes {
    let version = subscription.first_chunk().map_or(0, |bytes| i16::from_be_bytes(*bytes));
    let topic = |(name, partitions): (Text, _)| NamedPartitions {
        topic: name.to_string(),
        partitions,
        ..NamedPartitions::default()
    };
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: topics.map(topic).collect(),
        ..ConsumerProtocolAssignment::default()
    };
    versioned(&assignment, version.clamp(0, ConsumerProtocolAssignment::VERSION_MAX))
}

/// The topics of a subscription. `None` if `metadata` is not a subscription.
pub(crate) fn subscribed_topics(metadata: &[u8]) -> Option<impl Iterator<Item = Text>> {
    Some(read::<SubscribedTopics>(metadata)?.topics.into_iter().map(Text::from))
}

/// The number of topics in a subscription, which follows its version. Zero if the metadata cannot have so many.
pub(super) fn topic_count(metadata: &[u8]) -> usize {
    let count =
        metadata.get(2..).and_then(<[u8]>::first_chunk).map(|it| u32::from_be_bytes(*it) as usize);
    count.filter(|count| *count <= metadata.len() / 2).unwrap_or(0)
}

fn read<M: Message>(bytes: &[u8]) -> Option<M> {
    let mut reader = Reader::new(bytes);
    let version = i16::from_be_bytes(reader.array().ok()?);
    M::decode_from(version.min(M::VERSION_MAX), &mut reader).ok()
}

fn pairs(topics: Vec<NamedPartitions>) -> ByTopicName {
    topics.into_iter().map(|topic| (topic.topic, topic.partitions)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(metadata: &[u8]) -> Option<Vec<Text>> {
        subscribed_topics(metadata).map(Iterator::collect)
    }

    #[test]
    fn any_version_begins_with_its_topics() {
        let v1 = [0, 1, 0, 0, 0, 1, 0, 1, b't', 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];
        assert_eq!(topics(&v1), Some([Text::from("t")].to_vec()));
        assert_eq!(topics(&[0, 0, 0, 0, 0, 0]), Some(Vec::new()));
    }

    #[test]
    fn what_is_no_subscription_tells_nothing() {
        for bad in [&b""[..], &[0], &[0, 0, 0x7f, 0xff, 0xff, 0xff], &[0xff, 0xff, 0, 0, 0, 0]] {
            assert_eq!(topics(bad), None);
        }
    }
}
