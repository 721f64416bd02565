//! The members of groups and their partitions, whichever protocol a group uses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use flowstone_wire::lag::ThrottledConsumers;
use flowstone_wire::messages::streams::{DescribedStreamsGroup, DescribedStreamsMember};
use flowstone_wire::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ShareGroupDescribeRequest,
    StreamsGroupDescribeRequest,
};
use flowstone_wire::{ErrorCode, string};

use super::brokers::Brokers;
use super::{Group, Member, Place};
use crate::client::{Cluster, assigned, until};
use crate::failure::{Failure, check};

/// The groups in one request.
pub const GROUPS_AT_ONCE: usize = 500;

/// By name: each group that the coordinator has, or why it refuses to tell.
type Described = BTreeMap<String, Result<Group, Failure>>;

/// A group with its members, but without its partitions. `None` if there is no group with this id.
pub fn described(cluster: &mut Cluster, group: &str) -> Result<Option<Group>, Failure> {
    until(cluster.timeout, || {
        let coordinator = cluster.coordinator(group)?;
        describe_one(cluster, coordinator, group)
    })
}

/// One attempt of [`described`].
pub fn describe_one(
    cluster: &mut Cluster,
    coordinator: i32,
    group: &str,
) -> Result<Option<Group>, Failure> {
    let found = describe(cluster, coordinator, vec![group])?.remove(group).transpose()?;
    Ok(found.map(|group| Group { coordinator, ..group }))
}

/// Adds the members to listed groups. A group that was deleted meanwhile has none.
pub fn describe_listed(brokers: &mut Brokers<'_>, groups: &mut [Group]) {
    let mut by_coordinator: BTreeMap<i32, Vec<&mut Group>> = BTreeMap::new();
    for group in groups {
        if group.state == "Empty" {
            group.members = Some(Vec::new());
        } else {
            by_coordinator.entry(group.coordinator).or_default().push(group);
        }
    }
    for (id, mut groups) in by_coordinator {
        for some in groups.chunks_mut(GROUPS_AT_ONCE) {
            let names = some.iter().map(|group| group.name.as_str()).collect();
            let mut described = match brokers.ask(id, |cluster| describe(cluster, id, names)) {
                Ok(described) => described,
                Err(failure) => {
                    brokers.note_members(&format!("the groups of broker {id}"), failure);
                    continue;
                }
            };
            for group in some {
                match described.remove(&group.name) {
                    Some(Ok(Group { state, assignor, members, .. })) => {
                        group.state = state;
                        group.assignor = assignor;
                        group.members = members;
                    }
                    Some(Err(failure)) => brokers.note_members(&group.name, failure),
                    None => group.members = Some(Vec::new()),
                }
            }
        }
    }
}

/// Marks the members that a quota throttles. Nothing is known of Apache Kafka, or without Describe on the cluster.
pub fn add_throttles(brokers: &mut Brokers<'_>, groups: &mut [Group]) {
    let mut partitions = groups.iter().flat_map(Group::progress);
    if !partitions.any(|it| it.reader.is_some() && it.has_waiting()) {
        return;
    }
    let mut throttled = BTreeMap::new();
    for id in Vec::from_iter(brokers.cluster.brokers.keys().copied()) {
        let ask = |cluster: &mut Cluster| cluster.call(id, |_| ThrottledConsumers::request());
        let Ok(response) = brokers.ask(id, ask) else { continue };
        if response.error_code != 0 {
            break; // Each further broker would log the same denial.
        }
        let all = ThrottledConsumers::of(&response).unwrap_or_default().all;
        throttled.extend(all.into_iter().map(|it| ((it.client_id, ip(&it.host)), it.principal)));
    }
    for member in groups.iter_mut().flat_map(|group| group.members.iter_mut().flatten()) {
        member.throttled_as = throttled.get(&(member.client.clone(), ip(&member.host))).cloned();
    }
}

/// A coordinator writes an address as Java does: after a slash, and IPv6 without `::`.
fn ip(host: &str) -> Option<IpAddr> {
    host.rsplit('/').next()?.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

/// Each type of group has its own request, so the groups that one request does not find go into the next.
fn describe(cluster: &mut Cluster, node: i32, mut names: Vec<&str>) -> Result<Described, Failure> {
    let mut all = Described::new();
    for describe in [classic_groups, consumer_groups, streams_groups, share_groups] {
        if names.is_empty() {
            break;
        }
        match describe(cluster, node, &names) {
            Ok(found) => all.extend(found),
            Err(Failure::Unsupported { .. }) => {}
            Err(failure) => return Err(failure),
        }
        names.retain(|name| !all.contains_key(*name));
    }
    Ok(all)
}

fn classic_groups(cluster: &mut Cluster, node: i32, names: &[&str]) -> Result<Described, Failure> {
    let response =
        cluster.call(node, |_| DescribeGroupsRequest::default().with_groups(ids(names)))?;
    let living =
        response.groups.into_iter().filter(|it| it.error_code != 0 || &*it.group_state != "Dead");
    let groups = living.filter_map(|it| {
        let members = it.members.iter().map(|member| Member {
            id: member.member_id.to_string(),
            instance: member.group_instance_id.as_deref().map(str::to_owned),
            client: member.client_id.to_string(),
            host: member.client_host.to_string(),
            partitions: each_partition(assigned(&member.member_assignment).unwrap_or_default()),
            throttled_as: None,
        });
        let group = Group {
            name: it.group_id.to_string(),
            state: it.group_state.to_string(),
            protocol_type: it.protocol_type.to_string(),
            assignor: it.protocol_data.to_string(),
            ..of_kind("classic", members)
        };
        entry(group, it.error_code, it.error_message.as_deref())
    });
    Ok(groups.collect())
}

fn consumer_groups(cluster: &mut Cluster, node: i32, names: &[&str]) -> Result<Described, Failure> {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids(names));
    let groups = cluster.call(node, |_| request)?.groups.into_iter().filter_map(|it| {
        let members = it.members.into_iter().map(|member| {
            let topics = member.assignment.topic_partitions.into_iter();
            Member {
                id: member.member_id.to_string(),
                instance: member.instance_id.as_deref().map(str::to_owned),
                client: member.client_id.to_string(),
                host: member.client_host.to_string(),
                partitions: each_partition(
                    topics.map(|it| (it.topic_name.to_string(), it.partitions)),
                ),
                throttled_as: None,
            }
        });
        let group = Group {
            name: it.group_id.to_string(),
            state: it.group_state.to_string(),
            assignor: it.assignor_name.to_string(),
            ..of_kind("consumer", members)
        };
        entry(group, it.error_code, it.error_message.as_deref())
    });
    Ok(groups.collect())
}

