//! The members of a group and their partitions, whichever protocol the group uses.

use std::collections::BTreeMap;

use flowstone_wire::messages::{ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId};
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

/// `None` if there is no classic group and no consumer group with this id.
pub fn described(cluster: &mut Cluster, group: &str) -> Result<Option<Group>, Failure> {
    let node = cluster.coordinator(group)?;
    let timeout = cluster.timeout;
    until(timeout, || {
        if let Some(found) = classic_group(cluster, node, group)? {
            return Ok(Some(found));
        }
        match consumer_group(cluster, node, group) {
            // The broker has no consumer groups.
            Err(Failure::Unsupported { .. }) => Ok(None),
            Err(failure) if failure.is(ErrorCode::UnsupportedVersion) => Ok(None),
            other => other,
        }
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
    let (state, assignor) = (found.group_state.to_string(), found.protocol_data.to_string());
    Ok(Some(Group { state, assignor, members: members.collect() }))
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
    let (state, assignor) = (found.group_state.to_string(), found.assignor_name.to_string());
    Ok(Some(Group { state, assignor, members: members.collect() }))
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
