//! Metadata (key 3): brokers, topics and partition leaders. Creates missing topics if that is enabled.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::auto_create;
use crate::cluster::forward::Requester;
use crate::cluster::kept_logs;
use crate::cluster::stalls::cut_off;
use crate::registry;
use flowstone_access::Question;
use flowstone_metadata::{Image, Topic};
use flowstone_security::permissions::Permissions;
use flowstone_shard::brokers::{self, Reachable, Replicas};
use flowstone_shard::connections::client::Client;
use flowstone_shard::shard::Shard;
use flowstone_types::{
    AclOperation, AclResource, NodeId, Uuid, is_internal_topic, valid_topic_name,
};
use flowstone_wire::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use flowstone_wire::messages::{BrokerId, MetadataRequest, MetadataResponse};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::BTreeSet;
use std::sync::Arc;

/// From this version on, an empty list means no topics, and null means all. Before, an empty list means all.
const EMPTY_MEANS_NONE_SINCE: i16 = 1;
/// From this version on, a request can forbid the creation of topics.
const AUTO_CREATE_FLAG_SINCE: i16 = 4;
/// From this version on, a leader that lacks the client's listener has an error of its own.
const LISTENER_NOT_FOUND_SINCE: i16 = 6;
/// From this version on, a request can name topics by id. The two versions before have the field too.
const BY_ID_SINCE: i16 = 12;

/// How a request names a topic.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Named {
    Name(String),
    Id(Uuid),
}

impl Named {
    fn name(&self) -> Option<&str> {
        match self {
            Self::Name(name) => Some(name),
            Self::Id(_) => None,
        }
    }
}

impl Respond for MetadataRequest {
    /// Answers at once. Missing topics are created in the background. As in Kafka, this answer reports them as
    /// unknown, and the client asks again.
    ///
    /// Only a connection that has joined a group waits for them. kafka-go's group leader assigns what this answer has, and
    /// misses a topic that appears right after it.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> MetadataResponse {
        let named: Option<Vec<Named>> = request.topics.map(|topics| {
            let named = topics.into_iter().map(|topic| match (topic.name, topic.topic_id) {
                // An id takes precedence over a name: Java's client sends an empty name with it.
                (Some(name), id) if id.is_zero() => Named::Name(name.to_string()),
                (_, id) => Named::Id(id),
            });
            once_each(named)
        });
        let named =
            named.filter(|named| !named.is_empty() || client.version >= EMPTY_MEANS_NONE_SINCE);
        let creates = (client.version < AUTO_CREATE_FLAG_SINCE
            || request.allow_auto_topic_creation)
            && broker.node.config.settings.auto_create_topics;
        let image = broker.view.image();
        let mut topics: Vec<MetadataResponseTopic> = if let Some(named) = &named {
            let missing = |named: &Named| is_missing(&image, named);
            let may = |named: &Named| {
                may_describe(&image, permissions, named)
                    && (!creates || exists(&image, named) || may_create(permissions, named))
            };
            let (allowed, refused): (Vec<_>, Vec<_>) = named.iter().partition(|named| may(named));
            if creates {
                let missing = allowed.iter().filter(|named| missing(named));
                let names = missing.filter_map(|named| named.name().map(str::to_owned));
                let names = names.filter(|name| {
                    !kept_logs::reserves(&image, name) && !registry::is_reserved(&broker.node, name)
                });
                auto_create::begin(broker, Requester::client(client), names.clone());
                if client.has_joined_group.get() {
                    auto_create::wait_for(broker, names).await;
                }
            }
            // A topic that was asked for by id may have appeared meanwhile, and its permissions were not checked.
            let newer = broker.view.image();
            let image_for = |named: &Named| if named.name().is_some() { &newer } else { &image };
            let replicas = Replicas::new(&newer, client.listener);
            let allowed = allowed
                .into_iter()
                .map(|named| find(image_for(named), &replicas, client.version, named));
            allowed.chain(refused.into_iter().map(refuse)).collect()
        } else {
            let may = |topic: &&Arc<Topic>| {
                permissions.allows(AclOperation::Describe, AclResource::Topic, &topic.name)
            };
            let replicas = Replicas::new(&image, client.listener);
            let topics = image.topics.iter().filter(may);
            topics.map(|topic| describe(&replicas, client.version, topic)).collect()
        };
        for topic in &mut topics {
            if request.include_topic_authorized_operations
                && topic.error_code != ErrorCode::TopicAuthorizationFailed as i16
                && let Some(name) = &topic.name
            {
                topic.topic_authorized_operations =
                    permissions.operations(AclResource::Topic, name);
            }
        }
        let mut response = MetadataResponse::default()
            .with_brokers(brokers(broker, client))
            .with_cluster_id(Some(string(broker.node.cluster_id.clone())))
            .with_controller_id(broker_id(broker.node.id))
            .with_topics(topics);
        cut_off::redirect(broker, client, &mut response.topics).await;
        if request.include_cluster_authorized_operations {
            response.cluster_authorized_operations = permissions.cluster_operations();
        }
        response
    }
}

