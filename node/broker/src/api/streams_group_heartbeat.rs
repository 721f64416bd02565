//! StreamsGroupHeartbeat (key 88): a member of a streams group joins, gets its tasks, or leaves (KIP-1071). Creates the
//! internal topics of the application.

use super::group_words::{check_protocol, host, optional};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::cluster::auto_create;
use crate::cluster::forward::Requester;
use crate::coordinator::group_calls::ask_group_as;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_controller::NewTopic;
use flowstone_coordinators::{
    Answer, Error, Failure, Request, StreamsBeat, StreamsHeartbeat, wire_code,
};
use flowstone_metadata::features::STREAMS_VERSION;
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_shard::shard::Shard;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::streams::{StatusCode, TopicInfo, Topology};
use flowstone_wire::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use std::iter::once;
use std::rc::Rc;
use tracing::warn;

/// Topics that a status names.
const NAMED_MAX: usize = 3;

impl Respond for StreamsGroupHeartbeatRequest {
    /// Answers once the log has the state of the group.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> StreamsGroupHeartbeatResponse {
        if let Err(Refusal { code, message, .. }) = check(broker, permissions, &request) {
            return failed(code as i16, message);
        }
        let group = request.group_id.clone();
        let heartbeat = StreamsHeartbeat {
            request,
            client_id: optional(client.id.as_ref()).unwrap_or_default(),
            client_host: host(client.address.ip()),
        };
        let answer = ask_group_as(
            broker,
            client.as_owner(),
            &group,
            Request::StreamsHeartbeat(Box::new(heartbeat)),
        )
        .await;
        let Answer::StreamsHeartbeat(result) = answer else { unreachable!("a heartbeat's answer") };
        let StreamsBeat { mut response, missing_topics } = match result {
            Ok(beat) => *beat,
            Err(Failure { error, message }) => {
                // Java clients replace the message of this error by their own.
                if let (Error::UnsupportedVersion, Some(message)) = (error, &message) {
                    broker.peer_log.line(|left_out| {
                        warn!(group, left_out, "refused a streams group: {message}");
                    });
                }
                return failed(wire_code(error), message);
            }
        };
        if !missing_topics.is_empty()
            && let Err(why) = Box::pin(create(broker, client, permissions, missing_topics)).await
        {
            let statuses = response.status.iter_mut().flatten();
            let code = StatusCode::MissingInternalTopics as i8;
            for status in statuses.filter(|status| status.status_code == code) {
                status.status_detail = format!("{}; {why}.", status.status_detail);
            }
        }
        response
    }
}

impl Handler for StreamsGroupHeartbeatRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
        for name in request.topology.iter().flat_map(Topology::topics) {
            ask.topic(AclOperation::Describe, name);
        }
    }

    fn errors(response: &StreamsGroupHeartbeatResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn check(
    shard: &Shard,
    permissions: &Permissions<'_>,
    request: &StreamsGroupHeartbeatRequest,
) -> Result<(), Refusal> {
    check_protocol(&shard.view, "streams", STREAMS_VERSION)?;
    permissions.check(AclOperation::Read, AclResource::Group, &request.group_id)?;
    let mut topics = request.topology.iter().flat_map(Topology::topics);
    topics.try_for_each(|name| permissions.check(AclOperation::Describe, AclResource::Topic, name))
}

fn failed(code: i16, message: Option<String>) -> StreamsGroupHeartbeatResponse {
    StreamsGroupHeartbeatResponse { error_code: code, error_message: message, ..Default::default() }
}

/// Creates the topics with the client's permissions. Returns what prevents that, for the application's log.
async fn create(
    broker: &Rc<Broker>,
    client: &Client,
    permissions: &Permissions<'_>,
    topics: Vec<TopicInfo>,
) -> Result<(), String> {
    let names = || topics.iter().map(|topic| &*topic.name);
    permissions.foresee([Question::cluster(AclOperation::Create)]).await;
    if !permissions.allows_cluster(AclOperation::Create) {
        let create = |name| Question::new(AclOperation::Create, AclResource::Topic, name);
        permissions.foresee(names().map(create)).await;
        let denied =
            names().filter(|name| !permissions.may(AclOperation::Create, AclResource::Topic, name));
        let denied: Vec<_> = denied.take(NAMED_MAX).collect();
        if !denied.is_empty() {
            return Err(format!("Unauthorized to CREATE on topics {}", denied.join(", ")));
        }
    }
    let mut failures = Vec::new();
    let mut new = Vec::new();
    for topic in topics {
        match broker.pending_topics().failure(&topic.name, flowstone_runtime::now()) {
            Some(code) => failures.push(format!("{} ({})", topic.name, code.name())),
            None => new.push(new_topic(topic)),
        }
    }
    auto_create::begin_as_described(broker, Requester::client(client), new);
    failures.truncate(NAMED_MAX);
    if failures.is_empty() {
        Ok(())
    } else {
        Err(format!("Creation failed: {}", failures.join(", ")))
    }
}

fn new_topic(topic: TopicInfo) -> NewTopic {
    NewTopic {
        name: topic.name,
        partitions: topic.partitions,
        replication_factor: if topic.replication_factor == 0 {
            -1
        } else {
            topic.replication_factor
        },
        assignments: Vec::new(),
        configs: topic.topic_configs.into_iter().map(|it| (it.key, Some(it.value))).collect(),
    }
}
