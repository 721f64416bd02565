//! `flowstone backup restore`: writes a topic as a mirror topic, whose source is the backup, and then promotes it.
//!
//! Invariant: the topic has its ACLs before its first record, and refuses producers until its records and group offsets are
//! restored. The end of its log is the progress, so the same command continues after a failure.

mod acls;
mod check;
mod configs;
mod cut;
mod existing;
mod plan;
mod records;
mod registry;
mod schemas;
mod topic;

pub use acls::{Authorizer, RestoredAcls};
pub use configs::{overrides_at, raised_limits, restored_configs};
pub use cut::{Cut, cut, without_records_before};
pub use schemas::SchemasUntil;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_client::mirror::{SCHEMAS, state_of};
use flowstone_client::{Cluster, Error, Network, RETRY_EVERY};
use flowstone_mirror::FROM_BACKUP;

use crate::{Archive, CommandError, Configs, Event, Host, Manifest, PartitionKey, Segments, Topic};

/// In a restored topic's `flowstone.mirror.source`, the sum of the offsets at which the restored partitions end follows this.
const OFFSETS: &str = ":offsets=";
/// A part of that config if the backup had not reached the source's end.
const INCOMPLETE: &str = ":incomplete";
/// The end of that config once an object was skipped. A later attempt does not read that object.
const GAPS: &str = ":gaps";
/// How long a request is repeated after its first failure. By default, a cluster replaces a frozen broker after 9 seconds,
/// and a frozen follower after 30.
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);

/// What a restore does.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The topics to restore. Without any, all that the cluster had at `until`, or at the time of the manifest.
    pub topics: Vec<String>,
    /// Whether it restores no topic, but only what `all_acls` asks for.
    pub only_acls: bool,
    /// Another name for the only topic.
    pub new_name: Option<String>,
    /// The generation of the only topic.
    pub generation: Option<u32>,
    /// Each partition ends before its first record with a later timestamp.
    pub until: Option<i64>,
    /// Whether it also restores the records below the source's last log start.
    pub with_deleted: bool,
    /// The number of replicas, instead of the source's.
    pub replication_factor: Option<i16>,
    /// Configs instead of the source's. An empty value selects the target's default.
    pub configs: Configs,
    /// Whether it leaves out the offsets of groups.
    pub no_groups: bool,
    /// Whether it leaves out the ACLs of the topics.
    pub no_acls: bool,
    /// Whether it restores all ACLs of the source.
    pub all_acls: bool,
    /// Whether a damaged object leaves a gap.
    pub skip_damaged: bool,
    /// Whether it leaves out the topics that exist.
    pub skip_existing: bool,
    /// Whether it takes partitions whose backup has not reached the source's end.
    pub allow_incomplete: bool,
    /// Whether it leaves out the promotion, whose control record would take the offset of a mirror's next record.
    pub read_only: bool,
}

/// A topic after its restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restored {
    /// Its name in the cluster.
    pub name: String,
    /// The offset behind the restored records of each partition. Empty if an earlier attempt has written them all.
    pub ends: BTreeMap<i32, i64>,
    /// Whether damaged objects were skipped.
    pub has_gaps: bool,
    /// Whether an earlier restore has ended the topic, and the backup has got more records since.
    pub is_outdated: bool,
}

