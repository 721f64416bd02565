//! Completes the response to a produce for partitions that this broker does not lead, or whose
//! leadership it is handing over.

use crate::leader_hints::LeaderHints;
use crate::shard::Shard;
use flowstone_types::Instant;
use flowstone_wire::messages::produce_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
};
use flowstone_wire::messages::{BrokerId, ProduceResponse};
use flowstone_wire::{ErrorCode, string};
use std::rc::Rc;
use std::time::Duration;

/// How long a NOT_LEADER_OR_FOLLOWER response may wait for the new leader to be known, from the
/// start of the request. The connection's later responses wait behind it.
const HAND_OVER_WAIT_MAX: Duration = Duration::from_millis(300);

/// Whether a partition in the response has the error NOT_LEADER_OR_FOLLOWER.
#[inline]
pub fn has_moved(response: &ProduceResponse) -> bool {
    response.responses.iter().flat_map(|topic| &topic.partition_responses).any(is_not_led)
}

/// Waits until the refused partitions have finished their leadership hand-overs, at most until
/// `HAND_OVER_WAIT_MAX` after `began`. An earlier response could not name the new leader (KIP-951),
/// and the producer would back off before its retry.
pub async fn await_hand_overs(shard: &Rc<Shard>, response: &ProduceResponse, began: Instant) {
    let until = began.after(HAND_OVER_WAIT_MAX);
    let mut ids = Vec::new();
    for topic in &response.responses {
        for answer in topic.partition_responses.iter().filter(|answer| is_not_led(answer)) {
            let id = shard.view.resolve(&topic.name, topic.topic_id, answer.index);
            ids.extend(id.ok().map(|id| (id, until)));
        }
    }
    let wait = |owner: &Rc<Shard>, id, until| {
        let partition = owner.replicas.find(id).filter(|it| it.replica().is_handing_over());
        async move {
            if let Some(partition) = partition {
                partition.hand_over_ended(until).await;
            }
        }
    };
    shard.on_owners(ids, wait).await;
}

/// Names the leaders of partitions that this broker does not lead.
pub fn tell_leaders(shard: &Shard, listener: &'static str, response: &mut ProduceResponse) {
    let mut hints = LeaderHints::new(&shard.node, shard.view.image(), listener);
    for topic in &mut response.responses {
        let topic_id = topic.topic_id;
        for answer in topic.partition_responses.iter_mut().filter(|answer| is_not_led(answer)) {
            let Ok(id) = shard.view.resolve(&topic.name, topic_id, answer.index) else { continue };
            let (leader, epoch) = hints.leader_of(id);
            // A leader that has lost contact with the controller still finds itself in its
            // metadata. If it named itself, librdkafka would stay with it, and not refresh its
            // metadata.
            if leader == shard.node.id {
                continue;
            }
            answer.current_leader = LeaderIdAndEpoch::default()
                .with_leader_id(BrokerId(leader.0))
                .with_leader_epoch(epoch.0);
        }
    }
    hints.leaders.remove(&shard.node.id);
    let endpoints = hints.leaders.into_values().map(|broker| {
        NodeEndpoint::default()
            .with_node_id(BrokerId(broker.id.0))
            .with_host(string(broker.endpoint.host))
            .with_port(i32::from(broker.endpoint.port))
            .with_rack(broker.rack.map(string))
    });
    response.node_endpoints = endpoints.collect();
}

const fn is_not_led(answer: &PartitionProduceResponse) -> bool {
    answer.error_code == ErrorCode::NotLeaderOrFollower as i16
}
