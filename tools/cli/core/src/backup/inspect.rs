//! `flowstone backup list` and `flowstone backup verify`. Neither contacts a cluster.

use clap::Args;
use flowstone_backup::{
    Entry, Error, Event, Host, MANIFESTS_KEPT, Manifest, Partition, Segments, abridged,
};
use serde_json::{Value, json};

use super::failure;
use super::location::Location;
use super::process::{BYTES, Process};
use crate::Common;
use crate::client::block_on;
use crate::failure::Failure;
use crate::output::{Table, bytes_text, done, print_json, say, time_text};

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  flowstone backup list /mnt/backup\n  flowstone backup list /mnt/backup --topic orders"
)]
pub struct List {
    #[command(flatten)]
    location: Location,
    /// Show the partitions of this topic
    #[arg(short, long)]
    topic: Option<String>,
}

impl List {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let (_, manifest) = self.location.read(common)?;
        let (rows, table) = match &self.topic {
            Some(name) => ("partitions", partitions(&manifest, name)?),
            None => ("topics", topics(&manifest)),
        };
        let cluster = &manifest.cluster_id;
        let time = time_text(manifest.time);
        if common.json {
            return Ok(print_json(
                &json!({ "cluster_id": cluster, "time": time, rows: table.to_json() }),
            )?);
        }
        say(format!("Backup of cluster {cluster}, last written at {}", time.unwrap_or_default()))?;
        Ok(table.print(false)?)
    }
}

fn topics(manifest: &Manifest) -> Table {
    let mut table = Table::new(&[
        "topic",
        "generation",
        "partitions",
        "records",
        "bytes",
        "newest_record",
        "groups",
        "missed_offsets",
        "ended",
        "lag",
        "complete",
        "caught_up",
    ]);
    let mut topics: Vec<_> = manifest.topics.iter().collect();
    topics.sort_by_key(|(_, topic)| &topic.name);
    for (generation, topic) in topics {
        let sum = topic.sum();
        table.push([
            json!(topic.name),
            json!(generation),
            json!(topic.partitions.len()),
            json!(sum.records),
            json!(sum.bytes),
            json!(sum.newest.and_then(time_text)),
            json!(topic.groups.len()),
            json!(topic.partitions.iter().map(|it| it.missed).sum::<i64>()),
            json!(topic.ended.and_then(time_text)),
            json!(topic.partitions.iter().map(Partition::lag).sum::<Option<i64>>()),
            json!(topic.partitions.iter().all(Partition::is_complete) && topic.unread().is_empty()),
            json!(topic.caught_up().and_then(time_text)),
        ]);
    }
    table
}

fn partitions(manifest: &Manifest, name: &str) -> anyhow::Result<Table> {
    let mut table = Table::new(&[
        "generation",
        "partition",
        "start",
        "end",
        "records",
        "bytes",
        "newest_record",
        "missed_offsets",
        "source_end",
        "lag",
        "complete",
        "caught_up",
    ]);
    for generation in manifest.generations(name).map_err(failure)? {
        for (index, partition) in manifest.topics[&generation].partitions.iter().enumerate() {
            let sum = Entry::sum(&partition.entries);
            let start = sum.as_ref().map(|sum| sum.from).or(partition.end);
            let sum = sum.unwrap_or_default();
            table.push([
                json!(generation),
                json!(index),
                json!(start),
                json!(partition.end),
                json!(sum.records),
                json!(sum.bytes),
                json!(sum.newest.and_then(time_text)),
                json!(partition.missed),
                json!(partition.source_end),
                json!(partition.lag()),
                json!(partition.is_complete()),
                json!(partition.caught_up.and_then(time_text)),
            ]);
        }
    }
    Ok(table)
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  flowstone backup verify /mnt/backup\n\nThe exit status is 5 if an object is damaged or missing, and 1 if the backup is not complete."
)]
pub struct Verify {
    #[command(flatten)]
    location: Location,
}

