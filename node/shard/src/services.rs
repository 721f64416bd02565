//! What a shard asks of the broker that holds it. node/broker implements [`Services`].

use crate::connections::client::{Client, ConnectionState};
use crate::connections::end::End;
use crate::connections::frames::Frames;
use crate::connections::open_connections::Handle;
use crate::connections::replies::{Pending, Reply};
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_config::Validation;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::Boxed;
use flowstone_transactions::{Producer, Version};
use flowstone_transport::Stream;
use flowstone_types::{LeaderEpoch, Offset, PartitionId};
use flowstone_wire::mirror::RegistryRequest;
use flowstone_wire::{ErrorCode, Request};
use std::any::Any;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// The transaction that a request writes in.
pub struct Writer<'a> {
    /// The `transactional.id`. The client's Write permission on it is already checked.
    pub transactional_id: &'a str,
    /// The producer.
    pub producer: Producer,
    /// The transaction version that the producer uses (KIP-890).
    pub version: Version,
    /// Whether the client knows TRANSACTION_ABORTABLE.
    pub knows_abortable: bool,
}

/// What the check of a batch against its schemas has found.
#[derive(Default)]
pub struct Findings {
    /// How many records do not match their schemas.
    pub invalid_records: u64,
    /// Why the batch is refused.
    pub refusal: Option<Refusal>,
    /// The first fault that is logged without refusing the batch.
    pub reported: Option<String>,
}

/// The work that needs a coordinator or another node.
pub trait Services: Any {
    /// Authenticates the client of a connection with SASL. `first` is its first request, if that was read already.
    fn log_in<'a>(
        self: Rc<Self>,
        socket: &'a Stream,
        frames: &'a mut Frames,
        state: &'a mut ConnectionState,
        first: Option<Bytes>,
    ) -> Boxed<'a, Result<(), End>>;

    /// Handles a request of the API table, or forwards it to the active controller.
    fn answer<'a>(
        self: Rc<Self>,
        state: &'a mut ConnectionState,
        waiting: &'a Rc<FetchWait>,
        request: Request,
    ) -> Boxed<'a, Pending>;

    /// Handles a request of another node on a controller listener.
    fn answer_node<'a>(
        self: Rc<Self>,
        handle: &'a Handle,
        client: &'a mut Client,
        frame: Bytes,
    ) -> Boxed<'a, Result<Reply, End>>;

    /// Handles a request from the schema registry of another broker to this broker, as the leader
    /// of `_schemas`. Returns the committed offsets.
    fn answer_registry(
        self: Rc<Self>,
        request: RegistryRequest,
        batch: Bytes,
    ) -> Boxed<'static, Result<Range<Offset>, Refusal>>;

    /// Notes that a connection has ended. `is_lost` says that its peer or the network has ended it.
    fn disconnected<'a>(
        self: Rc<Self>,
        state: &'a mut ConnectionState,
        end: &'a End,
        is_lost: bool,
    ) -> Boxed<'a, ()>;

    /// Checks the records of a producer's batch against the schema registry.
    fn validate(
        self: Rc<Self>,
        topic: Arc<str>,
        validation: Validation,
        batch: Bytes,
    ) -> Boxed<'static, Findings>;

    /// Asks the transaction coordinator whether these partitions are part of the writer's
    /// transaction. A coordinator whose epoch is below `epoch_min` was replaced, but may not know
    /// that. Its answer must not count: it could verify a write for a transaction that its
    /// successor has ended.
    fn verify<'a>(
        self: Rc<Self>,
        writer: &'a Writer<'a>,
        epoch_min: LeaderEpoch,
        ids: Vec<PartitionId>,
    ) -> Boxed<'a, Vec<Result<(), ErrorCode>>>;
}
