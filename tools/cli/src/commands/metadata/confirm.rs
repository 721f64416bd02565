//! `flowstone metadata confirm`: shows what a repaired cluster is about to delete, and lets it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Instant;

use anyhow::ensure;
use clap::Args;
use flowstone_client::RETRY_EVERY;
use flowstone_repair::{REPAIR_PENDING_KEY, RETENTION_KEYS};
use flowstone_wire::undelete::Deleted;
use serde_json::json;

use crate::Common;
use crate::client::{Cluster, Partition};
use crate::commands::change::Confirm;
use crate::commands::configs::{self, ResourceKind};
use crate::commands::offsets::KnownOffsets;
use crate::commands::produce::now_ms;
use crate::failure::{Failure, check};
use crate::output::{Table, done, plain, time_text};

/// The timestamps of ListOffsets for the start and the end of a log.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// The options of `flowstone metadata confirm`.
#[derive(Args, Debug)]
pub struct ConfirmRepair {
    /// Brokers whose replicas need not be in sync, because they do not come back. Separated by commas
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    without: Vec<i32>,
    #[command(flatten)]
    confirm: Confirm,
}

impl ConfirmRepair {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let cluster = &mut common.connect()?;
        let dry_run = self.confirm.dry_run;
        let set = configs::set_values(cluster, ResourceKind::Broker, "")?;
        if set.iter().all(|(key, _)| key != REPAIR_PENDING_KEY) && waiting(cluster)?.is_empty() {
            let value = json!({ "dry_run": dry_run, "was_pending": false, "deletions": [], "deleted_topics": [] });
            return Ok(done(common.json, &value, "No repair waits for a confirmation.")?);
        }
        if !dry_run {
            // A replica that is in sync has saved what it had to truncate.
            let behind = until_none(cluster, |cluster| self.behind(cluster))?;
            ensure!(
                behind.is_empty(),
                "the brokers {ids} have replicas that are not in sync, and may have records that the leaders lack. \
                 Start them, and wait for `flowstone cluster health --wait`. If they do not come back, add --without {ids}",
                ids = plain(&json!(behind))
            );
        }
        let deletions = deletions(cluster)?;
        let deleted_topics = deleted_topics(cluster)?;
        let mut text = String::new();
        for table in [&deletions, &deleted_topics].into_iter().filter(|table| !table.is_empty()) {
            let _ = writeln!(text, "{}", table.to_text());
        }
        let consequence = "Retention and compaction will delete records for ever, and deleted topics will be removed when their time is over.";
        if self.confirm.ask_after(&text, consequence)? {
            let removal = vec![(REPAIR_PENDING_KEY.to_owned(), None)];
            configs::change(cluster, ResourceKind::Broker, "", removal, false)?;
            let left = until_none(cluster, waiting)?;
            ensure!(
                left.is_empty(),
                "the brokers {} still have {REPAIR_PENDING_KEY}=true. Remove it from their own configs and from their server.properties",
                plain(&json!(left))
            );
        }
        let value = json!({ "dry_run": dry_run, "was_pending": true, "deletions": deletions.to_json(), "deleted_topics": deleted_topics.to_json() });
        let tables = if dry_run || self.confirm.yes { &text } else { "" };
        let outcome = if dry_run { "Nothing was changed." } else { "The repair is confirmed." };
        Ok(done(common.json, &value, format!("{tables}{outcome}"))?)
    }

    /// The brokers with a replica that is not in sync.
    fn behind(&self, cluster: &mut Cluster) -> Result<BTreeSet<i32>, Failure> {
        cluster.refresh(None)?;
        let partitions = cluster.topics().values().flat_map(|topic| &topic.partitions);
        let behind = partitions
            .flat_map(|it| it.replicas.iter().filter(|id| it.leader < 0 || !it.isr.contains(id)));
        Ok(behind.copied().filter(|id| !self.without.contains(id)).collect())
    }
}

/// Asks until `find` returns no broker, or the time is over. Returns the brokers that are left.
fn until_none(
    cluster: &mut Cluster,
    find: impl Fn(&mut Cluster) -> Result<BTreeSet<i32>, Failure>,
) -> Result<BTreeSet<i32>, Failure> {
    let deadline = Instant::now() + cluster.timeout;
    loop {
        let brokers = find(cluster)?;
        if brokers.is_empty() || Instant::now() >= deadline {
            return Ok(brokers);
        }
        std::thread::sleep(RETRY_EVERY);
    }
}

