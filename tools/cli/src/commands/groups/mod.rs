//! `flowstone groups`: what kafka-consumer-groups does.

mod show;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use flowstone_wire::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use flowstone_wire::messages::{DeleteGroupsRequest, GroupId, OffsetDeleteRequest};
use flowstone_wire::{ErrorCode, string, topic_name};
use serde_json::json;

use super::for_each;
use super::offsets_file;
use super::share_offsets::{self, Offsets};
use crate::Common;
use crate::client::{Cluster, commit_without_member, committed, until};
use crate::failure::{Failure, check};
use crate::lag::{Group, counted, described};
use crate::output::{Table, done, say};
use crate::time::Time;

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone groups list                  all groups with their lag, the worst first
  flowstone groups list --topic orders   who reads a topic
  flowstone groups list '^billing-'
  flowstone groups list --json | jq -r '.[] | select(.behind).group'

A subscribed partition without a commit counts from its log start offset. That is too high for a consumer that began at
the end. A share group's lag is its unfinished records, and its finished records count as its oldest ones.
From Apache Kafka, the lag in seconds needs a fetch, and so Read on the topic.

A figure such as >=19 is a lower bound, and - is unknown. In JSON, lag_is_exact and lag_seconds_is_exact are then false.
The seconds are a lower bound if the record is in tiered storage, if more than 5,000 partitions lag, or if the reads
take a quarter of --timeout. Topics that you may not describe are left out, and make a classic group's lag a lower bound.

The exit status is 3 or 4 if a coordinator does not answer, because groups are missing then.";
const DESCRIBE_EXAMPLES: &str = "\
Examples:
  flowstone groups describe billing             committed offsets and lag of each partition
  flowstone groups describe billing --members   who reads what
  flowstone groups describe billing --json | jq '[.offsets[].lag] | add'";
const RESET_EXAMPLES: &str = "\
Examples:
  flowstone groups reset-offsets billing --topic orders --to-earliest             shows what would change
  flowstone groups reset-offsets billing --topic orders --to-earliest --execute   changes it
  flowstone groups reset-offsets billing --topic orders:0,3 --to-offset 1200 --execute
  flowstone groups reset-offsets billing --all-topics --shift-by -100 --execute
  flowstone groups reset-offsets billing --topic orders --to-time 2026-03-01T12:00Z --execute
  flowstone groups reset-offsets billing --all-topics --to-current --export >offsets.csv
  flowstone groups reset-offsets billing --from-file offsets.csv --execute

The group must have no members. Stop its consumers first.";
const DELETE_EXAMPLES: &str = "Examples:\n  flowstone groups delete billing audit";
const DELETE_OFFSETS_EXAMPLES: &str =
    "Examples:\n  flowstone groups delete-offsets billing --topic orders --topic audit:0,1";

/// `flowstone groups`.
#[derive(Subcommand, Debug)]
pub enum Groups {
    /// List groups, with their lag and its cause
    #[command(after_help = LIST_EXAMPLES)]
    List(show::List),
    /// Show a group's offsets and lag, or its members
    #[command(after_help = DESCRIBE_EXAMPLES)]
    Describe {
        /// The group
        group: String,
        /// Show the members instead of the offsets
        #[arg(short, long)]
        members: bool,
    },
    /// Change a group's committed offsets. Without --execute it only shows the changes
    #[command(after_help = RESET_EXAMPLES)]
    ResetOffsets(Reset),
    /// Delete groups that have no members, with their offsets
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        /// The groups
        #[arg(required = true)]
        groups: Vec<String>,
    },
    /// Delete a group's offsets of topics that it no longer reads
    #[command(after_help = DELETE_OFFSETS_EXAMPLES)]
    DeleteOffsets {
        /// The group
        group: String,
        /// A topic, or TOPIC:PARTITION,...; may be given several times
        #[arg(short, long, required = true, value_parser = scope)]
        topic: Vec<Scope>,
    },
}

/// `flowstone groups reset-offsets`.
#[derive(Args, Debug)]
pub struct Reset {
    /// The group
    group: String,
    /// A topic, or TOPIC:PARTITION,...; may be given several times
    #[arg(short, long, value_parser = scope, required_unless_present_any = ["all_topics", "from_file"])]
    topic: Vec<Scope>,
    /// All topics for which the group has committed offsets
    #[arg(long, conflicts_with = "topic")]
    all_topics: bool,
    #[command(flatten)]
    target: Target,
    /// Make the changes
    #[arg(long)]
    execute: bool,
    /// Print the new offsets as the CSV file of kafka-consumer-groups
    #[arg(long)]
    export: bool,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct Target {
    /// To the first record
    #[arg(long)]
    to_earliest: bool,
    /// To the end
    #[arg(long)]
    to_latest: bool,
    /// To this offset
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// By this many offsets; a negative number goes back
    #[arg(long, value_name = "COUNT", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// To the first record at or after this time. A time, or a time span before now such as -1h
    #[arg(long, value_name = "TIME", value_parser = Time::parse_or_ago, allow_hyphen_values = true)]
    to_time: Option<Time>,
    /// To the committed offset, or to the end where there is none
    #[arg(long)]
    to_current: bool,
    /// To the offsets in a CSV file of --export or of kafka-consumer-groups
    #[arg(long, value_name = "FILE", conflicts_with = "topic")]
    from_file: Option<PathBuf>,
}

/// A topic, and which of its partitions; all without any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scope {
    topic: String,
    partitions: Vec<i32>,
}

