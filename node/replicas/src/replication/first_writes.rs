//! Tells followers which new partitions have got a write, so that they open those logs first.
//!
//! A follower cannot fetch before its log is open, and thousands of new logs may wait for their
//! turn. The leader sends the follower an OffsetForLeaderEpoch request for the partition. The
//! answer does not matter, and Apache Kafka only refuses the request.

use super::broker_address;
use super::context::Context;
use flowstone_base::life::Stage;
use flowstone_links::Links;
use flowstone_runtime::{now, sleep, spawn};
use flowstone_types::{Instant, NodeId, PartitionId};
use flowstone_wire::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use flowstone_wire::messages::{BrokerId, OffsetForLeaderEpochRequest};
use flowstone_wire::topic_name;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;
use tracing::debug;

/// A follower with few new logs fetches within this time, and needs no request.
const PAUSE: Duration = Duration::from_millis(50);
/// A follower that still has not fetched is told again, because it may have lacked the topic. The pause doubles up to this time.
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(1);
/// The versions that have a replica id.
const VERSIONS: RangeInclusive<i16> = 3..=4;

/// When the followers of a partition are told next.
struct Due {
    at: Instant,
    /// The time from the last request to `at`.
    pause: Duration,
}

/// Tells followers until the node stops. A partition is dropped once all of its ISR has fetched.
pub async fn run(context: Rc<Context>, links: Rc<Links>) {
    let work = &context.replicas.work;
    let mut due_at: BTreeMap<PartitionId, Due> = BTreeMap::new();
    while context.base.life.stage() < Stage::Stopping {
        let at_once = |id| (id, Due { at: Instant::default(), pause: PAUSE });
        due_at.extend(work.take_first_writes().into_iter().map(at_once));
        if due_at.is_empty() {
            work.first_writes_wait.notified().await;
            continue;
        }
        sleep(PAUSE).await;
        let mut by_follower = BTreeMap::<NodeId, Vec<PartitionId>>::new();
        let now = now();
        due_at.retain(|id, Due { at, pause }| {
            if *at > now {
                return true;
            }
            *pause = AGAIN_AFTER_MAX.min(*pause * 2);
            *at = now.after(*pause);
            let unheard = context.replicas.find(*id).map_or_default(|it| it.unheard());
            for follower in &unheard {
                by_follower.entry(*follower).or_default().push(*id);
            }
            !unheard.is_empty()
        });
        for (follower, ids) in by_follower {
            tell(&context, &links, follower, &ids);
        }
    }
}

fn tell(context: &Context, links: &Links, follower: NodeId, ids: &[PartitionId]) {
    let config = context.base.view.config();
    let image = context.base.view.image();
    let address = broker_address::address(&image, follower, &config.inter_broker_listener);
    let Some(link) = address.map(|address| links.to(&address)) else { return };
    let topics = ids.chunk_by(|a, b| a.topic == b.topic).filter_map(|ids| {
        let asked = |id: &PartitionId| OffsetForLeaderPartition::default().with_partition(id.index);
        let name = topic_name(&image.topics.with_id(ids[0].topic)?.name);
        let topic = OffsetForLeaderTopic::default().with_topic(name);
        Some(topic.with_partitions(ids.iter().map(asked).collect()))
    });
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id(BrokerId(context.base.node.id.0))
        .with_topics(topics.collect());
    let timeout = config.settings.replica_socket_timeout_ms.max(0).unsigned_abs();
    spawn(async move {
        let timeout = Duration::from_millis(timeout.into());
        if let Err(why) = link.call_in(VERSIONS, &request, timeout).await {
            debug!("cannot tell a follower of the first records of new partitions: {why}");
        }
    });
}
