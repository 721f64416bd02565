//! The requests for the types and configs of groups, and for the start offsets of share groups (KIP-932).

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::mirror::MirrorState;
use flowstone_client::{Cluster, Committed, Configs, Error, GroupOffsets, Network, check};
use flowstone_wire::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use flowstone_wire::messages::share::AskedGroup;
use flowstone_wire::messages::{
    AlterShareGroupOffsetsRequest, DescribeConfigsRequest, DescribeShareGroupOffsetsRequest,
    GroupId, IncrementalAlterConfigsRequest, ListGroupsRequest,
};
use flowstone_wire::{ErrorCode, by_topic, string, topic_name};

use crate::mark::Mark;

/// Kafka's resource types of configs.
const TOPIC: i8 = 2;
const GROUP: i8 = 32;
/// The sources of a config that is set on a topic or on a group itself.
const OWN: [i8; 2] = [1, 8];

/// A group as its coordinator lists it.
pub struct Listed {
    pub name: String,
    pub is_share: bool,
    pub has_members: bool,
}

/// The groups that a broker coordinates.
pub async fn list(cluster: &mut Cluster<impl Network>, broker: i32) -> Result<Vec<Listed>, Error> {
    let response = cluster.call(broker, |_| ListGroupsRequest::default()).await?;
    check(|| format!("groups of broker {broker}"), response.error_code, None)?;
    let groups = response.groups.iter().map(|it| Listed {
        name: it.group_id.to_string(),
        is_share: it.group_type.eq_ignore_ascii_case("share"),
        has_members: !matches!(it.group_state.as_str(), "Empty" | "Dead"),
    });
    Ok(groups.collect())
}

/// The committed offsets of a group, or the start offsets of a share group. A group that does not exist has none.
pub async fn offsets(
    cluster: &mut Cluster<impl Network>,
    coordinator: i32,
    group: &str,
    is_share: bool,
) -> Result<GroupOffsets, Error> {
    let found = if is_share {
        start_offsets(cluster, coordinator, group).await
    } else {
        cluster.group_offsets(coordinator, group).await
    };
    match found {
        Err(error) if error.is(ErrorCode::GroupIdNotFound) => Ok(GroupOffsets::new()),
        found => found,
    }
}

async fn start_offsets(
    cluster: &mut Cluster<impl Network>,
    coordinator: i32,
    group: &str,
) -> Result<GroupOffsets, Error> {
    let groups = vec![AskedGroup { group_id: group.to_owned(), ..AskedGroup::default() }];
    let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
    let (mut offsets, what) = (GroupOffsets::new(), || format!("offsets of share group {group}"));
    for found in cluster.call(coordinator, |_| request).await?.groups {
        check(what, found.error_code, found.error_message.as_deref())?;
        for topic in found.topics {
            for it in topic.partitions {
                check(what, it.error_code, it.error_message.as_deref())?;
                if it.start_offset >= 0 {
                    offsets.insert(
                        (topic.name.clone(), it.index),
                        Committed { offset: it.start_offset, metadata: String::new() },
                    );
                }
            }
        }
    }
    Ok(offsets)
}

/// Commits offsets, or sets the start offsets of a share group. Returns false if the group has members.
pub async fn set_offsets(
    cluster: &mut Cluster<impl Network>,
    coordinator: i32,
    group: &str,
    is_share: bool,
    offsets: &GroupOffsets,
) -> Result<bool, Error> {
    let committed = if is_share {
        set_start_offsets(cluster, coordinator, group, offsets).await
    } else {
        cluster.commit_offsets(coordinator, group, offsets).await
    };
    match committed {
        Err(error)
            if error.is(ErrorCode::UnknownMemberId) || error.is(ErrorCode::NonEmptyGroup) =>
        {
            Ok(false)
        }
        committed => committed.map(|()| true),
    }
}

async fn set_start_offsets(
    cluster: &mut Cluster<impl Network>,
    coordinator: i32,
    group: &str,
    offsets: &GroupOffsets,
) -> Result<(), Error> {
    let partitions = offsets.iter().map(|((topic, index), start)| {
        let partition = AlterShareGroupOffsetsRequestPartition::default();
        (topic, partition.with_partition_index(*index).with_start_offset(start.offset))
    });
    let topics = by_topic(partitions, |topic, partitions| {
        AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(topic_name(topic))
            .with_partitions(partitions)
    });
    let request = AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(string(group)));
    let response = cluster.call(coordinator, |_| request.with_topics(topics)).await?;
    let what = || format!("change of the offsets of share group {group}");
    check(what, response.error_code, response.error_message.as_deref())?;
    let mut answers = response.responses.iter().flat_map(|topic| &topic.partitions);
    answers.try_for_each(|it| check(what, it.error_code, it.error_message.as_deref()))
}

/// The configs that are set on a group.
pub async fn configs(cluster: &mut Cluster<impl Network>, group: &str) -> Result<Configs, Error> {
    let resource = DescribeConfigsResource::default().with_resource_type(GROUP);
    let resource = resource.with_resource_name(string(group)).with_configuration_keys(None);
    Ok(own_configs(cluster, vec![resource]).await?.remove(group).unwrap_or_default())
}

/// Sets those of these configs that the group lacks.
pub async fn set_configs(
    cluster: &mut Cluster<impl Network>,
    group: &str,
    mut wanted: Configs,
) -> Result<(), Error> {
    if !wanted.is_empty() {
        let present = configs(cluster, group).await?;
        wanted.retain(|key, value| present.get(key) != Some(value));
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let set = wanted.iter().map(|(key, value)| {
        AlterableConfig::default().with_name(string(key)).with_value(Some(string(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name(string(group))
        .with_configs(set.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    cluster.call_any(|_| request).await?.responses.iter().try_for_each(|it| {
        check(
            || format!("change of the configs of group {group}"),
            it.error_code,
            it.error_message.as_deref(),
        )
    })
}

/// Those of these mirror topics whose promotion has not begun.
pub async fn following(
    cluster: &mut Cluster<impl Network>,
    topics: BTreeSet<&String>,
) -> Result<BTreeSet<String>, Error> {
    let resources = topics.into_iter().map(|topic| {
        let keys = vec![string(MirrorState::KEY), string(MirrorState::SOURCE_KEY)];
        let resource = DescribeConfigsResource::default().with_resource_type(TOPIC);
        resource.with_resource_name(string(topic)).with_configuration_keys(Some(keys))
    });
    let mut all = own_configs(cluster, resources.collect()).await?;
    all.retain(|_, configs| {
        matches!(Mark::of(configs), (MirrorState::Following, Mark { stage: None, .. }))
    });
    Ok(all.into_keys().collect())
}

async fn own_configs(
    cluster: &mut Cluster<impl Network>,
    resources: Vec<DescribeConfigsResource>,
) -> Result<BTreeMap<String, Configs>, Error> {
    let request = DescribeConfigsRequest::default().with_resources(resources);
    let results = cluster.call_any(|_| request).await?.results.into_iter().map(|result| {
        let name = result.resource_name.to_string();
        check(|| format!("configs of {name}"), result.error_code, result.error_message.as_deref())?;
        let own = result.configs.into_iter().filter(|it| OWN.contains(&it.config_source));
        Ok((
            name,
            own.filter_map(|it| Some((it.name.to_string(), it.value?.to_string()))).collect(),
        ))
    });
    results.collect()
}
