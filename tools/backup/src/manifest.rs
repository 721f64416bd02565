//! The manifest: everything that a backup has, at one time. Times are milliseconds since 1970.
//!
//! These types are the stored format. A new field needs `#[serde(default)]`; any other change needs a new version.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Everything that a backup has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// The random id of the backup.
    pub id: String,
    /// The source. It is empty before the first contact.
    pub cluster_id: String,
    /// When it was written.
    pub time: i64,
    /// The random id of the process that wrote it.
    pub writer: String,
    /// The last generation that was given to a topic.
    pub last_generation: u32,
    /// The topics by their generations. A topic that is created again is a new generation.
    pub topics: BTreeMap<u32, Topic>,
    /// All ACLs of the source.
    pub acls: BTreeSet<Acl>,
}

/// One topic from its creation to its deletion.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Its topic id. It is empty if the source's log does not continue the generation.
    pub id: String,
    /// When the source was first seen without it.
    pub ended: Option<i64>,
    /// The number of its replicas.
    pub replication_factor: i16,
    /// The configs that are set on the topic.
    pub configs: BTreeMap<String, String>,
    /// Whether its configs were never read. Its records are not fetched until then.
    #[serde(default)]
    pub lacks_configs: bool,
    /// The settings under which the source may have compacted records that the backup has not read yet.
    #[serde(default)]
    pub compactions: Vec<Compaction>,
    /// The ACLs with its literal name. They stay when the source deletes them after the topic.
    pub acls: BTreeSet<Acl>,
    /// Committed offsets, by group and partition.
    pub groups: BTreeMap<String, BTreeMap<i32, GroupOffset>>,
    /// Its largest batch.
    pub batch_bytes_max: usize,
    /// Its partitions, by index.
    pub partitions: Vec<Partition>,
}

impl Topic {
    /// Whether the source's records may be appended. Without its configs, a missed tombstone would not be noticed.
    pub const fn takes_records(&self) -> bool {
        self.ended.is_none() && !self.lacks_configs
    }
}

/// A time in which a topic was compacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compaction {
    /// `delete.retention.ms`, also if it is the broker's default.
    pub delete_retention_ms: i64,
    /// When the topic was first seen with another value, or without compaction.
    pub until: Option<i64>,
}

/// The committed offset of a group in one partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupOffset {
    /// The next offset to read.
    pub offset: i64,
    /// The consumer's text.
    pub metadata: String,
    /// When the source last had it.
    pub seen: i64,
}

/// An ACL, with Kafka's numbers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Acl {
    /// The type of the resource.
    pub resource_type: i8,
    /// The name of the resource, or its prefix.
    pub resource_name: String,
    /// Literal or prefixed.
    pub pattern_type: i8,
    /// The principal.
    pub principal: String,
    /// The client's address.
    pub host: String,
    /// The operation.
    pub operation: i8,
    /// Allow or deny.
    pub permission: i8,
}

impl Acl {
    /// Whether it has the literal name of this topic.
    pub(crate) fn is_of_topic(&self, topic: &str) -> bool {
        const TOPIC: i8 = 2;
        const LITERAL: i8 = 3;
        (self.resource_type, self.pattern_type) == (TOPIC, LITERAL) && self.resource_name == topic
    }
}

/// A partition of one generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place {
    /// The key of [`Manifest::topics`].
    pub generation: u32,
    /// The partition's index.
    pub index: i32,
}

/// The records of one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Partition {
    /// The offset behind the last batch. `None` before the partition was first read.
    pub end: Option<i64>,
    /// The leader epoch of the last batch, by which the source tells whether it still has that batch.
    pub leader_epoch: Option<i32>,
    /// Offsets that the source had deleted before they were read.
    pub missed: i64,
    /// The latest time up to which the backup has all records. `None` during the first copy.
    #[serde(default)]
    pub caught_up: Option<i64>,
    /// Its segments, in order. Older ones are listed in indexes.
    pub entries: Vec<Entry>,
    /// Times at which the source's log start offset was seen, and that offset. Expiry needs them.
    pub log_starts: Vec<(i64, i64)>,
}

/// A segment, or an index of entries. An index has the sums of its entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Entry {
    /// 0 is a segment. An index is one level above its entries.
    pub level: u8,
    /// The base offset of the first batch.
    pub from: i64,
    /// The offset behind the last batch.
    pub end: i64,
    /// Records, without transaction markers.
    pub records: u64,
    /// Bytes of the batches.
    pub bytes: u64,
    /// The least of the batches' greatest timestamps.
    pub oldest: Option<i64>,
    /// The greatest timestamp.
    pub newest: Option<i64>,
    /// SHA-256 of the stored object.
    pub sha256: String,
}

impl Entry {
    /// Adds the entry that follows this one.
    pub(crate) fn extend(&mut self, next: &Self) {
        self.end = next.end;
        self.records = self.records.saturating_add(next.records);
        self.bytes = self.bytes.saturating_add(next.bytes);
        self.oldest = self.oldest.into_iter().chain(next.oldest).min();
        self.newest = self.newest.max(next.newest);
    }

    /// The sums of entries that follow each other.
    pub fn sum(entries: &[Self]) -> Option<Self> {
        let (first, others) = entries.split_first()?;
        let mut sum = first.clone();
        for next in others {
            sum.extend(next);
        }
        Some(sum)
    }

    /// The name of its object. Kafka's tools take the base offset from the digits before the first dot. The hash keeps a
    /// stopped writer from replacing an object that another writer has stored.
    pub(crate) fn object(&self, directory: &str) -> String {
        let hash = self.sha256.get(..16).unwrap_or_default();
        format!(
            "{directory}{:020}.{hash}.{}",
            self.from,
            if self.level == 0 { "log" } else { "json" }
        )
    }
}

impl Manifest {
    /// The directory of a partition's objects.
    pub(crate) fn directory(&self, Place { generation, index }: Place) -> String {
        format!("topics/{}/{generation}/{index}/", self.topics[&generation].name)
    }

    /// Whether the next generation is a new one. Otherwise a new topic would replace one of the backup.
    pub(crate) fn has_next_generation(&self) -> bool {
        self.last_generation < u32::MAX && self.topics.keys().all(|it| *it <= self.last_generation)
    }

    /// All partitions of all generations.
    pub fn places(&self) -> Vec<Place> {
        let places = self.topics.iter().flat_map(|(generation, topic)| {
            (0..topic.partitions.len() as i32).map(|index| Place { generation: *generation, index })
        });
        places.collect()
    }

    /// One partition.
    pub fn partition(&self, place: Place) -> &Partition {
        &self.topics[&place.generation].partitions[place.index as usize]
    }

    pub(crate) fn topic_mut(&mut self, generation: u32) -> &mut Topic {
        self.topics.get_mut(&generation).expect("the generation is in this manifest")
    }

    pub(crate) fn partition_mut(&mut self, place: Place) -> &mut Partition {
        &mut self.topic_mut(place.generation).partitions[place.index as usize]
    }
}
