//! Produce for mirror topics: many batches for each partition, which keep their offsets, or a promotion.
//!
//! As in `produce.rs`, the writes are appended in the order of the requests, and only the response waits. It always
//! waits for all in-sync replicas.

use super::call::Call;
use super::produce_errors::counted;
use super::{produce_registry, produce_room};
use crate::connections::client::Client;
use crate::connections::replies::Pending;
use crate::quotas::enforce;
use crate::shard::Shard;
use flowstone_base::refusal::Refusal;
use flowstone_batch::{Checked, check_mirrored};
use flowstone_config::MirrorState;
use flowstone_partition::Acks;
use flowstone_quotas::Kind;
use flowstone_replicas::partition::Acknowledged;
use flowstone_runtime::{deadline, wall_clock};
use flowstone_types::{Instant, Offset, PartitionId, millis};
use flowstone_wire::messages::produce_request::PartitionProduceData;
use flowstone_wire::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use flowstone_wire::messages::{ProduceRequest, ProduceResponse};
use flowstone_wire::mirror::MirrorWrite;
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The index of a topic, and of a partition within it. Request and response have the same order.
type Place = (usize, usize);

/// A checked write on its way to the shard that owns its partition.
struct Write {
    id: PartitionId,
    kind: MirrorWrite,
    batches: Vec<Checked>,
}

/// Whether the request comes from a mirror. Its first partition decides.
pub fn is_of_mirror(request: &ProduceRequest) -> bool {
    let first = request.topic_data.first().and_then(|topic| topic.partition_data.first());
    request.acks == -1 && first.is_some_and(MirrorWrite::is_in)
}

/// Appends the writes. The returned future waits for their commit.
pub async fn serve(request: ProduceRequest, call: Call<'_>) -> Pending {
    if let Some((asked, batch)) = produce_registry::find(&request) {
        return produce_registry::serve(asked, batch, call);
    }
    let Call { shard, client, permissions, reply_to, began } = call;
    let until = began.after(millis(request.timeout_ms));
    let mut response = ProduceResponse::default();
    let mut checked = Vec::new();
    for (topic_at, topic) in request.topic_data.into_iter().enumerate() {
        // The name is copied, because a slice of the frame would keep all records in memory.
        let answer = TopicProduceResponse::default().with_name(topic_name(&topic.name));
        response.responses.push(answer.with_topic_id(topic.topic_id));
        for (at, data) in topic.partition_data.into_iter().enumerate() {
            let answer = PartitionProduceResponse::default().with_index(data.index);
            response.responses[topic_at].partition_responses.push(answer);
            let id = permissions.partition_to_write(&topic.name, topic.topic_id, data.index);
            match id.and_then(|id| check(shard, client, id, data)) {
                Ok(write) => checked.push(((topic_at, at), write)),
                Err(refusal) => fill(&mut response, (topic_at, at), Err(refusal)),
            }
        }
    }
    let mut with_room = Vec::new();
    for (owner, mut writes) in by_owner(shard, checked) {
        let hanging = produce_room::wait(shard, owner, writes.iter().map(|(_, it)| it.id), None)
            .await
            .hanging;
        for (place, _) in writes.extract_if(.., |(_, write)| hanging.contains(&write.id)) {
            fill(&mut response, place, Err(ErrorCode::RequestTimedOut.into()));
        }
        with_room.append(&mut writes);
    }
    shard.owners.settled(with_room.iter().map(|(_, it)| it.id)).await;
    let mut answers = Vec::new();
    for (owner, writes) in by_owner(shard, with_room) {
        let work = move |owner: &Rc<Shard>| {
            let append = |(place, write)| (place, append(owner, write, until));
            commit_all(writes.into_iter().map(append).collect(), until)
        };
        answers.push(shard.post(owner, work).await);
    }
    let kinds = [Kind::Produce, Kind::Request];
    response.throttle_time_ms =
        enforce::charge(shard, client, &kinds, || client.limits.request_bytes);
    let shard = Rc::clone(shard);
    Box::pin(async move {
        for answer in answers {
            for (place, outcome) in answer.get().await {
                fill(&mut response, place, outcome);
            }
        }
        counted(response).encode(&shard, reply_to, began)
    })
}

