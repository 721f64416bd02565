//! Produce from the schema registry of another broker. node/broker answers it.

use super::call::Call;
use super::produce_errors::counted;
use crate::connections::replies::Pending;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_controller::SCHEMAS_TOPIC;
use flowstone_types::AclOperation;
use flowstone_wire::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use flowstone_wire::messages::{ProduceRequest, ProduceResponse};
use flowstone_wire::mirror::{MirrorWrite, RegistryRequest};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::rc::Rc;

/// The registry's request and its batch, if this Produce has nothing else.
pub fn find(request: &ProduceRequest) -> Option<(RegistryRequest, Bytes)> {
    let [topic] = &request.topic_data[..] else { return None };
    let [data] = &topic.partition_data[..] else { return None };
    match MirrorWrite::of(data)? {
        MirrorWrite::Registry(asked) if request.acks == -1 => {
            Some((asked, data.records.clone().unwrap_or_default()))
        }
        _ => None,
    }
}

/// Only brokers may send the request. The response has the log start offset, and the committed end as its base offset.
pub(super) fn serve(asked: RegistryRequest, batch: Bytes, call: Call<'_>) -> Pending {
    let Call { shard, client, permissions, reply_to, began } = call;
    let allowed = if client.listener == shard.node.config.inter_broker_listener {
        permissions.check_cluster(AclOperation::ClusterAction)
    } else {
        let text = "the schema registry must use the listener of inter.broker.listener.name";
        Err(Refusal::new(ErrorCode::ClusterAuthorizationFailed, text))
    };
    let shard = Rc::clone(shard);
    Box::pin(async move {
        let outcome = match allowed {
            Ok(()) => shard.services().answer_registry(asked, batch).await,
            Err(refusal) => Err(refusal),
        };
        let answer = PartitionProduceResponse::default().with_index(RegistryRequest::INDEX);
        let answer = match outcome {
            Ok(offsets) => {
                answer.with_log_start_offset(offsets.start.0).with_base_offset(offsets.end.0)
            }
            Err(refusal) => answer
                .with_base_offset(-1)
                .with_error_code(refusal.code as i16)
                .with_error_message(refusal.message.map(string)),
        };
        let topic = TopicProduceResponse::default()
            .with_name(topic_name(SCHEMAS_TOPIC))
            .with_partition_responses(vec![answer]);
        counted(ProduceResponse::default().with_responses(vec![topic]))
            .encode(&shard, reply_to, began)
    })
}
