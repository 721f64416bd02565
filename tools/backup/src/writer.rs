//! Takes what was read from the source, and writes segments, indexes and manifests.
//!
//! Invariant: a call that fails in the store loses nothing, and can be repeated. The manifest in memory names only objects
//! that are stored; batches that are not stored yet are in `buffers`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use flowstone_batch::{BatchError, batches, crc_ok};
use flowstone_client::batch_identity;

use crate::archive::json_line;
use crate::{
    Acl, Archive, Configs, Entry, Error, GroupOffset, Manifest, Partition, PartitionKey, Topic,
};

/// An offset that the source no longer has stays so long. A broker deletes the offsets of a topic when the topic is deleted,
/// which may be just before the backup learns of that. It is the default of `offsets.retention.minutes`.
const GROUP_OFFSET_KEPT_MS: i64 = 7 * 24 * 3_600_000;

/// The sizes of a backup's parts.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// A partition with so many bytes is written without waiting for the next manifest.
    pub segment_bytes: usize,
    /// The most bytes that wait in all partitions. Above it, the largest are written.
    pub buffered_bytes_max: usize,
    /// So many entries of one level become an index. The manifest then grows with the logarithm of the segments.
    pub index_entries: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { segment_bytes: 8 << 20, buffered_bytes_max: 48 << 20, index_entries: 16 }
    }
}

/// Why batches of the source are not taken.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotAppended {
    /// The source has sent a damaged batch.
    #[error("the batch at offset {0} has a wrong checksum")]
    Checksum(i64),
    /// The source has sent bytes that are no batch.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A batch begins before the backup's end, so the source has other records than the backup.
    #[error("its log differs from the backup")]
    Diverged,
}

/// What the source says about the name of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    /// It has such a topic.
    Listed,
    /// It does not say, for example because the user may not describe the topic.
    Hidden,
    /// It says that it has no such topic.
    Deleted,
}

/// Batches that are not stored yet.
struct Buffer {
    entry: Entry,
    leader_epoch: i32,
    bytes: Vec<u8>,
}

/// The groups and the ACLs of a generation at a time when the source's log continued it.
struct Confirmed {
    groups: BTreeMap<String, BTreeMap<i32, GroupOffset>>,
    acls: BTreeSet<Acl>,
    all_acls: Rc<BTreeSet<Acl>>,
}

/// Writes one backup.
pub struct Writer {
    pub(crate) archive: Archive,
    pub(crate) manifest: Manifest,
    /// The number of the newest manifest in the store.
    pub(crate) number: u64,
    pub(crate) sizes: Sizes,
    buffers: BTreeMap<PartitionKey, Buffer>,
    /// The names of the topics that were [`Presence::Hidden`] at the last contact.
    hidden: BTreeSet<String>,
    /// The partitions whose first copy an earlier process has begun, and has not ended.
    pub(crate) resumed: BTreeSet<PartitionKey>,
    confirmed: BTreeMap<u32, Confirmed>,
}

impl Writer {
    /// Continues a backup, or begins one. `from` is an older manifest that stands in for a damaged newest one.
    /// `random` tells this process from all others.
    pub async fn open(
        archive: Archive,
        from: Option<u64>,
        sizes: Sizes,
        random: u64,
    ) -> Result<Self, Error> {
        let id = format!("{random:016x}");
        let number = archive.newest().await?;
        let manifest = if number == 0 && from.is_none() {
            archive.set_latest(0).await?;
            Manifest { id: id.clone(), ..Manifest::default() }
        } else {
            archive.manifest(from.unwrap_or(number)).await?
        };
        let mut manifest = Manifest { writer: id, ..manifest };
        // Build 743f2ae5 has not stored when a first copy began, so that may be long ago.
        let partitions = manifest.topics.values_mut().flat_map(|topic| &mut topic.partitions);
        for partition in partitions.filter(|it| it.caught_up.is_none() && !it.entries.is_empty()) {
            partition.began.get_or_insert(0);
        }
        let is_resumed = |key: &PartitionKey| {
            let partition = manifest.partition(*key);
            partition.began.is_some() && partition.caught_up.is_none()
        };
        let resumed = manifest.partition_keys().into_iter().filter(is_resumed).collect();
        let mut writer = Self {
            archive,
            manifest,
            number,
            sizes,
            buffers: BTreeMap::new(),
            hidden: BTreeSet::new(),
            resumed,
            confirmed: BTreeMap::new(),
        };
        writer.confirm(&writer.manifest.topics.keys().copied().collect::<Vec<_>>());
        Ok(writer)
    }