impl Groups {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let mut cluster = common.connect()?;
        match self {
            Self::List(list) => list.run(common, &mut cluster),
            Self::Describe { group, members: false } => show::offsets(common, &mut cluster, &group),
            Self::Describe { group, members: true } => show::members(common, &mut cluster, &group),
            Self::ResetOffsets(reset) => reset.run(common, &mut cluster),
            Self::Delete { groups } => for_each(&groups, |group| {
                delete(&mut cluster, group)?;
                let answer = json!({ "group": group, "deleted": true });
                Ok(done(common.json, &answer, format_args!("{group} deleted"))?)
            }),
            Self::DeleteOffsets { group, topic } => {
                let names: Vec<_> = topic.iter().map(|scope| &*scope.topic).collect();
                if described(&mut cluster, &group)
                    .is_ok_and(|it| it.is_some_and(|it| it.is_share()))
                {
                    ensure!(
                        topic.iter().all(|scope| scope.partitions.is_empty()),
                        "the offsets of a share group can only be deleted for whole topics"
                    );
                    share_offsets::delete(&mut cluster, &group, &names)?;
                } else {
                    delete_offsets(&mut cluster, &group, &topic)?;
                }
                let answer = json!({ "group": group, "deleted_offsets_of": names });
                let line = format!("{group}: offsets of {} deleted", names.join(", "));
                Ok(done(common.json, &answer, line)?)
            }
        }
    }
}

impl Reset {
    fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let known = described(cluster, &self.group)?;
        if let Some(members @ 1..) = known.as_ref().and_then(Group::member_count) {
            let what = format!("group {} has {}", self.group, counted(members as i64, "member"));
            let code = ErrorCode::NonEmptyGroup as i16;
            return Err(Failure::Refused { what, code, message: None }.into());
        }
        let is_share = known.as_ref().is_some_and(Group::is_share);
        let current = if is_share {
            share_offsets::start_offsets(cluster, &self.group)?
        } else {
            committed(cluster, &self.group)?
        };
        if known.is_none() && current.is_empty() {
            let name = &self.group;
            eprintln!(
                "flowstone: group {name} does not exist, so a reset creates it. `flowstone groups list` shows the groups."
            );
        }
        let of_file = self.target.from_file.as_ref().map(|path| {
            let bytes = std::fs::read(path).map_err(|error| error.to_string());
            let offsets = bytes.and_then(|bytes| offsets_file::parse(&bytes, &self.group));
            offsets.map_err(|why| Failure::Usage(format!("{}: {why}", path.display())))
        });
        let of_file = of_file.transpose()?;
        let base = of_file.as_ref().unwrap_or(&current);
        let scopes: Vec<Scope> = if self.topic.is_empty() {
            let scope = |(topic, offsets): (&String, &BTreeMap<i32, i64>)| Scope {
                topic: topic.clone(),
                partitions: offsets.keys().copied().collect(),
            };
            base.iter().map(scope).collect()
        } else {
            self.topic.clone()
        };
        if let Some(time) = self.target.to_time {
            time.check(cluster, &scopes.iter().map(|it| &*it.topic).collect::<Vec<_>>())?;
        }
        let mut wanted = Offsets::new();
        let mut table = Table::new(&["topic", "partition", "committed", "new", "changed"]);
        for scope in scopes {
            let indices = if scope.partitions.is_empty() {
                cluster.topic(&scope.topic)?.indices()
            } else {
                scope.partitions.clone()
            };
            let before = current.get(&scope.topic).cloned().unwrap_or_default();
            let new = self.target.offsets(
                cluster,
                &scope.topic,
                &indices,
                base.get(&scope.topic).unwrap_or(&before),
            )?;
            for (index, offset) in &new {
                let committed = before.get(index);
                let changed = committed != Some(offset);
                table.push([
                    json!(scope.topic),
                    json!(index),
                    json!(committed),
                    json!(offset),
                    json!(changed),
                ]);
            }
            wanted.entry(scope.topic).or_default().extend(new);
        }
        if self.execute {
            let changed = if is_share {
                share_offsets::reset(cluster, &self.group, &wanted)
            } else {
                commit_without_member(cluster, &self.group, &wanted)
            };
            changed.with_context(|| {
                format!("group {}: not all offsets were changed; `flowstone groups describe` shows them", self.group)
            })?;
        }
        if self.export {
            offsets_file::lines(&wanted).try_for_each(say)?;
        } else {
            table.print(common.json)?;
        }
        if !self.execute {
            eprintln!("Nothing was changed. Add --execute to make these changes.");
        }
        Ok(())
    }
}

