//! Appends a batch of this node to a partition, whichever broker leads it.

use crate::api::produce::append_own;
use crate::cluster::brokers;
use crate::shard::Shard;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_links::{Address, Links};
use flowstone_schema::{Request, schema};
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use std::rc::Rc;
use std::time::Duration;

/// How long the leader waits for the in-sync replicas.
const COMMIT_MAX: Duration = Duration::from_secs(10);

schema! {
    /// Produce, in the versions that have the names of topics.
    message ProduceRequest = 0, versions 9..=12, flexible 9 {
        /// None.
        transactional_id: Option<String>,
        /// All in-sync replicas.
        acks: i16 = -1,
        /// How long the leader waits for them.
        timeout_ms: i32,
        /// The topics.
        topic_data: Vec<TopicData>,
    }

    /// A topic of [`ProduceRequest`].
    struct TopicData {
        /// Its name.
        name: String,
        /// Its partitions.
        partition_data: Vec<PartitionData>,
    }

    /// A partition of [`ProduceRequest`].
    struct PartitionData {
        /// Its index.
        index: i32,
        /// The batch.
        records: Option<Bytes>,
    }

    /// Answers [`ProduceRequest`].
    message ProduceResponse = 0, versions 9..=12, flexible 9 {
        /// The topics.
        responses: Vec<TopicResponse>,
        /// How long the request was throttled.
        throttle_time_ms: i32,
    }

    /// A topic of [`ProduceResponse`].
    struct TopicResponse {
        /// Its name.
        name: String,
        /// Its partitions.
        partition_responses: Vec<PartitionResponse>,
    }

    /// A partition of [`ProduceResponse`].
    struct PartitionResponse {
        /// Its index.
        index: i32,
        /// The error.
        error_code: i16,
        /// The offset of the batch.
        base_offset: i64,
        /// Its time, if the broker sets it.
        log_append_time_ms: i64,
        /// The start of the log.
        log_start_offset: i64,
        /// The records that were refused.
        record_errors: Vec<RecordError>,
        /// The text of the error.
        error_message: Option<String>,
    }

    /// A record that was refused.
    struct RecordError {
        /// Its place in the batch.
        batch_index: i32,
        /// The reason.
        batch_index_error_message: Option<String>,
    }
}

impl Request for ProduceRequest {
    type Response = ProduceResponse;
}

/// Returns once all in-sync replicas have the batch. The error is for the log.
pub async fn produce(
    shard: &Rc<Shard>,
    links: &Links,
    (name, id): (&str, PartitionId),
    batch: Bytes,
) -> Result<(), Refusal> {
    let away = |why: String| Refusal::new(ErrorCode::LeaderNotAvailable, why);
    let (image, listener) = (shard.view.image(), &shard.node.config.inter_broker_listener);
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
    links.retain(|known| *known == address);
    let data = PartitionData { index: id.index, records: Some(batch), ..PartitionData::default() };
    let topic =
        TopicData { name: name.to_owned(), partition_data: vec![data], ..TopicData::default() };
    let request = ProduceRequest {
        transactional_id: None,
        timeout_ms: COMMIT_MAX.as_millis() as i32,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };
    let response = links.to(&address).call(&request, 2 * COMMIT_MAX).await;
    let response = response.map_err(|error| away(error.to_string()))?;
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