    /// Notes that the source's log has continued these generations since their groups and ACLs were read.
    pub fn confirm(&mut self, generations: &[u32]) {
        let topics = &self.manifest.topics;
        let all_acls = Rc::new(self.manifest.acls.clone());
        for generation in generations {
            let Topic { groups, acls, .. } = &topics[generation];
            let all_acls = Rc::clone(&all_acls);
            let confirmed = Confirmed { groups: groups.clone(), acls: acls.clone(), all_acls };
            self.confirmed.insert(*generation, confirmed);
        }
        self.confirmed.retain(|it, _| topics.get(it).is_some_and(|it| it.ended.is_none()));
    }

    /// The next manifest, without the batches that wait.
    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Notes the source's cluster id, and ends the topics that the source has deleted. A hidden topic stays as it is.
    pub fn see_cluster(
        &mut self,
        id: &str,
        presence: impl Fn(&str) -> Presence,
        now: i64,
    ) -> Result<(), Error> {
        let backup = &mut self.manifest.cluster_id;
        if !backup.is_empty() && backup != id {
            return Err(Error::OtherCluster { backup: backup.clone(), found: id.to_owned() });
        }
        id.clone_into(backup);
        self.hidden.clear();
        for topic in self.manifest.topics.values_mut().filter(|topic| topic.ended.is_none()) {
            match presence(&topic.name) {
                Presence::Listed => {}
                Presence::Hidden => {
                    self.hidden.insert(topic.name.clone());
                }
                Presence::Deleted => topic.ended = Some(now),
            }
        }
        Ok(())
    }

    /// Notes the topics that are backed up, and returns the generation of each. Of a topic, it reads the name, the id, the
    /// replication factor and the number of partitions.
    pub fn see_topics(&mut self, seen: Vec<Topic>, now: i64) -> Vec<u32> {
        let mut by_name: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for (generation, topic) in &self.manifest.topics {
            by_name.entry(topic.name.clone()).or_default().push(*generation);
        }
        let see = |seen: Topic| {
            let mut found = None;
            for generation in by_name.get(&seen.name).into_iter().flatten() {
                let topic = self.manifest.topic_mut(*generation);
                if topic.id == seen.id {
                    topic.ended = None;
                    topic.replication_factor = seen.replication_factor;
                    let count = topic.partitions.len().max(seen.partitions.len());
                    topic.partitions.resize(count, Partition::default());
                    found = Some(*generation);
                } else {
                    topic.ended.get_or_insert(now);
                }
            }
            found.unwrap_or_else(|| self.manifest.add(seen))
        };
        seen.into_iter().map(see).collect()
    }

    /// Notes the configs that are set on a topic. `effective` also has the broker's defaults.
    pub fn see_configs(&mut self, generation: u32, own: Configs, effective: &Configs, now: i64) {
        let topic = self.manifest.topic_mut(generation);
        topic.see_compaction(effective, now);
        topic.defaults.clone_from(effective);
        topic.defaults.retain(|name, _| !own.contains_key(name));
        topic.configs = own;
        topic.lacks_configs = false;
    }

    /// Notes all ACLs of the source.
    pub fn see_acls(&mut self, acls: BTreeSet<Acl>) {
        let mut by_name: BTreeMap<&str, Vec<&Acl>> = BTreeMap::new();
        for acl in &acls {
            by_name.entry(&acl.resource_name).or_default().push(acl);
        }
        // A hidden topic may have been deleted together with its ACLs.
        let is_listed = |topic: &Topic| topic.ended.is_none() && !self.hidden.contains(&topic.name);
        for topic in self.manifest.topics.values_mut() {
            if !is_listed(topic) {
                if topic.last_patterns.is_none() {
                    let patterns = topic.patterns(&self.manifest.acls).cloned().collect();
                    topic.last_patterns = Some(patterns);
                }
                continue;
            }
            topic.last_patterns = None;
            let named = by_name.get(&*topic.name).into_iter().flatten().copied();
            topic.acls = named.filter(|acl| acl.is_of_topic(&topic.name)).cloned().collect();
            topic.lacks_acls = false;
        }
        self.manifest.acls = acls;
    }

    /// Notes whether the backup lacks the present ACLs of these topics. It does not if the operator leaves them out.
    pub fn see_lack_of_acls(&mut self, generations: impl Iterator<Item = u32>, lacks: bool) {
        for generation in generations {
            self.manifest.topic_mut(generation).lacks_acls = lacks;
        }
    }

    /// The same for the offsets of their groups.
    pub fn see_lack_of_groups(&mut self, generations: impl Iterator<Item = u32>, lacks: bool) {
        for generation in generations {
            self.manifest.topic_mut(generation).lacks_groups = lacks;
        }
    }

    /// Notes a committed offset.
    pub fn see_group_offset(&mut self, key: PartitionKey, group: &str, offset: GroupOffset) {
        let groups = &mut self.manifest.topic_mut(key.generation).groups;
        groups.entry(group.to_owned()).or_default().insert(key.index, offset);
    }

