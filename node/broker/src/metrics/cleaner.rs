//! The figures of log compaction, over all shards.

use super::scrape::Scrape;
use super::text::Series;
use flowstone_store::{CleanerStats, CleaningUsage};
use std::path::Path;

impl Scrape {
    /// What the passes of this node have done.
    pub fn cleaner(&self) -> CleanerStats {
        self.node.status.cleaner.stats()
    }

    /// The largest value of a figure among the shards.
    pub fn cleaning_max(&self, of: fn(&CleaningUsage) -> i64) -> i64 {
        self.shards.iter().map(|shard| of(&shard.cleaning)).max().unwrap_or(0)
    }

    /// For each log directory, a sum over its logs that cannot be compacted. `of` gets the dirty bytes of one.
    pub fn uncleanable(&self, out: &mut Series<'_>, of: fn(u64) -> u64) {
        for dir in &self.dirs {
            let all = self.shards.iter().flat_map(|shard| &shard.cleaning.uncleanable);
            let here = all.filter(|(path, _)| path == Path::new(&dir.path));
            out.put(&[&dir.path], here.map(|(_, bytes)| of(*bytes)).sum::<u64>());
        }
    }
}
