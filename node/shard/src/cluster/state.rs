//! The cluster state of one shard.

use super::lost_coordinators::LostCoordinators;
use super::membership::Membership;
use super::new_logs::NewLogs;
use super::peers::Peers;
use super::pending_topics::PendingTopics;
use super::producer_ids::ProducerIds;
use super::quorum::Quorum;
use crate::share::peers::StateCall;
use flowstone_base::node::Node;
use flowstone_links::Links;
use flowstone_security::tls::Tls;
use flowstone_wire::messages::add_partitions_to_txn_request::AddPartitionsToTxnTransaction;
use flowstone_wire::messages::write_txn_markers_request::WritableTxnMarker;
use std::rc::Rc;

/// A shard's state of its work with the controller and with other brokers.
pub struct Cluster {
    /// The metadata quorum. One shard takes part in it.
    pub quorum: Quorum,
    /// This broker's membership in the cluster. The same shard keeps it.
    pub membership: Membership,
    /// Producer ids that this broker may hand out. The same shard keeps them.
    pub producer_ids: ProducerIds,
    /// Topics that this shard is creating because clients asked for them (`auto.create.topics.enable`).
    pub pending_topics: PendingTopics,
    /// New partitions whose logs requests wait for.
    pub new_logs: NewLogs,
    /// Fenced brokers that producers may still take for group coordinators.
    pub lost_coordinators: LostCoordinators,
    /// To brokers that are asked where their partitions end. Metrics of groups need that.
    pub to_leaders: Links,
    /// To the leaders of dead-letter topics.
    pub to_dead_letter_topics: Links,
    /// To transaction coordinators, which verify writes.
    pub verifications: Rc<Peers<AddPartitionsToTxnTransaction>>,
    /// To partition leaders, which take markers.
    pub markers: Rc<Peers<WritableTxnMarker>>,
    /// To share coordinators, which store the state of share partitions.
    pub share_coordinators: Rc<Peers<StateCall>>,
}

impl Cluster {
    /// The state before the node has reached any other node.
    pub fn new(node: &Node, tls: &Tls) -> Self {
        Self {
            quorum: Quorum::new(node, &tls.to_controllers),
            membership: Membership::default(),
            producer_ids: ProducerIds::default(),
            pending_topics: PendingTopics::default(),
            new_logs: NewLogs::default(),
            lost_coordinators: LostCoordinators::default(),
            to_leaders: Links::new(format!("broker-{}-metrics", node.id), &tls.to_brokers),
            to_dead_letter_topics: Links::new(
                format!("broker-{}-dead-letters", node.id),
                &tls.to_brokers,
            ),
            verifications: Peers::new(&format!("broker-{}-verify", node.id), &tls.to_brokers),
            share_coordinators: Peers::new(&format!("broker-{}-share", node.id), &tls.to_brokers),
            markers: Peers::new(&format!("broker-{}-markers", node.id), &tls.to_brokers),
        }
    }
}
