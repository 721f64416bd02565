//! The requests and answers of consumer groups.

use crate::config::{ConsumerConfig, JOIN_BYTES_MAX, MEMBER_TEXT_BYTES_MAX};
use crate::error::{Error, Failure};
use crate::request::Text;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use flowstone_types::Uuid;

/// The member epoch with which a member joins.
pub const JOIN_EPOCH: i32 = 0;
/// The member epoch with which a member leaves.
pub const LEAVE_EPOCH: i32 = -1;
/// The member epoch of a static member that has left and will return. It keeps its partitions meanwhile.
pub const STATIC_LEAVE_EPOCH: i32 = -2;

/// From this version on, the client makes its member id (KIP-1082).
const OWN_ID_SINCE: i16 = 1;

/// Partition indexes by topic id.
pub type TopicPartitions = Vec<(Uuid, Vec<i32>)>;

/// ConsumerGroupHeartbeat, versions 0 and 1. A field that is `None` has not changed since the last request.
#[derive(Clone, Debug)]
pub struct ConsumerHeartbeat {
    /// The API version.
    pub version: i16,
    /// The group.
    pub group: Text,
    /// The member's id. In version 0, a new member has none.
    pub member: Text,
    /// The member's epoch, or one of [`JOIN_EPOCH`], [`LEAVE_EPOCH`] and [`STATIC_LEAVE_EPOCH`].
    pub epoch: i32,
    /// `group.instance.id`.
    pub instance: Option<Text>,
    /// `client.rack`.
    pub rack: Option<Text>,
    /// How long the member may take to revoke partitions.
    pub rebalance_timeout_ms: Option<i32>,
    /// The topics that the member subscribes to by name.
    pub topics: Option<BTreeSet<Text>>,
    /// The regular expression that the member subscribes to, or empty. The shell has compiled it.
    pub regex: Option<Text>,
    /// `group.remote.assignor`.
    pub assignor: Option<Text>,
    /// The partitions that the member has.
    pub owned: Option<TopicPartitions>,
    /// The client id of the request.
    pub client_id: Text,
    /// The peer's address, formatted as in Kafka.
    pub client_host: Text,
    /// Random bits, in case this member needs an id.
    pub fresh: u128,
}

/// The answer to an accepted ConsumerGroupHeartbeat.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Beat {
    /// The member's id.
    pub member: Text,
    /// The member's epoch.
    pub epoch: i32,
    /// When the member is to send its next heartbeat.
    pub interval_ms: i32,
    /// The partitions that the member may have. `None` if the member has acknowledged them.
    pub assignment: Option<TopicPartitions>,
    /// The member's regular expression, if the shell must resolve it and send
    /// [`Request::ResolveRegex`](crate::Request::ResolveRegex). Only the shell knows the member's permissions.
    pub resolve: Option<Text>,
}

/// The topics of a regular expression.
#[derive(Clone, Debug)]
pub struct ResolvedRegex {
    /// The group.
    pub group: Text,
    /// The regular expression.
    pub regex: Text,
    /// The topics whose whole name matches, and which the member may describe.
    pub topics: BTreeSet<Text>,
    /// The metadata offset of these topics and permissions.
    pub version: i64,
}

/// The description of a consumer group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DescribedConsumerGroup {
    /// Kafka's name of the state.
    pub state: &'static str,
    /// The group epoch.
    pub epoch: i32,
    /// The epoch of the target assignment.
    pub assignment_epoch: i32,
    /// The name of the assignor.
    pub assignor: &'static str,
    /// The members.
    pub members: Vec<DescribedConsumer>,
}

/// The description of a member of a consumer group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DescribedConsumer {
    /// The member's id.
    pub member: Text,
    /// `group.instance.id`.
    pub instance: Option<Text>,
    /// `client.rack`.
    pub rack: Option<Text>,
    /// The member's epoch.
    pub epoch: i32,
    /// The client id.
    pub client_id: Text,
    /// The client's address.
    pub client_host: Text,
    /// The topics that the member subscribes to by name.
    pub topics: Vec<Text>,
    /// The regular expression that the member subscribes to, or empty.
    pub regex: Text,
    /// The partitions that the member owns, including those that it has yet to revoke.
    pub assignment: Vec<DescribedTopic>,
    /// The partitions that the member is to get.
    pub target: Vec<DescribedTopic>,
    /// Whether the member uses the classic protocol.
    pub is_classic: bool,
}

/// Partitions of one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DescribedTopic {
    /// The topic's id.
    pub id: Uuid,
    /// The topic's name.
    pub name: Text,
    /// The partition indexes.
    pub partitions: Vec<i32>,
}

impl ConsumerHeartbeat {
    /// Makes Kafka's checks that do not depend on the group, and checks our limits.
    pub(crate) fn check(&self, config: &ConsumerConfig) -> Result<(), Failure> {
        if let Some(message) = self.problem() {
            return Err(Failure::new(Error::InvalidRequest, message));
        }
        match &self.assignor {
            Some(name) if config.assignor(name).is_none() => {
                let names: Vec<_> = config.assignors.iter().map(|known| known.name()).collect();
                let names = names.join(", ");
                let message = format!(
                    "ServerAssignor {name} is not supported. Supported assignors: {names}."
                );
                Err(Failure::new(Error::UnsupportedAssignor, message))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn problem(&self) -> Option<&'static str> {
        let is_blank = |text: &str| text.trim().is_empty();
        let joins = self.epoch == JOIN_EPOCH;
        let needs_id = self.version >= OWN_ID_SINCE || self.epoch > 0 || self.epoch == LEAVE_EPOCH;
        Some(if needs_id && is_blank(&self.member) {
            "MemberId can't be empty."
        } else if is_blank(&self.group) {
            "GroupId can't be empty."
        } else if self.instance.as_deref().is_some_and(is_blank) {
            "InstanceId can't be empty."
        } else if self.rack.as_deref().is_some_and(is_blank) {
            "RackId can't be empty."
        } else if joins && self.rebalance_timeout_ms.is_none() {
            "RebalanceTimeoutMs must be provided in first request."
        } else if joins && self.owned.as_ref().is_none_or(|owned| !owned.is_empty()) {
            "TopicPartitions must be empty when (re-)joining."
        } else if joins && self.topics.is_none() && self.regex.is_none() {
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
        } else if self.epoch == STATIC_LEAVE_EPOCH && self.instance.is_none() {
            "InstanceId can't be null."
        } else if self.epoch < STATIC_LEAVE_EPOCH {
            "MemberEpoch is invalid."
        } else if self.texts().any(|text| text.len() > MEMBER_TEXT_BYTES_MAX) {
            "An id, a name or the regular expression is too long for a record."
        } else if self.bytes() > JOIN_BYTES_MAX {
            "The subscription is too large for a record."
        } else {
            return None;
        })
    }

    /// The size of the texts that the group stores.
    fn bytes(&self) -> usize {
        self.texts().map(|text| text.len()).sum()
    }

    fn texts(&self) -> impl Iterator<Item = &Text> {
        let optional = [&self.instance, &self.rack, &self.regex].into_iter().flatten();
        let always = [&self.group, &self.member, &self.client_id, &self.client_host];
        always.into_iter().chain(optional).chain(self.topics.iter().flatten())
    }

    /// Whether the request repeats all fields. A client does so after an error, and then needs its assignment.
    pub(crate) fn is_full(&self) -> bool {
        self.rebalance_timeout_ms.is_some()
            && (self.topics.is_some() || self.regex.is_some())
            && self.owned.is_some()
    }
}
