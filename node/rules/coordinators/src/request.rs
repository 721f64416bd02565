//! Requests and answers. They correspond to Kafka's messages, without the fields that only the protocol needs.
//!
//! Separate so that an API file only maps fields. The API file also handles authorisation, throttling, missing
//! fields of old versions, and the check that a topic exists.

use crate::consumer::{Beat, ConsumerHeartbeat, DescribedConsumerGroup, ResolvedRegex};
use crate::error::{Error, Failure};
use crate::share::{ShareAnswer, ShareRequest};
use crate::streams::{StreamsBeat, StreamsHeartbeat, undescribed};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_messages::streams::DescribedStreamsGroup;
use flowstone_types::{LeaderEpoch, ProducerId, Timestamp, Uuid};

/// An id or name. It is stored once and shared.
pub type Text = Arc<str>;

/// A request to the coordinator.
#[derive(Clone, Debug)]
pub enum Request {
    /// Key 11.
    Join(JoinGroup),
    /// Key 14.
    Sync(SyncGroup),
    /// Key 12.
    Heartbeat(Heartbeat),
    /// Key 13.
    Leave(LeaveGroup),
    /// Key 8.
    Commit(OffsetCommit),
    /// Key 28.
    TxnCommit(TxnOffsetCommit),
    /// Key 9, one of its groups.
    Fetch(OffsetFetch),
    /// Key 47.
    DeleteOffsets(OffsetDelete),
    /// Key 42, the groups of this partition.
    DeleteGroups(DeleteGroups),
    /// Key 15, the groups of this partition.
    Describe(DescribeGroups),
    /// Key 16, this partition's part of the answer.
    List(ListGroups),
    /// Key 68.
    ConsumerHeartbeat(Box<ConsumerHeartbeat>),
    /// Key 69, the groups of this partition.
    DescribeConsumers(Vec<Text>),
    /// The shell has done what [`Beat::resolve`] asked for.
    ResolveRegex(ResolvedRegex),
    /// Key 88.
    StreamsHeartbeat(Box<StreamsHeartbeat>),
    /// Key 89, the groups of this partition.
    DescribeStreams(Vec<Text>),
    /// Keys 76, 77 and 90 to 92, and the work of the shell for one share group.
    Share(Box<ShareRequest>),
}

/// The answer to the [`Request`] of the same name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// To [`Request::Join`].
    Join(Result<Joined, JoinRefused>),
    /// To [`Request::Sync`].
    Sync(Result<Synced, Error>),
    /// To [`Request::Heartbeat`].
    Heartbeat(Result<(), Error>),
    /// To [`Request::Leave`].
    Leave(Result<Vec<Left>, Error>),
    /// To [`Request::Commit`] and [`Request::TxnCommit`].
    Commit(Vec<TopicResult>),
    /// To [`Request::Fetch`].
    Fetch(Result<Vec<FetchedTopic>, Error>),
    /// To [`Request::DeleteOffsets`].
    DeleteOffsets(Result<Vec<TopicResult>, Error>),
    /// To [`Request::DeleteGroups`].
    DeleteGroups(Vec<(Text, Option<Error>)>),
    /// To [`Request::Describe`].
    Describe(Vec<DescribedGroup>),
    /// To [`Request::List`].
    List(Result<Vec<ListedGroup>, Error>),
    /// To [`Request::ConsumerHeartbeat`].
    ConsumerHeartbeat(Result<Beat, Failure>),
    /// To [`Request::DescribeConsumers`], in the same order.
    DescribeConsumers(Vec<Result<DescribedConsumerGroup, Failure>>),
    /// To [`Request::ResolveRegex`]. It tells only a limit that the topics exceed. If nothing was stored for another
    /// reason, the next heartbeat asks again.
    ResolveRegex(Result<(), Failure>),
    /// To [`Request::StreamsHeartbeat`].
    StreamsHeartbeat(Result<Box<StreamsBeat>, Failure>),
    /// To [`Request::DescribeStreams`], in the same order.
    DescribeStreams(Vec<DescribedStreamsGroup>),
    /// To [`Request::Share`].
    Share(Result<ShareAnswer, Failure>),
}