    /// Forgets old offsets of a topic. The caller has just seen the offsets of all groups.
    pub fn forget_group_offsets(&mut self, generation: u32, now: i64) {
        self.manifest.topic_mut(generation).groups.retain(|_, offsets| {
            offsets.retain(|_, offset| now.saturating_sub(offset.seen) < GROUP_OFFSET_KEPT_MS);
            !offsets.is_empty()
        });
    }

    /// Ends a generation that the source's log does not continue. Its successor begins at once, so that every manifest
    /// shows the topic, and shows that its copy is incomplete. The groups and ACLs that were read last may be those of a source
    /// that has gone back in time, so the generation keeps the confirmed ones.
    pub fn diverge(&mut self, generation: u32, now: i64) {
        let topic = self.manifest.topic_mut(generation);
        topic.ended = Some(now);
        if let Some(Confirmed { groups, acls, all_acls }) = self.confirmed.remove(&generation) {
            topic.last_patterns = Some(topic.patterns(&all_acls).cloned().collect());
            topic.groups = groups;
            topic.acls = acls;
        }
        let empty = |old: &mut Partition| Partition {
            source_end: old.source_end.take(),
            ..Partition::default()
        };
        let successor = Topic {
            name: topic.name.clone(),
            id: std::mem::take(&mut topic.id),
            replication_factor: topic.replication_factor,
            partitions: topic.partitions.iter_mut().map(empty).collect(),
            ..Topic::default()
        };
        self.manifest.add(successor);
    }

    /// Notes the source's log start offset.
    pub(crate) fn see_source_start(&mut self, key: PartitionKey, start: i64) {
        self.manifest.partition_mut(key).source_start = (start > 0).then_some(start);
    }

    /// Notes the source's end offset.
    pub fn see_source_end(&mut self, key: PartitionKey, end: i64, now: i64) {
        let partition = self.manifest.partition_mut(key);
        partition.source_end = Some(end);
        partition.began.get_or_insert(now);
    }

    /// Whether batches of this partition wait for the store.
    pub(crate) fn has_unstored(&self, key: PartitionKey) -> bool {
        self.buffers.contains_key(&key)
    }

    /// The records of a partition, with those that wait.
    pub(crate) fn records(&self, key: PartitionKey) -> u64 {
        let waiting = self.buffers.get(&key).map(|it| &it.entry);
        self.manifest.partition(key).entries.iter().chain(waiting).map(|it| it.records).sum()
    }

    /// The greatest timestamp in the last entry of a partition, which may still wait.
    pub(crate) fn newest(&self, key: PartitionKey) -> Option<i64> {
        let waiting = self.buffers.get(&key).map(|it| &it.entry);
        waiting.or(self.manifest.partition(key).entries.last())?.newest
    }

    /// The next offset to fetch, and the leader epoch of the batch before it.
    pub fn position(&self, key: PartitionKey) -> (i64, Option<i32>) {
        let partition = self.manifest.partition(key);
        match self.buffers.get(&key) {
            Some(buffer) if Some(buffer.entry.end) >= partition.end => {
                (buffer.entry.end, Some(buffer.leader_epoch).filter(|epoch| *epoch >= 0))
            }
            _ => (partition.end.unwrap_or_default(), partition.leader_epoch),
        }
    }

    /// Takes the response to a fetch at the position. Its last batch may be cut.
    pub fn append(&mut self, key: PartitionKey, fetched: &[u8]) -> Result<(), NotAppended> {
        self.manifest.partition_mut(key).end.get_or_insert(0);
        for batch in batches(fetched) {
            let (_, header, batch) = match batch {
                Err(BatchError::Truncated { .. }) => break,
                batch => batch?,
            };
            let entry = Entry::of_batch(&header);
            let Entry { from, end, .. } = entry;
            if !crc_ok(batch) {
                return Err(NotAppended::Checksum(from));
            }
            if end <= self.position(key).0 {
                continue;
            }
            let stored = self.manifest.partition(key).entries.last();
            let last = self.buffers.get(&key).map(|buffer| &buffer.entry).or(stored);
            if from < last.map_or(0, |entry| entry.end) {
                return Err(NotAppended::Diverged);
            }
            let is_first = last.is_none();
            let partition = self.manifest.partition_mut(key);
            partition.knows_transactions |= is_first;
            partition.last_batch = batch_identity(&header).map(|it| (end, it));
            let open = &mut partition.open_transactions;
            if header.attributes.is_control() {
                open.remove(&header.producer_id.0);
            } else if header.attributes.is_transactional() && header.count > 0 {
                open.insert(header.producer_id.0, header.producer_epoch);
            }
            let buffer = self.buffers.entry(key).and_modify(|buffer| buffer.entry.extend(&entry));
            let buffer = buffer.or_insert(Buffer { entry, leader_epoch: 0, bytes: Vec::new() });
            buffer.bytes.extend_from_slice(batch);
            buffer.leader_epoch = header.leader_epoch.0;
            let largest = &mut self.manifest.topic_mut(key.generation).batch_bytes_max;
            *largest = batch.len().max(*largest);
        }
        Ok(())
    }

