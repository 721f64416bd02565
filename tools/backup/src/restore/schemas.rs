//! What `--until` restores of the schema registry's topic. Pure.
//!
//! A record may be older than the registration of its schema: producers set timestamps, and compaction keeps only the last
//! record of a schema. So the registry gets its state at that time, and also each later version. No later record changes or
//! deletes a version.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_batch::{BatchError, Keyed, Limits, Selection, batches};
use serde_json::Value;

use super::cut;
use crate::Segment;

/// Filters the segments of one partition, from its first one on.
#[derive(Debug)]
pub struct SchemasUntil {
    time: i64,
    /// The offset of the first later record, once it was read.
    end: Option<i64>,
    /// The keys of the versions that the restored topic has.
    versions: BTreeSet<Vec<u8>>,
}

impl SchemasUntil {
    /// For a restore that ends at this time.
    pub const fn new(time: i64) -> Self {
        Self { time, end: None, versions: BTreeSet::new() }
    }

    /// The batches to restore of the next segment.
    pub fn filter(&mut self, segment: &Segment) -> Result<Bytes, BatchError> {
        if self.end.is_none() {
            self.end = cut(segment, self.time)?.map(|it| it.end);
        }
        let limits = Limits::default();
        let mut kept = Vec::new();
        for batch in batches(&segment.batches) {
            let (_, header, batch) = batch?;
            let mut batch = segment.batches.slice_ref(batch);
            if !header.attributes.is_control() {
                let selection = Selection::new(&batch, &limits, |it| self.keeps(it))?;
                batch = selection.rewrite(None, &limits)?.unwrap_or(batch);
            }
            kept.extend_from_slice(&batch);
        }
        Ok(kept.into())
    }

    fn keeps(&mut self, record: Keyed<'_>) -> bool {
        let is_early = self.end.is_none_or(|end| record.offset.0 < end);
        let Some(key) = record.key.filter(|it| is_version(it)) else { return is_early };
        if !record.is_tombstone {
            return self.versions.insert(key.to_vec()) || is_early;
        }
        if is_early {
            self.versions.remove(key);
        }
        is_early
    }
}

fn is_version(key: &[u8]) -> bool {
    serde_json::from_slice::<Value>(key).is_ok_and(|it| it["keytype"] == "SCHEMA")
}