impl Handler for MetadataRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        let image = ask.image;
        let names: Vec<&str> = match &request.topics {
            Some(topics) if ask.client.version >= EMPTY_MEANS_NONE_SINCE || !topics.is_empty() => {
                let named =
                    topics.iter().map(|it| (it.name.as_ref().map(|it| &***it), it.topic_id));
                named.filter_map(|(name, id)| ask.topic_name(name, id)).collect()
            }
            Some(_) | None => image.topics.iter().map(|topic| &*topic.name).collect(),
        };
        for name in names {
            let describe = Question::new(AclOperation::Describe, AclResource::Topic, name);
            ask.add(describe);
            if !ask.is_allowed(describe) {
                continue;
            }
            if request.include_topic_authorized_operations {
                ask.extend(describe.each_operation());
            }
            // Versions without the field have its default, which allows the creation.
            if request.allow_auto_topic_creation && image.topics.named(name).is_none() {
                ask.cluster(AclOperation::Create);
                ask.topic(AclOperation::Create, name);
            }
        }
        if request.include_cluster_authorized_operations {
            ask.extend(Question::cluster(AclOperation::Describe).each_operation());
        }
    }

    fn errors(response: &MetadataResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        response
            .topics
            .iter()
            .map(|topic| topic.error_code)
            .chain(partitions.map(|partition| partition.error_code))
    }
}

/// Removes duplicate topics, because clients add up what they get.
fn once_each(named: impl Iterator<Item = Named>) -> Vec<Named> {
    let mut seen = BTreeSet::new();
    named.filter(|named| seen.insert(named.clone())).collect()
}

/// Whether the topic exists. One that is given by its id is not created.
fn exists(image: &Image, named: &Named) -> bool {
    named.name().is_none_or(|name| image.topics.named(name).is_some())
}

/// Whether a topic can be created for a client: it is given by a valid name, and does not exist.
fn is_missing(image: &Image, named: &Named) -> bool {
    !exists(image, named) && named.name().is_some_and(valid_topic_name)
}

/// Whether the client may know whether the topic exists. An id that no topic has tells nothing.
fn may_describe(image: &Image, permissions: &Permissions<'_>, named: &Named) -> bool {
    let name = match named {
        Named::Name(name) => Some(name.as_str()),
        Named::Id(id) => image.topics.with_id(*id).map(|topic| &*topic.name),
    };
    name.is_none_or(|name| permissions.may(AclOperation::Describe, AclResource::Topic, name))
}

fn may_create(permissions: &Permissions<'_>, named: &Named) -> bool {
    let may = |name| permissions.may(AclOperation::Create, AclResource::Topic, name);
    permissions.allows_cluster(AclOperation::Create) || named.name().is_none_or(may)
}

