//! `flowstone backup list` and `flowstone backup verify`. Neither contacts a cluster.

use clap::Args;
use flowstone_backup::{Entry, Error, MANIFESTS_KEPT, Manifest, Topic};
use serde_json::{Value, json};

use super::location::Location;
use super::{failure, progress};
use crate::Common;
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
        let (cluster, time) = (&manifest.cluster_id, time_text(manifest.time));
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
    ]);
    let mut topics: Vec<_> = manifest.topics.iter().collect();
    topics.sort_by_key(|(_, topic)| &topic.name);
    for (generation, topic) in topics {
        let sum = sum(topic);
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
        ]);
    }
    table
}

fn partitions(manifest: &Manifest, name: &str) -> Result<Table, Failure> {
    let mut table = Table::new(&[
        "generation",
        "partition",
        "start",
        "end",
        "records",
        "bytes",
        "newest_record",
        "missed_offsets",
    ]);
    for generation in generations(manifest, name)? {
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
            ]);
        }
    }
    Ok(table)
}

/// The generations of a topic, oldest first. There is at least one.
pub fn generations(manifest: &Manifest, name: &str) -> Result<Vec<u32>, Failure> {
    let named = manifest.topics.iter().filter(|(_, topic)| topic.name == name);
    let found: Vec<u32> = named.map(|(generation, _)| *generation).collect();
    if found.is_empty() {
        return Err(Failure::Usage(format!(
            "the backup has no topic {name}. `flowstone backup list` shows its topics"
        )));
    }
    Ok(found)
}

/// The records, bytes and times of all partitions.
pub fn sum(topic: &Topic) -> Entry {
    let sums: Vec<Entry> =
        topic.partitions.iter().filter_map(|it| Entry::sum(&it.entries)).collect();
    Entry::sum(&sums).unwrap_or_default()
}

/// What an object that is damaged or missing means for a partition.
pub fn loss(error: &Error, topic: &str, index: i32, entry: &Entry) -> String {
    format!("{error}. It holds the offsets {} to {} of {topic}-{index}", entry.from, entry.end - 1)
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  flowstone backup verify /mnt/backup\n\nThe exit status is 5 if an object is damaged or missing."
)]
pub struct Verify {
    #[command(flatten)]
    location: Location,
}

impl Verify {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let archive = self.location.archive(common)?;
        let newest = self.location.number(&archive)?;
        let (mut damage, mut whole) = (Vec::new(), None);
        let mut note = |error: Error, text: Option<String>| match &error {
            Error::Missing(object) | Error::Damaged(object) => {
                let problem = text.unwrap_or_else(|| error.to_string());
                damage.push(json!({ "object": object, "problem": problem }));
                Ok(())
            }
            _ => Err(failure(error)),
        };
        archive.latest().map(drop).or_else(|error| note(error, None))?;
        let kept = if self.location.manifest.is_some() { 1 } else { MANIFESTS_KEPT };
        for number in (1..=newest).rev().take(kept as usize) {
            match archive.manifest(number) {
                Ok(manifest) => whole = whole.or(Some((number, manifest))),
                // A backup that runs meanwhile deletes old manifests.
                Err(Error::Missing(_))
                    if whole.is_some()
                        && archive.newest().map_err(failure)? >= number + MANIFESTS_KEPT => {}
                Err(error) => note(error, None)?,
            }
        }
        let (number, manifest) = whole.unwrap_or_default();
        let bar = progress(
            manifest.topics.values().map(|topic| sum(topic).bytes).sum(),
            "{decimal_bytes} of {decimal_total_bytes}",
        );
        let (mut segments, mut bytes) = (0, 0);
        for place in manifest.places() {
            for segment in archive.segments(&manifest, place, 0) {
                match segment.map_err(|failed| *failed) {
                    Ok(segment) => (segments, bytes) = (segments + 1, bytes + segment.entry.bytes),
                    Err((entry, error)) => {
                        let text = loss(
                            &error,
                            &manifest.topics[&place.generation].name,
                            place.index,
                            &entry,
                        );
                        note(error, Some(text))?;
                    }
                }
                bar.set_position(bytes);
            }
        }
        bar.finish_and_clear();
        let mut lines: Vec<String> =
            damage.iter().map(|it: &Value| crate::output::plain(&it["problem"])).collect();
        lines.push(match number {
            0 => "No manifest is whole.".to_owned(),
            _ => format!(
                "Manifest {number}: {segments} segments with {} are whole.",
                bytes_text(bytes as f64)
            ),
        });
        let report =
            json!({ "manifest": number, "segments": segments, "bytes": bytes, "damage": damage });
        done(common.json, &report, lines.join("\n"))?;
        if damage.is_empty() {
            return Ok(());
        }
        Err(Failure::Damaged(format!("objects that are damaged or missing: {}", damage.len()))
            .into())
    }
}