impl Verify {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let archive = self.location.archive(common)?;
        let newest = self.location.number(&archive)?;
        let mut damage = Vec::new();
        let mut whole = None;
        let mut note = |error: Error, text: Option<String>| match &error {
            Error::Missing(object) | Error::Damaged(object) => {
                let problem = text.unwrap_or_else(|| error.to_string());
                damage.push(json!({ "object": object, "problem": problem }));
                Ok(())
            }
            _ => Err(failure(error)),
        };
        block_on(archive.latest()).map(drop).or_else(|error| note(error, None))?;
        let kept = if self.location.manifest.is_some() { 1 } else { MANIFESTS_KEPT };
        for number in (1..=newest).rev().take(kept as usize) {
            match block_on(archive.manifest(number)) {
                Ok(manifest) => whole = whole.or(Some((number, manifest))),
                // A backup that runs meanwhile deletes old manifests.
                Err(Error::Missing(_))
                    if whole.is_some()
                        && block_on(archive.newest()).map_err(failure)?
                            >= number + MANIFESTS_KEPT => {}
                Err(error) => note(error, None)?,
            }
        }
        let (number, manifest) = whole.unwrap_or_default();
        let process = Process::new(common.json, Some(BYTES));
        let mut reader = Segments::new(&archive, &manifest);
        process.report(Event::Planned(manifest.topics.values().map(|it| it.sum().bytes).sum()));
        for key in manifest.partition_keys() {
            reader.add(key, 0);
        }
        let mut segments = 0;
        let mut bytes = 0;
        for key in manifest.partition_keys() {
            while let Some(segment) = block_on(reader.read(key)) {
                match segment {
                    Ok(segment) => {
                        segments += 1;
                        bytes += segment.entry.bytes;
                        process.report(Event::Advanced(segment.entry.bytes));
                    }
                    Err(unreadable) => {
                        let text =
                            unreadable.describe(&manifest.topics[&key.generation].name, key.index);
                        note(unreadable.error, Some(text))?;
                    }
                }
            }
        }
        drop(process);
        // A generation that has ended can never catch up. Its restore checks it.
        let current = manifest.topics.values().filter(|topic| topic.ended.is_none());
        let mut incomplete: Vec<String> =
            current.flat_map(|topic| [topic.shortfalls(None), topic.unread()].concat()).collect();
        incomplete.extend((manifest.last_generation == 0).then(|| "it has no topic".to_owned()));
        let mut lines: Vec<String> =
            damage.iter().map(|it: &Value| crate::output::plain(&it["problem"])).collect();
        lines.push(match number {
            0 => "No manifest is whole.".to_owned(),
            _ => format!(
                "Manifest {number}: {segments} segments with {} are whole.",
                bytes_text(bytes as f64)
            ),
        });
        let mut warnings = warnings(&manifest);
        warnings.extend(self.location.lifecycle_warning(common));
        lines.extend(warnings.iter().map(|it| format!("Warning: {it}.")));
        let report = json!({ "manifest": number, "segments": segments, "bytes": bytes, "damage": damage, "incomplete": incomplete, "warnings": warnings });
        done(common.json, &report, lines.join("\n"))?;
        if damage.is_empty() {
            anyhow::ensure!(
                incomplete.is_empty(),
                "the backup is not complete: {}",
                abridged(&incomplete)
            );
            return Ok(());
        }
        Err(Failure::Damaged(format!("objects that are damaged or missing: {}", damage.len()))
            .into())
    }
}

/// The records that the backup lacks, and that no later run can add to their generation.
fn warnings(manifest: &Manifest) -> Vec<String> {
    let mut all = Vec::new();
    for (generation, topic) in &manifest.topics {
        for (index, it) in topic.partitions.iter().enumerate().filter(|(_, it)| it.missed > 0) {
            all.push(format!(
                "missed offsets of {}-{index} in generation {generation}: {}",
                topic.name, it.missed
            ));
        }
        for (index, it) in topic.partitions.iter().enumerate() {
            all.extend(it.may_lack_tombstones_from.map(|from| {
                format!(
                    "{}-{index} in generation {generation} may lack tombstones from offset {from} on, because its first copy was slow",
                    topic.name
                )
            }));
        }
        if topic.ended.is_some() {
            let describe =
                |it| format!("generation {generation} has ended and is not complete: {it}");
            all.extend(topic.shortfalls(None).into_iter().chain(topic.unread()).map(describe));
        }
    }
    all
}
