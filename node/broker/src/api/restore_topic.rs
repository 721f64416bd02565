//! CreateTopics with the field of `flowstone tiered restore`: a topic gets the id and the epochs that its remote records need.

use crate::broker::Broker;
use crate::cluster::auto_create::topic_defaults;
use crate::cluster::controller_calls::decide;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{CreatedTopic, Decision, NewTopic, Random, Restore, restore_topic};
use flowstone_runtime::random_u64;
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, LeaderEpoch};
use flowstone_wire::ErrorCode;
use flowstone_wire::tiered::RestoreTopic;
use std::rc::Rc;
use tracing::info;

/// Restores a topic that the client may create. The store may have anybody's records, so the client needs Alter on the cluster.
pub async fn restore(
    broker: &Rc<Broker>,
    permissions: &Permissions<'_>,
    (topic, field): (NewTopic, RestoreTopic),
    validate_only: bool,
) -> Result<CreatedTopic, Refusal> {
    if !permissions.allows_cluster(AclOperation::Alter) {
        return Err(ErrorCode::ClusterAuthorizationFailed.into());
    }
    let name = topic.name.clone();
    let request = Restore {
        topic: NewTopic { partitions: field.partitions, ..topic },
        id: field.topic_id,
        leader_epoch: LeaderEpoch(field.leader_epoch),
    };
    let defaults = topic_defaults(&broker.node);
    let config = (*broker.view.config()).clone();
    let decided = decide(broker, move |image, _| {
        let mut draw = random_u64;
        let random = &mut Random(&mut draw);
        let decision = Decision::of(restore_topic(image, &request, defaults, &config, random));
        if validate_only { Decision::read(decision.response) } else { decision }
    });
    let created = decided.await??;
    if !validate_only {
        info!(topic = name, topic_id = %created.id, field.leader_epoch, "restored a topic from tiered storage");
    }
    Ok(created)
}
