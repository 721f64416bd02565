//! The names of objects, below the store's prefix.
//!
//! ```text
//! flowstone-cluster                                  names the cluster that owns the store
//! flowstone-brokers/fence                            which broker processes may change the store
//! flowstone-topics/TOPICID                           the topic's partitions and configs
//! flowstone-deleted/TOPIC-TOPICID                    the topic was deleted
//! TOPIC-TOPICID/PARTITION/OFFSET-UUID.log            with .indexes and .rsm-manifest: a segment
//! TOPIC-TOPICID/PARTITION/start-OFFSET-EPOCH         the log start offset has reached OFFSET
//! TOPIC-TOPICID/PARTITION/prefer-store-EPOCH         the leader of EPOCH gives up its records that the store lacks
//! ```
//!
//! Only segments are the plugin's. It never lists the store, so the other objects do not disturb it.
//! A listing of a partition has the segments in the order of their offsets, and then the start markers.

use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Uuid, valid_topic_name};

/// The object that names the cluster.
pub const CLUSTER: &str = "flowstone-cluster";

/// The prefix of the markers of deleted topics.
pub const DELETED: &str = "flowstone-deleted/";

/// The prefix of the fence, and of the objects that brokers of Flowstone 0.3.0 keep in its place.
pub const BROKERS: &str = "flowstone-brokers/";

/// The object that names the broker processes which may change the store.
pub const FENCE: &str = "flowstone-brokers/fence";

/// The prefix of the descriptions of topics.
pub const TOPICS: &str = "flowstone-topics/";

/// The broker whose claim has this key. Only Flowstone 0.3.0 has written claims.
pub fn broker_of_claim(key: &str) -> Option<NodeId> {
    key.strip_prefix(BROKERS)?.parse().ok().map(NodeId)
}

/// The description of a topic.
pub fn description(id: Uuid) -> String {
    format!("{TOPICS}{id}")
}

/// The prefix of all objects of a topic. It ends with a slash.
pub fn topic_prefix(topic: &str, id: Uuid) -> String {
    format!("{topic}-{id}/")
}

/// The prefix of all objects of a partition. It ends with a slash.
pub fn partition_prefix(topic: &str, partition: PartitionId) -> String {
    format!("{}{}/", topic_prefix(topic, partition.topic), partition.index)
}

/// The marker of a deleted topic.
pub fn deleted_marker(topic: &str, id: Uuid) -> String {
    format!("{DELETED}{topic}-{id}")
}

/// The empty object by which an operator chooses the store's records for the leader of this epoch.
pub fn prefer_store(partition_prefix: &str, epoch: LeaderEpoch) -> String {
    format!("{partition_prefix}prefer-store-{epoch}")
}

/// A listing after this name has the segments that start at `offset` or later, and all start markers.
pub fn before_offset(partition_prefix: &str, offset: Offset) -> String {
    format!("{partition_prefix}{:020}", offset.0)
}

/// One upload of a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SegmentId {
    /// The segment's base offset.
    pub start: Offset,
    /// Random, and new for each attempt.
    pub id: Uuid,
}

impl SegmentId {
    /// The name of one of its objects.
    pub fn key(self, partition_prefix: &str, part: Part) -> String {
        format!("{partition_prefix}{:020}-{}.{}", self.start.0, self.id, part.suffix())
    }
}

/// One of the three objects of a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Part {
    /// The record batches.
    Log,
    /// The indexes, the producer snapshot and the leader epochs.
    Indexes,
    /// The manifest.
    Manifest,
}

impl Part {
    /// In the order of an upload.
    pub const ALL: [Self; 3] = [Self::Log, Self::Indexes, Self::Manifest];

    /// The end of the name, without the dot.
    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Indexes => "indexes",
            Self::Manifest => "rsm-manifest",
        }
    }
}

/// An empty object that a leader writes before it deletes the segments below an offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StartMarker {
    /// The new log start offset.
    pub offset: Offset,
    /// The leader epoch that the marker belongs to. Not negative.
    pub epoch: LeaderEpoch,
}

impl StartMarker {
    /// The name of the object.
    pub fn key(self, partition_prefix: &str) -> String {
        format!("{partition_prefix}start-{:020}-{}", self.offset.0, self.epoch)
    }
}

/// An object of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Object {
    /// A part of a segment.
    Segment(SegmentId, Part),
    /// A start marker.
    Start(StartMarker),
}

impl Object {
    /// Reads the rest of a name after the partition's prefix. `None` unless [`Self::key`] writes exactly that name.
    pub fn parse(name: &str) -> Option<Self> {
        let object = if let Some(marker) = name.strip_prefix("start-") {
            let (offset, epoch) = marker.split_once('-')?;
            let epoch = LeaderEpoch(epoch.parse().ok().filter(|epoch| *epoch >= 0)?);
            Self::Start(StartMarker { offset: Offset(offset.parse().ok()?), epoch })
        } else {
            let (start, rest) = name.split_once('-')?;
            let (id, suffix) = rest.split_once('.')?;
            let segment = SegmentId { start: Offset(start.parse().ok()?), id: id.parse().ok()? };
            Self::Segment(segment, Part::ALL.into_iter().find(|part| part.suffix() == suffix)?)
        };
        (object.key("") == name).then_some(object)
    }

    /// The name of the object.
    pub fn key(self, partition_prefix: &str) -> String {
        match self {
            Self::Segment(segment, part) => segment.key(partition_prefix, part),
            Self::Start(marker) => marker.key(partition_prefix),
        }
    }
}

/// Reads a whole name: the topic, the partition and the object.
pub fn parse_key(key: &str) -> Option<(&str, PartitionId, Object)> {
    let (directory, rest) = key.split_once('/')?;
    let (topic, id) = parse_topic(directory)?;
    let (number, name) = rest.split_once('/')?;
    let index = number.parse().ok().filter(|it: &i32| *it >= 0 && it.to_string() == number)?;
    Some((topic, PartitionId { topic: id, index }, Object::parse(name)?))
}

/// Reads the whole name of a deleted topic's marker.
pub fn parse_deleted_marker(key: &str) -> Option<(&str, Uuid)> {
    parse_topic(key.strip_prefix(DELETED)?)
}

/// Reads `TOPIC-TOPICID`. Both may contain dashes, but an id has a fixed length.
fn parse_topic(text: &str) -> Option<(&str, Uuid)> {
    const ID_BYTES: usize = 22;
    let (topic, id) = text.split_at_checked(text.len().checked_sub(ID_BYTES)?)?;
    let topic = topic.strip_suffix('-').filter(|topic| valid_topic_name(topic))?;
    Some((topic, id.parse().ok().filter(|parsed: &Uuid| parsed.to_string() == id)?))
}
