//! Reads everything but records from the source: its topics, their configs, ACLs, and the offsets of groups.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::{
    Acl, Cluster, Committed, Error, Lineage, ListedGroup, Listing, Network, TopicConfigs, check,
};
use flowstone_config::TopicTiering;
use flowstone_types::{AclPermission, AclResource};
use flowstone_wire::messages::MetadataRequest;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::{ErrorCode, topic_name};

use crate::{CommandError, GroupOffset, Partition, PartitionKey, Presence, Topic, Writer};

/// The most topics of one Metadata or DescribeConfigs request.
const TOPICS_PER_REQUEST: usize = 500;
/// The only answer which proves that a topic is deleted.
const DELETED: i16 = ErrorCode::UnknownTopicOrPartition as i16;

/// The generations of the topics that are backed up, by name.
pub type Generations = BTreeMap<String, u32>;

/// Kafka's error code for each of some topics, by name.
pub type Codes = BTreeMap<String, i16>;

/// Asks for topics by name, and creates none. A list of all topics leaves out those that the user may not describe.
pub async fn ask_by_name(
    cluster: &mut Cluster<impl Network>,
    names: &[String],
) -> Result<Codes, Error> {
    let mut codes = Codes::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let topics =
            names.iter().map(|it| MetadataRequestTopic::default().with_name(Some(topic_name(it))));
        let request = MetadataRequest::default()
            .with_topics(Some(topics.collect()))
            .with_allow_auto_topic_creation(false);
        let response = cluster.call_any(|_| request).await?;
        check(|| "metadata".to_owned(), response.error_code, None)?;
        let answers = response.topics.into_iter();
        codes.extend(answers.filter_map(|it| Some((it.name?.to_string(), it.error_code))));
    }
    Ok(codes)
}

/// Reads the cluster's metadata. Returns what the cluster says of the backup's topics that it does not list.
pub async fn metadata(
    cluster: &mut Cluster<impl Network>,
    writer: &Writer,
) -> Result<Codes, Error> {
    cluster.refresh(None).await?;
    let current = writer.manifest().topics.values().filter(|topic| topic.ended.is_none());
    let unlisted = current.filter(|topic| !cluster.topics().contains_key(&topic.name));
    let names: BTreeSet<String> = unlisted.map(|topic| topic.name.clone()).collect();
    ask_by_name(cluster, &Vec::from_iter(names)).await
}

/// Whether the last [`metadata`] has no topics because there are none. The user must be able to describe a topic of any
/// name, and no ACL may hide some names.
pub async fn is_empty(cluster: &mut Cluster<impl Network>) -> bool {
    const ANY_NAME: &str = "flowstone-backup-probe";
    if cluster.topics().values().any(|topic| !topic.internal) {
        return false;
    }
    let codes = ask_by_name(cluster, &[ANY_NAME.to_owned()]).await;
    let may_hide = |acl: &Acl| {
        acl.resource_type == AclResource::Topic.number()
            && (acl.resource_name != "*" || acl.permission == AclPermission::Deny.number())
    };
    codes.is_ok_and(|codes| codes.get(ANY_NAME) == Some(&DELETED))
        && cluster.acls().await.is_ok_and(|acls| !acls.iter().any(may_hide))
}

/// The problem of the chosen topics that are neither listed nor known to be deleted. It names the first one.
pub fn check_unlisted(unlisted: &Codes, is_chosen: impl Fn(&str) -> bool) -> Result<(), Error> {
    let mut hidden = unlisted.iter().filter(|(name, code)| **code != DELETED && is_chosen(name));
    let Some((name, code)) = hidden.next() else { return Ok(()) };
    let what = match hidden.count() {
        0 => format!("topic {name}"),
        more => format!("topic {name} and {more} more"),
    };
    if *code == ErrorCode::TopicAuthorizationFailed as i16 {
        let advice = "the topic is no longer backed up, and the backup keeps what it has. Give the user READ and DESCRIBE_CONFIGS on the topic. \
            If the topic is deleted, give the user DESCRIBE on its name until the next manifest, or add the name to --exclude";
        return check(|| what, *code, Some(advice));
    }
    // Without an error, the topic has appeared just after the list. The next list has it.
    check(|| what, if *code == 0 { ErrorCode::LeaderNotAvailable as i16 } else { *code }, None)
}

pub fn cluster_id(cluster: &Cluster<impl Network>) -> &str {
    cluster.id.as_deref().unwrap_or("unknown")
}

