//! The partitions of groups, with their committed offsets.

use std::collections::BTreeMap;

use flowstone_wire::lag::UnchangedSince;
use flowstone_wire::messages::offset_fetch_request::OffsetFetchRequestGroup;
use flowstone_wire::messages::share::AskedGroup;
use flowstone_wire::messages::{DescribeShareGroupOffsetsRequest, GroupId, OffsetFetchRequest};
use flowstone_wire::string;

use super::brokers::Brokers;
use super::logs::Offsets;
use super::members::GROUPS_AT_ONCE;
use super::{Group, Progress};
use crate::client::{Cluster, Topic, block_on};
use crate::commands::produce::now_ms;
use crate::failure::{Failure, check};

/// From this version on, OffsetFetch asks for several groups (KIP-709).
const GROUPS_SINCE: i16 = 8;

/// By group: the partitions that have a commit, or why they are not known.
type Commits = BTreeMap<String, Result<Vec<Progress>, Failure>>;

/// Gives each group its partitions. With a topic, only its partitions and its groups stay.
pub fn add_partitions(
    brokers: &mut Brokers<'_>,
    groups: &mut Vec<Group>,
    topic: Option<&str>,
) -> Result<(), Failure> {
    let mut commits = ask(brokers, groups.iter());
    let is_known = |it: &Progress| brokers.cluster.topics().contains_key(&it.topic);
    if !commits.values().flatten().all(is_known) {
        brokers.cluster.refresh(None)?; // The topic is new, or was deleted.
    }
    let topics = brokers.cluster.topics();
    for group in groups.iter_mut() {
        // The assignment of a classic group also names the topics that this client may not describe.
        for member in group.members.iter_mut().flatten() {
            let assigned = member.partitions.len();
            member.partitions.retain(|(name, _)| topics.contains_key(name));
            group.has_hidden_topics |= topic.is_none() && member.partitions.len() < assigned;
        }
        group.partitions = commits.remove(&group.name).map(|mut committed| {
            committed.retain(|it| topics.contains_key(&it.topic));
            let mut all = with_uncommitted(group, committed, topics);
            all.retain(|it| topic.is_none_or(|topic| it.topic == topic));
            all
        });
    }
    // A group whose offsets are not known may read the topic.
    groups.retain(|group| {
        topic.is_none() || group.partitions.as_ref().is_none_or(|it| !it.is_empty())
    });
    Ok(())
}

/// Asks again for the commits that are below the start of their logs. Kafka Streams deletes records right after it has committed
/// them, so the start may be newer than the commit.
pub fn renew_overtaken(brokers: &mut Brokers<'_>, groups: &mut [Group], starts: &Offsets) {
    let is_overtaken = |it: &Progress| it.committed.is_some() && it.committed < starts.of(it);
    let is_active = |group: &&Group| group.member_count() != Some(0);
    let doubtful =
        groups.iter().filter(is_active).filter(|it| it.progress().iter().any(is_overtaken));
    let mut commits = ask(brokers, doubtful);
    for group in groups {
        let Some((all, newer)) = group.partitions.as_mut().zip(commits.remove(&group.name)) else {
            continue;
        };
        for new in newer {
            if let Ok(at) =
                all.binary_search_by(|it| (&it.topic, it.index).cmp(&(&new.topic, new.index)))
            {
                all[at] = Progress { reader: all[at].reader, ..new };
            }
        }
    }
}

/// Adds the partitions of the members. Members subscribe to whole topics, so the other partitions of those topics count too.
/// A share group is different: it has no position in a partition until it gets a start offset there.
fn with_uncommitted(
    group: &Group,
    committed: Vec<Progress>,
    topics: &BTreeMap<String, Topic>,
) -> Vec<Progress> {
    let mut all: BTreeMap<String, BTreeMap<i32, Progress>> = BTreeMap::new();
    for progress in committed {
        all.entry(progress.topic.clone()).or_default().insert(progress.index, progress);
    }
    let uncommitted = |topic: &str, index| Progress {
        topic: topic.to_owned(),
        index,
        unfinished: group.is_share().then_some(0),
        ..Progress::default()
    };
    if !group.protocol_type.is_empty() && !group.is_share() {
        for (name, partitions) in &mut all {
            for index in topics[name].indices() {
                partitions.entry(index).or_insert_with(|| uncommitted(name, index));
            }
        }
    }
    for (at, member) in group.members.iter().flatten().enumerate() {
        for (name, index) in &member.partitions {
            let partitions = all.entry(name.clone()).or_default();
            partitions.entry(*index).or_insert_with(|| uncommitted(name, *index)).reader = Some(at);
        }
    }
    all.into_values().flat_map(BTreeMap::into_values).collect()
}