    /// Writes segments until the memory is below its limits. The caller fetches no more until this succeeds.
    pub async fn make_room(&mut self) -> Result<(), Error> {
        let mut by_size: Vec<_> =
            self.buffers.iter().map(|(key, it)| (it.bytes.len(), *key)).collect();
        by_size.sort_unstable();
        let mut buffered: usize = by_size.iter().map(|(bytes, _)| bytes).sum();
        let mut keys = Vec::new();
        while let Some((bytes, key)) = by_size.pop()
            && (bytes >= self.sizes.segment_bytes || buffered > self.sizes.buffered_bytes_max)
        {
            buffered -= bytes;
            keys.push(key);
        }
        self.write_segments(&keys).await
    }

    /// Writes everything that waits and a manifest, and deletes old manifests. Returns the new manifest's number.
    pub async fn commit(&mut self, now: i64) -> Result<u64, Error> {
        let number = self.write_manifest(now).await?;
        self.archive.delete_old_manifests(number).await?;
        Ok(number)
    }

    /// As [`Self::commit`], but it deletes nothing.
    pub(crate) async fn write_manifest(&mut self, now: i64) -> Result<u64, Error> {
        // A free number proves nothing in an emptied location, or after another writer has deleted its older manifests.
        match self.archive.newest().await? {
            newest if newest < self.number => return Err(Error::Vanished(self.number)),
            newest if newest > self.number + 1 => return Err(Error::OtherWriter),
            _ => {}
        }
        self.write_segments(&self.buffers.keys().copied().collect::<Vec<_>>()).await?;
        self.manifest.time = now;
        while !self.archive.create_manifest(self.number + 1, &self.manifest).await? {
            // An earlier attempt of this writer may have succeeded without a response.
            let existing = self.archive.manifest(self.number + 1).await?;
            if existing.writer != self.manifest.writer {
                return Err(Error::OtherWriter);
            }
            if existing == self.manifest {
                break;
            }
            self.number += 1;
        }
        self.number += 1;
        self.archive.set_latest(self.number).await?;
        Ok(self.number)
    }

    async fn write_segments(&mut self, mut keys: &[PartitionKey]) -> Result<(), Error> {
        while !keys.is_empty() {
            // An object is a copy of its buffer, so only some are made at a time.
            let mut objects = Vec::new();
            let mut entries = Vec::new();
            let mut bytes = 0;
            while bytes < 2 * self.sizes.segment_bytes
                && let Some(key) = keys.split_off_first()
            {
                let buffer = &self.buffers[key];
                let directory = self.manifest.directory(*key);
                let mut entry = buffer.entry.clone();
                objects.push(self.archive.object(&directory, &mut entry, &buffer.bytes)?);
                entries.push((*key, entry));
                bytes += buffer.bytes.len();
            }
            self.archive.change_all(objects).await?;
            let written: Vec<PartitionKey> = entries.iter().map(|(key, _)| *key).collect();
            for (key, entry) in entries {
                let (end, leader_epoch) = self.position(key);
                self.buffers.remove(&key);
                let partition = self.manifest.partition_mut(key);
                partition.end = Some(end);
                partition.leader_epoch = leader_epoch;
                partition.entries.push(entry);
            }
            self.write_indexes(written).await?;
        }
        Ok(())
    }

    /// Replaces the last entries of these partitions by an index, while enough of them have one rank.
    async fn write_indexes(&mut self, mut keys: Vec<PartitionKey>) -> Result<(), Error> {
        while !keys.is_empty() {
            let mut objects = Vec::new();
            let mut changed = Vec::new();
            for key in keys.drain(..) {
                let entries = &self.manifest.partition(key).entries;
                let rank = entries.last().expect("an entry was just added").rank();
                let count = entries.iter().rev().take_while(|entry| entry.rank() == rank).count();
                if count >= self.sizes.index_entries {
                    let (kept, listed) = entries.split_at(entries.len() - count);
                    let sum = Entry::sum(listed).expect("there are some");
                    let mut index = Entry { level: rank.saturating_add(1), merged: 0, ..sum };
                    let directory = self.manifest.directory(key);
                    objects.push(self.archive.object(
                        &directory,
                        &mut index,
                        &json_line(&listed),
                    )?);
                    changed.push((key, [kept, &[index]].concat()));
                }
            }
            self.archive.change_all(objects).await?;
            for (key, entries) in changed {
                self.manifest.partition_mut(key).entries = entries;
                keys.push(key);
            }
        }
        Ok(())
    }
}
