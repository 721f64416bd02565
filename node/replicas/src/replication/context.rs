//! The parts of a shard that the tasks of replication use.

use crate::replicas::Replicas;
use flowstone_base::Base;
use flowstone_base::budget::Budget;
use flowstone_links::Security;
use std::rc::Rc;

/// The parts of a shard that the tasks of replication use.
pub struct Context {
    /// The node, and the cluster's metadata.
    pub base: Rc<Base>,
    /// The shard's replicas.
    pub replicas: Rc<Replicas>,
    /// TLS and SASL of the connections to other brokers.
    pub to_brokers: Security,
    /// The memory for the responses of leaders.
    pub responses: Rc<Budget>,
}
