//! Reads segments in order, and reads ahead across partitions, so that the time depends little on the number of objects.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use flowstone_batch::batches;

use crate::{ACTIONS_AT_ONCE, Archive, Entry, Error, Manifest, PartitionKey, Started};

/// No further segment is requested while so many bytes are read ahead.
const AHEAD_BYTES_MAX: u64 = 64 << 20;

/// A segment that has passed its checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    /// What the manifest says of it.
    pub entry: Entry,
    /// Whole batches, as the source has sent them.
    pub batches: Bytes,
}

impl Segment {
    /// The batches whose last offsets are in this range.
    pub(crate) fn within(self, offsets: &Range<i64>) -> Self {
        if offsets.start <= self.entry.from && self.entry.end <= offsets.end {
            return self;
        }
        let mut kept = Vec::new();
        let mut entries = Vec::new();
        for (_, header, batch) in batches(&self.batches).map_while(Result::ok) {
            if offsets.contains(&header.last_offset().0) {
                kept.extend_from_slice(batch);
                entries.push(Entry::of_batch(&header));
            }
        }
        Self { entry: Entry::sum(&entries).unwrap_or_default(), batches: kept.into() }
    }
}

/// An object that cannot be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unreadable {
    /// The offsets that it holds.
    pub offsets: Range<i64>,
    /// The reason.
    pub error: Error,
}

impl Unreadable {
    /// What the object's loss means for its partition.
    pub fn describe(&self, topic: &str, index: i32) -> String {
        let first = self.offsets.start;
        let last = self.offsets.end.saturating_sub(1);
        format!("{}. It holds the offsets {first} to {last} of {topic}-{index}", self.error)
    }
}

/// Reads partitions in the order in which they were added. After an object that fails, it continues with the next one.
pub struct Segments<'a> {
    archive: &'a Archive,
    manifest: &'a Manifest,
    /// The offsets of each partition that are not returned yet.
    unread: BTreeMap<PartitionKey, Range<i64>>,
    /// Segments that are requested, and indexes that have failed.
    ahead: VecDeque<(PartitionKey, Entry, Result<Started, Error>)>,
    /// The entries after those. The first indexes among them are requested.
    waiting: VecDeque<(PartitionKey, Entry, Option<Started>)>,
    /// The newest manifest with its number, once an object was missing.
    newest: Option<(u64, Manifest)>,
    /// The last partition whose entries were taken from a newer manifest, and that manifest's number.
    renewed: Option<(PartitionKey, u64)>,
}

impl<'a> Segments<'a> {
    /// It has no partition yet.
    pub const fn new(archive: &'a Archive, manifest: &'a Manifest) -> Self {
        Self {
            archive,
            manifest,
            unread: BTreeMap::new(),
            ahead: VecDeque::new(),
            waiting: VecDeque::new(),
            newest: None,
            renewed: None,
        }
    }

    /// Adds a partition, from the batch with this offset on.
    pub fn add(&mut self, key: PartitionKey, from: i64) {
        self.add_entries(key, &self.manifest.partition(key).entries, from);
    }

    pub(crate) fn add_entries(&mut self, key: PartitionKey, entries: &[Entry], from: i64) {
        let all = Entry::sum(entries).unwrap_or_default();
        self.unread.insert(key, from.max(all.from)..all.end);
        let entries = entries.iter().filter(|entry| entry.end > from);
        self.waiting.extend(entries.map(|entry| (key, entry.clone(), None)));
    }

    /// The next segment of a partition. The partitions before it are read to their ends, or skipped.
    pub async fn read(&mut self, key: PartitionKey) -> Option<Result<Segment, Unreadable>> {
        loop {
            self.read_ahead().await;
            let (_, entry, started) = self.ahead.pop_front_if(|it| it.0 == key)?;
            let directory = self.manifest.directory(key);
            let mut content =
                async { self.archive.content(&directory, &entry, started?).await }.await;
            if matches!(content, Err(Error::Missing(_))) {
                match self.renew(key).await {
                    Ok(true) => continue,
                    // The records may be in a merged segment, so this is no damage.
                    Err(error) if !error.is_damage() => content = Err(error),
                    _ => {}
                }
            }
            let unread = self.unread[&key].clone();
            self.unread.insert(key, entry.end..unread.end);
            return Some(match content {
                Ok(batches) => Ok(Segment { entry, batches: batches.into() }.within(&unread)),
                Err(error) => Err(Unreadable { offsets: entry.from..entry.end, error }),
            });
        }
    }

    /// Leaves out the rest of the partition that is being read.
    pub fn skip(&mut self, key: PartitionKey) {
        self.ahead.retain(|it| it.0 != key);
        while self.waiting.pop_front_if(|it| it.0 == key).is_some() {}
    }

    async fn read_ahead(&mut self) {
        let archive = self.archive;
        let manifest = self.manifest;
        let request = |key, entry: &Entry| archive.request(&manifest.directory(key), entry);
        let mut bytes = self.ahead.iter().fold(0, |sum, it| it.1.bytes.saturating_add(sum));
        while self.ahead.len() < ACTIONS_AT_ONCE && bytes < AHEAD_BYTES_MAX {
            for (key, entry, started) in self.waiting.iter_mut().take(ACTIONS_AT_ONCE) {
                if entry.level > 0 && started.is_none() {
                    *started = Some(request(*key, entry));
                }
            }
            let Some((key, entry, started)) = self.waiting.pop_front() else { return };
            let started = started.unwrap_or_else(|| request(key, &entry));
            if entry.level == 0 {
                bytes = bytes.saturating_add(entry.bytes);
                self.ahead.push_back((key, entry, Ok(started)));
                continue;
            }
            match archive.listed(&manifest.directory(key), &entry, started).await {
                Ok(entries) => self.put_first(key, entries),
                Err(error) => self.ahead.push_back((key, entry, Err(error))),
            }
        }
    }

    fn put_first(&mut self, key: PartitionKey, entries: Vec<Entry>) {
        let Range { start, end } = self.unread[&key];
        for entry in entries.into_iter().rev().filter(|it| it.end > start && it.from < end) {
            self.waiting.push_front((key, entry, None));
        }
    }

    /// A backup that runs meanwhile deletes the objects that it has merged. So this continues with the entries of the newest
    /// manifest. Returns false if those were tried already, or if they lack some unread offsets.
    async fn renew(&mut self, key: PartitionKey) -> Result<bool, Error> {
        let number = self.archive.newest().await?;
        if self.newest.as_ref().is_none_or(|(known, _)| *known != number) {
            self.newest = Some((number, self.archive.manifest(number).await?));
        }
        let is_tried = self.renewed.replace((key, number)) == Some((key, number));
        let Some(entries) = self.newest_entries(key).filter(|_| !is_tried) else {
            return Ok(false);
        };
        self.skip(key);
        while let Some((later, entry, _)) = self.ahead.pop_back() {
            self.waiting.push_front((later, entry, None));
        }
        self.put_first(key, entries);
        Ok(true)
    }

    /// A partition's entries in the newest manifest, if they have all unread offsets.
    fn newest_entries(&self, key: PartitionKey) -> Option<Vec<Entry>> {
        let (_, newest) = self.newest.as_ref().filter(|(_, it)| it.id == self.manifest.id)?;
        let topic = newest.topics.get(&key.generation)?;
        let entries = &topic.partitions.get(key.index as usize)?.entries;
        let all = Entry::sum(entries)?;
        let unread = &self.unread[&key];
        (all.from <= unread.start && unread.end <= all.end).then(|| entries.clone())
    }
}
