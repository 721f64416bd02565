//! What a shard asks of the broker that holds it. node/broker implements [`Services`].

use flowstone_transactions::{Producer, Version};
use flowstone_types::{LeaderEpoch, PartitionId};
use flowstone_wire::ErrorCode;
use std::any::Any;
use std::pin::Pin;
use std::rc::Rc;

/// The transaction that a request writes in.
pub struct Writer<'a> {
    /// The `transactional.id`. The client may write with it.
    pub transactional_id: &'a str,
    /// The producer.
    pub producer: Producer,
    /// Its protocol.
    pub version: Version,
    /// Whether the client knows TRANSACTION_ABORTABLE.
    pub knows_abortable: bool,
}

/// The coordinator's result for each partition.
pub type Verifying<'a> = Pin<Box<dyn Future<Output = Vec<Result<(), ErrorCode>>> + 'a>>;

/// The work that needs a coordinator or another node.
pub trait Services: Any {
    /// Asks the transaction coordinator whether these partitions are part of the writer's transaction. A coordinator below
    /// `epoch_min` was replaced, but may not know that. It would verify a write for a transaction that its successor has ended.
    fn verify<'a>(
        self: Rc<Self>,
        writer: &'a Writer<'a>,
        epoch_min: LeaderEpoch,
        ids: Vec<PartitionId>,
    ) -> Verifying<'a>;
}
