//! The manifest: everything that a backup has, at one time. Times are milliseconds since 1970.
//!
//! These types and [`Acl`] are the stored format. A new field needs `#[serde(default)]`; any other change needs a new version.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_batch::BatchHeader;
use flowstone_plan::Acl;
use serde::{Deserialize, Serialize};

use crate::CommandError;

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
    /// What the source has last shown about its metadata: a [`flowstone_client::Lineage`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lineage: BTreeSet<String>,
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
    /// The defaults of the source's brokers for its other configs. Build 743f2ae5 has not stored them.
    #[serde(default)]
    pub defaults: BTreeMap<String, String>,
    /// Whether its configs were never read. Its records are not fetched until then.
    #[serde(default)]
    pub lacks_configs: bool,
    /// Whether its ACLs were never read, or the source has refused the last request for them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_acls: bool,
    /// The same for the offsets of its groups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_groups: bool,
    /// When it was first seen with compaction, if it was seen without before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compacted_since: Option<i64>,
    /// The settings under which the source may have compacted records that the backup has not read yet.
    #[serde(default)]
    pub compactions: Vec<Compaction>,
    /// The ACLs with its literal name. They stay when the source deletes them after the topic.
    pub acls: BTreeSet<Acl>,
    /// The prefixed and wildcard ACLs that applied to it when it was last listed. Until then, the manifest has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_patterns: Option<BTreeSet<Acl>>,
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

    /// Those of these ACLs that apply to it by a prefix or the wildcard.
    pub(crate) fn patterns<'a>(&'a self, acls: &'a BTreeSet<Acl>) -> impl Iterator<Item = &'a Acl> {
        acls.iter().filter(|acl| acl.applies_to(&self.name) && !acl.is_of_topic(&self.name))
    }

    /// The records, bytes and times of all partitions.
    pub fn sum(&self) -> Entry {
        let sums: Vec<Entry> =
            self.partitions.iter().filter_map(|it| Entry::sum(&it.entries)).collect();
        Entry::sum(&sums).unwrap_or_default()
    }

    /// The latest time up to which the backup has all records of all partitions.
    pub fn caught_up(&self) -> Option<i64> {
        self.partitions.iter().map(|it| it.caught_up).min().flatten()
    }

    /// Whether it is known to have existed at this time or before.
    pub(crate) fn has_begun(&self, time: i64) -> bool {
        let began = self.partitions.iter().filter_map(|it| it.began);
        began.chain(self.sum().oldest).any(|it| it <= time)
    }

    /// A sentence for its ACLs and for its groups, if the backup could not read them.
    pub fn unread(&self) -> Vec<String> {
        let parts = [(self.lacks_acls, "ACLs"), (self.lacks_groups, "group offsets")];
        let unread = parts.into_iter().filter(|(lacks, _)| *lacks);
        unread.map(|(_, what)| format!("the {what} of {} could not be read", self.name)).collect()
    }

    /// A sentence for each incomplete partition. With `until`, a partition needs only the records up to that time.
    pub fn shortfalls(&self, until: Option<i64>) -> Vec<String> {
        let suffices =
            |it: &Partition| it.is_complete() || (until.is_some() && until <= it.caught_up);
        let describe = |(index, it): (usize, &Partition)| match (it.end, it.source_end) {
            (Some(end), Some(wanted)) => {
                format!("{}-{index} ends at offset {end} of {wanted}", self.name)
            }
            (Some(end), None) => {
                format!("the first copy of {}-{index} stopped at offset {end}", self.name)
            }
            (None, _) => format!("{}-{index} was never read", self.name),
        };
        self.partitions.iter().enumerate().filter(|(_, it)| !suffices(it)).map(describe).collect()
    }
}

/// A time in which a topic was compacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compaction {
    /// `delete.retention.ms`, also if it is the broker's default.
    pub delete_retention_ms: i64,
    /// When the topic was first seen with another value, or without compaction.
    pub until: Option<i64>,
    /// Whether it was a mirror topic. Its tombstones then arrive with the delete horizons of its source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_mirrored: bool,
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

/// Names a partition of a backed-up topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PartitionKey {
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
    /// The source's end offset when it was last asked: at the start of `--once`, or before a manifest.
    #[serde(default)]
    pub source_end: Option<i64>,
    /// The source's log start offset in the last fetch. A restore names the records below it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_start: Option<i64>,
    /// When its first copy began.
    #[serde(default)]
    pub began: Option<i64>,
    /// The leader epoch of the last batch, by which the source tells whether it still has that batch.
    pub leader_epoch: Option<i32>,
    /// The end and the identity of the last batch. A source that is restored from a snapshot uses its epochs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_batch: Option<(i64, u32)>,
    /// Offsets that the source had deleted before they were read.
    pub missed: i64,
    /// The latest time up to which the backup has all records. `None` during the first copy.
    #[serde(default)]
    pub caught_up: Option<i64>,
    /// Its segments, in order. Older ones are listed in indexes.
    pub entries: Vec<Entry>,
    /// Times at which the source's log start offset was seen, and that offset. Expiry needs them.
    pub log_starts: Vec<(i64, i64)>,
    /// The producer epoch of each producer id whose transaction is open at `end`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub open_transactions: BTreeMap<i64, i16>,
    /// Whether `open_transactions` is complete. Build 743f2ae5 has not stored them.
    #[serde(default)]
    pub knows_transactions: bool,
    /// Objects that wait for their deletion after a merge.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<Replaced>,
    /// What compaction had removed before it was read. `None` until the topic is seen with compaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compacted: Option<Compacted>,
    /// The offset from which its first copy has passed missing offsets later than `delete.retention.ms` after its beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_lack_tombstones_from: Option<i64>,
}

