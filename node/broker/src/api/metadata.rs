//! Metadata (key 3): brokers, topics and partition leaders. Creates missing topics if that is enabled.

use super::handler::{Call, Changes, Fetching, Handler, Questions, Refused, Serve};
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
use flowstone_shard::connections::client_memory::SMALL_RESPONSE_BYTES_MAX;
use flowstone_shard::connections::replies::Pending;
use flowstone_shard::shard::Shard;
use flowstone_types::{
    AclOperation, AclResource, NodeId, PartitionId, Uuid, is_internal_topic, valid_topic_name,
};
use flowstone_wire::messages::metadata_response::MetadataResponseBroker;
use flowstone_wire::messages::{BrokerId, MetadataRequest, MetadataResponse};
use flowstone_wire::metadata::{MetadataWriter, PartitionFields, TopicFields, topic_bytes};
use flowstone_wire::{ErrorCode, string};
use std::collections::BTreeSet;
use std::iter::empty;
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

/// A topic of the response.
enum Listed<'a> {
    Found(&'a Topic),
    /// It has an error, and no partitions.
    Failed(TopicFields<'a>),
}

impl<'a> Listed<'a> {
    const fn failed(error: ErrorCode, name: Option<&'a str>, id: Uuid) -> Self {
        Self::Failed(TopicFields {
            error,
            name,
            id,
            is_internal: false,
            authorized_operations: None,
        })
    }

    const fn found(&self) -> Option<&'a Topic> {
        if let Self::Found(topic) = self { Some(topic) } else { None }
    }

    fn fields(&self) -> TopicFields<'a> {
        match *self {
            Self::Failed(fields) => fields,
            Self::Found(topic) => TopicFields {
                error: ErrorCode::None,
                name: Some(&topic.name),
                id: topic.id,
                is_internal: is_internal_topic(&topic.name),
                authorized_operations: None,
            },
        }
    }
}

impl Serve for MetadataRequest {
    /// Answers at once. Missing topics are created in the background. As in Kafka, this answer reports them as
    /// unknown, and the client asks again.
    ///
    /// Only a connection that has joined a group waits for them. kafka-go's group leader assigns what this answer has, and
    /// misses a topic that appears right after it.
    async fn serve(request: Self, call: Call<'_>, _: Fetching<'_>) -> Pending {
        let Call { broker, client, permissions, .. } = call;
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
        let mut newer = Arc::clone(&image);
        let topics: Vec<Listed<'_>> = if let Some(named) = &named {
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
            newer = broker.view.image();
            let image_for = |named: &Named| if named.name().is_some() { &newer } else { &image };
            let allowed =
                allowed.into_iter().map(|named| find(image_for(named), client.version, named));
            allowed.chain(refused.into_iter().map(refuse)).collect()
        } else {
            let may = |topic: &&Arc<Topic>| {
                permissions.allows(AclOperation::Describe, AclResource::Topic, &topic.name)
            };
            image.topics.iter().filter(may).map(|topic| Listed::Found(topic)).collect()
        };
        let mut head = MetadataResponse::default()
            .with_brokers(brokers(broker, client))
            .with_cluster_id(Some(string(broker.node.cluster_id.clone())))
            .with_controller_id(broker_id(broker.node.id));
        if request.include_cluster_authorized_operations {
            head.cluster_authorized_operations = permissions.cluster_operations();
        }
        let found = topics.iter().filter_map(Listed::found);
        let leaders = Leaders {
            refusing: cut_off::redirect(broker, client, found).await,
            replicas: Replicas::new(&newer, client.listener),
            version: client.version,
        };
        reply(call, &head, &topics, &leaders, request.include_topic_authorized_operations)
    }
}

/// What one client is told of partitions.
struct Leaders<'a> {
    replicas: Replicas<'a>,
    /// The partitions whose leader on this broker refuses the client.
    refusing: BTreeSet<PartitionId>,
    version: i16,
}