/// The answer for a topic that the client may not describe, or not create. It does not tell whether the topic exists.
fn refuse(named: &Named) -> MetadataResponseTopic {
    let refused = MetadataResponseTopic::default()
        .with_error_code(ErrorCode::TopicAuthorizationFailed as i16)
        .with_name(named.name().map(topic_name));
    match named {
        Named::Name(_) => refused,
        Named::Id(id) => refused.with_topic_id(*id),
    }
}

fn find(
    image: &Image,
    replicas: &Replicas<'_>,
    version: i16,
    named: &Named,
) -> MetadataResponseTopic {
    let found = match named {
        Named::Name(name) => image.topics.named(name),
        Named::Id(id) => image.topics.with_id(*id),
    };
    match (found, named) {
        (_, Named::Id(_)) if version < BY_ID_SINCE => MetadataResponseTopic::default()
            .with_error_code(ErrorCode::InvalidRequest as i16)
            .with_name(Some(topic_name(""))),
        (Some(topic), _) => describe(replicas, version, topic),
        (None, Named::Name(name)) => MetadataResponseTopic::default()
            .with_error_code(why_unknown(name) as i16)
            .with_name(Some(topic_name(name)))
            .with_is_internal(is_internal_topic(name)),
        (None, Named::Id(id)) => MetadataResponseTopic::default()
            .with_error_code(ErrorCode::UnknownTopicId as i16)
            .with_name(None)
            .with_topic_id(*id),
    }
}

fn describe(replicas: &Replicas<'_>, version: i16, topic: &Topic) -> MetadataResponseTopic {
    let partitions = topic.partitions().map(|(index, partition)| {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| broker_id(*node)).collect();
        let (leader, code) = match replicas.leader(partition) {
            Ok(leader) => (leader, ErrorCode::None),
            Err(_) if version < LISTENER_NOT_FOUND_SINCE => {
                (NodeId::NONE, ErrorCode::LeaderNotAvailable)
            }
            Err(why) => (NodeId::NONE, why),
        };
        MetadataResponsePartition::default()
            .with_error_code(code as i16)
            .with_partition_index(index)
            .with_leader_id(broker_id(leader))
            .with_leader_epoch(partition.leader_epoch.0)
            .with_replica_nodes(ids(&partition.replicas))
            .with_isr_nodes(ids(&partition.isr))
            .with_offline_replicas(replicas.offline(partition).map(broker_id).collect())
    });
    MetadataResponseTopic::default()
        .with_name(Some(topic_name(&topic.name)))
        .with_topic_id(topic.id)
        .with_is_internal(is_internal_topic(&topic.name))
        .with_partitions(partitions.collect())
}

fn brokers(shard: &Shard, client: &Client) -> Vec<MetadataResponseBroker> {
    let image = shard.view.image();
    let listed =
        brokers::all(&shard.node, &image, client.listener).filter(|broker| !broker.is_fenced);
    let broker = |broker: Reachable| {
        MetadataResponseBroker::default()
            .with_node_id(broker_id(broker.id))
            .with_host(string(broker.endpoint.host))
            .with_port(i32::from(broker.endpoint.port))
            .with_rack(broker.rack.map(string))
    };
    listed.map(broker).collect()
}

/// Why there is no topic of this name: the name is invalid, or no such topic exists.
pub fn why_unknown(name: &str) -> ErrorCode {
    if valid_topic_name(name) {
        ErrorCode::UnknownTopicOrPartition
    } else {
        ErrorCode::InvalidTopicException
    }
}

/// A node id, as the type of the messages.
pub fn broker_id(node: NodeId) -> BrokerId {
    BrokerId(node.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_told_once() {
        let named = |name: &str| Named::Name(name.to_owned());
        let asked = [named("b"), Named::Id(Uuid(7)), named("a"), named("b"), Named::Id(Uuid(7))];
        assert!(once_each(asked.into_iter()) == [named("b"), Named::Id(Uuid(7)), named("a")]);
    }
}
