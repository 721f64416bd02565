//! WriteTxnMarkers (key 27): ends transactions in partitions that this broker leads.
//!
//! Transaction coordinators send it, and so does `kafka-transactions.sh abort`.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::coordinator::markers::write_here;
use flowstone_audit::Change;
use flowstone_log::Marker;
use flowstone_security::audit::changes::change;
use flowstone_types::{AclOperation, PartitionId, ProducerId, Uuid};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::write_txn_markers_request::WritableTxnMarker;
use flowstone_wire::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use flowstone_wire::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use std::collections::BTreeMap;

impl Respond for WriteTxnMarkersRequest {
    /// Answers once the markers are committed.
    async fn respond(
        request: Self,
        Call { broker, permissions, .. }: Call<'_>,
    ) -> WriteTxnMarkersResponse {
        if !permissions.allows_cluster(AclOperation::Alter)
            && let Err(refusal) = permissions.check_cluster(AclOperation::ClusterAction)
        {
            return response(&request, || refusal.code);
        }
        let mut found: Vec<Result<(PartitionId, Marker), ErrorCode>> = Vec::new();
        for asked in &request.markers {
            let marker = marker(asked);
            for topic in &asked.topics {
                found.extend(topic.partition_indexes.iter().map(|index| {
                    let id = broker.view.resolve(&topic.name, Uuid::ZERO, *index);
                    Ok((id.map_err(|refusal| refusal.code)?, marker?))
                }));
            }
        }
        let markers = found.iter().flatten().copied().collect();
        let mut written = write_here(broker, markers).await.into_iter();
        let mut found = found.into_iter();
        response(&request, || {
            let found = found.next().expect("there is one for each partition");
            let result = found.and_then(|_| written.next().expect("each marker has a result"));
            result.err().unwrap_or(ErrorCode::None)
        })
    }
}

impl Handler for WriteTxnMarkersRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, ask: &mut Questions<'_>) {
        ask.cluster(AclOperation::Alter);
        ask.cluster(AclOperation::ClusterAction);
    }

    fn errors(response: &WriteTxnMarkersResponse) -> impl Iterator<Item = i16> {
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        topics.flat_map(|topic| &topic.partitions).map(|partition| partition.error_code)
    }

    /// A coordinator's markers end every transaction, and would fill the audit log.
    fn is_audited(Call { shard, client, permissions, .. }: Call<'_>) -> bool {
        client.listener != shard.node.config.inter_broker_listener
            || !permissions.allows_cluster(AclOperation::ClusterAction)
    }
}

fn marker(asked: &WritableTxnMarker) -> Result<Marker, ErrorCode> {
    if asked.producer_id.0 < 0 || asked.producer_epoch < 0 {
        return Err(ErrorCode::InvalidRequest);
    }
    Ok(Marker {
        producer: ProducerId(asked.producer_id.0),
        epoch: asked.producer_epoch,
        coordinator_epoch: asked.coordinator_epoch,
        is_commit: asked.transaction_result,
        bumps_epoch: asked.transaction_version >= 2,
    })
}

/// `code` is called for each partition, in the order of the request. A producer has one result, even with several markers.
fn response(
    request: &WriteTxnMarkersRequest,
    mut code: impl FnMut() -> ErrorCode,
) -> WriteTxnMarkersResponse {
    let mut by_producer: BTreeMap<_, Vec<WritableTxnMarkerTopicResult>> = BTreeMap::new();
    for marker in &request.markers {
        let topics = marker.topics.iter().map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|index| {
                WritableTxnMarkerPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code() as i16)
            });
            WritableTxnMarkerTopicResult::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        by_producer.entry(marker.producer_id).or_default().extend(topics);
    }
    let result = |(producer, topics)| {
        WritableTxnMarkerResult::default().with_producer_id(producer).with_topics(topics)
    };
    WriteTxnMarkersResponse::default().with_markers(by_producer.into_iter().map(result).collect())
}

fn changes(request: &WriteTxnMarkersRequest, response: &WriteTxnMarkersResponse) -> Vec<Change> {
    let results = response.markers.iter().map(|result| (result.producer_id, result.topics.iter()));
    let mut results: BTreeMap<_, _> = results.collect();
    let mut changes = Vec::new();
    for marker in &request.markers {
        let Some(topics) = results.get_mut(&marker.producer_id) else { continue };
        let end = if marker.transaction_result { "commit" } else { "abort" };
        let producer = marker.producer_id.0;
        let epoch = marker.producer_epoch;
        for topic in topics.take(marker.topics.len()) {
            changes.extend(topic.partitions.iter().map(|one| {
                let index = one.partition_index;
                let details = format!(
                    "{end} the transaction of producer {producer} with epoch {epoch} in partition {index}"
                );
                change("TOPIC", &topic.name, Some(&details), one.error_code)
            }));
        }
    }
    changes
}
