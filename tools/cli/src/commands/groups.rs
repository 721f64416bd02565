//! `flowstone groups`: what kafka-consumer-groups does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use flowstone_wire::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use flowstone_wire::messages::{
    DeleteGroupsRequest, GroupId, ListGroupsRequest, OffsetDeleteRequest,
};
use flowstone_wire::{ErrorCode, string, topic_name};
use serde_json::json;

use super::change::fail_with_last;
use super::for_each;
use super::group_members::{Group, described, readers};
use super::offsets::KnownOffsets;
use super::offsets_file;
use super::share_offsets::{self, Offsets};
use crate::Common;
use crate::client::{Cluster, commit_without_member, committed, until};
use crate::failure::{Failure, check};
use crate::output::{Table, done, print_json, say};
use crate::time::Time;

const LIST_EXAMPLES: &str = "Examples:\n  flowstone groups list\n  flowstone groups list --json";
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
    /// List groups
    #[command(after_help = LIST_EXAMPLES)]
    List,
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
    /// To the first record at or after this time
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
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
            Self::List => list(common, &mut cluster),
            Self::Describe { group, members: false } => describe(common, &mut cluster, &group),
            Self::Describe { group, members: true } => members(common, &mut cluster, &group),
            Self::ResetOffsets(reset) => reset.run(common, &mut cluster),
            Self::Delete { groups } => for_each(&groups, |group| {
                delete(&mut cluster, group)?;
                let answer = json!({ "group": group, "deleted": true });
                Ok(done(common.json, &answer, format_args!("{group} deleted"))?)
            }),
            Self::DeleteOffsets { group, topic } => {
                let names: Vec<_> = topic.iter().map(|scope| &*scope.topic).collect();
                if described(&mut cluster, &group).is_ok_and(|it| it.is_some_and(|it| it.is_share))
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

fn list(common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.refresh(Some(&[]))?;
    let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
    let mut groups = BTreeMap::new();
    let mut failures = Vec::new();
    for broker in brokers {
        let listed = cluster.call(broker, |_| ListGroupsRequest::default()).and_then(|response| {
            let found = response.groups.into_iter();
            groups.extend(found.map(|group| (group.group_id.to_string(), (group, broker))));
            check(|| format!("groups of broker {broker}"), response.error_code, None)
        });
        if let Err(failure) = listed {
            eprintln!("flowstone: the groups of broker {broker} are missing from the list");
            failures.push(failure);
        }
    }
    let mut table = Table::new(&["group", "state", "type", "protocol_type", "coordinator"]);
    for (name, (group, broker)) in groups {
        let state = json!(&*group.group_state);
        let kind = json!(&*group.group_type);
        table.push([json!(name), state, kind, json!(&*group.protocol_type), json!(broker)]);
    }
    table.print(common.json)?;
    fail_with_last(failures)
}

fn describe(common: &Common, cluster: &mut Cluster, group: &str) -> anyhow::Result<()> {
    let known = described(cluster, group)?;
    let (offsets, lags) = offsets_of(cluster, group, known.as_ref())?;
    if known.is_none() && offsets.is_empty() {
        let code = ErrorCode::GroupIdNotFound as i16;
        return Err(Failure::Refused { what: format!("group {group}"), code, message: None }.into());
    }
    let readers = readers(known.as_ref());
    let mut partitions: BTreeSet<(String, i32)> = readers.keys().cloned().collect();
    for (topic, committed) in &offsets {
        partitions.extend(committed.keys().map(|index| (topic.clone(), *index)));
    }
    let (ends, failures) = ends(cluster, &partitions)?;
    let mut table =
        Table::new(&["topic", "partition", "committed", "end", "lag", "member", "client", "host"]);
    let mut total = 0;
    for place in partitions {
        let committed = offsets.get(&place.0).and_then(|offsets| offsets.get(&place.1)).copied();
        let end = ends.get(&place).copied();
        let told = lags.get(&place.0).and_then(|lags| lags.get(&place.1)).copied();
        let lag = told.or_else(|| lag(committed, end));
        total += lag.unwrap_or(0);
        let reader = readers.get(&place).copied();
        table.push([
            json!(place.0),
            json!(place.1),
            json!(committed),
            json!(end),
            json!(lag),
            json!(reader.map(|member| &member.id)),
            json!(reader.map(|member| &member.client)),
            json!(reader.map(|member| &member.host)),
        ]);
    }
    let state = known.as_ref().map_or("-", |group| &*group.state);
    let count = known.as_ref().map_or(0, |group| group.members.len());
    if common.json {
        let document = json!({ "group": group, "state": state, "members": count, "lag": total, "offsets": table.to_json() });
        print_json(&document)?;
    } else {
        say(format_args!("{group}  {state}, {count} members, lag {total}"))?;
        table.print(false)?;
    }
    fail_with_last(failures)
}

/// The offsets of a group. A share group also has its lags, because records after its start offsets may be done.
fn offsets_of(
    cluster: &mut Cluster,
    id: &str,
    group: Option<&Group>,
) -> Result<(Offsets, Offsets), Failure> {
    if group.is_some_and(|group| group.is_share) {
        share_offsets::offsets_and_lags(cluster, id)
    } else {
        Ok((committed(cluster, id)?, Offsets::new()))
    }
}

/// How many consumers a group has, and how many records it has not committed yet.
pub fn members_and_lag(cluster: &mut Cluster, group: &str) -> Result<(usize, i64), Failure> {
    let members = described(cluster, group)?.map_or(0, |group| group.members.len());
    let committed = committed(cluster, group)?;
    let committed = committed.into_iter().flat_map(|(topic, offsets)| {
        offsets.into_iter().map(move |(index, offset)| ((topic.clone(), index), offset))
    });
    let committed: BTreeMap<(String, i32), i64> = committed.collect();
    let (ends, mut failures) = ends(cluster, &committed.keys().cloned().collect())?;
    failures.pop().map_or(Ok(()), Err)?;
    let lags =
        committed.iter().filter_map(|(at, offset)| lag(Some(*offset), ends.get(at).copied()));
    Ok((members, lags.sum()))
}

/// Records that a group has not committed yet.
fn lag(committed: Option<i64>, end: Option<i64>) -> Option<i64> {
    Some((end? - committed?).max(0))
}

/// The end offsets, by topic and partition.
type Ends = BTreeMap<(String, i32), i64>;

/// Where partitions end, and why some ends are missing. A topic that was deleted since has no end.
fn ends(
    cluster: &mut Cluster,
    partitions: &BTreeSet<(String, i32)>,
) -> Result<(Ends, Vec<Failure>), Failure> {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, index) in partitions {
        by_topic.entry(topic).or_default().push(*index);
    }
    let mut ends = BTreeMap::new();
    let mut known = KnownOffsets::default();
    for (topic, indices) in by_topic {
        match known.ask(cluster, topic, &indices, -1) {
            Ok(found) => {
                ends.extend(found.into_iter().map(|(index, end)| ((topic.to_owned(), index), end)));
            }
            Err(failure) if failure.is(ErrorCode::UnknownTopicOrPartition) => {}
            Err(failure) => return Err(failure),
        }
    }
    if !known.leaderless.is_empty() {
        known.failures.push(Failure::Refused {
            what: Vec::from_iter(known.leaderless).join(", "),
            code: ErrorCode::LeaderNotAvailable as i16,
            message: Some("the lag does not include partitions without a leader".to_owned()),
        });
    }
    Ok((ends, known.failures))
}