/// JoinGroup, versions 0 to 9.
#[derive(Clone, Debug)]
pub struct JoinGroup {
    /// The API version. From 4 on, a new member must join again with its id. From 9 on, a leader can be told to
    /// skip the assignment.
    pub version: i16,
    /// The group.
    pub group: Text,
    /// The member's id. Empty for a new member.
    pub member: Text,
    /// `group.instance.id` (KIP-345).
    pub instance: Option<Text>,
    /// `session.timeout.ms`.
    pub session_timeout_ms: i32,
    /// `max.poll.interval.ms`. -1 (as in version 0) means the session timeout.
    pub rebalance_timeout_ms: i32,
    /// "consumer", "connect", ...
    pub protocol_type: Text,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<Protocol>,
    /// The client id of the request. Empty if it has none.
    pub client_id: Text,
    /// The peer's address, formatted as in Kafka: "/192.0.2.7".
    pub client_host: Text,
    /// A version 4 UUID (122 random bits and 6 fixed ones), in case this member needs an id.
    pub fresh: u128,
}

/// A protocol that a member supports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Protocol {
    /// The assignor's name.
    pub name: Text,
    /// The metadata for the leader. The coordinator only reads the topics in it.
    pub metadata: Bytes,
}

/// The answer to an accepted JoinGroup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joined {
    /// The group's generation.
    pub generation: i32,
    /// The group's protocol type.
    pub protocol_type: Option<Text>,
    /// The protocol all members use in this generation.
    pub protocol: Option<Text>,
    /// The member that makes the assignment.
    pub leader: Text,
    /// Whether the leader must skip the assignment, because the group already has one (KIP-814).
    pub skip_assignment: bool,
    /// The member's id.
    pub member: Text,
    /// All members, if this is the answer to the leader. Empty for others.
    pub members: Vec<JoinedMember>,
}

/// The answer to a refused JoinGroup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinRefused {
    /// The error.
    pub error: Error,
    /// The id for the next attempt, if the error is `MEMBER_ID_REQUIRED`.
    pub member: Text,
}

/// The data of a member that the leader gets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinedMember {
    /// Its id.
    pub member: Text,
    /// Its `group.instance.id`.
    pub instance: Option<Text>,
    /// Its metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// SyncGroup, versions 0 to 5.
#[derive(Clone, Debug)]
pub struct SyncGroup {
    /// The group.
    pub group: Text,
    /// The generation that the member has joined.
    pub generation: i32,
    /// The member's id.
    pub member: Text,
    /// Its `group.instance.id`.
    pub instance: Option<Text>,
    /// Required from version 5 on (KIP-559).
    pub protocol_type: Option<Text>,
    /// Required from version 5 on (KIP-559).
    pub protocol: Option<Text>,
    /// The assignment of each member, if this is from the leader.
    pub assignments: Vec<(Text, Bytes)>,
}

/// The answer to an accepted SyncGroup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Synced {
    /// The group's protocol type.
    pub protocol_type: Option<Text>,
    /// The generation's protocol.
    pub protocol: Option<Text>,
    /// The assignment of this member.
    pub assignment: Bytes,
}

/// Heartbeat, versions 0 to 4.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    /// The group.
    pub group: Text,
    /// The member's generation.
    pub generation: i32,
    /// The member's id.
    pub member: Text,
    /// Its `group.instance.id`.
    pub instance: Option<Text>,
}

/// LeaveGroup, versions 0 to 5. Before version 3, it has one member.
#[derive(Clone, Debug)]
pub struct LeaveGroup {
    /// The group.
    pub group: Text,
    /// The members that leave.
    pub members: Vec<Leaving>,
}

/// A member that leaves. An operator's removal has an instance id and an empty member id (KIP-345).
#[derive(Clone, Debug)]
pub struct Leaving {
    /// The member's id, or empty.
    pub member: Text,
    /// Its `group.instance.id`.
    pub instance: Option<Text>,
}

