//! What the registry asks the leader of `_schemas`: where the committed records end, and a conditional append.
//!
//! Invariant: an append that ends with another error than REQUEST_TIMED_OUT has appended nothing.

use super::state::{HOME_SHARD, Reserved};
use super::topic::{Leader, unavailable};
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_batch::{Checked, Origin};
use flowstone_controller::{REGISTRY_OWNER_KEY, SCHEMAS_TOPIC, is_owned_by_registry};
use flowstone_links::Links;
use flowstone_partition::{Acks, Isolation};
use flowstone_runtime::{deadline, now, offload, sleep_until, spawn, wall_clock};
use flowstone_types::{LeaderEpoch, Offset, PartitionId};
use flowstone_wire::messages::ProduceRequest;
use flowstone_wire::messages::produce_request::TopicProduceData;
use flowstone_wire::mirror::{ConditionalAppend, MirrorWrite, RegistryRequest};
use flowstone_wire::{ErrorCode, topic_name};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::time::Duration;

/// The log does not end at the expected offset.
pub(super) const CONFLICT: ErrorCode = ErrorCode::OffsetOutOfRange;

/// The versions of Produce that have tagged fields and the names of topics.
const VERSIONS: RangeInclusive<i16> = 9..=12;
/// How long the in-sync replicas may take to confirm the leader.
const CONFIRMATION_MAX: Duration = Duration::from_secs(2);
/// How long an append waits for its turn.
const TURN_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long it then waits for its commit.
const COMMIT_MAX: Duration = Duration::from_secs(5);
/// How long the next turn is kept for a writer after its conflict.
const RESERVED_MAX: Duration = Duration::from_secs(1);

/// The log start offset, and the end of the committed records.
type Offsets = Result<Range<Offset>, Refusal>;

/// Asks the leader, which may be this broker. An append without a batch gives up the writer's turn.
pub(super) async fn ask(
    broker: &Rc<Broker>,
    links: &Links,
    leader: Leader,
    append: Option<(ConditionalAppend, Bytes)>,
) -> Offsets {
    let (append, batch) = append.unzip();
    let topic = leader.partition.topic;
    let leader_epoch = leader.epoch;
    let asked = RegistryRequest { topic, leader_epoch, append };
    if leader.node == broker.node.id {
        return answer(broker, asked, batch.unwrap_or_default()).await;
    }
    if !leader.has_registry {
        let node = leader.node;
        return Err(unavailable(format!(
            "broker {node} leads {SCHEMAS_TOPIC}, and has no schema registry. Upgrade it, or move the leader"
        )));
    }
    let data = MirrorWrite::Registry(asked).to_partition(RegistryRequest::INDEX);
    let data = data.with_records(Some(batch.unwrap_or_default()));
    let topic = TopicProduceData::default().with_name(topic_name(SCHEMAS_TOPIC));
    let request = ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_topic_data(vec![topic.with_partition_data(vec![data])]);
    let response = leader.call(broker, links, VERSIONS, &request).await?;
    let answer = response.responses.first().and_then(|topic| topic.partition_responses.first());
    let answer = answer.ok_or(ErrorCode::RequestTimedOut)?;
    leader.check(broker, answer.error_code, answer.error_message.as_deref())?;
    Ok(Offset(answer.log_start_offset)..Offset(answer.base_offset))
}

/// Answers as the leader.
pub async fn answer(broker: &Rc<Broker>, asked: RegistryRequest, batch: Bytes) -> Offsets {
    let id = PartitionId { topic: asked.topic, index: 0 };
    let epoch = asked.leader_epoch;
    let settings = broker.view.settings(id.topic)?;
    if *settings.topic != *SCHEMAS_TOPIC {
        return Err(ErrorCode::UnknownTopicId.into());
    }
    let Some(append) = asked.append else {
        let work = |owner: &Rc<Broker>, id, epoch| committed(Rc::clone(owner), id, epoch);
        return broker.on_owners(vec![(id, epoch)], work).await.remove(0);
    };
    let rules = settings.rules(true);
    let time = wall_clock();
    let batch = if batch.is_empty() {
        None
    } else {
        Some(offload(move || flowstone_batch::check(batch, &rules, time)).await?)
    };
    let work = move |home: &Rc<Broker>| in_turn(Rc::clone(home), id, epoch, append, batch);
    broker.call(HOME_SHARD, work).await
}

