//! `flowstone tiered verify`. What it could not read counts as a failure. Only `--repair` deletes segments.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use flowstone_objects::ObjectError;
use flowstone_segments::{Manifest, SegmentId, names};
use flowstone_tiering::{FenceObject, Reconciliation};
use flowstone_types::Offset;
use flowstone_wire::tiered::TieredStatus;
use indicatif::{ProgressBar, ProgressFinish, ProgressIterator};
use serde_json::json;

use super::contents::Fault;
use super::inventory::{Depth, Inventory};
use super::leader::{self, TieredTopic, find_broker, tiered_topics};
use super::prefixes;
use super::store::{Store, StoreOption};
use super::takeover::is_shut_out;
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
  flowstone tiered verify -c server.properties --repair

It downloads every segment unless you give --quick. The brokers may run Apache Kafka.
The exit status is 5 if records are missing, damaged, cannot be decrypted, or are not in the log.
It is 1 if a part could not be checked.";

/// A broker that finds no fence reads the object that names the cluster.
const NOTICED_WITHIN: Duration =
    FenceObject::INTERVAL_MAX.saturating_mul(2).saturating_add(Duration::from_secs(2));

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
    /// Delete the damaged segments whose records are on the leader's disk or in other segments. The leader uploads them again within a day
    #[arg(long)]
    repair: bool,
}

struct Report {
    partitions: Table,
    /// The number of segments for each key pair. `None` has those that are not encrypted.
    keys: BTreeMap<Option<String>, u64>,
    /// The segments of all tiered topics.
    segments: u64,
    findings: Vec<Finding>,
}

impl Verify {
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let report = self.store.open(common, async |store, it| self.report(store, it).await)?;
        // A closed pipe must not hide the outcome.
        let printed = report.print(common.json);
        report.outcome()?;
        printed
    }

    async fn report(&self, store: &mut Store, cluster: &mut Cluster) -> anyhow::Result<Report> {
        store.require_no_other_owner()?;
        let topics = tiered_topics(cluster, &self.topics)?;
        if self.repair && store.is_adopted() && is_shut_out(cluster)? {
            bail!(
                "this cluster may not change {}. `flowstone tiered status` shows why",
                store.name
            );
        }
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
            segments: 0,
            findings: Vec::new(),
        };
        if let Err(error) = Box::pin(self.check(store, cluster, &topics, &mut report)).await {
            report
                .findings
                .push(Finding::unknown("store", format!("the check has stopped: {error}")));
        }
        if self.adopt && !store.is_adopted() && report.outcome().is_ok() {
            if report.segments == 0 && !topics.is_empty() {
                require_no_other_store(cluster, &store.name)?;
            }
            Box::pin(store.adopt()).await?;
        }
        if report.findings.iter().all(|it| it.check != "store") {
            report.findings.extend(Box::pin(lifecycle(store)).await);
        }
        report.findings.push(if store.is_adopted() {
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
        let layouts = topics.iter().map(|it| &it.layout);
        let all: Vec<_> =
            layouts.flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it))).collect();
        let bar = ProgressBar::new(all.len() as u64).with_finish(ProgressFinish::AndClear);
        for (topic, partition) in all.into_iter().progress_with(bar) {
            let name = &topic.name;
            let index = partition.index;
            let unchecked = |why: &str| {
                Finding::unknown("partition", format!("{name}-{index} was not checked: {why}"))
            };
            if partition.leader < 0 {
                report.findings.push(unchecked("it has no leader"));
                continue;
            }
            let taken = Inventory::take(store, cluster, topic, index, depth).await;
            match taken.map_err(anyhow::Error::downcast::<ObjectError>) {
                Ok(mut inventory) => {
                    if self.repair && store.is_adopted() {
                        report.findings.extend(repair(store, cluster, name, &mut inventory).await?);
                    }
                    report.add(name, &inventory);
                }
                Err(Ok(of_store)) => return Err(of_store),
                Err(Err(of_cluster)) => report.findings.push(unchecked(&of_cluster.to_string())),
            }
        }
        if self.topics.is_empty() {
            let unused = prefixes::unknown(store, cluster, topics).await?;
            report.findings.extend(unused.findings);
            // A deleted topic needs its key pairs if it is undeleted.
            for (id, topic) in unused.partitions {
                let stored = Inventory::without_log(store, &topic, id, Depth::Manifests).await?;
                for manifest in stored.segments.iter().filter_map(|it| it.manifest.as_ref()) {
                    report.count_key(manifest);
                }
            }
        }
        Ok(())
    }
}

