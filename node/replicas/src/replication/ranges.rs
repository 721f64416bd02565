//! Asks a leader where its logs start and end. A follower needs that if the leader does not have its fetch offset.
//! A follower whose disk is full does not fetch, and asks for the high watermark too.
//! A follower of a tiered partition skips the records that the leader has only in tiered storage (KIP-405, KIP-1023).
//! Tiered storage asks the other replicas for their offsets.

use super::broker_address;
use super::context::Context;
use crate::fetch::reader::ANY_REPLICA;
use crate::partition::Partition;
use flowstone_links::{Link, Links};
use flowstone_partition::{LeaderRange, Role};
use flowstone_remote::{Answers, Peers, Question};
use flowstone_runtime::{deadline, now, spawn};
use flowstone_store::LogState;
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, millis};
use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use flowstone_wire::messages::{BrokerId, ListOffsetsRequest, OffsetForLeaderEpochRequest};
use flowstone_wire::topic_name;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::time::Duration;
use tracing::debug;

/// The log end offset if a replica asks, and otherwise the high watermark.
const LATEST: i64 = -1;
/// The log start offset.
const EARLIEST: i64 = -2;
/// The first offset on the leader's disks.
const EARLIEST_LOCAL: i64 = -4;
/// The first offset that is not in tiered storage. A leader without ListOffsets v11 refuses it.
const EARLIEST_PENDING_UPLOAD: i64 = -6;
/// How long a follower waits for tiered storage, before it asks its leader again.
const STORE_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long the leader may ask the store for `EARLIEST_PENDING_UPLOAD`. Other replicas wait meanwhile.
const LEADER_WAIT_MS: i32 = 500;
/// The versions of ListOffsets that have `EARLIEST_LOCAL`.
const VERSIONS: RangeInclusive<i16> = 8..=11;

/// A replica that asks, and its leader epoch.
type Asking = (Rc<Partition>, LeaderEpoch);
/// The offsets that a leader has reported, by topic and partition.
type Found = BTreeMap<String, BTreeMap<i32, Offset>>;

/// Asks for the ranges of all replicas that need them, in a few requests to each leader.
pub fn ask(context: &Rc<Context>, links: &Rc<Links>) {
    // A request must not name a partition twice. The latest question counts.
    let latest: BTreeMap<PartitionId, _> =
        context.replicas.work.take_ranges().into_iter().collect();
    let mut by_leader: BTreeMap<Option<NodeId>, Vec<Asking>> = BTreeMap::new();
    for (id, epoch) in latest {
        if let Some(partition) = context.replicas.find(id) {
            by_leader.entry(partition.leader()).or_default().push((partition, epoch));
        }
    }
    for (leader, all) in by_leader {
        let context = Rc::clone(context);
        let links = Rc::clone(links);
        spawn(async move {
            let me = context.base.node.id;
            let ask =
                async |timestamp| offsets(&context, &links, (me, leader), &all, timestamp).await;
            let is_tiered = all.iter().any(|(partition, _)| partition.remote().is_some());
            let skips_all =
                is_tiered && context.base.view.config().settings.follower_fetch_last_tiered_offset;
            let ask_if = async |is_needed: bool, timestamp| {
                if is_needed { ask(timestamp).await } else { Ok(Found::new()) }
            };
            // Ask for the log start after the local start. Otherwise records that expire between
            // the two requests would seem tiered.
            let found = async {
                let pending = ask_if(skips_all, EARLIEST_PENDING_UPLOAD).await?;
                let local = ask_if(is_tiered, EARLIEST_LOCAL).await?;
                Ok::<_, String>([pending, local, ask(EARLIEST).await?, ask(LATEST).await?])
            };
            let found = found.await.unwrap_or_else(|why| {
                debug!(
                    "cannot get the start and end offsets from the leader; will try again: {why}"
                );
                Default::default()
            });
            for asking in &all {
                answer(&context, &links, asking, found.each_ref().map(|it| of(&asking.0, it)));
            }
            let is_full = |(partition, _): &Asking| matches!(partition.log.state(), LogState::Full);
            let full: Vec<Asking> = all.into_iter().filter(is_full).collect();
            if !full.is_empty()
                && let Ok(found) =
                    offsets(&context, &links, (NodeId::NONE, leader), &full, LATEST).await
            {
                for (partition, epoch) in &full {
                    if let Some(high_watermark) = of(partition, &found) {
                        partition.leader_committed(*epoch, high_watermark);
                    }
                }
            }
        });
    }
}