/// The offsets, with every record that was acknowledged before this call. A leader that was replaced without its knowledge may
/// lack some, and a new leader may not know yet that they are committed. Both refuse.
async fn committed(owner: Rc<Broker>, id: PartitionId, epoch: LeaderEpoch) -> Offsets {
    let partition = owner.replicas.get(id)?;
    partition.check_epoch(Some(epoch), true)?;
    partition.confirm_leadership(now().after(CONFIRMATION_MAX)).await?;
    let end = partition.latest_offset(Some(epoch), Isolation::ReadCommitted)?;
    Ok(partition.log.log_start()..end)
}

/// Appends in the writer's turn. After a conflict, the writer keeps the turn while it reads the newer records. Otherwise a
/// writer that is nearer to the leader would win every time.
async fn in_turn(
    home: Rc<Broker>,
    id: PartitionId,
    epoch: LeaderEpoch,
    ConditionalAppend { end, writer }: ConditionalAppend,
    batch: Option<Checked>,
) -> Offsets {
    let registry = home.registry();
    let reserved = registry.reserved.borrow_mut().take_if(|it| it.writer == writer);
    let Some(batch) = batch else { return Ok(end..end) };
    let turn = match reserved {
        Some(reserved) => Some(reserved.turn),
        None => deadline(now().after(TURN_WAIT_MAX), registry.appends.wait()).await,
    };
    let turn =
        turn.ok_or_else(|| unavailable("earlier changes are not committed yet".to_owned()))?;
    let work = |owner: &Rc<Broker>, id, (epoch, end, batch)| {
        let appending = append(owner, id, epoch, end, batch);
        async move { appending?.await }
    };
    let outcome = home.on_owners(vec![(id, (epoch, end, batch))], work).await.remove(0);
    if outcome.as_ref().is_err_and(|refusal| refusal.code == CONFLICT) {
        let until = now().after(RESERVED_MAX);
        registry.reserved.replace(Some(Reserved { writer, until, turn }));
        let home = Rc::clone(&home);
        spawn(async move {
            sleep_until(until).await;
            home.registry().reserved.borrow_mut().take_if(|it| it.until <= until);
        });
    }
    outcome
}

/// Runs on the partition's shard, without a wait between the checks and the append. The result waits for the commit of the whole
/// log, so that a writer can read what its conflict was with.
fn append(
    owner: &Broker,
    id: PartitionId,
    epoch: LeaderEpoch,
    expected: Offset,
    batch: Checked,
) -> Result<impl Future<Output = Offsets> + use<>, Refusal> {
    let partition = owner.replicas.get(id)?;
    partition.check_epoch(Some(epoch), true)?;
    if !is_owned_by_registry(&owner.view.image(), SCHEMAS_TOPIC) {
        let text = format!("{SCHEMAS_TOPIC} is a mirror topic, or lacks {REGISTRY_OWNER_KEY}=true");
        return Err(Refusal::new(ErrorCode::PolicyViolation, text));
    }
    let is_expected = partition.log.log_end() == expected;
    if is_expected {
        partition.append(batch, Origin::Client, Some(Acks::All))?;
        owner.replicas.room.tell(owner.index, owner.store.has_room());
    }
    let offsets = partition.log.log_start()..partition.log.log_end();
    let until = now().after(COMMIT_MAX);
    let acknowledged = partition.acknowledged(Acks::All, offsets.end, until);
    Ok(async move {
        match deadline(until, acknowledged).await.flatten() {
            _ if !is_expected => Err(Refusal::new(CONFLICT, "the log has newer records")),
            Some(Ok(())) => Ok(offsets),
            _ => Err(Refusal::new(ErrorCode::RequestTimedOut, "the change is not committed yet")),
        }
    })
}
