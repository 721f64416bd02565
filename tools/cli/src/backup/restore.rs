//! `flowstone backup restore`: writes a topic as a mirror topic, whose source is the backup, and then promotes it.
//!
//! Invariant: the topic refuses producers until its records, group offsets and ACLs are all restored. The end of its log is
//! the progress, so the same command continues after a failure.

mod check;

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use flowstone_backup::{Acl, Archive, Manifest, Place, Topic, cut, kept_configs, raised_limits};
use flowstone_batch::gap_batch;
use flowstone_client::mirror::{MirrorState, marking, state_of};
use flowstone_client::{Committed, GroupOffsets, NewTopic, TopicConfigs, block_on};
use flowstone_types::{Offset, Timestamp};
use flowstone_wire::ErrorCode;
use indicatif::ProgressBar;
use serde_json::json;

use super::inspect::{generations, loss, sum};
use super::location::Location;
use super::{failure, now, progress};
use crate::Common;
use crate::client::{Cluster, until};
use crate::commands::key_value;
use crate::failure::Failure;
use crate::output::{Table, time_option};

const EXAMPLES: &str = "\
Examples:
  flowstone backup restore /mnt/backup orders
  flowstone backup restore /mnt/backup orders --as orders-before --until 2026-03-01T12:00Z --no-groups
  flowstone backup restore /mnt/backup --all --all-acls

The target must be Flowstone, and must not have the topic. After a failure, the same command continues.";

/// The beginning of a restored topic's `flowstone.mirror.source`.
const SOURCE: &str = "backup:";
/// The end of a topic's `flowstone.mirror.source` once an object was skipped. A later attempt does not read that object.
const GAPS: &str = ":gaps";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Restore {
    #[command(flatten)]
    location: Location,
    /// The topics to restore
    #[arg(required_unless_present = "all")]
    topics: Vec<String>,
    /// Restore every topic that the cluster had at the time of the backup
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    /// Give the topic this name
    #[arg(long = "as", value_name = "NAME", conflicts_with = "all")]
    new_name: Option<String>,
    /// Which generation of the topic, if the topic was created more than once
    #[arg(long, value_name = "NUMBER", conflicts_with = "all")]
    generation: Option<u32>,
    /// End each partition before its first record with a later timestamp, such as 2026-03-01T12:00Z
    #[arg(long, value_name = "TIME", value_parser = time_option)]
    until: Option<i64>,
    /// The number of replicas [default: that of the source, at most the number of brokers]
    #[arg(short, long, value_name = "COUNT")]
    replication_factor: Option<i16>,
    /// Set a topic config; an empty value removes it. May be given several times
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Do not restore the offsets of groups
    #[arg(long)]
    no_groups: bool,
    /// Do not restore the ACLs that name the topic
    #[arg(long)]
    no_acls: bool,
    /// Restore every ACL of the backup: also prefixed ACLs, and those of groups and of the cluster
    #[arg(long, conflicts_with = "no_acls")]
    all_acls: bool,
    /// Leave a gap for each damaged or missing object, instead of stopping. The exit status is then 5
    #[arg(long)]
    skip_damaged: bool,
    /// Leave the topics that the cluster has as they are, and restore the others
    #[arg(long)]
    skip_existing: bool,
}

impl Restore {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let (archive, manifest) = self.location.read(common)?;
        let chosen = self.chosen(&manifest)?;
        let mut target = Target {
            options: self,
            archive,
            manifest: &manifest,
            cluster: common.connect()?,
            bar: ProgressBar::hidden(),
            source: String::new(),
        };
        let checked = target.check(chosen).map_err(Failure::of_client);
        let chosen = checked.context("nothing is restored")?;
        let bytes = chosen.iter().map(|generation| sum(&manifest.topics[generation]).bytes).sum();
        target.bar = progress(bytes, "{decimal_bytes} of {decimal_total_bytes}");
        let mut table = Table::new(&["topic", "partition", "end"]);
        let mut with_gaps = Vec::new();
        for generation in chosen {
            let name = self.name_of(&manifest.topics[&generation]);
            let restored = target.topic(generation, name).map_err(Failure::of_client);
            for (index, end) in restored.with_context(|| format!("{name} is not restored"))? {
                table.push([json!(name), json!(index), json!(end)]);
            }
            with_gaps.extend(target.source.ends_with(GAPS).then_some(name));
        }
        if self.all_acls {
            target.acls(manifest.acls.iter().cloned())?;
        }
        target.bar.finish_and_clear();
        table.print(common.json)?;
        if !with_gaps.is_empty() {
            bail!(Failure::Damaged(format!("objects were skipped in {}", with_gaps.join(", "))));
        }
        Ok(())
    }

    /// The name of a topic in the cluster.
    fn name_of<'a>(&'a self, topic: &'a Topic) -> &'a str {
        self.new_name.as_ref().unwrap_or(&topic.name)
    }

    /// The generations to restore.
    fn chosen(&self, manifest: &Manifest) -> Result<Vec<u32>, Failure> {
        // A running backup also copies the topic of an unfinished restore.
        let is_original = |generation: &&u32| {
            let (state, source) = state_of(&manifest.topics[*generation].configs);
            state.is_writable() || !source.starts_with(&format!("{SOURCE}{}:", manifest.id))
        };
        if self.all {
            let is_chosen = |generation: &&u32| {
                let Topic { name, ended, .. } = &manifest.topics[*generation];
                let why = match ended {
                    Some(_) => "which the cluster had deleted or changed",
                    None if is_original(generation) => return true,
                    None => "which is an unfinished restore of this backup",
                };
                eprintln!("flowstone: --all omits generation {generation} of {name}, {why}");
                false
            };
            return Ok(manifest.topics.keys().filter(is_chosen).copied().collect());
        }
        if self.topics.len() > 1 && (self.new_name.is_some() || self.generation.is_some()) {
            return Err(Failure::Usage("--as and --generation need exactly one topic".to_owned()));
        }
        // The newest generation is no default: a producer may have created an empty topic just after the deletion.
        let generation = |name: &String| {
            let all = generations(manifest, name)?;
            match (&all.iter().filter(is_original).collect::<Vec<_>>()[..], self.generation) {
                ([only], None) => Ok(**only),
                (_, Some(wanted)) if all.contains(&wanted) => Ok(wanted),
                _ => Err(Failure::Usage(format!(
                    "the backup has the generations {all:?} of {name}. Choose one with --generation; `flowstone backup list` shows them"
                ))),
            }
        };
        self.topics.iter().map(generation).collect()
    }
}