/// Sends the questions of tiered storage to the other replicas.
pub fn ask_peers(context: &Rc<Context>, links: &Rc<Links>) {
    for ((id, peers, question), answer) in context.replicas.work.take_questions() {
        let Some(partition) = context.replicas.find(id) else { continue };
        let context = Rc::clone(context);
        let links = Rc::clone(links);
        spawn(async move {
            let answers = of_peers(&context, &links, partition, peers, question).await;
            drop(answer.send(answers)); // The replica may have given up.
        });
    }
}

async fn of_peers(
    context: &Context,
    links: &Links,
    partition: Rc<Partition>,
    peers: Peers,
    question: Question,
) -> Answers {
    let (replica, nodes): (NodeId, Vec<NodeId>) = match (peers, partition.replica().role()) {
        (Peers::Followers, Role::Leader(leader)) => {
            (ANY_REPLICA, leader.followers().iter().map(|it| it.node).collect())
        }
        (Peers::Leader, Role::Follower(_)) => {
            (context.base.node.id, vec![partition.leader().ok_or("there is no leader")?])
        }
        _ => return Err("this replica has another role now".to_owned()),
    };
    let asking = [(Rc::clone(&partition), partition.leader_epoch())];
    let mut answers = Vec::new();
    for node in nodes {
        let found = offsets(context, links, (replica, Some(node)), &asking, question as i64).await;
        let found = found.map_err(|why| format!("broker {node} cannot be asked: {why}"))?;
        let offset = told(&partition, &found);
        answers.push((node, offset.ok_or_else(|| format!("broker {node} answers with an error"))?));
    }
    Ok(answers)
}

/// Gives a replica the offsets that its leader has reported.
fn answer(
    context: &Rc<Context>,
    links: &Rc<Links>,
    (partition, epoch): &Asking,
    [pending, local, start, end]: [Option<Offset>; 4],
) {
    let epoch = *epoch;
    let own = partition.replica().log();
    let local = if partition.remote().is_some() { local } else { start };
    let (Some(local), Some(mut start), Some(end)) = (local, start, end) else {
        return partition.leader_range_failed(epoch);
    };
    if partition.leader_hides_remote_records() {
        start = start.min(own.start);
    }
    let range = LeaderRange { start, end };
    let next = start.max(own.end);
    let target = pending.filter(|_| own.start == own.end).unwrap_or(local).max(local);
    let is_asking = partition.remote().is_some() && partition.replica().asks_range(epoch);
    if is_asking && target <= own.end && (start..=end).contains(&own.end) {
        // The offsets do not explain the fetch's error. Without a pause, both requests might alternate at full speed.
        return partition.leader_range_failed(epoch);
    }
    if target <= next || !is_asking {
        return partition.leader_range(epoch, range);
    }
    let context = Rc::clone(context);
    let links = Rc::clone(links);
    let partition = Rc::clone(partition);
    spawn(async move {
        match skip(&context, &links, &partition, epoch, start..target).await {
            Ok(()) => {}
            Err(_) if local <= next => partition.leader_range(epoch, range),
            Err(why) => partition.cannot_skip_tiered(epoch, why),
        }
    });
}

