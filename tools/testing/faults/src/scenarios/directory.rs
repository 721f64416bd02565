//! Whether a data directory holds the files of its partitions and nothing else: what was deleted is gone for good.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;

use crate::client::{ANSWER_WITHIN, Client, offsets, topic_names};
use crate::stage::Launch;

/// One delay of deletion here, a tick, and what a slow machine takes for many files.
const TIDY_WITHIN: Duration = Duration::from_secs(20);
/// What lies beside the partitions' directories, by the beginning of its name.
const BESIDE: [&str; 13] = [
    ".lock",
    "__cluster_metadata-0",
    "bootstrap.checkpoint",
    "cleaner-offset-checkpoint",
    "flowstone-clock",
    "flowstone-has-a-journal-",
    "flowstone-journal-",
    "flowstone-reserve",
    "flowstone-usage",
    "log-start-offset-checkpoint",
    "meta.properties",
    "recovery-point-offset-checkpoint",
    "replication-offset-checkpoint",
];
/// What a partition's directory has beside its segments.
const IN_PARTITION: [&str; 3] =
    ["leader-epoch-checkpoint", "partition.metadata", "flowstone-tombstone-state.deleted"];
/// A segment's files.
const OF_SEGMENT: [&str; 4] = ["log", "index", "timeindex", "txnindex"];

/// Waits until the data directory of a daemon that runs holds just what it should.
pub fn holds_nothing_else(launch: &Launch) -> anyhow::Result<()> {
    let until = Instant::now() + TIDY_WITHIN;
    loop {
        let wrong = wrong_in(launch)?;
        if wrong.is_empty() {
            return Ok(());
        }
        if Instant::now() > until {
            let some: Vec<_> = wrong.iter().take(5).collect();
            bail!("{} files or directories are nobody's, among them {some:?}", wrong.len());
        }
        sleep(Duration::from_millis(200));
    }
}

/// What should not be there, or should.
fn wrong_in(launch: &Launch) -> anyhow::Result<Vec<String>> {
    let mut client = Client::connect(launch.address(), ANSWER_WITHIN)?;
    let mut missing = BTreeSet::new();
    for (topic, partitions) in topic_names(&mut client)? {
        missing.extend((0..partitions).map(|partition| (topic.clone(), partition)));
    }
    let mut wrong = Vec::new();
    for entry in fs::read_dir(launch.data())?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let place = name.rsplit_once('-').and_then(|(topic, partition)| {
            missing.take(&(topic.to_owned(), partition.parse().ok()?))
        });
        match place {
            Some((topic, partition)) => {
                let Ok((start, _)) = offsets(&mut client, &topic, partition)? else {
                    wrong.push(format!("{name} is offline"));
                    continue;
                };
                wrong.extend(wrong_in_partition(&entry.path(), start));
            }
            None if BESIDE.iter().any(|known| name.starts_with(known)) => {}
            None => wrong.push(name),
        }
    }
    wrong
        .extend(missing.iter().map(|(topic, partition)| format!("{topic}-{partition} is missing")));
    Ok(wrong)
}

fn wrong_in_partition(folder: &Path, start: i64) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut bases = BTreeSet::new();
    let mut others = Vec::new();
    let Ok(entries) = fs::read_dir(folder) else { return wrong }; // It was deleted just now.
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let base = name.split_once('.').filter(|(digits, _)| digits.len() == 20);
        match base.and_then(|(digits, kind)| Some((digits.parse::<i64>().ok()?, kind))) {
            Some((base, "log")) => drop(bases.insert(base)),
            Some((base, kind)) if OF_SEGMENT.contains(&kind) => others.push((base, name)),
            Some((_, "snapshot")) => {}
            _ if IN_PARTITION.contains(&name.as_str()) => {}
            _ => wrong.push(name),
        }
    }
    let alone = others.into_iter().filter(|(base, _)| !bases.contains(base));
    wrong.extend(alone.map(|(_, name)| format!("{name} without its segment")));
    // Each but the last segment ends where the next one begins.
    let ended = bases.iter().zip(bases.iter().skip(1)).filter(|(_, next)| **next <= start);
    wrong.extend(ended.map(|(base, _)| format!("segment {base} below the log's start {start}")));
    let folder = folder.file_name().unwrap_or_default().to_string_lossy();
    wrong.into_iter().map(|what| format!("{folder}: {what}")).collect()
}