/// The running brokers whose deletions wait.
fn waiting(cluster: &mut Cluster) -> Result<BTreeSet<i32>, Failure> {
    cluster.refresh(Some(&[]))?;
    let keys = [REPAIR_PENDING_KEY.to_owned()];
    let mut brokers = BTreeSet::new();
    for id in cluster.brokers.clone().into_keys() {
        let found =
            configs::describe(cluster, ResourceKind::Broker, &id.to_string(), Some(&keys), false)?;
        if found.iter().any(|config| config.value.as_deref() == Some("true")) {
            brokers.insert(id);
        }
    }
    Ok(brokers)
}

/// The brokers that have these values of [`RETENTION_KEYS`] for a topic. Each broker has its own defaults.
type Retentions = BTreeMap<(String, [String; 3]), Vec<i32>>;

fn retentions(cluster: &mut Cluster) -> Result<Retentions, Failure> {
    cluster.refresh(None)?;
    let mut all = Retentions::new();
    for id in cluster.brokers.clone().into_keys() {
        let topics = cluster.topics().values().filter(|topic| !topic.internal);
        let topics = topics.filter(|topic| topic.partitions.iter().any(|it| counts_for(it, &[id])));
        let names: Vec<String> = topics.map(|topic| topic.name.clone()).collect();
        for (name, values) in configs::of_topics_on(cluster, Some(id), &names, &RETENTION_KEYS)? {
            let values = RETENTION_KEYS.map(|key| values.get(key).cloned().unwrap_or_default());
            all.entry((name, values)).or_default().push(id);
        }
    }
    Ok(all)
}

/// Whether a partition is listed with the retention of these brokers. The brokers of an offline partition cannot be asked.
fn counts_for(partition: &Partition, brokers: &[i32]) -> bool {
    partition.leader < 0 || brokers.iter().any(|id| partition.replicas.contains(id))
}

/// The topics that are compacted, are limited in size, or have records beyond `retention.ms`.
fn deletions(cluster: &mut Cluster) -> Result<Table, Failure> {
    let mut table = Table::new(&[
        "topic",
        "cleanup_policy",
        "retention_ms",
        "retention_bytes",
        "records",
        "too_old",
        "brokers",
    ]);
    let mut known = KnownOffsets::default();
    for ((name, values), brokers) in retentions(cluster)? {
        let [policy, ms, bytes] = values.each_ref().map(String::as_str);
        let limit = |text: &str| {
            text.parse::<i64>().ok().filter(|it| *it >= 0 && policy.contains("delete"))
        };
        let topic = cluster.topic(&name)?;
        let partitions = topic.partitions.iter().filter(|it| counts_for(it, &brokers));
        let partitions: Vec<i32> = partitions.map(|it| it.index).collect();
        let mut offsets = |at| known.ask(cluster, &name, &partitions, at);
        let starts = offsets(EARLIEST)?;
        let ends = offsets(LATEST)?;
        let young = offsets(limit(ms).map_or(EARLIEST, |ms| (now_ms() - ms).max(0)))?;
        // Unknown if a partition has no leader.
        let counts = partitions.iter().try_fold((0, 0), |(records, old), index| {
            let start = *starts.get(index)?;
            let end = *ends.get(index)?;
            let young = *young.get(index)?;
            Some((records + end - start, old + if young < 0 { end } else { young } - start))
        });
        let (records, old) = counts.unzip();
        let may_delete = old != Some(0) || limit(bytes).is_some() || policy.contains("compact");
        if may_delete && records != Some(0) {
            table.push([
                json!(name),
                json!(policy),
                json!(ms),
                json!(bytes),
                json!(records),
                json!(old),
                json!(brokers),
            ]);
        }
    }
    Ok(table)
}

/// The deleted topics whose logs are kept.
fn deleted_topics(cluster: &mut Cluster) -> Result<Table, Failure> {
    let response = cluster.call_any(|_| Deleted::request(None))?;
    check(|| "deleted topics".to_owned(), response.error_code, None)?;
    let mut table = Table::new(&["deleted_topic", "id", "kept_until"]);
    for topic in Deleted::of(&response).into_iter().flat_map(|it| it.topics) {
        table.push([
            json!(topic.name),
            json!(topic.topic_id.to_string()),
            json!(time_text(topic.until_ms)),
        ]);
    }
    Ok(table)
}