/// The outcome for one [`Leaving`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Left {
    /// As in the request.
    pub member: Text,
    /// As in the request.
    pub instance: Option<Text>,
    /// Why the member did not leave.
    pub error: Option<Error>,
}

/// OffsetCommit, versions 2 to 10. For version 10, the API file has resolved the topic ids to names.
#[derive(Clone, Debug)]
pub struct OffsetCommit {
    /// The API version. From 9 on, the error for an unknown group is `GROUP_ID_NOT_FOUND`.
    pub version: i16,
    /// The group.
    pub group: Text,
    /// The member's generation or epoch. -1 from a consumer that assigns its own partitions.
    pub generation: i32,
    /// The member's id, or empty.
    pub member: Text,
    /// Its `group.instance.id`.
    pub instance: Option<Text>,
    /// How long to keep these offsets (versions 2 to 4). -1 means the broker's retention.
    pub retention_ms: i64,
    /// What to commit.
    pub topics: Vec<CommitTopic>,
}

/// TxnOffsetCommit. The shell has verified that the transaction includes the group's partition.
#[derive(Clone, Debug)]
pub struct TxnOffsetCommit {
    /// The member and its offsets. `version` is that of TxnOffsetCommit.
    pub commit: OffsetCommit,
    /// The transaction's producer.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: i16,
}

/// Offsets of one topic.
#[derive(Clone, Debug)]
pub struct CommitTopic {
    /// The topic's name.
    pub name: Text,
    /// Its id. Zero if it is unknown.
    pub id: Uuid,
    /// Offsets, by partition.
    pub partitions: Vec<Commit>,
}

/// One offset to commit.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The partition's index.
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
    /// Epoch of the last record read. -1 if it is unknown.
    pub leader_epoch: i32,
    /// The leader epoch in which the position was valid, if the log can lose its end. It is stored, and returned with the offset.
    pub in_epoch: Option<LeaderEpoch>,
    /// The client's own note.
    pub metadata: Option<String>,
}

/// The results for the partitions of one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicResult {
    /// The topic's name.
    pub name: Text,
    /// The id that came with the request.
    pub id: Uuid,
    /// One result for each partition of the request, in the same order.
    pub partitions: Vec<PartitionResult>,
}

/// The result for one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionResult {
    /// The partition's index.
    pub partition: i32,
    /// The error, if it failed.
    pub error: Option<Error>,
}

/// OffsetFetch for one group.
#[derive(Clone, Debug)]
pub struct OffsetFetch {
    /// The group.
    pub group: Text,
    /// The id of a member of a consumer group, or empty (from version 9 on).
    pub member: Text,
    /// That member's epoch, or -1.
    pub member_epoch: i32,
    /// The partitions to look up. `None` for all offsets of the group.
    pub topics: Option<Vec<FetchTopic>>,
    /// Whether to wait for commits in progress, and to refuse offsets that open transactions may change (KIP-447).
    pub require_stable: bool,
}

/// Partitions of one topic to look up.
#[derive(Clone, Debug)]
pub struct FetchTopic {
    /// The topic's name.
    pub name: Text,
    /// Its id. Zero if the request has none (before version 10).
    pub id: Uuid,
    /// Partition indexes.
    pub partitions: Vec<i32>,
}

/// Offsets found in one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchedTopic {
    /// The topic's name.
    pub name: Text,
    /// The id that came with the request.
    pub id: Uuid,
    /// One per partition.
    pub partitions: Vec<FetchedOffset>,
}

/// A committed offset. If there is none, it is -1 without metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchedOffset {
    /// The partition's index.
    pub partition: i32,
    /// The next offset to read, or -1.
    pub offset: i64,
    /// Epoch of the last record read, or -1.
    pub leader_epoch: i32,
    /// See [`Commit::in_epoch`].
    pub in_epoch: Option<LeaderEpoch>,
    /// The client's own note.
    pub metadata: String,
    /// When the group has first committed this offset.
    pub unchanged_since: Option<Timestamp>,
    /// Why the offset is not given.
    pub error: Option<Error>,
}

