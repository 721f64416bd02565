//! Passes the controller's requests to hand over to the leaders of a shard, and logs the moves that went without a hand-over.

use flowstone_base::node::Node;
use flowstone_metadata::{Delta, Image};
use flowstone_partition::{Afterwards, HandOverRequest};
use flowstone_replicas::partition::Partition;
use flowstone_shard::shard::Shard;
use flowstone_types::NodeId;
use tracing::{info, warn};

/// Passes on the requests in `delta`. The replicas follow `image` already.
pub fn begin(shard: &Shard, image: &Image, delta: &Delta) {
    let me = shard.node.id;
    let shuts_down = shard.node.status.is_leaving();
    for (id, asked) in &delta.hand_overs {
        // The controller asks again if the replica is not open, or is on its way to another shard.
        let Some((partition, told)) = shard.replicas.find(*id).zip(image.topics.partition(*id))
        else {
            continue;
        };
        let afterwards = if shuts_down {
            Afterwards::ShutsDown
        } else if told.adding.contains(&me) {
            Afterwards::MayBeCancelled
        } else if told.removing.contains(&me) {
            Afterwards::IsRemoved
        } else {
            Afterwards::Follows
        };
        let successors = asked.successors.clone();
        partition
            .hand_over_leadership(asked.leader_epoch, HandOverRequest { successors, afterwards });
    }
}

/// Call this before a replica follows the metadata that names `leader`.
pub fn report_if_missed(node: &Node, partition: &Partition, leader: NodeId) {
    let replica = partition.replica();
    let is_planned = node.status.is_leaving() || replica.is_stepping_down();
    if !is_planned || [node.id, NodeId::NONE].contains(&leader) {
        return;
    }
    let topic = &*partition.topic;
    let partition = partition.id.index;
    let successor = leader.0;
    match replica.lacks_without_hand_over(leader) {
        None => {}
        Some(0) => info!(
            topic,
            partition,
            successor,
            "the leadership has moved without a hand-over. The new leader has all records"
        ),
        Some(records) => warn!(
            topic,
            partition,
            successor,
            records,
            "the leadership has moved without a hand-over. The new leader may lack the last records: those with acks=1 or acks=0 are then lost"
        ),
    }
}
