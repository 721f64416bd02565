//! `flowstone tiered verify`. It deletes nothing, and what it could not read counts as a failure.

use std::collections::BTreeMap;

use anyhow::bail;
use clap::Args;
use flowstone_objects::ObjectError;
use flowstone_segments::{Manifest, names};
use flowstone_types::Offset;
use indicatif::{ProgressBar, ProgressFinish, ProgressIterator};
use serde_json::json;

use super::contents::Fault;
use super::inventory::{self, Depth, Inventory};
use super::leader::{TieredTopic, tiered_topics};
use super::prefixes;
use super::store::{Store, StoreOption};
use crate::Common;
use crate::client::Cluster;
use crate::failure::Failure;
use crate::finding::{self, Finding, State};
use crate::output::{Table, print_json, say};
use crate::survey;

const EXAMPLES: &str = "\
Examples:
  flowstone tiered verify -c server.properties
  flowstone tiered verify -c server.properties --quick orders
  flowstone tiered verify -c server.properties --adopt

It downloads every segment unless you give --quick, and deletes nothing. The brokers may run Apache Kafka.
The exit status is 5 if records are missing, damaged or cannot be decrypted. It is 1 if a part could not be checked.";

const HOLE: &str = "hole";

/// `flowstone tiered verify`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Verify {
    /// Only these topics
    #[arg(conflicts_with = "adopt")]
    topics: Vec<String>,
    #[command(flatten)]
    store: StoreOption,
    /// Check only the manifests, the keys and the sizes of the objects
    #[arg(long)]
    quick: bool,
    /// If nothing is missing, mark the store as this cluster's. Flowstone needs that once for a store of Apache Kafka
    #[arg(long)]
    adopt: bool,
}

struct Report {
    partitions: Table,
    /// The number of segments for each key pair. `None` has those that are not encrypted.
    keys: BTreeMap<Option<String>, u64>,
    findings: Vec<Finding>,
}

impl Verify {
    pub fn run(self, common: Common) -> anyhow::Result<()> {
        let (json, option) = (common.json, self.store.clone());
        option.open(common, async move |store: Store, cluster: Cluster| {
            let report = Box::pin(self.report(store, cluster)).await?;
            // A closed pipe must not hide the outcome.
            let printed = report.print(json);
            report.outcome()?;
            printed
        })
    }

    async fn report(&self, mut store: Store, mut cluster: Cluster) -> anyhow::Result<Report> {
        let topics = tiered_topics(&mut cluster, &self.topics)?;
        let mut report = Report {
            partitions: Table::new(&[
                "topic",
                "partition",
                "start",
                "local_start",
                "segments",
                "stored_bytes",
            ]),
            keys: store.keyring.ids().map(|id| (Some(id.to_owned()), 0)).collect(),
            findings: Vec::new(),
        };
        if let Err(error) = Box::pin(self.check(&store, &mut cluster, &topics, &mut report)).await {
            report
                .findings
                .push(Finding::unknown("store", format!("the check has stopped: {error}")));
        }
        let has_hole = report.findings.iter().any(|it| it.check == HOLE);
        if self.adopt && !store.is_adopted && !has_hole && report.outcome().is_ok() {
            Box::pin(store.adopt()).await?;
        }
        report.findings.push(if store.is_adopted {
            Finding::good("owner", format!("{} belongs to this cluster", store.name))
        } else {
            let found = format!("{} lacks the object {}, so Flowstone does not use it", store.name, names::CLUSTER);
            let advice = "Check the place, and that it is mounted. --adopt writes the object if nothing is missing.";
            Finding::new("owner", State::Unknown, found, advice)
        });
        Ok(report)
    }

    async fn check(
        &self,
        store: &Store,
        cluster: &mut Cluster,
        topics: &[TieredTopic],
        report: &mut Report,
    ) -> Result<(), ObjectError> {
        let depth = if self.quick { Depth::Manifests } else { Depth::AllBytes };
        let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
        let led = survey::tiered_partitions(cluster, &brokers);
        let layouts = topics.iter().map(|it| &it.layout);
        let all: Vec<_> =
            layouts.flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it))).collect();
        let bar = ProgressBar::new(all.len() as u64).with_finish(ProgressFinish::AndClear);
        for (topic, partition) in all.into_iter().progress_with(bar) {
            let (name, index) = (&topic.name, partition.index);
            let unchecked = |why: &str| {
                Finding::unknown("partition", format!("{name}-{index} was not checked: {why}"))
            };
            if partition.leader < 0 {
                report.findings.push(unchecked("it has no leader"));
                continue;
            }
            let tiered_end = Offset(led.get(&(name.clone(), index)).map_or(0, |it| it.tiered_end));
            let taken = Inventory::take(store, cluster, topic, index, depth).await;
            match taken.map_err(anyhow::Error::downcast::<ObjectError>) {
                Ok(inventory) => report.add(name, &inventory, tiered_end),
                Err(Ok(of_store)) => return Err(of_store),
                Err(Err(of_cluster)) => report.findings.push(unchecked(&of_cluster.to_string())),
            }
        }
        if self.topics.is_empty() {
            let unused = prefixes::unknown(store, cluster, topics).await?;
            report.findings.extend(unused.findings);
            // A deleted topic needs its key pairs if it is undeleted.
            for (prefix, id) in unused.partitions {
                let segments = inventory::segments(store, &prefix, id, Depth::Manifests).await?;
                for manifest in segments.iter().filter_map(|it| it.manifest.as_ref()) {
                    report.count_key(manifest);
                }
            }
        }
        Ok(())
    }
}

