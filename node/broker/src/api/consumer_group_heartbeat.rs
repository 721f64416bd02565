//! ConsumerGroupHeartbeat (key 68): a member of a consumer group joins, gets its partitions, or leaves (KIP-848).

use super::group_words::{check_protocol, host, optional, text, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::name_matching::matching;
use crate::broker::Broker;
use crate::coordinator::group_calls::{ask_group, ask_group_as};
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{
    Answer, Beat, ConsumerHeartbeat, Error, Failure, MEMBER_TEXT_BYTES_MAX, Pattern, Request,
    ResolvedRegex, Text, wire_code,
};
use flowstone_metadata::features::GROUP_VERSION;
use flowstone_runtime::{offload_costly, random_bytes, yield_now};
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_shard::shard::Shard;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use flowstone_wire::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use flowstone_wire::string;
use std::collections::BTreeSet;
use std::iter::once;
use std::rc::Rc;
use tracing::warn;

/// Topics whose permission is checked before other tasks get their turn.
const AUTHORIZED_AT_ONCE: usize = 1_000;

impl Respond for ConsumerGroupHeartbeatRequest {
    /// Answers once the log has the state of the group.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> ConsumerGroupHeartbeatResponse {
        let response = ConsumerGroupHeartbeatResponse::default();
        if let Err(refusal) = check(broker, permissions, &request) {
            let message = refusal.message.map(string);
            return response.with_error_code(refusal.code as i16).with_error_message(message);
        }
        let heartbeat = heartbeat(client, request);
        let group = Text::clone(&heartbeat.group);
        match beat(broker, client, permissions, heartbeat).await {
            Ok(beat) => respond(beat),
            Err(Failure { error, message }) => {
                // Java clients replace the message of this error by their own.
                if let (Error::UnsupportedVersion, Some(message)) = (error, &message) {
                    broker.peer_log.line(|left_out| {
                        warn!(group = &*group, left_out, "refused a consumer group: {message}");
                    });
                }
                response.with_error_code(wire_code(error)).with_error_message(message.map(string))
            }
        }
    }
}

impl Handler for ConsumerGroupHeartbeatRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
        for name in request.subscribed_topic_names.iter().flatten() {
            ask.topic(AclOperation::Describe, name);
        }
    }

    fn errors(response: &ConsumerGroupHeartbeatResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn check(
    shard: &Shard,
    permissions: &Permissions<'_>,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<(), Refusal> {
    check_protocol(&shard.view, "consumer", GROUP_VERSION)?;
    permissions.check(AclOperation::Read, AclResource::Group, &request.group_id)?;
    let mut topics = request.subscribed_topic_names.iter().flatten();
    topics.try_for_each(|name| permissions.check(AclOperation::Describe, AclResource::Topic, name))
}

fn heartbeat(client: &Client, request: ConsumerGroupHeartbeatRequest) -> ConsumerHeartbeat {
    let owned = request
        .topic_partitions
        .map(|topics| topics.into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect());
    let topics = request.subscribed_topic_names.as_ref();
    ConsumerHeartbeat {
        version: client.version,
        group: text(&request.group_id),
        member: text(&request.member_id),
        epoch: request.member_epoch,
        instance: optional(request.instance_id.as_ref()),
        rack: optional(request.rack_id.as_ref()),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1),
        topics: topics.map(|names| names.iter().map(|name| text(name)).collect()),
        regex: optional(request.subscribed_topic_regex.as_ref()),
        assignor: optional(request.server_assignor.as_ref()),
        owned,
        client_id: optional(client.id.as_ref()).unwrap_or_default(),
        client_host: host(client.address.ip()),
        fresh: if request.member_id.is_empty() { u128::from_le_bytes(random_bytes()) } else { 0 },
    }
}

async fn beat(
    broker: &Rc<Broker>,
    client: &Client,
    permissions: &Permissions<'_>,
    heartbeat: ConsumerHeartbeat,
) -> Result<Beat, Failure> {
    let group = Text::clone(&heartbeat.group);
    // The coordinator refuses a longer expression.
    let regex =
        heartbeat.regex.clone().filter(|it| (1..=MEMBER_TEXT_BYTES_MAX).contains(&it.len()));
    if let Some(regex) = regex {
        compile(regex).await?;
    }
    let request = Request::ConsumerHeartbeat(Box::new(heartbeat));
    let answer = ask_group_as(broker, client.as_owner(), &group, request).await;
    let Answer::ConsumerHeartbeat(result) = answer else { unreachable!("a heartbeat's answer") };
    let mut beat = result?;
    if let Some(regex) = beat.resolve.take() {
        Box::pin(resolve(broker, permissions, group, regex)).await?;
    }
    Ok(beat)
}

async fn compile(regex: Text) -> Result<Pattern, Failure> {
    offload_costly(move || Pattern::new(&regex)).await
}

/// Tells the coordinator which topics match `regex`, of those that this client may describe.
async fn resolve(
    broker: &Rc<Broker>,
    permissions: &Permissions<'_>,
    group: Text,
    regex: Text,
) -> Result<(), Failure> {
    let (image, offset) = broker.view.image_at();
    let mut topics = BTreeSet::new();
    let names = match compile(Text::clone(&regex)).await {
        Ok(pattern) => {
            let names = image.topics.iter().map(|topic| Text::clone(&topic.name));
            let is_match = move |name: &str| pattern.matches(name);
            matching(names, |name| name, is_match).await
        }
        // Only Apache Kafka has accepted the expression.
        Err(Failure { message, .. }) => {
            broker.peer_log.line(|left_out| {
                warn!(group = &*group, left_out, reason = ?message, "a stored regular expression matches no topic. Change the subscription");
            });
            Vec::new()
        }
    };
    for some in names.chunks(AUTHORIZED_AT_ONCE) {
        let describe = |name| Question::new(AclOperation::Describe, AclResource::Topic, name);
        permissions.foresee(some.iter().map(|name| describe(name))).await;
        topics.extend(some.iter().filter(|name| permissions.answer(describe(name))).cloned());
        yield_now().await;
    }
    let resolved = ResolvedRegex { group: Text::clone(&group), regex, topics, version: offset.0 };
    let answer = ask_group(broker, &group, Request::ResolveRegex(resolved)).await;
    let Answer::ResolveRegex(result) = answer else { unreachable!("an expression's answer") };
    result
}

fn respond(beat: Beat) -> ConsumerGroupHeartbeatResponse {
    let topic =
        |(id, partitions)| TopicPartitions::default().with_topic_id(id).with_partitions(partitions);
    let assignment = beat.assignment.map(|topics| {
        Assignment::default().with_topic_partitions(topics.into_iter().map(topic).collect())
    });
    ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(wire(&beat.member)))
        .with_member_epoch(beat.epoch)
        .with_heartbeat_interval_ms(beat.interval_ms)
        .with_assignment(assignment)
}