/// Whether no present topic of the backup proves that the cluster still has its metadata. Only a topic that the last
/// [`metadata`] lists is a proof: a rebuilt cluster without ACLs hides all names.
pub fn lacks_proof(cluster: &Cluster<impl Network>, writer: &Writer) -> bool {
    let before = Lineage(writer.manifest().lineage.clone());
    let is_gone = |topic: &Topic| match cluster.topics().get(&topic.name) {
        Some(listed) => {
            let may_be_tiered = topic.lacks_configs || TopicTiering::is_set(&topic.configs);
            flowstone_wire::hyphenated(listed.id) != topic.id
                || !cluster.is_proof_of(&before, may_be_tiered)
        }
        None => true,
    };
    writer.manifest().topics.values().filter(|it| it.ended.is_none()).all(is_gone)
}

/// Notes the topics of the cluster's last [`metadata`].
pub fn topics(
    cluster: &Cluster<impl Network>,
    unlisted: &Codes,
    writer: &mut Writer,
    is_chosen: impl Fn(&str) -> bool,
    now: i64,
) -> Result<Generations, crate::Error> {
    let all = cluster.topics();
    let presence = |name: &str| match unlisted.get(name) {
        Some(&DELETED) => Presence::Deleted,
        None if all.contains_key(name) => Presence::Listed,
        _ => Presence::Hidden,
    };
    writer.see_cluster(cluster_id(cluster), presence, now)?;
    let chosen = || all.values().filter(|topic| !topic.internal && is_chosen(&topic.name));
    let seen = chosen().map(|topic| Topic {
        name: topic.name.clone(),
        id: flowstone_wire::hyphenated(topic.id),
        replication_factor: topic
            .partitions
            .first()
            .map_or(1, |first| first.replicas.len().max(1) as i16),
        partitions: vec![Partition::default(); topic.partitions.len()],
        ..Topic::default()
    });
    let generations = writer.see_topics(seen.collect(), now);
    Ok(chosen().map(|topic| topic.name.clone()).zip(generations).collect())
}

/// Notes the configs of the topics. One topic that fails does not hide the others.
pub async fn configs(
    cluster: &mut Cluster<impl Network>,
    writer: &mut Writer,
    generations: &Generations,
    now: i64,
) -> Result<(), CommandError> {
    let names: Vec<String> = generations.keys().cloned().collect();
    let mut never_read = Ok(());
    let mut outdated = Ok(());
    for names in names.chunks(TOPICS_PER_REQUEST) {
        for (name, configs) in cluster.topic_configs(names).await? {
            let Some(generation) = generations.get(&name) else { continue };
            match configs {
                Ok(TopicConfigs { own, effective }) => {
                    writer.see_configs(*generation, own, &effective, now);
                }
                Err(failure) if writer.manifest().topics[generation].lacks_configs => {
                    let effect = format!("the records of {name} wait until its configs are read");
                    never_read = Err(CommandError::caused(effect, failure));
                }
                Err(failure) => outdated = Err(failure.into()),
            }
        }
    }
    never_read.and(outdated)
}

pub async fn acls(cluster: &mut Cluster<impl Network>, writer: &mut Writer) -> Result<(), Error> {
    writer.see_acls(cluster.acls().await?);
    Ok(())
}

/// Notes the offsets of all groups in the topics. One broker that fails does not hide the groups of the others.
pub async fn groups(
    cluster: &mut Cluster<impl Network>,
    writer: &mut Writer,
    generations: &Generations,
    now: i64,
) -> Result<(), Error> {
    let Listing { groups, failure } = cluster.groups().await;
    let mut result = failure.map_or(Ok(()), Err);
    for (broker, groups) in groups {
        result = result.and(offsets_of(cluster, (broker, groups), writer, generations, now).await);
    }
    result?;
    for generation in generations.values() {
        writer.forget_group_offsets(*generation, now);
    }
    Ok(())
}

async fn offsets_of(
    cluster: &mut Cluster<impl Network>,
    (broker, groups): (i32, Vec<ListedGroup>),
    writer: &mut Writer,
    generations: &Generations,
    now: i64,
) -> Result<(), Error> {
    let mut result = Ok(());
    for group in groups.into_iter().map(|it| it.name) {
        let offsets = match cluster.group_offsets(broker, &group).await {
            // A share group, or a group that was just deleted.
            Err(error) if error.is(ErrorCode::GroupIdNotFound) => continue,
            Err(refused @ Error::Refused { .. }) => {
                result = Err(refused);
                continue;
            }
            offsets => offsets?,
        };
        for ((topic, index), Committed { offset, metadata }) in offsets {
            if let Some(generation) = generations.get(&topic).copied() {
                let offset = GroupOffset { offset, metadata, seen: now };
                writer.see_group_offset(PartitionKey { generation, index }, &group, offset);
            }
        }
    }
    result
}
