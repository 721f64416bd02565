//! ShareAcknowledge (key 79): accepts, releases, rejects or renews records of a share group (KIP-932).

use super::handler::{Call, Changes, Fetching, Handler, Questions, Refused, Serve, response_to};
use super::share_words::{Consumer, Leaders, ask_for, refusal_of};
use crate::share::state_messages::error_of;
use flowstone_base::refusal::Refusal;
use flowstone_shard::connections::replies::Pending;
use flowstone_share::{CLOSE_EPOCH, OPEN_EPOCH, SessionError, Sessions};
use flowstone_types::PartitionId;
use flowstone_wire::by_topic;
use flowstone_wire::messages::share::{
    AcknowledgeResult, AcknowledgeTopicResult, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};
use std::iter::once;

impl Serve for ShareAcknowledgeRequest {
    /// Answers once the share coordinators have stored the acknowledgements.
    async fn serve(request: Self, call: Call<'_>, fetching: Fetching<'_>) -> Pending {
        let response =
            handle(&request, call, fetching.share_sessions).await.unwrap_or_else(|why| {
                let error_code = why.code as i16;
                let error_message = Some(why.text());
                ShareAcknowledgeResponse { error_code, error_message, ..Default::default() }
            });
        call.reply(response_to::<Self>(response))
    }
}

impl Handler for ShareAcknowledgeRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask_for(request.group_id.as_deref(), &request.topics, ask);
    }

    fn errors(response: &ShareAcknowledgeResponse) -> impl Iterator<Item = i16> {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        once(response.error_code).chain(partitions.map(|partition| partition.error_code))
    }
}

async fn handle(
    request: &ShareAcknowledgeRequest,
    call: Call<'_>,
    sessions: &mut Sessions,
) -> Result<ShareAcknowledgeResponse, Refusal> {
    let consumer =
        Consumer::identify(call, request.group_id.as_deref(), request.member_id.as_deref())?;
    if request.session_epoch == OPEN_EPOCH {
        return Err(refusal_of(SessionError::InvalidEpoch));
    }
    let holder = sessions.advance(&consumer.key, request.session_epoch).map_err(refusal_of)?.holder;
    let mut results =
        consumer.acknowledge(call, holder, &request.topics, request.is_renew_ack).await;
    if request.session_epoch == CLOSE_EPOCH {
        consumer.close(call, sessions).await;
    }
    for topic in &request.topics {
        for partition in &topic.partitions {
            let id = PartitionId { topic: topic.topic_id, index: partition.index };
            results.entry(id).or_insert_with(|| Consumer::may_read(call, id));
        }
    }
    let mut leaders = Leaders::new(call);
    let partitions = results.into_iter().map(|(id, result)| {
        let (error_code, error_message) = error_of(&result);
        let current_leader = leaders.hint(id, error_code);
        (
            id.topic,
            AcknowledgeResult {
                index: id.index,
                error_code,
                error_message,
                current_leader,
                ..Default::default()
            },
        )
    });
    let responses = by_topic(partitions, |topic_id, partitions| AcknowledgeTopicResult {
        topic_id,
        partitions,
        ..Default::default()
    });
    Ok(ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: consumer.lock_ms(),
        responses,
        node_endpoints: leaders.endpoints(),
        ..Default::default()
    })
}