/// The commits of those groups whose coordinators tell them.
fn ask<'a>(
    brokers: &mut Brokers<'_>,
    groups: impl Iterator<Item = &'a Group>,
) -> BTreeMap<String, Vec<Progress>> {
    let mut by_coordinator: BTreeMap<(i32, bool), Vec<&str>> = BTreeMap::new();
    for group in groups {
        by_coordinator.entry((group.coordinator, group.is_share())).or_default().push(&group.name);
    }
    let mut known = BTreeMap::new();
    for ((id, is_share), names) in by_coordinator {
        let ask = if is_share { start_offsets } else { committed_offsets };
        for some in names.chunks(GROUPS_AT_ONCE) {
            let mut commits = match brokers.ask(id, |cluster| ask(cluster, id, some)) {
                Ok(commits) => commits,
                Err(failure) => {
                    brokers.note_commits(&format!("the groups of broker {id}"), failure);
                    continue;
                }
            };
            for name in some {
                match commits.remove(*name).unwrap_or_else(|| Err(left_out(id))) {
                    Ok(partitions) => known.extend([((*name).to_owned(), partitions)]),
                    Err(failure) => brokers.note_commits(name, failure),
                }
            }
        }
    }
    known
}

fn left_out(coordinator: i32) -> Failure {
    let cause = "its response lacks a group".to_owned();
    Failure::Unreachable { address: format!("broker {coordinator}"), cause }
}

fn committed_offsets(cluster: &mut Cluster, node: i32, names: &[&str]) -> Result<Commits, Failure> {
    if cluster.node(node)?.version::<OffsetFetchRequest>()? < GROUPS_SINCE {
        return one_by_one(cluster, node, names);
    }
    let groups = names.iter().map(|name| {
        let mut group = OffsetFetchRequestGroup::default().with_group_id(GroupId(string(*name)));
        UnchangedSince::ask(&mut group.unknown_tags);
        group.with_topics(None)
    });
    let response =
        cluster.call(node, |_| OffsetFetchRequest::default().with_groups(groups.collect()))?;
    let now = now_ms();
    let commits = response.groups.iter().map(|group| {
        let what = || format!("committed offsets of group {}", group.group_id.as_str());
        let partitions = || {
            check(what, group.error_code, None)?;
            let mut all = Vec::new();
            for topic in &group.topics {
                for it in &topic.partitions {
                    check(what, it.error_code, None)?;
                    let since = UnchangedSince::of(&it.unknown_tags);
                    all.extend((it.committed_offset >= 0).then(|| Progress {
                        unchanged_seconds: since.map(|it| now.saturating_sub(it.0.0).max(0) / 1000),
                        ..at_offset(&topic.name, it.partition_index, it.committed_offset)
                    }));
                }
            }
            Ok(all)
        };
        (group.group_id.to_string(), partitions())
    });
    Ok(commits.collect())
}

/// For brokers before Kafka 3.0.
fn one_by_one(cluster: &mut Cluster, node: i32, names: &[&str]) -> Result<Commits, Failure> {
    let mut commits = Commits::new();
    for name in names {
        let partitions = match block_on(cluster.group_offsets(node, name)) {
            Ok(all) => Ok(all.iter().map(|(at, it)| at_offset(&at.0, at.1, it.offset)).collect()),
            Err(error) if error.ends_connection() => return Err(error.into()),
            Err(error) => Err(error.into()),
        };
        commits.insert((*name).to_owned(), partitions);
    }
    Ok(commits)
}

fn start_offsets(cluster: &mut Cluster, node: i32, names: &[&str]) -> Result<Commits, Failure> {
    let groups = names
        .iter()
        .map(|name| AskedGroup { group_id: (*name).to_owned(), ..AskedGroup::default() });
    let request =
        DescribeShareGroupOffsetsRequest { groups: groups.collect(), ..Default::default() };
    let response = cluster.call(node, |_| request)?;
    let commits = response.groups.iter().map(|group| {
        let what = || format!("start offsets of group {}", group.group_id);
        let partitions = || {
            check(what, group.error_code, group.error_message.as_deref())?;
            let mut all = Vec::new();
            for topic in &group.topics {
                for it in &topic.partitions {
                    check(what, it.error_code, it.error_message.as_deref())?;
                    all.extend((it.start_offset >= 0).then(|| Progress {
                        unfinished: (it.lag >= 0).then_some(it.lag),
                        ..at_offset(&topic.name, it.index, it.start_offset)
                    }));
                }
            }
            Ok(all)
        };
        (group.group_id.clone(), partitions())
    });
    Ok(commits.collect())
}

fn at_offset(topic: &str, index: i32, offset: i64) -> Progress {
    Progress { topic: topic.to_owned(), index, committed: Some(offset), ..Progress::default() }
}