impl Report {
    /// `tiered_end` is how far the leader counts the log as uploaded.
    fn add(&mut self, topic: &str, inventory: &Inventory, tiered_end: Offset) {
        let Inventory { id, prefix, segments, log, local_start } = inventory;
        let name = format!("{topic}-{}", id.index);
        let (mut count, mut stored_bytes, mut locked) = (0_u64, 0, BTreeMap::<String, u64>::new());
        let kept = segments
            .iter()
            .filter(|it| it.manifest.as_ref().is_none_or(|it| it.metadata.end > log.start));
        for segment in kept {
            if let Some(manifest) = &segment.manifest {
                count += 1;
                stored_bytes += manifest.object_bytes().iter().map(|(_, bytes)| bytes).sum::<u64>();
                self.count_key(manifest);
            }
            match &segment.fault {
                Some(Fault::Incomplete(part)) => {
                    let found = format!("{} is missing", segment.id.key(prefix, *part));
                    let advice = "Unless there is a hole, this is an upload or a deletion that has not finished.";
                    self.findings.push(Finding::new(
                        "incomplete segment",
                        State::Warning,
                        found,
                        advice,
                    ));
                }
                Some(Fault::Damaged(part, why)) => {
                    let found = format!("{}: {why}", segment.id.key(prefix, *part));
                    let advice = "Restore the object from a version or a backup of the store.";
                    self.findings.push(Finding::new(
                        "damaged segment",
                        State::Wrong,
                        found,
                        advice,
                    ));
                }
                Some(Fault::Key(why)) => *locked.entry(why.to_string()).or_default() += 1,
                Some(Fault::Store(_)) | None => {}
            }
        }
        for (why, segments) in locked {
            let found = format!("{segments} of {count} segments of {name}: {why}");
            self.findings.push(Finding::new("key", State::Wrong, found, ""));
        }
        for hole in inventory.coverage(tiered_end.max(*local_start)).holes {
            let found = format!(
                "{name} has no readable segment with the offsets {} to {}",
                hole.start,
                hole.end.plus(-1)
            );
            self.findings.push(if hole.start < *local_start {
                let trim = format!("flowstone topics trim {topic} -p {} --before {}", id.index, hole.end.min(*local_start));
                let advice = format!("Restore the objects. If they are lost, `{trim}` gives up all earlier records too.");
                Finding::new(HOLE, State::Wrong, found, &advice)
            } else {
                Finding::new(HOLE, State::Warning, found, "The leader still has these records on its disk.")
            });
        }
        let [start, local_start] = [log.start, *local_start].map(|offset| json!(offset.0));
        self.partitions.push([
            json!(topic),
            json!(id.index),
            start,
            local_start,
            json!(count),
            json!(stored_bytes),
        ]);
    }

    fn count_key(&mut self, manifest: &Manifest) {
        *self.keys.entry(manifest.key.as_ref().map(|key| key.pair.clone())).or_default() += 1;
    }

    fn print(&self, json: bool) -> anyhow::Result<()> {
        let mut keys = Table::new(&["key_pair", "segments"]);
        for (pair, segments) in &self.keys {
            keys.push([json!(pair), json!(segments)]);
        }
        if json {
            let [partitions, keys, findings] =
                [&self.partitions, &keys, &finding::table(&self.findings)].map(Table::to_json);
            return Ok(print_json(
                &json!({ "partitions": partitions, "keys": keys, "findings": findings }),
            )?);
        }
        say(self.partitions.to_text())?;
        if self.keys.keys().any(Option::is_some) {
            say(keys.to_text())?;
        }
        finding::print(&self.findings, false)
    }

    fn outcome(&self) -> anyhow::Result<()> {
        let has = |state| self.findings.iter().any(|it| it.state == state);
        if has(State::Wrong) {
            bail!(Failure::Damaged(
                "records in the store are missing, damaged or cannot be decrypted".to_owned()
            ));
        }
        if has(State::Unknown) {
            bail!("the store is not verified; see the findings with the state unknown");
        }
        Ok(())
    }
}