/// Deletes the damaged segments that the log does not need.
async fn repair(
    store: &Store,
    cluster: &mut Cluster,
    topic: &str,
    inventory: &mut Inventory,
) -> Result<Vec<Finding>, ObjectError> {
    // The check may have taken long.
    let Ok(local_start) = leader::offset(cluster, topic, inventory.id.index, survey::LOCAL_START)
    else {
        return Ok(Vec::new());
    };
    let checked_start = std::mem::replace(&mut inventory.local_start, local_start);
    let foreign = inventory.reconcile().foreign;
    let damaged =
        inventory.segments.iter().filter(|it| matches!(it.fault, Some(Fault::Damaged(..))));
    let ids: Vec<_> = damaged
        .map(|it| it.id)
        .filter(|id| !foreign.contains(id) && id.start < inventory.log.end)
        .collect();
    let ids = inventory.dispensable(&ids);
    inventory.delete(store, &ids).await?;
    inventory.local_start = checked_start;
    inventory.segments.retain(|it| !ids.contains(&it.id));
    let finding = |id: &SegmentId| {
        let name = inventory.name_of(*id);
        let found = format!(
            "deleted the damaged segment {name}. If the store lacks its records now, the leader uploads them within a day"
        );
        Finding::good("repair", found)
    };
    Ok(ids.iter().map(finding).collect())
}

/// The warnings about a bucket's lifecycle rules.
async fn lifecycle(store: &Store) -> Vec<Finding> {
    let warning = |found, advice| Finding::new("lifecycle", State::Warning, found, advice);
    match store.objects.lifecycle().await {
        Ok(None) => Vec::new(),
        Ok(Some(rules)) => {
            let advice = "Their records will be lost or unreadable. Limit the rules to other prefixes, and use the topics' retention.";
            let removed = rules.danger().map(|found| warning(found, advice));
            let found = "no lifecycle rule aborts incomplete multipart uploads".to_owned();
            let advice =
                "A killed broker leaves its parts. Add a rule that aborts them after a day.";
            removed
                .into_iter()
                .chain((!rules.aborts_uploads).then(|| warning(found, advice)))
                .collect()
        }
        Err(error) => vec![warning(
            format!("the bucket's lifecycle rules cannot be read: {error}"),
            "Allow s3:GetLifecycleConfiguration, or check that no rule deletes or archives current objects.",
        )],
    }
}

/// An empty store would split the history if a broker has another one. That broker keeps reporting no problem.
fn require_no_other_store(cluster: &mut Cluster, store: &str) -> anyhow::Result<()> {
    let has_store = |it: TieredStatus| !it.problem.contains(names::CLUSTER) && !it.is_read_only;
    if let Some(id) = find_broker(cluster, NOTICED_WITHIN, |it| it.is_some_and(has_store))? {
        bail!(
            "broker {id} uses another store than {store}. All brokers need the same bucket and prefix, or the same mount"
        );
    }
    Ok(())
}