impl Options {
    /// Restores the topics. It changes nothing unless the checks of all topics pass.
    pub async fn run(
        &self,
        mut cluster: Cluster<impl Network>,
        (archive, manifest): (&Archive, &Manifest),
        host: &dyn Host,
    ) -> Result<Vec<Restored>, CommandError> {
        let mut chosen = self.chosen(manifest, host)?;
        // A producer of a restored topic must not find a registry without schemas.
        chosen.sort_by_key(|generation| manifest.topics[generation].name != SCHEMAS);
        let is_schemas = |topic: &Topic| topic.name == SCHEMAS;
        if !self.only_acls
            && manifest.topics.values().any(is_schemas)
            && !chosen.iter().any(|generation| is_schemas(&manifest.topics[generation]))
        {
            host.warn(format!(
                "{SCHEMAS} is in the backup, but is not restored. In another cluster, consumers need it for the schemas of these records: name it too"
            ));
        }
        cluster.any().await?;
        let segments = Segments::new(archive, manifest);
        let mut target = Target { options: self, archive, manifest, host, cluster, segments };
        let unchanged = |cause| CommandError::caused("nothing is restored", cause);
        let (mut plans, existing) = Box::pin(target.check(chosen)).await.map_err(unchanged)?;
        let (mut rows, acls) = Box::pin(target.differences(&mut plans)).await.map_err(unchanged)?;
        let lacking = Box::pin(target.lacking_offsets(&existing)).await.map_err(unchanged)?;
        rows.extend(lacking.rows());
        rows.extend(Box::pin(target.wrong_schemas(&plans)).await.map_err(unchanged)?);
        if !host.approves(&rows) {
            return Err(CommandError::NotApproved);
        }
        for plan in plans.iter().filter(|plan| plan.takes_records()) {
            host.report(Event::Planned(plan.topic.sum().bytes));
            for key in manifest.keys_of(plan.generation) {
                // The last batch of an earlier attempt is read again: it may have the record at which --until ends.
                let is_filtered = self.until.is_some() && self.end_of(plan.topic).is_none();
                let from = if is_filtered { 0 } else { plan.written(key.index) - 1 };
                target.segments.add(key, from.max(self.start_of(manifest, key)));
            }
        }
        let mut restored = Vec::new();
        let mut created = BTreeSet::new();
        for mut plan in plans {
            // Several topics may need one pattern.
            plan.acls.new.retain(|acl| created.insert(acl.clone()));
            let ends = Box::pin(target.topic(&mut plan)).await;
            let ends = ends.map_err(|cause| {
                CommandError::caused(format!("{} is not restored", plan.name), cause)
            })?;
            restored.push(Restored {
                name: plan.name.to_owned(),
                ends,
                has_gaps: plan.source.ends_with(GAPS),
                is_outdated: plan.is_outdated,
            });
        }
        if !acls.is_empty() {
            let present = target.retry(async |cluster| cluster.acls().await).await;
            let present = present.unwrap_or_default();
            target.create_acls(&(&acls - &present)).await?;
        }
        for (group, offsets) in &lacking.0 {
            target.commit(group, offsets).await?;
        }
        Ok(restored)
    }

    /// The offset below which no record of a partition is restored. A topic with another name is there to look at what the
    /// backup has, so it gets all records.
    fn start_of(&self, manifest: &Manifest, key: PartitionKey) -> i64 {
        let name = &manifest.topics[&key.generation].name;
        let is_renamed = self.new_name.as_ref().is_some_and(|new| new != name);
        let start = manifest.partition(key).source_start;
        start.filter(|_| !self.with_deleted && !is_renamed).unwrap_or(0)
    }

    /// The time at which the partitions of a topic end. [`SchemasUntil`] filters those of `_schemas` instead.
    fn end_of(&self, topic: &Topic) -> Option<i64> {
        self.until.filter(|_| topic.name != SCHEMAS)
    }

