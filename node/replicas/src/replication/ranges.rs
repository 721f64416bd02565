//! Asks a leader where its logs start and end. A follower needs that if the leader does not have its fetch offset.
//! A follower whose disk is full does not fetch, and asks for the high watermark too.

use super::broker_address;
use super::context::Context;
use crate::partition::Partition;
use flowstone_links::Links;
use flowstone_partition::LeaderRange;
use flowstone_runtime::spawn;
use flowstone_store::LogState;
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId};
use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::{BrokerId, ListOffsetsRequest};
use flowstone_wire::topic_name;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;
use tracing::debug;

/// The log end offset if a replica asks, and otherwise the high watermark.
const LATEST: i64 = -1;
/// The first offset on the leader's disks.
const EARLIEST_LOCAL: i64 = -4;
/// The versions of ListOffsets that have `EARLIEST_LOCAL`.
const VERSIONS: RangeInclusive<i16> = 8..=10;

/// A replica that asks, and the leader epoch in which it does.
type Asking = (Rc<Partition>, LeaderEpoch);
/// The offsets that a leader has told, by topic and partition.
type Found = BTreeMap<String, BTreeMap<i32, Offset>>;

/// Asks for all replicas that need it, in two or three requests to each leader.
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
        let (context, links) = (Rc::clone(context), Rc::clone(links));
        spawn(async move {
            let me = context.base.node.id;
            let ask =
                async |timestamp| offsets(&context, &links, (me, leader), &all, timestamp).await;
            let both = async { Ok::<_, String>((ask(EARLIEST_LOCAL).await?, ask(LATEST).await?)) };
            let (starts, ends) = both.await.unwrap_or_else(|why| {
                debug!(
                    "cannot get the start and end offsets from the leader; will try again: {why}"
                );
                Default::default()
            });
            for (partition, epoch) in &all {
                match of(partition, &starts).zip(of(partition, &ends)) {
                    Some((start, end)) => {
                        partition.leader_range(*epoch, LeaderRange { start, end });
                    }
                    None => partition.leader_range_failed(*epoch),
                }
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

fn of(partition: &Partition, found: &Found) -> Option<Offset> {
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
    let leader = leader.ok_or("there is no leader")?;
    let config = context.base.view.config();
    let address =
        broker_address::address(&context.base.view.image(), leader, &config.inter_broker_listener);
    let link = links.to(&address.ok_or("the leader is not registered")?);
    let timeout = config.settings.replica_socket_timeout_ms;
    let timeout = Duration::from_millis(timeout.max(0).unsigned_abs().into());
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
        .with_topics(topics.collect());
    let response = link.call_in(VERSIONS, &request, timeout).await;
    let response = response.map_err(|error| error.to_string())?;
    let mut found = Found::new();
    for topic in response.topics {
        let of_topic = found.entry(topic.name.to_string()).or_default();
        for answer in topic.partitions {
            let by = format_args!("broker {}", leader.0);
            context.base.own_rights.note(answer.error_code, by, "Describe on all topics");
            if answer.error_code == 0 && answer.offset >= 0 {
                of_topic.insert(answer.partition_index, Offset(answer.offset));
            }
        }
    }
    Ok(found)
}
