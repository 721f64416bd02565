//! Lists the groups of all brokers, and finds out whether that list is whole.

use std::collections::BTreeMap;

use flowstone_health::some_of;
use flowstone_types::CONSUMER_OFFSETS;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::ListGroupsRequest;

use super::brokers::{Brokers, Gap};
use super::{Answer, Group};
use crate::client::{Cluster, Topic};
use crate::failure::{Failure, check};

/// The wanted groups, without their members and partitions.
pub fn list(brokers: &mut Brokers<'_>, is_wanted: &dyn Fn(&str) -> bool) -> Answer {
    let mut answer = Answer::default();
    let mut groups = BTreeMap::new();
    for id in Vec::from_iter(brokers.cluster.brokers.keys().copied()) {
        match brokers.ask(id, |cluster| groups_of(cluster, id)) {
            Ok(all) => {
                let wanted = all.into_iter().filter(|group| is_wanted(&group.name));
                groups.extend(wanted.map(|group| (group.name.clone(), group)));
            }
            Err(failure) => answer.missing_groups.push(missing(&format!("broker {id}"), failure)),
        }
    }
    answer.groups = groups.into_values().collect();
    match brokers.cluster.topics().get(CONSUMER_OFFSETS) {
        Some(topic) => answer.missing_groups.extend(without_coordinator(topic)),
        None => answer.fenced = doubtful_brokers(brokers.cluster),
    }
    answer
}

fn groups_of(cluster: &mut Cluster, coordinator: i32) -> Result<Vec<Group>, Failure> {
    let response = cluster.call(coordinator, |_| ListGroupsRequest::default())?;
    check(|| format!("groups of broker {coordinator}"), response.error_code, None)?;
    let groups = response.groups.iter().map(|it| Group {
        name: it.group_id.to_string(),
        state: it.group_state.to_string(),
        kind: it.group_type.to_string(),
        protocol_type: it.protocol_type.to_string(),
        coordinator,
        ..Group::default()
    });
    Ok(groups.collect())
}

/// No broker lists the groups of a partition that has no leader.
fn without_coordinator(topic: &Topic) -> Option<Gap> {
    let offline: Vec<_> = topic.partitions.iter().filter(|it| it.leader < 0).collect();
    let mut holders: Vec<i32> = offline.iter().flat_map(|it| &it.replicas).copied().collect();
    holders.sort_unstable();
    holders.dedup();
    let holders: Vec<String> = holders.iter().map(|id| format!("broker {id}")).collect();
    let failure = Failure::Refused {
        what: format!(
            "{} of {} partitions of {CONSUMER_OFFSETS}",
            offline.len(),
            topic.partitions.len()
        ),
        code: ErrorCode::CoordinatorNotAvailable as i16,
        message: Some("they have no leader".to_owned()),
    };
    (!offline.is_empty()).then(|| missing(&some_of(&holders), failure))
}

/// The fenced brokers, unless the cluster has no group at all. The metadata does not tell that from a missing permission.
fn doubtful_brokers(cluster: &mut Cluster) -> Vec<i32> {
    let fenced = cluster.fenced_brokers().unwrap_or_default();
    let is_absent = |failure: Failure| failure.is(ErrorCode::UnknownTopicOrPartition);
    if fenced.is_empty()
        || cluster.refresh(Some(&[CONSUMER_OFFSETS.to_owned()])).is_err_and(is_absent)
    {
        return Vec::new();
    }
    fenced
}

fn missing(coordinators: &str, failure: Failure) -> Gap {
    Gap { what: format!("the groups of {coordinators} are missing from the list"), failure }
}