/// Makes a follower continue after the offsets `skipped`, with the leader epochs and producers from
/// tiered storage.
async fn skip(
    context: &Context,
    links: &Links,
    partition: &Partition,
    current: LeaderEpoch,
    skipped: Range<Offset>,
) -> Result<(), String> {
    let remote = partition.remote().ok_or("this replica is not tiered")?;
    let (link, timeout) = link_to(context, links, partition.leader())?;
    let end_of = async |epoch: LeaderEpoch| -> Result<Option<Offset>, String> {
        let asked = OffsetForLeaderPartition::default()
            .with_partition(partition.id.index)
            .with_current_leader_epoch(current.0)
            .with_leader_epoch(epoch.0);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(topic_name(&partition.topic))
            .with_partitions(vec![asked]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(context.base.node.id.0))
            .with_topics(vec![topic]);
        let response = link.call(&request, timeout).await.map_err(|error| error.to_string())?;
        let answer = response.topics.first().and_then(|topic| topic.partitions.first());
        let answer = answer.filter(|it| it.error_code == 0).ok_or("the leader has changed")?;
        Ok((answer.leader_epoch == epoch.0).then_some(Offset(answer.end_offset)))
    };
    let state = deadline(now().after(STORE_WAIT_MAX), remote.state_behind(skipped, end_of)).await;
    let (part, producers) =
        state.ok_or("the store does not answer")?.map_err(|error| error.to_string())?;
    partition.skip_tiered(current, part, producers);
    Ok(())
}

/// The link to a leader, and how long a call may take.
fn link_to(
    context: &Context,
    links: &Links,
    leader: Option<NodeId>,
) -> Result<(Link, Duration), String> {
    let leader = leader.ok_or("there is no leader")?;
    let config = context.base.view.config();
    let address =
        broker_address::address(&context.base.view.image(), leader, &config.inter_broker_listener);
    let link = links.to(&address.ok_or("the broker is not registered")?);
    let timeout = config.settings.replica_socket_timeout_ms;
    let timeout = millis(timeout);
    Ok((link, timeout))
}

fn of(partition: &Partition, found: &Found) -> Option<Offset> {
    told(partition, found).filter(|offset| *offset >= Offset::ZERO)
}

/// As `of`, but also returns -1, which means that there is no such offset.
fn told(partition: &Partition, found: &Found) -> Option<Offset> {
    found.get(&*partition.topic)?.get(&partition.id.index).copied()
}

/// The offsets at `timestamp`, as `replica` gets them. Partitions for which the leader has an error are left out.
async fn offsets(
    context: &Context,
    links: &Links,
    (replica, leader): (NodeId, Option<NodeId>),
    all: &[Asking],
    timestamp: i64,
) -> Result<Found, String> {
    let (link, timeout) = link_to(context, links, leader)?;
    let asked = |(partition, epoch): &Asking| {
        ListOffsetsPartition::default()
            .with_partition_index(partition.id.index)
            .with_current_leader_epoch(epoch.0)
            .with_timestamp(timestamp)
    };
    let topics = all.chunk_by(|a, b| a.0.id.topic == b.0.id.topic).map(|of_topic| {
        ListOffsetsTopic::default()
            .with_name(topic_name(&of_topic[0].0.topic))
            .with_partitions(of_topic.iter().map(asked).collect())
    });
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(replica.0))
        .with_timeout_ms(LEADER_WAIT_MS)
        .with_topics(topics.collect());
    let response = link.call_in(VERSIONS, &request, timeout).await;
    let response = response.map_err(|error| error.to_string())?;
    let mut found = Found::new();
    for topic in response.topics {
        let of_topic = found.entry(topic.name.to_string()).or_default();
        for answer in topic.partitions {
            let by = format_args!("broker {}", leader.unwrap_or(NodeId::NONE));
            context.base.own_rights.note(answer.error_code, by, "Describe on all topics");
            if answer.error_code == 0 {
                of_topic.insert(answer.partition_index, Offset(answer.offset));
            }
        }
    }
    Ok(found)
}
