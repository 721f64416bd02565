//! Records that compaction had removed before the backup read them.
//!
//! Their successors are in the backup, so a whole restore has each key. A restore with `--until` may end between such a
//! record and its successor. It then has an older value, a deleted key, or lacks a key.

use std::collections::VecDeque;
use std::ops::Range;

use flowstone_batch::batches;

use crate::restore::cut;
use crate::{Archive, Compacted, Entry, Manifest, PartitionKey, Segment, Writer};

/// The ranges of one partition. With more, the oldest two become one.
const RANGES_MAX: usize = 64;

impl Writer {
    /// Notes the offsets that are missing in the response to a fetch at the position. Their successors are below
    /// `high_watermark`. It is called before [`Self::append`].
    pub fn see_compacted(&mut self, key: PartitionKey, fetched: &[u8], high_watermark: i64) {
        if self.manifest.topics[&key.generation].compactions.is_empty() {
            return;
        }
        let (mut next, _) = self.position(key);
        let noted = &mut self.manifest.partition_mut(key).compacted;
        let ranges = &mut noted.get_or_insert(Compacted { since: next, ranges: Vec::new() }).ranges;
        let missing = batches(fetched).map_while(Result::ok).find_map(|(_, header, _)| {
            let from = next;
            next = header.last_offset().0.saturating_add(1).max(next);
            (i64::from(header.count) < next - from).then_some(from)
        });
        let Some(from) = missing else { return };
        match ranges.last_mut() {
            Some((_, end)) if from <= *end => *end = high_watermark.max(*end),
            _ => ranges.push((from, high_watermark)),
        }
        if ranges.len() > RANGES_MAX {
            ranges[0].1 = ranges.remove(1).1;
        }
    }
}

impl Archive {
    /// The offsets among which `until` ends a partition: one offset, unless an object cannot be read. `None` if the
    /// partition has no later record.
    pub async fn end_at(
        &self,
        manifest: &Manifest,
        key: PartitionKey,
        until: i64,
    ) -> Option<Range<i64>> {
        let directory = manifest.directory(key);
        let mut entries: VecDeque<Entry> = manifest.partition(key).entries.clone().into();
        while let Some(entry) = entries.pop_front() {
            let offsets = entry.from..entry.end;
            if entry.newest <= Some(until) {
                continue;
            }
            if entry.level > 0 {
                let Ok(listed) = self.index(&directory, &entry).await else { return Some(offsets) };
                listed.into_iter().rev().for_each(|it| entries.push_front(it));
                continue;
            }
            let content = self.content(&directory, &entry, self.request(&directory, &entry)).await;
            match content.map(|batches| cut(&Segment { entry, batches: batches.into() }, until)) {
                Ok(Ok(None)) => {}
                Ok(Ok(Some(cut))) => return Some(cut.end..cut.end.saturating_add(1)),
                Ok(Err(_)) | Err(_) => return Some(offsets),
            }
        }
        None
    }
}

impl Manifest {
    /// If a partition that ends at one of these offsets may have wrong keys: from which offset on, and whether the backup
    /// has noted that. A backup of an earlier release only shows that offsets are missing.
    pub fn wrong_keys_from(&self, key: PartitionKey, ends: &Range<i64>) -> Option<(i64, bool)> {
        let partition = self.partition(key);
        let mut ranges = partition.compacted.iter().flat_map(|it| &it.ranges);
        let last = ends.end.saturating_sub(1);
        if let Some((from, _)) = ranges.find(|(from, end)| *from < last && ends.start < *end) {
            return Some((*from, true));
        }
        let since = partition.compacted.as_ref().map_or(i64::MAX, |it| it.since);
        if ends.start >= since || self.topics[&key.generation].compactions.is_empty() {
            return None;
        }
        let mut next = 0;
        partition.entries.iter().find_map(|entry| {
            let from = std::mem::replace(&mut next, entry.end);
            let lacks_records = (entry.records as i64) < entry.end.saturating_sub(from);
            (lacks_records && from < last).then_some((from, false))
        })
    }
}
