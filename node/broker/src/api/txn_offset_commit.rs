//! TxnOffsetCommit (key 28): stores a group's offsets in a transaction. They take effect when it commits.

use super::group_words::{committed_topic, existing_offsets, optional, partition_codes, text};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::coordinator::group_calls::{ask_group_as, partition_of};
use crate::coordinator::recovered_ends;
use crate::transactions::calls;
use flowstone_coordinators::{
    Answer, CommitTopic, OffsetCommit, Request, TopicResult, TxnOffsetCommit,
};
use flowstone_metadata::Topic;
use flowstone_shard::connections::client::Client;
use flowstone_shard::connections::shares::Share;
use flowstone_shard::services::Writer;
use flowstone_shard::verification::{Unverified, verify};
use flowstone_transactions::Version;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use flowstone_wire::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use flowstone_wire::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use std::rc::Rc;

/// From this version on, a client retries after COORDINATOR_LOAD_IN_PROGRESS.
const LOADING_SINCE: i16 = 2;
/// From this version on, a client knows TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE: i16 = 4;
/// From this version on, a client uses transaction version 2.
const VERSION_2_SINCE: i16 = 5;
/// From this version on, topics have ids and no names (KIP-1319).
const IDS_SINCE: i16 = 6;

impl Respond for TxnOffsetCommitRequest {
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> TxnOffsetCommitResponse {
        let image = broker.view.image();
        let allowed = permissions
            .check(AclOperation::Write, AclResource::TransactionalId, &request.transactional_id)
            .and_then(|()| {
                permissions.check(AclOperation::Read, AclResource::Group, &request.group_id)
            });
        let may = |topic: &str| permissions.check(AclOperation::Read, AclResource::Topic, topic);
        let find = |asked: &TxnOffsetCommitRequestTopic| {
            allowed.as_ref().map_err(|refusal| refusal.code)?;
            let id = (client.version >= IDS_SINCE).then_some(asked.topic_id);
            committed_topic(&image, &may, &asked.name, id)
        };
        let mut found: Vec<_> = request.topics.iter().map(find).collect();
        let topics = found.iter().zip(&request.topics);
        let topics = topics.filter_map(|(topic, asked)| existing((*topic).ok()?, asked)).collect();
        let results = commit(broker, &request, client, topics).await.unwrap_or_else(|code| {
            for topic in &mut found {
                *topic = topic.and(Err(code));
            }
            Vec::new()
        });
        let mut results = results.into_iter().flat_map(|topic| topic.partitions);
        let topics = request.topics.into_iter().zip(found).map(|(asked, topic)| {
            let indexes = asked.partitions.iter().map(|one| one.partition_index);
            let codes = partition_codes(topic, indexes, &mut results).into_iter();
            let partitions = codes.map(|(index, code)| {
                let is_unknown = client.version < LOADING_SINCE
                    && code == ErrorCode::CoordinatorLoadInProgress as i16;
                let code =
                    if is_unknown { ErrorCode::CoordinatorNotAvailable as i16 } else { code };
                TxnOffsetCommitResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(code)
            });
            TxnOffsetCommitResponseTopic::default()
                .with_name(asked.name)
                .with_topic_id(asked.topic_id)
                .with_partitions(partitions.collect())
        });
        TxnOffsetCommitResponse::default().with_topics(topics.collect())
    }
}

impl Handler for TxnOffsetCommitRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.transactional_id(AclOperation::Write, &request.transactional_id);
        ask.group(AclOperation::Read, &request.group_id);
        for topic in &request.topics {
            ask.topic_or_id(AclOperation::Read, &topic.name, topic.topic_id);
        }
    }

    fn errors(response: &TxnOffsetCommitResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code)
    }
}

/// The existing partitions of a topic. `None` if none exist.
fn existing(topic: &Topic, asked: &TxnOffsetCommitRequestTopic) -> Option<CommitTopic> {
    let offsets = asked.partitions.iter().map(|it| {
        let metadata = it.committed_metadata.as_deref();
        (it.partition_index, it.committed_offset, it.committed_leader_epoch, metadata)
    });
    existing_offsets(topic, offsets)
}

/// Verifies the transaction first, so that the group's coordinator checks the member in the same turn in which it writes.
async fn commit(
    broker: &Rc<Broker>,
    request: &TxnOffsetCommitRequest,
    client: &Client,
    mut topics: Vec<CommitTopic>,
) -> Result<Vec<TopicResult>, ErrorCode> {
    if topics.is_empty() {
        return Ok(Vec::new());
    }
    if request.group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    recovered_ends::add_epochs(&broker.view, client, &mut topics);
    let version = client.version;
    let producer = calls::producer(request.producer_id, request.producer_epoch);
    let writer = Writer {
        transactional_id: &request.transactional_id,
        producer,
        version: if version >= VERSION_2_SINCE { Version::V2 } else { Version::V1 },
        knows_abortable: version >= ABORTABLE_SINCE,
    };
    let id =
        partition_of(&broker.view.image(), &request.group_id).ok_or(ErrorCode::NotCoordinator)?;
    let verified = verify(broker, Share::Other, &writer, &[(id, 0)]).await.remove(0);
    verified.map_err(|unverified| match unverified {
        // The client retries at the same group coordinator.
        Unverified::Later(_) => ErrorCode::CoordinatorLoadInProgress,
        Unverified::Refused(refusal) => match refusal.code {
            ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => {
                ErrorCode::NotCoordinator
            }
            code => code,
        },
    })?;
    let commit = OffsetCommit {
        version,
        group: text(&request.group_id),
        generation: request.generation_id_or_member_epoch,
        member: text(&request.member_id),
        instance: optional(request.group_instance_id.as_ref()),
        retention_ms: -1,
        topics,
    };
    let commit = TxnOffsetCommit { commit, producer: producer.id, epoch: producer.epoch };
    let answer =
        ask_group_as(broker, client.as_owner(), &request.group_id, Request::TxnCommit(commit))
            .await;
    let Answer::Commit(committed) = answer else { unreachable!("a commit's answer") };
    Ok(committed)
}
