//! The series that show where the time goes: the stages of requests, commits, and the delay of the shards' loops.

use super::scrape::Scrape;
use super::text::{QUANTILE_LABELS, QUANTILES, Series};
use flowstone_replicas::causes::Cause;
use flowstone_runtime::Histogram;
use flowstone_shard::stages::{Stage, Timed};
use std::collections::BTreeMap;

impl Scrape {
    /// One stage of each kind of request. As in Kafka, fetches count a second time, together.
    pub fn stage_times(&self, out: &mut Series<'_>, stage: Stage) {
        let mut put = |name: &str, requests: &[Timed]| {
            let mut count = 0;
            let mut recent = Histogram::default();
            for (of_shard, times) in
                self.shards.iter().map(|it| it.stages.times.of(requests, stage))
            {
                count += of_shard;
                recent.add(&times);
            }
            let times_ms =
                QUANTILES.map(|share| recent.quantile(share).as_micros() as f64 / 1000.0);
            let quantiles: Vec<_> = QUANTILE_LABELS.into_iter().zip(times_ms).collect();
            if count > 0 {
                out.summary(&[name], count, &quantiles);
            }
        };
        put("Fetch", &[Timed::FetchConsumer, Timed::FetchFollower]);
        for timed in Timed::ALL {
            put(timed.name(), &[timed]);
        }
    }

    /// Each cause has a series before it happens, so that the first burst has a rate.
    pub fn slow_requests(&self, out: &mut Series<'_>) {
        for cause in Cause::NAMES {
            let counts = self.shards.iter().filter_map(|shard| shard.stages.slow.get(cause));
            out.put(&[cause], counts.sum::<u64>());
        }
    }

    /// The loops of all shards together.
    pub fn loop_delays(&self, out: &mut Series<'_>) {
        let mut all = Histogram::default();
        self.shards.iter().for_each(|shard| all.add(&shard.stages.loop_delays));
        out.histogram(&[], &all);
    }

    /// The commits of all shards, by log directory.
    pub fn commit_times(&self, out: &mut Series<'_>) {
        let mut by_dir = BTreeMap::<&str, Histogram>::new();
        for (dir, times) in self.shards.iter().flat_map(|shard| &shard.stages.commits) {
            by_dir.entry(dir).or_default().add(times);
        }
        for (dir, times) in &by_dir {
            out.histogram(&[dir], times);
        }
    }
}