impl Target {
    /// The new offset of each partition, within what is there. `current` has the committed offsets, or those of the file.
    fn offsets(
        &self,
        cluster: &mut Cluster,
        topic: &str,
        indices: &[i32],
        current: &BTreeMap<i32, i64>,
    ) -> Result<BTreeMap<i32, i64>, Failure> {
        let starts = cluster.offsets(topic, indices, -2)?;
        let ends = cluster.offsets(topic, indices, -1)?;
        if self.to_earliest {
            return Ok(starts);
        }
        if self.to_latest {
            return Ok(ends);
        }
        let at = self.to_time.map(|time| cluster.offsets(topic, indices, time.ms)).transpose()?;
        let new = |index: &i32| {
            let (start, end) = (starts[index], ends[index]);
            let base = current.get(index).copied();
            let wanted = match (self.to_offset, self.shift_by, &at) {
                (Some(offset), _, _) => Some(offset),
                (_, Some(count), _) => base.map(|base| base.saturating_add(count)),
                (_, _, Some(found)) => Some(found[index]).map(|at| if at < 0 { end } else { at }),
                (None, None, None) => Some(base.unwrap_or(end)),
            };
            if self.to_current {
                return wanted.map(|offset| (*index, offset));
            }
            if let Some(offset) = wanted.filter(|it| !(start..=end).contains(it)) {
                eprintln!(
                    "flowstone: {topic}-{index} has the offsets {start} to {end}, so {offset} becomes the nearest of them"
                );
            }
            wanted.map(|offset| (*index, offset.clamp(start, end)))
        };
        Ok(indices.iter().filter_map(new).collect())
    }
}

fn delete(cluster: &mut Cluster, group: &str) -> Result<(), Failure> {
    let node = cluster.coordinator(group)?;
    let timeout = cluster.timeout;
    until(timeout, || {
        let wanted = vec![GroupId(string(group))];
        let response =
            cluster.call(node, |_| DeleteGroupsRequest::default().with_groups_names(wanted))?;
        response
            .results
            .iter()
            .try_for_each(|result| check(|| format!("group {group}"), result.error_code, None))
    })
}

fn delete_offsets(cluster: &mut Cluster, group: &str, scopes: &[Scope]) -> Result<(), Failure> {
    let mut topics = Vec::new();
    let current = committed(cluster, group)?;
    for scope in scopes {
        let indices: Vec<i32> = if scope.partitions.is_empty() {
            current.get(&scope.topic).into_iter().flat_map(BTreeMap::keys).copied().collect()
        } else {
            scope.partitions.clone()
        };
        let partitions = indices
            .into_iter()
            .map(|index| OffsetDeleteRequestPartition::default().with_partition_index(index));
        topics.push(
            OffsetDeleteRequestTopic::default()
                .with_name(topic_name(&scope.topic))
                .with_partitions(partitions.collect()),
        );
    }
    let node = cluster.coordinator(group)?;
    let response = cluster.call(node, |_| {
        OffsetDeleteRequest::default().with_group_id(GroupId(string(group))).with_topics(topics)
    })?;
    check(|| format!("group {group}"), response.error_code, None)?;
    for topic in response.topics {
        for partition in topic.partitions {
            let place = format!("{}-{}", topic.name.as_str(), partition.partition_index);
            check(|| format!("offset of {place} in group {group}"), partition.error_code, None)?;
        }
    }
    Ok(())
}

fn scope(text: &str) -> Result<Scope, String> {
    let (topic, partitions) = text.split_once(':').unwrap_or((text, ""));
    let wrong = || "expected TOPIC or TOPIC:PARTITION,...".to_owned();
    let indices = partitions.split(',').filter(|index| !index.is_empty());
    let partitions =
        indices.map(|index| index.parse::<i32>().map_err(|_| wrong())).collect::<Result<_, _>>()?;
    if topic.is_empty() { Err(wrong()) } else { Ok(Scope { topic: topic.to_owned(), partitions }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_are_read() {
        let all = Scope { topic: "orders".to_owned(), partitions: vec![] };
        assert_eq!(scope("orders"), Ok(all.clone()));
        assert_eq!(scope("orders:0,3"), Ok(Scope { partitions: vec![0, 3], ..all }));
        assert!(scope(":1").is_err() && scope("a:b").is_err());
    }
}
