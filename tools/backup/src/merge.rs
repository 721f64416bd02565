//! Merges small segments: an index whose records fit into one segment is replaced by that segment.
//!
//! The segment keeps the rank of its index, and is merged again only with others of that rank. So a record is rewritten once
//! for each level. The replaced objects are deleted when no kept manifest names them.

use crate::archive::json_line;
use crate::{
    ACTIONS_AT_ONCE, Action, Entry, Error, MANIFESTS_KEPT, PartitionKey, Replaced, Segments, Writer,
};

/// One step reads the segments below an index of at most this level: 16 x 16 x 16 objects.
const STEP_LEVEL_MAX: u8 = 3;
/// Merges pause while the bytes of so many full segments wait for their deletion: 1 GiB in the whole backup.
const REPLACED_SEGMENTS_MAX: u64 = 128;

impl Writer {
    /// Deletes replaced objects, or merges one index of a partition. Returns false if there is nothing to do.
    pub async fn merge_step(&mut self, key: PartitionKey) -> Result<bool, Error> {
        let number = self.number;
        let is_due = |it: &Replaced| number.saturating_sub(it.manifest) >= MANIFESTS_KEPT;
        if self.delete_replaced(key, is_due).await? {
            return Ok(true);
        }
        let entries = &self.manifest.partition(key).entries;
        let Some(at) = entries.iter().position(|it| self.may_merge(it)) else { return Ok(false) };
        if self.replaced_bytes() >= REPLACED_SEGMENTS_MAX * self.sizes.segment_bytes as u64 {
            return Ok(false);
        }
        let mut replaced = Vec::new();
        let merged = self.merged(key, &entries[at], &mut replaced).await;
        let partition = self.manifest.partition_mut(key);
        let entry = &mut partition.entries[at];
        // The object is reported once, and the other indexes are merged.
        if merged.as_ref().is_err_and(Error::is_unreadable) {
            entry.merged = entry.level;
        }
        *entry = merged?;
        partition.replaced.extend(replaced);
        Ok(true)
    }

    /// The bytes of the records that are stored twice.
    fn replaced_bytes(&self) -> u64 {
        let partitions = self.manifest.topics.values().flat_map(|topic| &topic.partitions);
        let replaced = partitions.flat_map(|it| &it.replaced).filter(|it| it.with_entries);
        replaced.map(|it| it.index.bytes).fold(0, u64::saturating_add)
    }

    const fn fits(&self, entry: &Entry) -> bool {
        entry.bytes <= self.sizes.segment_bytes as u64
    }

    const fn may_merge(&self, entry: &Entry) -> bool {
        entry.merged < entry.level && (self.fits(entry) || entry.level > 1)
    }

    /// The entry that replaces an index after one merge in it or below it.
    async fn merged(
        &self,
        key: PartitionKey,
        index: &Entry,
        replaced: &mut Vec<Replaced>,
    ) -> Result<Entry, Error> {
        let directory = self.manifest.directory(key);
        let old =
            |with_entries| Replaced { index: index.clone(), with_entries, manifest: self.number };
        if !self.fits(index) || index.level > STEP_LEVEL_MAX {
            let mut entries = self.archive.index(&directory, index).await?;
            if let Some(entry) = entries.iter_mut().find(|it| self.may_merge(it)) {
                *entry = Box::pin(self.merged(key, entry, replaced)).await?;
                replaced.push(old(false));
                return self.archive.put(&directory, index.clone(), &json_line(&entries)).await;
            }
            if !self.fits(index) {
                return Ok(Entry { merged: index.level, ..index.clone() });
            }
        }
        let mut segments = Segments::new(&self.archive, &self.manifest);
        let mut batches = Vec::new();
        segments.add_entries(key, std::slice::from_ref(index), index.from);
        while batches.len() as u64 <= index.bytes
            && let Some(segment) = segments.read(key).await
        {
            batches.extend_from_slice(&segment.map_err(|it| it.error)?.batches);
        }
        if batches.len() as u64 != index.bytes {
            return Err(Error::Damaged(index.object(&directory)));
        }
        replaced.push(old(true));
        let segment = Entry { level: 0, merged: index.level, ..index.clone() };
        self.archive.put(&directory, segment, &batches).await
    }

    /// Deletes the first replaced index that is due. Returns false if there is none.
    pub(crate) async fn delete_replaced(
        &mut self,
        key: PartitionKey,
        is_due: impl Fn(&Replaced) -> bool,
    ) -> Result<bool, Error> {
        let replaced = &self.manifest.partition(key).replaced;
        let Some(at) = replaced.iter().position(is_due) else { return Ok(false) };
        assert!(replaced[at].manifest < self.number, "a stored manifest names the merged object");
        let directory = self.manifest.directory(key);
        let mut levels = vec![vec![replaced[at].index.clone()]];
        while replaced[at].with_entries
            && let Some(last) = levels.last().filter(|last| !last.is_empty())
        {
            let below = self.listed_in(&directory, last).await?;
            levels.push(below);
        }
        // An index goes after its entries, so that a repeated deletion finds those that are left.
        for level in levels.iter().rev() {
            let deletions = level.iter().map(|entry| (entry.object(&directory), Action::Delete));
            self.archive.change_all(deletions.collect()).await?;
        }
        self.manifest.partition_mut(key).replaced.remove(at);
        Ok(true)
    }

    /// The entries of those indexes among `entries` that still exist.
    async fn listed_in(&self, directory: &str, entries: &[Entry]) -> Result<Vec<Entry>, Error> {
        let mut listed = Vec::new();
        for some in entries.chunks(ACTIONS_AT_ONCE) {
            let indexes = some.iter().filter(|entry| entry.level > 0);
            let started: Vec<_> =
                indexes.map(|it| (it, self.archive.request(directory, it))).collect();
            for (index, started) in started {
                match self.archive.listed(directory, index, started).await {
                    Err(error) if error.is_unreadable() => {}
                    entries => listed.extend(entries?),
                }
            }
        }
        Ok(listed)
    }
}