/// OffsetDelete, version 0.
#[derive(Clone, Debug)]
pub struct OffsetDelete {
    /// The group.
    pub group: Text,
    /// The partitions of each topic whose offsets must be deleted.
    pub topics: Vec<(Text, Vec<i32>)>,
}

/// DeleteGroups, versions 0 to 3.
#[derive(Clone, Debug)]
pub struct DeleteGroups {
    /// The groups of this partition.
    pub groups: Vec<Text>,
}

/// DescribeGroups, versions 0 to 6.
#[derive(Clone, Debug)]
pub struct DescribeGroups {
    /// The API version. From 6 on, an unknown group is an error (KIP-1043).
    pub version: i16,
    /// The groups of this partition.
    pub groups: Vec<Text>,
}

/// The description of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DescribedGroup {
    /// The group.
    pub group: Text,
    /// The error, if it cannot be described.
    pub error: Option<Error>,
    /// The error message, from version 6 on.
    pub message: Option<String>,
    /// Kafka's name of the state. Empty after an error other than `GROUP_ID_NOT_FOUND`.
    pub state: &'static str,
    /// The protocol type, or empty.
    pub protocol_type: Text,
    /// The protocol of a stable group. Otherwise empty.
    pub protocol: Text,
    /// The members.
    pub members: Vec<DescribedMember>,
}

/// The description of one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DescribedMember {
    /// Its id.
    pub member: Text,
    /// Its `group.instance.id`.
    pub instance: Option<Text>,
    /// Its client id.
    pub client_id: Text,
    /// Its host.
    pub client_host: Text,
    /// Its metadata for the chosen protocol. Only a stable group has it.
    pub metadata: Bytes,
    /// Its assignment.
    pub assignment: Bytes,
}

/// ListGroups, versions 0 to 5.
#[derive(Clone, Debug)]
pub struct ListGroups {
    /// The states to list, in upper or lower case. Empty for all (KIP-518).
    pub states: Vec<Text>,
    /// The group types to list, in upper or lower case. Empty for all (KIP-848).
    pub types: Vec<Text>,
}

/// One group of the list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedGroup {
    /// The group.
    pub group: Text,
    /// The protocol type, or empty.
    pub protocol_type: Text,
    /// Kafka's name of the state.
    pub state: &'static str,
    /// Kafka's name of the group type.
    pub group_type: &'static str,
}

impl Request {
    /// The answer with an `error` that concerns the coordinator: it is another broker (`NOT_COORDINATOR`), it
    /// is still loading (`COORDINATOR_LOAD_IN_PROGRESS`), or there is none.
    pub fn refused(&self, error: Error) -> Answer {
        match self {
            Self::Join(join) => {
                Answer::Join(Err(JoinRefused { error, member: join.member.clone() }))
            }
            Self::Sync(_) => Answer::Sync(Err(error)),
            // While the coordinator loads, a member should simply continue.
            Self::Heartbeat(_) if error == Error::CoordinatorLoadInProgress => {
                Answer::Heartbeat(Ok(()))
            }
            Self::Heartbeat(_) => Answer::Heartbeat(Err(error)),
            Self::Leave(_) => Answer::Leave(Err(error)),
            Self::Commit(commit) | Self::TxnCommit(TxnOffsetCommit { commit, .. }) => {
                Answer::Commit(commit.all_failed(error))
            }
            Self::Fetch(_) => Answer::Fetch(Err(error)),
            Self::DeleteOffsets(_) => Answer::DeleteOffsets(Err(error)),
            Self::DeleteGroups(delete) => Answer::DeleteGroups(
                delete.groups.iter().map(|group| (group.clone(), Some(error))).collect(),
            ),
            Self::Describe(describe) => Answer::Describe(
                describe.groups.iter().map(|id| DescribedGroup::failed(id, error)).collect(),
            ),
            Self::List(_) => Answer::List(Err(error)),
            Self::ConsumerHeartbeat(_) => Answer::ConsumerHeartbeat(Err(error.into())),
            Self::DescribeConsumers(groups) => {
                Answer::DescribeConsumers(groups.iter().map(|_| Err(error.into())).collect())
            }
            Self::ResolveRegex(_) => Answer::ResolveRegex(Ok(())),
            Self::StreamsHeartbeat(_) => Answer::StreamsHeartbeat(Err(error.into())),
            Self::Share(_) => Answer::Share(Err(error.into())),
            Self::DescribeStreams(groups) => Answer::DescribeStreams(
                groups.iter().map(|id| undescribed(id, error.into())).collect(),
            ),
        }
    }
}