fn by_owner(shard: &Shard, writes: Vec<(Place, Write)>) -> BTreeMap<usize, Vec<(Place, Write)>> {
    let mut by_owner: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for (place, write) in writes {
        by_owner.entry(shard.owners.of(write.id)).or_default().push((place, write));
    }
    by_owner
}

fn check(
    shard: &Shard,
    client: &Client,
    id: PartitionId,
    data: PartitionProduceData,
) -> Result<Write, Refusal> {
    let invalid =
        || Refusal::new(ErrorCode::InvalidRequest, "this is not a valid write of a mirror");
    let kind = MirrorWrite::of(&data).filter(|it| !matches!(it, MirrorWrite::Registry(_)));
    let kind = kind.ok_or_else(invalid)?;
    let rules = shard.view.settings(id.topic)?.rules(true);
    let records = data.records.unwrap_or_default();
    let batches = check_mirrored(&records, &rules);
    let batches = batches.inspect_err(|_| shard.metrics.batch_refused(id.topic, records.len()))?;
    client.count_use(&shard.node.status.users, id.topic, true, records.len(), wall_clock());
    Ok(Write { id, kind, batches })
}

/// The offset for the response, and the commit to wait for.
type Appended = Result<(Offset, Acknowledged), Refusal>;

/// Runs on the partition's shard. The topic's state is read there, so no batch follows a promotion.
fn append(shard: &Shard, Write { id, kind, batches }: Write, until: Instant) -> Appended {
    let partition = shard.replicas.get(id)?;
    let settings = shard.view.settings(id.topic)?;
    let topic = &settings.topic;
    let state = settings.mirror_state;
    let before = partition.log.log_end();
    let refuse = |text: String| Err(Refusal::new(ErrorCode::PolicyViolation, text));
    let offset = match (kind, state) {
        (MirrorWrite::Batches { source, from }, MirrorState::Following) => {
            if source != settings.mirror_source {
                return refuse(format!(
                    "{topic} is a mirror of another source, {}",
                    settings.mirror_source
                ));
            }
            partition.append_mirrored(batches, from)?;
            partition.log.log_end()
        }
        (MirrorWrite::Promote, MirrorState::Promoting) => {
            partition.append_promotion()?;
            before
        }
        _ => return refuse(format!("{} of {topic} is {}", MirrorState::KEY, state.name())),
    };
    shard.replicas.room.tell(shard.index, shard.store.has_room());
    Ok((offset, partition.acknowledged(Acks::All, partition.log.log_end(), until)))
}

async fn commit_all(
    all: Vec<(Place, Appended)>,
    until: Instant,
) -> Vec<(Place, Result<Offset, Refusal>)> {
    let mut outcomes = Vec::with_capacity(all.len());
    for (place, appended) in all {
        outcomes.push((place, commit(appended, until).await));
    }
    outcomes
}

async fn commit(appended: Appended, until: Instant) -> Result<Offset, Refusal> {
    let (offset, acknowledged) = appended?;
    let outcome = deadline(until, acknowledged).await.ok_or(ErrorCode::RequestTimedOut)?;
    outcome.ok_or(ErrorCode::KafkaStorageError)??;
    Ok(offset)
}

fn fill(response: &mut ProduceResponse, (topic, at): Place, outcome: Result<Offset, Refusal>) {
    let answer = &mut response.responses[topic].partition_responses[at];
    match outcome {
        Ok(offset) => answer.base_offset = offset.0,
        Err(refusal) => {
            answer.base_offset = -1;
            answer.error_code = refusal.code as i16;
            answer.error_message = refusal.message.map(string);
        }
    }
}