impl Leaders<'_> {
    fn partitions<'a>(&self, topic: &'a Topic) -> impl Iterator<Item = PartitionFields<'a>> {
        topic.partitions().map(|(index, partition)| {
            let is_refused = self.refusing.contains(&PartitionId { topic: topic.id, index });
            let (leader, error) = match self.replicas.leader(partition) {
                Ok(leader) if !is_refused => (leader, ErrorCode::None),
                Err(why) if self.version >= LISTENER_NOT_FOUND_SINCE => (NodeId::NONE, why),
                Ok(_) | Err(_) => (NodeId::NONE, ErrorCode::LeaderNotAvailable),
            };
            PartitionFields {
                error,
                index,
                leader,
                leader_epoch: partition.leader_epoch,
                replicas: &partition.replicas,
                isr: &partition.isr,
                offline: self.replicas.offline(partition).collect(),
            }
        })
    }
}

/// Writes the response. `head` has its fields but the topics.
fn reply(
    call: Call<'_>,
    head: &MetadataResponse,
    topics: &[Listed<'_>],
    leaders: &Leaders<'_>,
    includes_operations: bool,
) -> Pending {
    let partition_count = |topic: &Listed<'_>| topic.found().map_or(0, Topic::partition_count);
    let bytes = topics.iter().map(partition_count).map(topic_bytes).sum();
    let mut writer = MetadataWriter::new(call.reply_to, head, topics.len(), bytes);
    let mut errors = Vec::new();
    let mut note = |error| {
        if error != ErrorCode::None {
            errors.push(error as i16);
        }
    };
    for topic in topics {
        let mut fields = topic.fields();
        if includes_operations && fields.error != ErrorCode::TopicAuthorizationFailed {
            let operations = |name| call.permissions.operations(AclResource::Topic, name);
            fields.authorized_operations = fields.name.map(operations);
        }
        note(fields.error);
        match topic {
            Listed::Found(topic) => {
                let partitions = leaders.partitions(topic).inspect(|it| note(it.error));
                writer.topic(fields, topic.partition_count(), partitions);
            }
            Listed::Failed(_) => writer.topic(fields, 0, empty()),
        }
    }
    call.on_shard().reply_written(&errors, |throttle_time_ms| writer.finish(throttle_time_ms))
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

    fn response_bytes(request: &Self, Call { shard, client, .. }: Call<'_>) -> usize {
        let image = shard.view.image();
        let named = request.topics.as_ref();
        let named = named.filter(|it| !it.is_empty() || client.version >= EMPTY_MEANS_NONE_SINCE);
        let Some(named) = named else { return first_topics_bytes(image.topics.iter()) };
        first_topics_bytes(named.iter().filter_map(|topic| match &topic.name {
            Some(name) if topic.topic_id.is_zero() => image.topics.named(name),
            Some(_) | None => image.topics.with_id(topic.topic_id),
        }))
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

/// About the bytes of these topics in a response. It stops counting once the response is large.
pub fn first_topics_bytes<'a>(topics: impl Iterator<Item = &'a Arc<Topic>>) -> usize {
    let mut bytes = 0;
    for topic in topics {
        bytes += topic_bytes(topic.partition_count());
        if bytes > SMALL_RESPONSE_BYTES_MAX {
            break;
        }
    }
    bytes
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
fn refuse(named: &Named) -> Listed<'_> {
    let id = match named {
        Named::Name(_) => Uuid::ZERO,
        Named::Id(id) => *id,
    };
    Listed::failed(ErrorCode::TopicAuthorizationFailed, named.name(), id)
}

fn find<'a>(image: &'a Image, version: i16, named: &'a Named) -> Listed<'a> {
    let found = match named {
        Named::Name(name) => image.topics.named(name),
        Named::Id(id) => image.topics.with_id(*id),
    };
    match (found, named) {
        (_, Named::Id(_)) if version < BY_ID_SINCE => {
            Listed::failed(ErrorCode::InvalidRequest, Some(""), Uuid::ZERO)
        }
        (Some(topic), _) => Listed::Found(topic),
        (None, Named::Name(name)) => Listed::Failed(TopicFields {
            error: why_unknown(name),
            name: Some(name),
            id: Uuid::ZERO,
            is_internal: is_internal_topic(name),
            authorized_operations: None,
        }),
        (None, Named::Id(id)) => Listed::failed(ErrorCode::UnknownTopicId, None, *id),
    }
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
