//! The members of a group and their partitions, whichever protocol the group uses.

use std::collections::BTreeMap;

use flowstone_wire::messages::streams::DescribedStreamsMember;
use flowstone_wire::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ShareGroupDescribeRequest,
    StreamsGroupDescribeRequest,
};
use flowstone_wire::{ErrorCode, string};

use crate::client::{Cluster, assigned, until};
use crate::failure::{Failure, check};

/// A group, as its coordinator describes it.
pub struct Group {
    /// Kafka's name of the state.
    pub state: String,
    /// The assignor. In a classic group, it is the protocol that the members have chosen.
    pub assignor: String,
    /// The members.
    pub members: Vec<Member>,
    /// Whether it is a share group, which has start offsets in place of committed ones.
    pub is_share: bool,
}

/// A member of a group.
pub struct Member {
    /// The member id.
    pub id: String,
    /// `group.instance.id`.
    pub instance: Option<String>,
    /// The client id.
    pub client: String,
    /// The client's address.
    pub host: String,
    /// The partitions that the member reads.
    pub partitions: Vec<(String, i32)>,
}

/// `None` if there is no group with this id.
pub fn described(cluster: &mut Cluster, group: &str) -> Result<Option<Group>, Failure> {
    let node = cluster.coordinator(group)?;
    let timeout = cluster.timeout;
    until(timeout, || {
        for describe in [classic_group, consumer_group, streams_group, share_group] {
            match describe(cluster, node, group) {
                // The broker may have no groups of this type.
                Ok(None) | Err(Failure::Unsupported { .. }) => {}
                Err(failure) if failure.is(ErrorCode::UnsupportedVersion) => {}
                found => return found,
            }
        }
        Ok(None)
    })
}

/// The member that reads each partition.
pub fn readers(group: Option<&Group>) -> BTreeMap<(String, i32), &Member> {
    let members = group.into_iter().flat_map(|group| &group.members);
    members
        .flat_map(|member| member.partitions.iter().map(move |it| (it.clone(), member)))
        .collect()
}

fn classic_group(cluster: &mut Cluster, node: i32, group: &str) -> Result<Option<Group>, Failure> {
    let wanted = vec![GroupId(string(group))];
    let response = cluster.call(node, |_| DescribeGroupsRequest::default().with_groups(wanted))?;
    let Some(found) = response.groups.into_iter().next() else { return Ok(None) };
    if !exists(group, found.error_code, found.error_message.as_deref())?
        || &*found.group_state == "Dead"
    {
        return Ok(None);
    }
    let members = found.members.iter().map(|member| Member {
        id: member.member_id.to_string(),
        instance: member.group_instance_id.as_deref().map(str::to_owned),
        client: member.client_id.to_string(),
        host: member.client_host.to_string(),
        partitions: each_partition(assigned(&member.member_assignment).unwrap_or_default()),
    });
    let state = found.group_state.to_string();
    let assignor = found.protocol_data.to_string();
    Ok(Some(Group { state, assignor, members: members.collect(), is_share: false }))
}

fn consumer_group(cluster: &mut Cluster, node: i32, group: &str) -> Result<Option<Group>, Failure> {
    let wanted = vec![GroupId(string(group))];
    let response =
        cluster.call(node, |_| ConsumerGroupDescribeRequest::default().with_group_ids(wanted))?;
    let Some(found) = response.groups.into_iter().next() else { return Ok(None) };
    if !exists(group, found.error_code, found.error_message.as_deref())? {
        return Ok(None);
    }
    let members = found.members.into_iter().map(|member| {
        let topics = member.assignment.topic_partitions.into_iter();
        Member {
            id: member.member_id.to_string(),
            instance: member.instance_id.as_deref().map(str::to_owned),
            client: member.client_id.to_string(),
            host: member.client_host.to_string(),
            partitions: each_partition(topics.map(|it| (it.topic_name.to_string(), it.partitions))),
        }
    });
    let state = found.group_state.to_string();
    let assignor = found.assignor_name.to_string();
    Ok(Some(Group { state, assignor, members: members.collect(), is_share: false }))
}

/// A member reads the input of its active tasks.
fn streams_group(cluster: &mut Cluster, node: i32, group: &str) -> Result<Option<Group>, Failure> {
    let mut request = StreamsGroupDescribeRequest::default();
    request.group_ids.push(group.to_owned());
    let response = cluster.call(node, |_| request)?;
    let Some(found) = response.groups.into_iter().next() else { return Ok(None) };
    if !exists(group, found.error_code, found.error_message.as_deref())? {
        return Ok(None);
    }
    let mut inputs = BTreeMap::new();
    for it in found.topology.and_then(|topology| topology.subtopologies).unwrap_or_default() {
        let internal = it.repartition_source_topics.into_iter().map(|topic| topic.name);
        inputs.insert(
            it.subtopology_id,
            it.source_topics.into_iter().chain(internal).collect::<Vec<_>>(),
        );
    }
    // A topic may have fewer partitions than its subtopology has tasks.
    let counts =
        cluster.partition_counts(&inputs.values().flatten().cloned().collect::<Vec<_>>())?;
    let member = |member: DescribedStreamsMember| {
        let topics = member.assignment.active_tasks.iter().flat_map(|tasks| {
            let names = inputs.get(&tasks.subtopology_id).into_iter().flatten();
            names.map(|name| (name.clone(), tasks.partitions.clone()))
        });
        let mut partitions = each_partition(topics);
        partitions.retain(|(topic, index)| counts.get(topic).is_some_and(|count| index < count));
        let id = member.member_id;
        let instance = member.instance_id;
        Member { id, instance, client: member.client_id, host: member.client_host, partitions }
    };
    let members = found.members.into_iter().map(member).collect();
    let assignor = found.assignor_name.unwrap_or_else(|| "sticky".to_owned());
    Ok(Some(Group { state: found.group_state, assignor, members, is_share: false }))
}

fn share_group(cluster: &mut Cluster, node: i32, group: &str) -> Result<Option<Group>, Failure> {
    let wanted = vec![GroupId(string(group))];
    let response =
        cluster.call(node, |_| ShareGroupDescribeRequest::default().with_group_ids(wanted))?;
    let Some(found) = response.groups.into_iter().next() else { return Ok(None) };
    if !exists(group, found.error_code, found.error_message.as_deref())? {
        return Ok(None);
    }
    let members = found.members.into_iter().map(|member| {
        let topics = member.assignment.topic_partitions.into_iter();
        Member {
            id: member.member_id.to_string(),
            instance: None,
            client: member.client_id.to_string(),
            host: member.client_host.to_string(),
            partitions: each_partition(topics.map(|it| (it.topic_name.to_string(), it.partitions))),
        }
    });
    let state = found.group_state.to_string();
    let assignor = found.assignor_name.to_string();
    Ok(Some(Group { state, assignor, members: members.collect(), is_share: true }))
}

fn exists(group: &str, code: i16, message: Option<&str>) -> Result<bool, Failure> {
    match check(|| format!("group {group}"), code, message) {
        Err(failure) if failure.is(ErrorCode::GroupIdNotFound) => Ok(false),
        other => other.map(|()| true),
    }
}

fn each_partition(topics: impl IntoIterator<Item = (String, Vec<i32>)>) -> Vec<(String, i32)> {
    let each = |(topic, indexes): (String, Vec<i32>)| {
        indexes.into_iter().map(move |index| (topic.clone(), index))
    };
    topics.into_iter().flat_map(each).collect()
}