/// The offsets of a partition at which the backup cannot tell the latest value of each key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compacted {
    /// Nothing is noted below this offset.
    pub since: i64,
    /// Each range begins at a missing offset, and ends where the source ended when that offset was fetched.
    pub ranges: Vec<(i64, i64)>,
}

impl Partition {
    /// The offsets that the backup lacks before the source's end. `None` if that end is not known.
    pub fn lag(&self) -> Option<i64> {
        Some(self.source_end?.saturating_sub(self.end.unwrap_or_default()).max(0))
    }

    /// Whether the backup has reached the source's end. Without that offset, the first copy must have ended.
    pub fn is_complete(&self) -> bool {
        self.lag().map_or(self.caught_up.is_some(), |lag| lag == 0)
    }
}

/// An index that a merge has replaced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replaced {
    /// The index.
    pub index: Entry,
    /// Whether all objects below the index are replaced too.
    pub with_entries: bool,
    /// The number of the newest manifest before the merge.
    pub manifest: u64,
}

/// A segment, or an index of entries. An index has the sums of its entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Entry {
    /// 0 is a segment. An index is one level above its entries.
    pub level: u8,
    /// A merged segment has the level of its former index. An index has its own level once nothing in it can be merged.
    #[serde(default)]
    pub merged: u8,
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
    pub(crate) fn of_batch(header: &BatchHeader) -> Self {
        let time = Some(header.max_timestamp.0).filter(|time| *time >= 0);
        Self {
            from: header.base_offset.0,
            end: header.last_offset().0.saturating_add(1),
            records: if header.attributes.is_control() { 0 } else { header.count.max(0) as u64 },
            bytes: header.total_len() as u64,
            oldest: time,
            newest: time,
            ..Self::default()
        }
    }

    /// Entries of one rank are listed in one index.
    pub(crate) fn rank(&self) -> u8 {
        self.level.max(self.merged)
    }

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
    pub(crate) fn directory(&self, PartitionKey { generation, index }: PartitionKey) -> String {
        format!("topics/{}/{generation}/{index}/", self.topics[&generation].name)
    }

    /// Whether the next generation is a new one. Otherwise a new topic would replace one of the backup.
    pub(crate) fn has_next_generation(&self) -> bool {
        self.last_generation < u32::MAX && self.topics.keys().all(|it| *it <= self.last_generation)
    }

    /// The generations of a topic, oldest first. There is at least one.
    pub fn generations(&self, name: &str) -> Result<Vec<u32>, CommandError> {
        let named = self.topics.iter().filter(|(_, topic)| topic.name == name);
        let found: Vec<u32> = named.map(|(generation, _)| *generation).collect();
        if found.is_empty() {
            return Err(CommandError::Usage(format!(
                "the backup has no topic {name}. `flowstone backup list` shows its topics"
            )));
        }
        Ok(found)
    }

    /// Of these generations of one name, oldest first: the one that the cluster had at `time`, or else the one that it has now.
    pub fn generation_at(&self, generations: &[u32], time: Option<i64>) -> Option<u32> {
        let all = || generations.iter().map(|it| (*it, &self.topics[it]));
        let may_have_lived = |(_, topic): &(u32, &Topic)| {
            time.is_some_and(|time| topic.has_begun(time) && topic.ended.is_none_or(|it| it > time))
        };
        // `ended` may be long after the deletion. Only `caught_up` proves that the topic still existed.
        let proven = all().filter(may_have_lived).find(|(_, topic)| topic.caught_up() >= time);
        let chosen = proven.or_else(|| all().rfind(may_have_lived));
        chosen.or_else(|| all().rfind(|(_, topic)| topic.ended.is_none())).map(|it| it.0)
    }

    /// All partitions of all generations.
    pub fn partition_keys(&self) -> Vec<PartitionKey> {
        self.topics.keys().flat_map(|generation| self.keys_of(*generation)).collect()
    }

    /// The partitions of one generation.
    pub(crate) fn keys_of(&self, generation: u32) -> impl Iterator<Item = PartitionKey> + use<> {
        let count = self.topics[&generation].partitions.len() as i32;
        (0..count).map(move |index| PartitionKey { generation, index })
    }

    /// Adds a generation, whose configs, ACLs and groups are not read yet.
    pub(crate) fn add(&mut self, topic: Topic) -> u32 {
        self.last_generation += 1;
        let topic = Topic { lacks_configs: true, lacks_acls: true, lacks_groups: true, ..topic };
        self.topics.insert(self.last_generation, topic);
        self.last_generation
    }

    /// One partition.
    pub fn partition(&self, key: PartitionKey) -> &Partition {
        &self.topics[&key.generation].partitions[key.index as usize]
    }

    pub(crate) fn topic_mut(&mut self, generation: u32) -> &mut Topic {
        self.topics.get_mut(&generation).expect("the generation is in this manifest")
    }

    pub(crate) fn partition_mut(&mut self, key: PartitionKey) -> &mut Partition {
        &mut self.topic_mut(key.generation).partitions[key.index as usize]
    }
}
