//! The options and the output of `flowstone backup restore`.

use anyhow::{bail, ensure};
use clap::Args;
use flowstone_backup::restore::{Options, Restored};
use flowstone_backup::{CommandError, Topic};
use serde_json::json;

use super::failure;
use super::location::Location;
use super::process::{BYTES, Process};
use crate::Common;
use crate::client::{Cluster, block_on};
use crate::commands::change::{Confirm, plan_table};
use crate::commands::key_value;
use crate::failure::Failure;
use crate::output::Table;
use crate::time::Time;

const EXAMPLES: &str = "\
Examples:
  flowstone backup restore /mnt/backup orders
  flowstone backup restore /mnt/backup orders --as orders-before --until 2026-03-01T12:00Z --no-groups
  flowstone backup restore /mnt/backup --all --all-acls

The target must be Flowstone, and must not have the topic, except from `flowstone tiered restore --read-only`.
After a failure, the same command continues.
Records that the source had deleted come back only with --with-deleted or --as. The command prints their offsets.
It asks if it would give a right that the cluster does not give now, if the backup could not read ACLs or
groups, if the cluster's registry has other schemas, if --until would give a compacted topic keys that it did not have,
or if the source has deleted all records of a partition before --until.";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Restore {
    #[command(flatten)]
    location: Location,
    /// The topics to restore
    #[arg(required_unless_present_any = ["all", "all_acls"])]
    topics: Vec<String>,
    /// Restore every topic that the cluster had at the time of the backup, or at --until
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    /// Give the topic this name
    #[arg(long = "as", value_name = "NAME", conflicts_with = "all")]
    new_name: Option<String>,
    /// Which generation of the topic, if the topic was created more than once
    #[arg(long, value_name = "NUMBER", conflicts_with = "all")]
    generation: Option<u32>,
    /// End each partition before its first record with a later timestamp, such as 2026-03-01T12:00Z
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    until: Option<Time>,
    /// Also restore the records that retention or `topics trim` had deleted in the source
    #[arg(long)]
    with_deleted: bool,
    /// The number of replicas [default: that of the source, at most the number of brokers]
    #[arg(short, long, value_name = "COUNT")]
    replication_factor: Option<i16>,
    /// Set a topic config; an empty value selects the cluster's default. May be given several times
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Do not restore the offsets of groups
    #[arg(long)]
    no_groups: bool,
    /// Do not restore the ACLs that name the topic
    #[arg(long)]
    no_acls: bool,
    /// Restore every ACL of the backup: also prefixed ACLs, and those of groups and of the cluster. Without topics or
    /// --all, restore only these
    #[arg(long, conflicts_with = "no_acls")]
    all_acls: bool,
    /// Leave a gap for each damaged or missing object, instead of stopping. The exit status is then 5
    #[arg(long)]
    skip_damaged: bool,
    /// Leave the topics that the cluster has as they are, and restore the others. In a rebuilt cluster, a topic from tiered storage or
    /// from a mirror gets the offsets that its groups lack
    #[arg(long)]
    skip_existing: bool,
    /// Also restore partitions whose backup has not reached the source's end offset
    #[arg(long)]
    allow_incomplete: bool,
    /// Leave the topics read-only, so that `flowstone mirror return` can add their later records. The same command without this
    /// option makes those writable that have not returned
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Restore {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let (archive, manifest) = self.location.read(common)?;
        if let Some(time) = self.until {
            let topics = manifest.topics.values();
            let sums =
                topics.filter(|it| self.all || self.topics.contains(&it.name)).map(Topic::sum);
            let times: Vec<i64> = sums.flat_map(|it| [it.oldest, it.newest]).flatten().collect();
            time.check_with(|range| {
                Ok(times.is_empty() || times.iter().any(|it| range.contains(it)))
            })?;
        }
        let options = Options {
            topics: self.topics.clone(),
            only_acls: self.topics.is_empty() && !self.all,
            new_name: self.new_name.clone(),
            configs: self.config.iter().cloned().collect(),
            generation: self.generation,
            until: self.until.map(|time| time.ms),
            with_deleted: self.with_deleted,
            replication_factor: self.replication_factor,
            no_groups: self.no_groups,
            no_acls: self.no_acls,
            all_acls: self.all_acls,
            skip_damaged: self.skip_damaged,
            skip_existing: self.skip_existing,
            allow_incomplete: self.allow_incomplete,
            read_only: self.read_only,
        };
        let cluster = Cluster::new(common.bootstrap(), common.timeout, common.security()?)?;
        let mut process = Process::new(common.json, Some(BYTES));
        process.confirm = self.confirm;
        let restored = block_on(options.run(cluster.into_inner(), (&archive, &manifest), &process));
        let plan = process.plan.take();
        drop(process);
        if self.confirm.dry_run && restored == Err(CommandError::NotApproved) {
            return Ok(plan_table(&plan).print(common.json)?);
        }
        let mut table = Table::new(&["topic", "partition", "end"]);
        let mut with_gaps = Vec::new();
        let mut outdated = Vec::new();
        for Restored { name, ends, has_gaps, is_outdated } in restored.map_err(failure)? {
            for (index, end) in ends {
                table.push([json!(name), json!(index), json!(end)]);
            }
            outdated.extend(is_outdated.then(|| name.clone()));
            with_gaps.extend(has_gaps.then_some(name));
        }
        table.print(common.json)?;
        if !with_gaps.is_empty() {
            bail!(Failure::Damaged(format!("objects were skipped in {}", with_gaps.join(", "))));
        }
        ensure!(
            outdated.is_empty() || self.skip_existing,
            "the backup has records that an earlier restore of these topics lacks: {}. Delete them and run the command again, or add --skip-existing to keep them",
            outdated.join(", ")
        );
        Ok(())
    }
}