    /// The generations to restore.
    fn chosen(&self, manifest: &Manifest, host: &dyn Host) -> Result<Vec<u32>, CommandError> {
        // A running backup also copies the topic of an unfinished restore.
        let is_original = |generation: &&u32| {
            let (state, source) = state_of(&manifest.topics[*generation].configs);
            state.is_writable() || !source.starts_with(&format!("{FROM_BACKUP}{}:", manifest.id))
        };
        if self.only_acls {
            return Ok(Vec::new());
        }
        if self.topics.is_empty() {
            if manifest.topics.is_empty() && (!self.all_acls || manifest.acls.is_empty()) {
                return Err(CommandError::Failed("the backup has no topic".to_owned()));
            }
            let mut by_name = BTreeMap::<&str, Vec<u32>>::new();
            for generation in manifest.topics.keys().filter(is_original) {
                by_name.entry(&manifest.topics[generation].name).or_default().push(*generation);
            }
            let chosen = by_name.values().filter_map(|all| manifest.generation_at(all, self.until));
            let chosen: BTreeSet<u32> = chosen.collect();
            for generation in manifest.topics.keys().filter(|it| !chosen.contains(it)) {
                let Topic { name, ended, .. } = &manifest.topics[generation];
                let why = match ended {
                    Some(_) => "which the cluster had deleted or changed",
                    None if is_original(&generation) => "which began after --until",
                    None => "which is an unfinished restore of this backup",
                };
                host.warn(format!("--all omits generation {generation} of {name}, {why}"));
            }
            if chosen.is_empty() && !manifest.topics.is_empty() {
                return Err(CommandError::Failed(
                    "--all omits all topics. Name the topics, or give --until a time at which the cluster had them".to_owned(),
                ));
            }
            for topic in chosen.iter().map(|it| &manifest.topics[it]) {
                if self.end_of(topic).is_some_and(|time| !topic.has_begun(time)) {
                    host.warn(format!(
                        "--all restores {} without records. The cluster may have got it after --until",
                        topic.name
                    ));
                }
            }
            return Ok(chosen.into_iter().collect());
        }
        if self.topics.len() > 1 && (self.new_name.is_some() || self.generation.is_some()) {
            return Err(CommandError::Usage(
                "--as and --generation need exactly one topic".to_owned(),
            ));
        }
        // The newest generation is no default: a producer may have created an empty topic just after the deletion.
        let generation = |name: &String| {
            let all = manifest.generations(name)?;
            match (&all.iter().filter(is_original).collect::<Vec<_>>()[..], self.generation) {
                ([only], None) => Ok(**only),
                (_, Some(wanted)) if all.contains(&wanted) => Ok(wanted),
                _ => Err(CommandError::Usage(format!(
                    "the backup has the generations {all:?} of {name}. Choose one with --generation; `flowstone backup list` shows them"
                ))),
            }
        };
        let mut seen = BTreeSet::new();
        self.topics.iter().filter(|name| seen.insert(*name)).map(generation).collect()
    }
}

/// The cluster that a backup is restored to.
struct Target<'a, N: Network> {
    options: &'a Options,
    archive: &'a Archive,
    manifest: &'a Manifest,
    host: &'a dyn Host,
    cluster: Cluster<N>,
    segments: Segments<'a>,
}

impl<N: Network> Target<'_, N> {
    /// Repeats a call until the cluster has had the time to replace a dead or frozen broker.
    async fn retry<T>(
        &mut self,
        mut call: impl AsyncFnMut(&mut Cluster<N>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut deadline = None;
        loop {
            let result = Box::pin(call(&mut self.cluster)).await;
            let may_pass =
                |error: &Error| error.may_pass() || matches!(error, Error::UnknownBroker(_));
            let now = self.cluster.network().now();
            let timeout = RETRY_TIMEOUT.max(self.cluster.timeout);
            if !result.as_ref().is_err_and(may_pass)
                || now >= *deadline.get_or_insert(now.after(timeout))
            {
                return result;
            }
            for topic in self.cluster.topics().keys().cloned().collect::<Vec<_>>() {
                self.cluster.forget(&topic);
            }
            self.cluster.network().sleep(RETRY_EVERY).await;
        }
    }
}

/// A `flowstone.mirror.source` without what it says about the restored records.
fn unmarked(source: &str) -> &str {
    let source = source.split_once(OFFSETS).map_or(source, |it| it.0);
    source.trim_end_matches(GAPS).trim_end_matches(INCOMPLETE)
}

fn has_members(group: &str) -> CommandError {
    CommandError::Failed(format!(
        "the group {group} has members. Stop its consumers and run the command again, or add --no-groups"
    ))
}
