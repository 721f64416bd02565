//! The two files that a repair reads: a backup, and the state of a stopped node.
//!
//! A file has a line that names its kind, the version of its format (2 bytes), the message, and the CRC-32C of all that.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_log::journal::checksum;
use flowstone_raft::SnapshotId;
use flowstone_raft::control::VoterEndpoint;
use flowstone_schema::{DecodeError, EncodeError, Message, schema};
use flowstone_types::{LeaderEpoch, NodeId, Offset, Uuid};

schema! {
    /// The committed metadata of a running cluster.
    message Backup = -1, versions 0..=0, flexible 0 {
        /// The cluster id.
        cluster_id: String,
        /// When the backup was made.
        saved_at_ms: i64,
        /// The metadata.
        metadata: Metadata,
    }

    /// What a stopped node has on its disks.
    message NodeState = -1, versions 0..=0, flexible 0 {
        /// The cluster id.
        cluster_id: String,
        /// When the node was inspected.
        saved_at_ms: i64,
        /// The node's configuration.
        config: NodeConfig,
        /// The id of the log directory with the metadata log.
        metadata_directory: Uuid,
        /// The ids of `log.dirs`.
        directories: Vec<Uuid>,
        /// The epoch in `quorum-state`.
        quorum_epoch: i32,
        /// The highest broker epoch in `.kafka_cleanshutdown` and `flowstone-flushed`.
        broker_epoch: i64 = -1,
        /// All of the node's metadata log, committed or not.
        metadata: Metadata,
        /// The node's partition directories.
        replicas: Vec<Replica>,
        /// The logs of deleted topics that it keeps for an undelete.
        kept_logs: Vec<Replica> [tag(0)],
    }

    /// What a repair needs from a node's `server.properties`.
    struct NodeConfig {
        /// `node.id`.
        node_id: i32,
        /// Whether `process.roles` has `broker`.
        is_broker: bool,
        /// The advertised controller listeners. Empty if the node is not a controller.
        controller_listeners: Vec<VoterEndpoint>,
        /// The node ids in `controller.quorum.voters`.
        static_voters: Vec<i32>,
        /// The internal topics, as this broker would create them.
        internal_topics: Vec<InternalTopic>,
        /// The retention and the unclean elections of a topic for which the metadata sets none.
        topic_defaults: Vec<TopicDefault> [tag(0)],
        /// The SCRAM users as which the node authenticates to other nodes.
        users: Vec<NodeUser> [tag(1)],
        /// Whether it is known that `allow.everyone.if.no.acl.found` is false.
        denies_without_acls: bool [tag(2)],
    }

    /// A SCRAM user in a node's JAAS configuration.
    struct NodeUser {
        /// Whether it is for the controller listener. Otherwise it is for other brokers.
        is_for_controllers: bool,
        /// A `UserScramCredentialRecord` for its password, in version 0.
        credential: Bytes,
    }

    /// The default of a topic config.
    struct TopicDefault {
        /// The key.
        key: String,
        /// The value.
        value: String,
    }

    /// The configured size of an internal topic.
    struct InternalTopic {
        /// The topic's name.
        name: String,
        /// The number of partitions.
        partitions: i32,
        /// The configs that protect its records.
        configs: Vec<TopicDefault> [tag(0)],
    }

    /// The metadata at one offset of the metadata log.
    struct Metadata {
        /// The epoch of the last batch.
        epoch: i32,
        /// The offset after the last batch.
        end: i64,
        /// A snapshot file in Kafka's format. Empty if there is no metadata.
        snapshot: Bytes,
        /// Whether the node had more metadata than can be read.
        is_damaged: bool,
        /// The intact batches after the damage.
        later_batches: Vec<Bytes> [tag(0)],
        /// The topics whose deletion is in the log.
        deleted_topics: Vec<Uuid> [tag(1)],
        /// The last registration of each broker that is in the log.
        registrations: Vec<Registration> [tag(2)],
        /// Whether unreadable bytes follow the last batch, or flushed batches are missing there. After a crash, they are a torn write or a damaged committed batch.
        has_unreadable_end: bool [tag(3)],
    }

    /// The start of a broker.
    struct Registration {
        /// Its broker epoch.
        broker_epoch: i64,
        /// The time of the active controller.
        time_ms: i64,
    }

    /// A partition directory.
    struct Replica {
        /// The topic's name.
        topic: String,
        /// The topic's id. Zero if `partition.metadata` cannot be read.
        topic_id: Uuid,
        /// The partition's index.
        index: i32,
        /// The id of the log directory.
        directory: Uuid,
        /// Whether the directory is the target of a move between log directories.
        is_future: bool,
        /// The log start offset. Records before the first segment are only in tiered storage.
        start: i64,
        /// The log end offset.
        end: i64,
        /// The epoch of the last batch. -1 if the log has no batches.
        last_epoch: i32 = -1,
        /// The start offset of each epoch, as in `leader-epoch-checkpoint`.
        epochs: String,
        /// The stored high watermark. The records below it are committed.
        high_watermark: i64,
        /// The segments, the oldest first.
        segments: Vec<SegmentSummary> [tag(0)],
    }

    /// What retention knows of a segment.
    struct SegmentSummary {
        /// The base offset.
        base: i64,
        /// The size.
        bytes: i64,
        /// The largest timestamp. -1 if there is none.
        max_timestamp: i64 = -1,
    }
}