/// A member reads the input of its active tasks.
fn streams_groups(cluster: &mut Cluster, node: i32, names: &[&str]) -> Result<Described, Failure> {
    let mut request = StreamsGroupDescribeRequest::default();
    request.group_ids.extend(names.iter().map(|name| (*name).to_owned()));
    let found = cluster.call(node, |_| request)?.groups;
    // A topic may have fewer partitions than its subtopology has tasks.
    let topics: Vec<String> =
        found.iter().flat_map(inputs).flat_map(|(_, topics)| topics).collect();
    let counts =
        if topics.is_empty() { BTreeMap::new() } else { cluster.partition_counts(&topics)? };
    let groups = found.into_iter().filter_map(|it| {
        let inputs = inputs(&it);
        let member = |member: DescribedStreamsMember| {
            let topics = member.assignment.active_tasks.iter().flat_map(|tasks| {
                let names = inputs.get(&tasks.subtopology_id).into_iter().flatten();
                names.map(|name| (name.clone(), tasks.partitions.clone()))
            });
            let mut partitions = each_partition(topics);
            partitions
                .retain(|(topic, index)| counts.get(topic).is_some_and(|count| index < count));
            Member {
                id: member.member_id,
                instance: member.instance_id,
                client: member.client_id,
                host: member.client_host,
                partitions,
                throttled_as: None,
            }
        };
        let group = Group {
            name: it.group_id,
            state: it.group_state,
            assignor: it.assignor_name.unwrap_or_else(|| "sticky".to_owned()),
            ..of_kind("streams", it.members.into_iter().map(member))
        };
        entry(group, it.error_code, it.error_message.as_deref())
    });
    Ok(groups.collect())
}

/// The topics that each subtopology reads.
fn inputs(group: &DescribedStreamsGroup) -> BTreeMap<String, Vec<String>> {
    let all = group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten());
    let inputs = all.map(|it| {
        let internal = it.repartition_source_topics.iter().map(|topic| &topic.name);
        (it.subtopology_id.clone(), it.source_topics.iter().chain(internal).cloned().collect())
    });
    inputs.collect()
}

fn share_groups(cluster: &mut Cluster, node: i32, names: &[&str]) -> Result<Described, Failure> {
    let request = ShareGroupDescribeRequest::default().with_group_ids(ids(names));
    let groups = cluster.call(node, |_| request)?.groups.into_iter().filter_map(|it| {
        let members = it.members.into_iter().map(|member| {
            let topics = member.assignment.topic_partitions.into_iter();
            Member {
                id: member.member_id.to_string(),
                client: member.client_id.to_string(),
                host: member.client_host.to_string(),
                partitions: each_partition(
                    topics.map(|it| (it.topic_name.to_string(), it.partitions)),
                ),
                ..Member::default()
            }
        });
        let group = Group {
            name: it.group_id.to_string(),
            state: it.group_state.to_string(),
            assignor: it.assignor_name.to_string(),
            ..of_kind("share", members)
        };
        entry(group, it.error_code, it.error_message.as_deref())
    });
    Ok(groups.collect())
}

fn ids(names: &[&str]) -> Vec<GroupId> {
    names.iter().map(|name| GroupId(string(*name))).collect()
}

/// Outside of classic groups, the protocol type is the type.
fn of_kind(kind: &str, members: impl Iterator<Item = Member>) -> Group {
    Group {
        kind: kind.to_owned(),
        protocol_type: kind.to_owned(),
        members: Some(members.collect()),
        ..Group::default()
    }
}

/// `None` if the broker has no such group of this type, or no groups of this type at all.
fn entry(
    group: Group,
    code: i16,
    message: Option<&str>,
) -> Option<(String, Result<Group, Failure>)> {
    let is_absent =
        code == ErrorCode::GroupIdNotFound as i16 || code == ErrorCode::UnsupportedVersion as i16;
    let checked = check(|| format!("group {}", group.name), code, message);
    (!is_absent).then(|| (group.name.clone(), checked.map(|()| group)))
}

fn each_partition(topics: impl IntoIterator<Item = (String, Vec<i32>)>) -> Vec<Place> {
    let each = |(topic, indexes): (String, Vec<i32>)| {
        indexes.into_iter().map(move |index| (topic.clone(), index))
    };
    topics.into_iter().flat_map(each).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_member_is_read_in_javas_form() {
        assert_eq!(ip("/10.0.0.7"), Some([10, 0, 0, 7].into()));
        assert_eq!(ip("/0:0:0:0:0:0:0:1"), ip("::1"));
        assert_eq!(ip("/0:0:0:0:0:ffff:a00:7"), ip("10.0.0.7"));
    }
}