fn members(common: &Common, cluster: &mut Cluster, id: &str) -> anyhow::Result<()> {
    let group = described(cluster, id)?.ok_or_else(|| Failure::Refused {
        what: format!("group {id}"),
        code: ErrorCode::GroupIdNotFound as i16,
        message: None,
    })?;
    let mut table = Table::new(&["member", "instance", "client", "host", "partitions"]);
    for member in &group.members {
        let partitions = member.partitions.iter().map(|(topic, index)| format!("{topic}-{index}"));
        table.push([
            json!(member.id),
            json!(member.instance),
            json!(member.client),
            json!(member.host),
            json!(partitions.collect::<Vec<_>>()),
        ]);
    }
    if !common.json {
        say(format_args!("{id}  {}, protocol {}", group.state, group.assignor))?;
    }
    Ok(table.print(common.json)?)
}

impl Reset {
    fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let known = described(cluster, &self.group)?;
        if let Some(group) = &known
            && !group.members.is_empty()
        {
            let what = format!("group {} has {} members", self.group, group.members.len());
            let code = ErrorCode::NonEmptyGroup as i16;
            return Err(Failure::Refused { what, code, message: None }.into());
        }
        let (current, _) = offsets_of(cluster, &self.group, known.as_ref())?;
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
            let changed = if known.is_some_and(|group| group.is_share) {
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

    #[test]
    fn lag_needs_both_ends() {
        assert_eq!(lag(Some(3), Some(10)), Some(7));
        assert_eq!(lag(Some(12), Some(10)), Some(0), "committed behind a truncated end");
        assert_eq!((lag(None, Some(10)), lag(Some(3), None)), (None, None));
    }
}