fn has_members(group: &str) -> anyhow::Error {
    anyhow!(
        "the group {group} has members. Stop its consumers and run the command again, or add --no-groups"
    )
}

/// The cluster that a backup is restored to.
struct Target<'a> {
    options: &'a Restore,
    archive: Archive,
    manifest: &'a Manifest,
    cluster: Cluster,
    bar: ProgressBar,
    /// `flowstone.mirror.source` of the topic that is being restored.
    source: String,
}

impl Target<'_> {
    /// Restores one topic. Returns the offset behind the restored records of each partition.
    fn topic(&mut self, generation: u32, name: &str) -> anyhow::Result<BTreeMap<i32, i64>> {
        let topic = &self.manifest.topics[&generation];
        self.source = self.source_of(generation);
        let mut ends = BTreeMap::new();
        match self.create(topic, name)? {
            MirrorState::Following => {
                if topic.lacks_configs {
                    self.warn(&format!(
                        "{name}: the backup lacks the topic's configs, which it could not read from the source. The topic has the cluster's defaults and --config"
                    ));
                }
                for index in 0..topic.partitions.len() as i32 {
                    ends.insert(index, self.partition(Place { generation, index }, name)?);
                }
                if !self.options.no_groups {
                    self.groups(topic, name, &ends)?;
                }
                if !self.options.no_acls {
                    let renamed = |acl: &Acl| Acl { resource_name: name.to_owned(), ..acl.clone() };
                    self.acls(topic.acls.iter().map(renamed))?;
                }
            }
            MirrorState::Promoting => {
                self.warn(&format!("{name} was restored before, and is now made writable"));
            }
            MirrorState::Promoted | MirrorState::None => {
                self.warn(&format!(
                    "{name} was restored from this backup before, and stays as it is"
                ));
                return Ok(ends);
            }
        }
        let timeout = self.cluster.timeout;
        until(timeout, || Ok(block_on(self.cluster.promote(name))?))?;
        Ok(ends)
    }

    /// `flowstone.mirror.source` of a topic that this command restores.
    fn source_of(&self, generation: u32) -> String {
        let end = self.options.until.map(|time| format!(":{time}")).unwrap_or_default();
        format!("{SOURCE}{}:{generation}{end}", self.manifest.id)
    }

    fn new_topic(&self, topic: &Topic, source: &str) -> NewTopic {
        let brokers = i16::try_from(self.cluster.brokers.len()).unwrap_or(i16::MAX);
        let mut configs = kept_configs(topic, &self.options.config.iter().cloned().collect());
        configs.extend(marking(source));
        NewTopic {
            name: self.options.name_of(topic).to_owned(),
            partitions: topic.partitions.len() as i32,
            replication_factor: self
                .options
                .replication_factor
                .unwrap_or(topic.replication_factor.min(brokers)),
            configs,
        }
    }

    fn configs(&mut self, name: &str) -> Result<TopicConfigs, Failure> {
        until(self.cluster.timeout, || Ok(block_on(self.cluster.topic_config(name))?))
    }

    /// Creates the topic, unless an earlier attempt has. Returns its state.
    fn create(&mut self, topic: &Topic, name: &str) -> anyhow::Result<MirrorState> {
        let new = self.new_topic(topic, &self.source);
        let partitions = new.partitions;
        match block_on(self.cluster.create_topic(&new)) {
            Err(error) if error.is(ErrorCode::TopicAlreadyExists) => {}
            created => created?,
        }
        let configs = self.configs(name)?;
        let (state, marked) = state_of(&configs.own);
        if marked.trim_end_matches(GAPS) != self.source {
            bail!(Failure::Usage(
                "a client has created the topic meanwhile. Delete it, and run the command again"
                    .to_owned()
            ));
        }
        marked.clone_into(&mut self.source);
        if state == MirrorState::Following {
            // The backup may have grown since an earlier attempt.
            if (self.cluster.topic_soon(name)?.partitions.len() as i32) < partitions {
                block_on(self.cluster.create_partitions(name, partitions))?;
                bail!("the topic has got the backup's new partitions. Run the command again");
            }
            let mut raised = raised_limits(topic, &configs.effective, now());
            raised.retain(|key, _| self.options.config.iter().all(|(set, _)| set != key));
            if !raised.is_empty() {
                block_on(self.cluster.alter_topic_configs(name, &raised, &[]))?;
            }
            for (key, value) in &raised {
                let old = &configs.effective[key];
                self.warn(&format!("{name} has {key}={value} instead of {old}, which would not keep all restored records"));
            }
        }
        Ok(state)
    }

    /// Writes the records of one partition. Returns the offset behind them.
    fn partition(&mut self, place: Place, name: &str) -> anyhow::Result<i64> {
        let (partition, index) = (self.manifest.partition(place), place.index);
        if partition.missed > 0 || partition.end.is_none() {
            let lack = partition
                .end
                .map_or("all records".to_owned(), |_| format!("{} offsets", partition.missed));
            self.warn(&format!(
                "{name}-{index}: the backup lacks {lack}, which it could not read from the source"
            ));
        }
        let mut end =
            self.cluster.offsets(name, &[index], -1)?.get(&index).copied().unwrap_or_default();
        // The segment with the end of an earlier attempt is read again: it may have the record at which --until ends.
        for segment in self.archive.segments(self.manifest, place, end - 1) {
            let segment = match segment.map_err(|failed| *failed) {
                Ok(segment) => segment,
                Err((entry, error)) if error.is_damage() => {
                    let loss = loss(&error, name, index, &entry);
                    if !self.options.skip_damaged {
                        bail!(Failure::Damaged(format!(
                            "{loss}. The topic stays read-only. Put the object back and run the command again, or add --skip-damaged"
                        )));
                    }
                    self.warn(&loss);
                    if !self.source.ends_with(GAPS) {
                        self.source.push_str(GAPS);
                        block_on(self.cluster.mark_mirror(name, &self.source))?;
                    }
                    continue;
                }
                Err((_, error)) => return Err(failure(error)),
            };
            let last = self.options.until.map(|until| cut(&segment, until)).transpose()?.flatten();
            let batches = last.as_ref().map_or(&segment.batches, |last| &last.batches);
            if !batches.is_empty() {
                end = block_on(self.cluster.write_mirrored(
                    (name, index),
                    &self.source,
                    end,
                    batches,
                ))?;
            }
            self.bar.inc(segment.entry.bytes);
            if let Some(last) = last {
                return Ok(last.end.min(end));
            }
        }
        // New records must not get offsets that the source has used.
        if let Some(last) = partition.end.filter(|last| *last > end) {
            let gap = gap_batch(Offset(last), Timestamp(now()));
            end = block_on(self.cluster.write_mirrored((name, index), &self.source, end, &gap))?;
        }
        Ok(end)
    }

    /// Commits the offsets of groups, but none beyond the restored records.
    fn groups(
        &mut self,
        topic: &Topic,
        name: &str,
        ends: &BTreeMap<i32, i64>,
    ) -> anyhow::Result<()> {
        for (group, offsets) in &topic.groups {
            let offsets = offsets.iter().filter_map(|(index, it)| {
                let committed = Committed {
                    offset: it.offset.min(*ends.get(index)?),
                    metadata: it.metadata.clone(),
                };
                Some(((name.to_owned(), *index), committed))
            });
            let offsets: GroupOffsets = offsets.collect();
            let committed = until(self.cluster.timeout, || {
                let coordinator = self.cluster.coordinator(group)?;
                Ok(block_on(self.cluster.commit_offsets(coordinator, group, &offsets))?)
            });
            if committed.as_ref().is_err_and(|failure| failure.is(ErrorCode::UnknownMemberId)) {
                return Err(has_members(group));
            }
            committed?;
        }
        Ok(())
    }

    fn acls(&mut self, acls: impl Iterator<Item = Acl>) -> anyhow::Result<()> {
        /// A controller takes at most 10,000 records for one request.
        const ACLS_PER_REQUEST: usize = 1000;
        let acls = acls.map(|acl| {
            let Acl {
                resource_type,
                resource_name,
                pattern_type,
                principal,
                host,
                operation,
                permission,
            } = acl;
            flowstone_client::Acl {
                resource_type,
                resource_name,
                pattern_type,
                principal,
                host,
                operation,
                permission,
            }
        });
        for acls in acls.collect::<Vec<_>>().chunks(ACLS_PER_REQUEST) {
            let created =
                until(self.cluster.timeout, || Ok(block_on(self.cluster.create_acls(acls))?));
            created.context("the ACLs are not restored. Add --no-acls to restore without them")?;
        }
        Ok(())
    }

    fn warn(&self, text: &str) {
        self.bar.suspend(|| eprintln!("flowstone: {text}"));
    }
}
