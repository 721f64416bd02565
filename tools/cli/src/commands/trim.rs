//! `flowstone topics trim`: deletes the oldest records of partitions, as kafka-delete-records does.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args};
use serde_json::json;

use super::change::{Confirm, fail_with_last, report};
use crate::Common;
use crate::client::{Cluster, until};
use crate::failure::Failure;
use crate::output::Table;
use crate::survey;
use crate::time::Time;

const EXAMPLES: &str = "\
Examples:
  flowstone topics trim orders --before-time 2026-03-01 --dry-run
  flowstone topics trim orders --partition 3 --before 120000
  flowstone topics trim scratch --all --yes

Consumers cannot read the records any more. A broker frees the space of a segment when all its records are deleted.";

/// `flowstone topics trim`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("end").required(true))]
pub struct Trim {
    /// The topic
    topic: String,
    /// Only these partitions
    #[arg(short, long, value_delimiter = ',')]
    partition: Vec<i32>,
    /// Delete the records below this offset. It needs --partition if the topic has several partitions
    #[arg(long, value_name = "OFFSET", group = "end", value_parser = clap::value_parser!(i64).range(0..))]
    before: Option<i64>,
    /// Delete the records before the first record of this time or later, such as 2026-03-01T12:00Z
    #[arg(long, value_name = "TIME", group = "end", value_parser = Time::parse)]
    before_time: Option<Time>,
    /// Delete all records
    #[arg(long, group = "end")]
    all: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Trim {
    /// Does it.
    pub fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let mut indices = cluster.topic(&self.topic)?.indices();
        if !self.partition.is_empty() {
            indices.clone_from(&self.partition);
            indices.sort_unstable();
            indices.dedup();
        } else if self.before.is_some() && indices.len() > 1 {
            let text = "--before needs --partition, because each partition has its own offsets";
            return Err(Failure::Usage(text.to_owned()).into());
        }
        self.before_time.map_or(Ok(()), |time| time.check(cluster, &[&self.topic]))?;
        // The ends come before the times: a record that arrives between the two requests is not deleted.
        let (ends, unavailable) = self.ends(cluster, &indices)?;
        indices.retain(|index| ends.contains_key(index));
        let starts = cluster.offsets(&self.topic, &indices, survey::START)?;
        let at_time = self.before_time.map(|time| cluster.offsets(&self.topic, &indices, time.ms));
        let at_time = at_time.transpose()?.unwrap_or_default();
        let mut new_starts = BTreeMap::new();
        for (index, end) in &ends {
            if self.before.is_some_and(|offset| offset > *end) {
                let text = format!("{}-{index} ends at offset {end}", self.topic);
                return Err(Failure::Usage(text).into());
            }
            let later = at_time.get(index).copied().filter(|offset| *offset >= 0);
            let new_start = self.before.or(later).unwrap_or(*end).min(*end);
            if starts.get(index).is_some_and(|start| *start < new_start) {
                new_starts.insert(*index, new_start);
            }
        }
        let table = |new_starts: &BTreeMap<i32, i64>| {
            let mut table = Table::new(&["topic", "partition", "start", "new_start", "end"]);
            for (index, new_start) in new_starts {
                let [start, end] = [&starts, &ends].map(|offsets| json!(offsets[index]));
                table.push([json!(self.topic), json!(index), start, json!(new_start), end]);
            }
            table
        };
        let offsets: i64 = new_starts.iter().map(|(index, new)| new - starts[index]).sum();
        let consequence = format!("Up to {offsets} records will be deleted for ever.");
        let mut failures = Vec::from_iter(unavailable);
        if self.confirm.ask(&table(&new_starts), &consequence)? {
            let mut left = new_starts.clone();
            let done = until(cluster.timeout, || cluster.delete_records(&self.topic, &mut left));
            failures.extend(done.err());
            new_starts.retain(|index, _| !left.contains_key(index));
        }
        report(common, self.confirm.dry_run, &table(&new_starts), ("Partitions", "trimmed"))?;
        fail_with_last(failures)
    }

    /// The end offsets of the partitions that are available, and why another one is not. If the disks of all replicas are full, some
    /// leaders have no end offset until the other partitions have been trimmed.
    fn ends(
        &self,
        cluster: &mut Cluster,
        indices: &[i32],
    ) -> Result<(BTreeMap<i32, i64>, Option<Failure>), Failure> {
        let failure = match cluster.offsets(&self.topic, indices, survey::END) {
            Err(failure) if failure.may_pass() && self.partition.is_empty() => failure,
            ends => return Ok((ends?, None)),
        };
        cluster.topic(&self.topic)?;
        let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
        let ends = survey::offsets(cluster, &brokers, |it| it == self.topic, survey::END);
        if ends.is_empty() {
            return Err(failure);
        }
        let unavailable = (ends.len() < indices.len()).then_some(failure);
        Ok((ends.into_iter().map(|((_, index), end)| (index, end)).collect(), unavailable))
    }
}