impl NodeState {
    /// Its `node.id`.
    pub const fn id(&self) -> NodeId {
        NodeId(self.config.node_id)
    }

    /// Whether its logs may be newer than the metadata of all nodes.
    pub fn has_lost_metadata(&self) -> bool {
        !self.metadata.exists() || self.metadata.is_damaged
    }

    /// Whether its disks show that it has been a broker of the cluster. A new disk does not.
    pub const fn has_run_as_broker(&self) -> bool {
        self.broker_epoch >= 0 || !self.replicas.is_empty() || !self.kept_logs.is_empty()
    }
}

impl Replica {
    /// The first offset on the broker's disk.
    pub fn local_start(&self) -> i64 {
        self.segments.first().map_or(self.start, |first| first.base.max(self.start))
    }

    /// The size of its segments.
    pub fn bytes(&self) -> i64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }
}

impl Metadata {
    /// Whether there is any metadata.
    pub fn exists(&self) -> bool {
        !self.snapshot.is_empty()
    }

    /// The position in the metadata log.
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { end: Offset(self.end), epoch: LeaderEpoch(self.epoch) }
    }
}

/// A message that is saved as a file.
pub trait Saved: Message {
    /// The first line of the file.
    const FIRST_LINE: &'static str;
    /// The command that writes such a file.
    const COMMAND: &'static str;

    /// The content of the file.
    fn to_file(&self) -> Result<Vec<u8>, EncodeError> {
        let mut file = Vec::from(Self::FIRST_LINE);
        file.extend(Self::VERSION_MAX.to_be_bytes());
        self.encode(Self::VERSION_MAX, &mut file)?;
        file.extend(checksum(&file).to_be_bytes());
        Ok(file)
    }

    /// Reads the content of a file.
    fn from_file(file: &Bytes) -> Result<Self, SavedError> {
        let rest = file.strip_prefix(Self::FIRST_LINE.as_bytes());
        let rest = rest.ok_or(SavedError::OtherKind(Self::COMMAND))?;
        let (version, rest) = rest.split_first_chunk().ok_or(SavedError::Checksum)?;
        let (body, crc) = rest.split_last_chunk().ok_or(SavedError::Checksum)?;
        if checksum(&file[..file.len() - crc.len()]) != u32::from_be_bytes(*crc) {
            return Err(SavedError::Checksum);
        }
        Ok(Self::decode_sharing(i16::from_be_bytes(*version), &file.slice_ref(body))?)
    }
}

impl Saved for Backup {
    const FIRST_LINE: &'static str = "flowstone metadata backup\n";
    const COMMAND: &'static str = "flowstone metadata backup";
}

impl Saved for NodeState {
    const FIRST_LINE: &'static str = "flowstone node state\n";
    const COMMAND: &'static str = "flowstone metadata inspect";
}

/// Why a file cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SavedError {
    /// The first line is wrong.
    #[error("the file was not written by `{0}`")]
    OtherKind(&'static str),
    /// The file was changed or cut.
    #[error("the file is damaged or incomplete: its checksum is wrong")]
    Checksum,
    /// The checksum is right, but the content cannot be decoded.
    #[error("a newer release of Flowstone wrote the file: {0}")]
    Newer(#[from] DecodeError),
}
