//! CreateTopics with the field of `flowstone topics undelete`: brings a deleted topic back.

use crate::broker::Broker;
use crate::cluster::mutation_quota::decide_within;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Confirmation, CreatedTopic, Decision, undelete_topic};
use flowstone_runtime::guarded_clock;
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_types::{AclOperation, AclResource, NodeId, Timestamp};
use flowstone_wire::messages::CreateTopicsRequest;
use flowstone_wire::undelete::{BrokerLogs, SINCE_VERSION, Undelete};
use std::rc::Rc;
use tracing::info;

/// The name and the field, if the request is for one topic and undeletes it.
pub fn asked(request: &CreateTopicsRequest) -> Option<(&str, Undelete)> {
    let [topic] = &request.topics[..] else { return None };
    Some((&topic.name, Undelete::of(topic)?))
}

/// Undeletes a topic that the client may create. The client must also be allowed to delete it.
pub async fn undelete(
    broker: &Rc<Broker>,
    (client, permissions): (&Client, &Permissions<'_>),
    (name, field): (&str, Undelete),
    validate_only: bool,
) -> Result<CreatedTopic, Refusal> {
    if !permissions.allows_cluster(AclOperation::Delete) {
        permissions.check(AclOperation::Delete, AclResource::Topic, name)?;
    }
    let confirmation = |kept: BrokerLogs| {
        let logs = kept.logs.iter().map(|log| (log.index, log.is_whole)).collect();
        (NodeId(kept.broker_id), Confirmation { epoch: kept.broker_epoch, logs })
    };
    let request = flowstone_controller::Undelete {
        name: name.to_owned(),
        id: field.topic_id,
        deleted: Timestamp(field.deleted_ms),
        confirmed: field.brokers.into_iter().map(confirmation).collect(),
    };
    let decided = decide_within(broker, client, SINCE_VERSION, move |placer, allowance| {
        let image = placer.image;
        Decision::of(undelete_topic(image, &request, guarded_clock(), validate_only, allowance))
    });
    let created = decided.await??;
    if !validate_only {
        info!(topic = name, topic_id = %created.id, "undeleted a topic");
    }
    Ok(created)
}
