//! Tells a client which broker leads a partition, in the response of a broker that does not lead it
//! (KIP-951).

use crate::brokers::{self, Reachable};
use flowstone_base::node::Node;
use flowstone_metadata::Image;
use flowstone_types::{LeaderEpoch, NodeId, PartitionId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The hints of one response.
pub struct LeaderHints<'a> {
    node: &'a Node,
    image: Arc<Image>,
    /// The listener of the client.
    listener: &'static str,
    /// The leaders that the response names, each only once.
    pub leaders: BTreeMap<NodeId, Reachable>,
}

impl<'a> LeaderHints<'a> {
    /// No hints yet, for a client of this listener.
    pub fn new(node: &'a Node, image: Arc<Image>, listener: &'static str) -> Self {
        Self { node, image, listener, leaders: BTreeMap::new() }
    }

    /// The leader of a partition and its epoch. Both are -1 if they are unknown.
    pub fn leader_of(&mut self, id: PartitionId) -> (NodeId, LeaderEpoch) {
        let Some(partition) = self.image.topics.partition(id) else {
            return (NodeId::NONE, LeaderEpoch::NONE);
        };
        let leader = partition.leader;
        if let Some(broker) = brokers::alive(self.node, &self.image, self.listener, leader) {
            self.leaders.insert(leader, broker);
        }
        (leader, partition.leader_epoch)
    }
}
