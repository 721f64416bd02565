//! Reads everything but records from the source: its topics, their configs, ACLs, and the offsets of groups.

use std::collections::BTreeMap;

use flowstone_backup::{Acl, GroupOffset, Partition, Place, Topic, Writer};
use flowstone_client::{Committed, TopicConfigs, block_on};
use flowstone_wire::ErrorCode;

use super::now;
use crate::client::Cluster;
use crate::failure::Failure;

/// The most topics of one DescribeConfigs request.
const TOPICS_PER_REQUEST: usize = 500;

/// The generations of the topics that are backed up, by name.
pub type Generations = BTreeMap<String, u32>;

/// Notes the topics of the cluster's last metadata.
pub fn topics(
    cluster: &Cluster,
    writer: &mut Writer,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<Generations, flowstone_backup::Error> {
    let all = cluster.topics();
    writer.see_cluster(
        cluster.id.as_deref().unwrap_or("unknown"),
        |name| all.contains_key(name),
        now(),
    )?;
    let chosen = || all.values().filter(|topic| !topic.internal && is_chosen(&topic.name));
    let seen = chosen().map(|topic| Topic {
        name: topic.name.clone(),
        id: topic.id.to_string(),
        replication_factor: topic
            .partitions
            .first()
            .map_or(1, |first| first.replicas.len().max(1) as i16),
        partitions: vec![Partition::default(); topic.partitions.len()],
        ..Topic::default()
    });
    let generations = writer.see_topics(seen.collect(), now());
    Ok(chosen().map(|topic| topic.name.clone()).zip(generations).collect())
}

/// Notes the configs of the topics, and `delete.retention.ms` of each compacted generation. One topic that fails does not hide
/// the others.
pub fn configs(
    cluster: &mut Cluster,
    writer: &mut Writer,
    generations: &Generations,
    delete_retention_ms: &mut BTreeMap<u32, i64>,
) -> Result<(), Failure> {
    let (names, mut result): (Vec<String>, _) = (generations.keys().cloned().collect(), Ok(()));
    for names in names.chunks(TOPICS_PER_REQUEST) {
        for (name, configs) in block_on(cluster.topic_configs(names))? {
            match (generations.get(&name), configs) {
                (Some(generation), Ok(TopicConfigs { own, effective })) => {
                    writer.see_configs(*generation, own);
                    // A topic that is no longer compacted keeps its entry, because its log may have been compacted meanwhile.
                    if effective.get("cleanup.policy").is_some_and(|it| it.contains("compact")) {
                        let ms =
                            effective.get("delete.retention.ms").and_then(|it| it.parse().ok());
                        delete_retention_ms.extend(ms.map(|ms| (*generation, ms)));
                    }
                }
                (Some(_), Err(error)) => result = Err(error.into()),
                (None, _) => {}
            }
        }
    }
    result
}

pub fn acls(cluster: &mut Cluster, writer: &mut Writer) -> Result<(), Failure> {
    let acls = block_on(cluster.acls())?.into_iter().map(|acl| {
        let flowstone_client::Acl {
            resource_type,
            resource_name,
            pattern_type,
            principal,
            host,
            operation,
            permission,
        } = acl;
        Acl { resource_type, resource_name, pattern_type, principal, host, operation, permission }
    });
    writer.see_acls(acls.collect());
    Ok(())
}

/// Notes the offsets of all groups in the topics. One broker that fails does not hide the groups of the others.
pub fn groups(
    cluster: &mut Cluster,
    writer: &mut Writer,
    generations: &Generations,
) -> Result<(), Failure> {
    let (brokers, mut result): (Vec<i32>, _) = (cluster.brokers.keys().copied().collect(), Ok(()));
    for broker in brokers {
        result = result.and(groups_of(cluster, broker, writer, generations));
    }
    result?;
    for generation in generations.values() {
        writer.forget_group_offsets(*generation, now());
    }
    Ok(())
}

fn groups_of(
    cluster: &mut Cluster,
    broker: i32,
    writer: &mut Writer,
    generations: &Generations,
) -> Result<(), Failure> {
    let mut result = Ok(());
    for group in block_on(cluster.groups_of(broker))? {
        let offsets = match block_on(cluster.group_offsets(broker, &group)) {
            // A share group, or a group that was just deleted.
            Err(error) if error.is(ErrorCode::GroupIdNotFound) => continue,
            Err(refused @ flowstone_client::Error::Refused { .. }) => {
                result = Err(refused.into());
                continue;
            }
            offsets => offsets?,
        };
        for ((topic, index), Committed { offset, metadata }) in offsets {
            if let Some(generation) = generations.get(&topic).copied() {
                let offset = GroupOffset { offset, metadata, seen: now() };
                writer.see_group_offset(Place { generation, index }, &group, offset);
            }
        }
    }
    result
}
