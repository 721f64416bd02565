//! Appends a batch of this node to a partition, whichever broker leads it.

use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_links::{Address, Links};
use flowstone_shard::brokers;
use flowstone_shard::handlers::produce::append_own;
use flowstone_shard::shard::Shard;
use flowstone_types::PartitionId;
use flowstone_wire::messages::ProduceRequest;
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::{ErrorCode, topic_name};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

/// How long the leader waits for the in-sync replicas.
const COMMIT_MAX: Duration = Duration::from_secs(10);
/// The versions of Produce that have the names of topics.
const VERSIONS: RangeInclusive<i16> = 9..=12;

/// Returns once all in-sync replicas have the batch. The error is for the log.
pub async fn produce(
    shard: &Rc<Shard>,
    links: &Links,
    (name, id): (&str, PartitionId),
    batch: Bytes,
) -> Result<(), Refusal> {
    let away = |why: String| Refusal::new(ErrorCode::LeaderNotAvailable, why);
    let image = shard.view.image();
    let listener = &shard.node.config.inter_broker_listener;
    let leader =
        image.topics.partition(id).ok_or_else(|| away("the topic was deleted".to_owned()))?.leader;
    if leader == shard.node.id {
        return append_own(shard, id, batch, COMMIT_MAX).await;
    }
    let broker = brokers::alive(&shard.node, &image, listener, leader).ok_or_else(|| {
        away(format!(
            "partition {} has no leader with the listener {listener} (inter.broker.listener.name)",
            id.index
        ))
    })?;
    drop(image);
    let address = Address { host: broker.endpoint.host, port: broker.endpoint.port };
    let data = PartitionProduceData::default().with_index(id.index).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(topic_name(name));
    let request = ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(COMMIT_MAX.as_millis() as i32)
        .with_topic_data(vec![topic.with_partition_data(vec![data])]);
    let response = links.to(&address).call_in(VERSIONS, &request, 2 * COMMIT_MAX).await;
    let response = response.map_err(|error| {
        // The broker may have left or moved.
        links.retain(|known| *known != address);
        away(error.to_string())
    })?;
    let answer = response.responses.first().and_then(|topic| topic.partition_responses.first());
    let code = answer.and_then(|answer| ErrorCode::from_number(answer.error_code));
    let code = code.unwrap_or(ErrorCode::UnknownServerError);
    let why = match code {
        ErrorCode::None => return Ok(()),
        ErrorCode::TopicAuthorizationFailed => "this node's principal needs Write on the topic",
        code => code.name(),
    };
    Err(Refusal::new(code, format!("broker {leader} refuses: {why}")))
}
