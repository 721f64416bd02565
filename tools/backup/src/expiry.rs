//! Deletes what the source has deleted long enough ago.
//!
//! The age of a record does not count: the newest value of a compacted key may be years old.

use std::collections::BTreeSet;

use crate::{Entry, Error, PartitionKey, Segment, Topic, Writer};

/// So many log start offsets are noted within the time to keep. Expiry is late by at most one of these parts.
const LOG_STARTS_MAX: i64 = 16;

impl Writer {
    /// Notes the source's log start offset, for [`Self::expire`].
    pub fn see_log_start(&mut self, key: PartitionKey, start: i64, keep_ms: i64, now: i64) {
        let starts = &mut self.manifest.partition_mut(key).log_starts;
        let is_due = |(time, last): &(i64, i64)| {
            start > *last && now.saturating_sub(*time) >= keep_ms / LOG_STARTS_MAX
        };
        if start > 0 && starts.last().is_none_or(is_due) {
            starts.push((now, start));
        }
    }

    /// Deletes the segments and the topics that the source has not had for `keep_ms`. It writes manifests if there are any.
    /// Returns the bytes of the batches that were deleted.
    pub async fn expire(&mut self, keep_ms: i64, now: i64) -> Result<u64, Error> {
        let is_old = |time: i64| now.saturating_sub(time) >= keep_ms;
        let ended = self.ended_generations(is_old);
        let mut bytes = 0;
        let mut expired = Vec::new();
        for key in self.manifest.partition_keys() {
            let has_ended = ended.contains(&key.generation);
            let starts = &self.manifest.partition(key).log_starts;
            let start = starts.iter().rfind(|(time, _)| is_old(*time)).map(|(_, start)| *start);
            if let Some(start) = if has_ended { Some(i64::MAX) } else { start } {
                // The batches that wait are not expired by this call, so they are stored first.
                if expired.is_empty() {
                    self.commit(now).await?;
                }
                bytes = self.drop_entries(key, start).await?.saturating_add(bytes);
                expired.push(key);
            }
        }
        if expired.is_empty() {
            return Ok(0);
        }
        let naming = self.number;
        self.commit(now).await?;
        for key in expired {
            let kept = self.manifest.partition(key).entries.iter();
            let first = kept.map(|entry| entry.from.max(0) as u64).min().unwrap_or(u64::MAX);
            assert!(self.number > naming, "the newest manifest does not name the expired objects");
            assert!(!self.has_unstored(key), "all objects of the partition are in that manifest");
            self.archive.delete_below(&self.manifest.directory(key), first).await?;
            // Only now, so that the deletion is repeated after a kill.
            self.manifest.partition_mut(key).log_starts.retain(|(time, _)| !is_old(*time));
        }
        let has_ended = |generation| self.manifest.topics[generation].ended.is_some_and(is_old);
        assert!(ended.iter().all(has_ended), "only topics that the source has deleted expire");
        self.manifest.topics.retain(|generation, _| !ended.contains(generation));
        self.commit(now).await?;
        Ok(bytes)
    }

    /// The generations that ended long enough ago. A generation stays until the first copy of its successor is complete.
    fn ended_generations(&self, is_old: impl Fn(i64) -> bool) -> BTreeSet<u32> {
        let topics = &self.manifest.topics;

        let waiting = topics.values().filter(|it| it.ended.is_none() && it.caught_up().is_none());
        let waiting: BTreeSet<&String> = waiting.map(|topic| &topic.name).collect();
        let has_ended =
            |topic: &Topic| topic.ended.is_some_and(&is_old) && !waiting.contains(&topic.name);
        topics
            .iter()
            .filter(|(_, topic)| has_ended(topic))
            .map(|(generation, _)| *generation)
            .collect()
    }

    /// Removes the batches that end at or below `start` from the manifest. Returns their bytes.
    async fn drop_entries(&mut self, key: PartitionKey, start: i64) -> Result<u64, Error> {
        // The rest of a merged segment may get the name of a replaced object, which must not be deleted afterwards.
        let number = self.number;
        while self.delete_replaced(key, |it| it.index.from < start && it.manifest < number).await? {
        }
        let directory = self.manifest.directory(key);
        let mut bytes = 0;
        let entries = &mut self.manifest.partition_mut(key).entries;
        while let Some(first) = entries.first() {
            if first.end <= start {
                bytes = entries.remove(0).bytes.saturating_add(bytes);
            } else if first.level > 0 && first.from < start {
                let listed = self.archive.index(&directory, first).await?;
                entries.splice(..1, listed);
            } else {
                break;
            }
        }
        // A merged segment of a quiet partition may span years, so it does not wait for its last record.
        if let Some(first) = entries.first_mut().filter(|it| it.merged > 0 && it.from < start) {
            let started = self.archive.request(&directory, first);
            let batches = match self.archive.content(&directory, first, started).await {
                Err(error) if error.is_unreadable() => return Ok(bytes),
                content => content?.into(),
            };
            let rest = Segment { entry: first.clone(), batches }.within(&(start..first.end));
            if rest.entry.from > first.from {
                bytes = first.bytes.saturating_sub(rest.entry.bytes).saturating_add(bytes);
                let entry = Entry { merged: first.merged, ..rest.entry };
                *first = self.archive.put(&directory, entry, &rest.batches).await?;
            }
        }
        Ok(bytes)
    }
}