impl Report {
    fn add(&mut self, topic: &str, inventory: &Inventory) {
        let Inventory { id, prefix, segments, log, local_start, .. } = inventory;
        let name = format!("{topic}-{}", id.index);
        let found = inventory.reconcile();
        let mut count = 0_u64;
        let mut stored_bytes = 0;
        let mut locked = BTreeMap::<String, u64>::new();
        let kept = segments.iter().filter(|it| {
            it.manifest.as_ref().is_none_or(|it| it.metadata.end > log.start)
                && found.expired.binary_search(&it.id).is_err()
        });
        for segment in kept {
            if let Some(manifest) = &segment.manifest {
                count += 1;
                stored_bytes += manifest.object_bytes().iter().map(|(_, bytes)| bytes).sum::<u64>();
                self.count_key(manifest);
            }
            let finding = match &segment.fault {
                Some(Fault::Incomplete(part)) => {
                    let found = format!("{} is missing", segment.id.key(prefix, *part));
                    let advice = "Unless there is a hole, this is an upload or a deletion that has not finished.";
                    Some(Finding::new("incomplete segment", State::Warning, found, advice))
                }
                Some(Fault::Damaged(part, why)) => {
                    let found = format!("{}: {why}", segment.id.key(prefix, *part));
                    let advice = "--repair deletes it if its records are elsewhere. Otherwise restore the object from a backup of the store.";
                    Some(Finding::new("damaged segment", State::Wrong, found, advice))
                }
                Some(Fault::Key(why)) => {
                    *locked.entry(why.to_string()).or_default() += 1;
                    None
                }
                Some(Fault::Store(_)) | None => None,
            };
            self.findings.extend(finding);
        }
        self.segments += count;
        let unlocked = inventory.reconcile_unlocked();
        // The leader replaces the copies that it cannot decrypt, as long as it has their records.
        let state = if found.holes == unlocked.holes { State::Warning } else { State::Wrong };
        for (why, segments) in locked {
            let found = format!("{segments} of {count} segments of {name}: {why}");
            self.findings.push(Finding::new("key", state, found, ""));
        }
        for hole in &unlocked.holes {
            let found = format!(
                "{name} has no readable segment with the offsets {} to {}",
                hole.start,
                hole.end.plus(-1)
            );
            self.findings.push(if hole.start < *local_start {
                let trim = format!("flowstone topics trim {topic} -p {} --before {}", id.index, hole.end.min(*local_start));
                let advice = format!("Restore the objects. If they are lost, `{trim}` gives up all earlier records too.");
                Finding::new("hole", State::Wrong, found, &advice)
            } else {
                Finding::new("hole", State::Warning, found, "The leader still has these records on its disk.")
            });
        }
        self.findings.extend(foreign(topic, inventory, &unlocked));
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
                "records in the store are missing, damaged, cannot be decrypted, or are not in the log".to_owned()
            ));
        }
        if has(State::Unknown) {
            bail!("the store is not verified; see the findings with the state unknown");
        }
        Ok(())
    }
}

/// The finding for the records that are not the log's. Those in a hole are the hole's.
fn foreign(topic: &str, inventory: &Inventory, found: &Reconciliation) -> Option<Finding> {
    let name = format!("{topic}-{}", inventory.id.index);
    if !inventory.told.conflict.is_empty() {
        return Some(Finding::new(
            "conflict",
            State::Wrong,
            format!("{name} refuses records: {}", inventory.told.conflict),
            "",
        ));
    }
    let manifests = found.foreign.iter().filter_map(|id| inventory.manifest(*id));
    let offsets =
        manifests.map(|it| (it.metadata.segment, it.metadata.segment.start..it.metadata.end));
    let is_in_hole = |offsets: &Range<Offset>| {
        found
            .hole_in(offsets)
            .is_some_and(|hole| hole == *offsets && hole.end <= inventory.local_start)
    };
    let segments: Vec<_> = offsets.filter(|it| !is_in_hole(&it.1)).collect();
    let ids: Vec<_> = segments.iter().map(|it| it.0).collect();
    // A segment that the log needs up to an unclean election stays until it expires.
    let first = *inventory.dispensable(&ids).first()?;
    let end = segments.iter().map(|it| it.1.end).max()?;
    let is_ahead = end > inventory.log.end || !found.is_agreed();
    let text = format!(
        "{} segments of {name} have records up to offset {} that are not in the log, from {} on",
        segments.len(),
        end.plus(-1),
        inventory.name_of(first)
    );
    let advice = format!(
        "`flowstone log dump -c FILE` reads them. They expire with the topic's retention, or by `flowstone tiered discard {topic}`."
    );
    Some(Finding::new(
        "foreign segments",
        if is_ahead { State::Wrong } else { State::Warning },
        text,
        &advice,
    ))
}