impl Leaving {
    pub(crate) fn left(&self, error: Option<Error>) -> Left {
        Left { member: self.member.clone(), instance: self.instance.clone(), error }
    }
}

impl OffsetCommit {
    /// Whether the request's version can return STALE_MEMBER_EPOCH and GROUP_ID_NOT_FOUND (KIP-848, KIP-1319).
    pub(crate) fn knows_epochs(&self, in_transaction: bool) -> bool {
        self.version >= if in_transaction { 6 } else { 9 }
    }

    pub(crate) fn all_failed(&self, error: Error) -> Vec<TopicResult> {
        let topic = |topic: &CommitTopic| TopicResult {
            name: topic.name.clone(),
            id: topic.id,
            partitions: (topic.partitions.iter())
                .map(|p| PartitionResult { partition: p.partition, error: Some(error) })
                .collect(),
        };
        self.topics.iter().map(topic).collect()
    }
}

impl DescribedGroup {
    pub(crate) fn failed(group: &Text, error: Error) -> Self {
        Self {
            group: group.clone(),
            error: Some(error),
            message: None,
            state: "",
            protocol_type: Text::from(""),
            protocol: Text::from(""),
            members: Vec::new(),
        }
    }
}

impl Answer {
    /// The answer after its write has failed.
    pub(crate) fn failed(self, error: Error) -> Self {
        let fail = |mut topics: Vec<TopicResult>| {
            for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                partition.error = Some(error); // As in Kafka, the whole request fails.
            }
            topics
        };
        match self {
            Self::Join(Ok(Joined { member, .. }) | Err(JoinRefused { member, .. })) => {
                Self::Join(Err(JoinRefused { error, member }))
            }
            Self::Sync(_) => Self::Sync(Err(error)),
            Self::Heartbeat(_) => Self::Heartbeat(Err(error)),
            Self::Leave(_) => Self::Leave(Err(error)),
            Self::Commit(topics) => Self::Commit(fail(topics)),
            Self::Fetch(_) => Self::Fetch(Err(error)),
            Self::DeleteOffsets(_) => Self::DeleteOffsets(Err(error)),
            Self::DeleteGroups(groups) => {
                Self::DeleteGroups(groups.into_iter().map(|(id, _)| (id, Some(error))).collect())
            }
            Self::Describe(groups) => Self::Describe(
                groups.iter().map(|group| DescribedGroup::failed(&group.group, error)).collect(),
            ),
            Self::List(_) => Self::List(Err(error)),
            Self::ConsumerHeartbeat(_) => Self::ConsumerHeartbeat(Err(error.into())),
            Self::DescribeConsumers(groups) => {
                Self::DescribeConsumers(groups.iter().map(|_| Err(error.into())).collect())
            }
            Self::ResolveRegex(_) => Self::ResolveRegex(Ok(())),
            Self::StreamsHeartbeat(_) => Self::StreamsHeartbeat(Err(error.into())),
            Self::Share(_) => Self::Share(Err(error.into())),
            Self::DescribeStreams(groups) => Self::DescribeStreams(
                groups.iter().map(|group| undescribed(&group.group_id, error.into())).collect(),
            ),
        }
    }
}
