//! Converts between the five requests to a share coordinator and the operations of node/rules/share, for senders and for receivers.

use flowstone_base::refusal::Refusal;
use flowstone_schema::Request;
use flowstone_share::{Operation, StateBatch, StoredState, Update};
use flowstone_types::PartitionId;
use flowstone_wire::messages::share_state::{
    DeletePartition, DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteTopic,
    DeliveryBatch, InitializePartition, InitializeShareGroupStateRequest,
    InitializeShareGroupStateResponse, InitializeTopic, PartitionResult, PartitionState,
    PartitionSummary, ReadPartition, ReadShareGroupStateRequest, ReadShareGroupStateResponse,
    ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse, ReadTopic, TopicResult,
    TopicState, TopicSummary, WritePartition, WriteShareGroupStateRequest,
    WriteShareGroupStateResponse, WriteTopic,
};
use flowstone_wire::{ErrorCode, by_topic};

/// The result of an operation.
pub type Outcome = Result<StoredState, Refusal>;

/// A request with operations of one kind, for partitions of one group.
pub trait StateRequest: Request {
    /// The request with these operations.
    fn pack(group: &str, operations: Vec<(PartitionId, Operation)>) -> Self;
    /// The group and the operations.
    fn unpack(self) -> (String, Vec<(PartitionId, Operation)>);
    /// The response with these outcomes.
    fn response(outcomes: Vec<(PartitionId, Outcome)>) -> <Self as Request>::Response;
    /// The outcomes in a response.
    fn outcomes(response: <Self as Request>::Response) -> Vec<(PartitionId, Outcome)>;
}

/// The error code and the message of a result.
pub fn error_of<T>(result: &Result<T, Refusal>) -> (i16, Option<String>) {
    result.as_ref().err().map_or((0, None), |why| (why.code as i16, Some(why.text())))
}

/// The part of a request that is about one partition.
trait Asked {
    fn of(index: i32, operation: Operation) -> Self;
    fn into_operation(self) -> Operation;
}

/// The part of a response that is about one partition, without its index and its error.
trait Told {
    fn of(stored: StoredState) -> Self;
    fn into_stored(self) -> StoredState;
}

/// Implements [`StateRequest`]. `$operation` makes the operation of a partition.
macro_rules! state_requests {
    ($($request:ident($topic:ident, $operation:expr) => $response:ident($results:ident, $result:ident);)+) => { $(
        impl StateRequest for $request {
            fn pack(group: &str, operations: Vec<(PartitionId, Operation)>) -> Self {
                let partitions = operations.into_iter();
                let partitions = partitions.map(|(id, it)| (id.topic, Asked::of(id.index, it)));
                let topic = |topic_id, partitions| $topic { topic_id, partitions, ..$topic::default() };
                Self { group_id: group.to_owned(), topics: by_topic(partitions, topic), ..Self::default() }
            }

            fn unpack(self) -> (String, Vec<(PartitionId, Operation)>) {
                let of_topic = |$topic { topic_id: topic, partitions, .. }| {
                    let partitions = partitions.into_iter();
                    partitions.map(move |it| (PartitionId { topic, index: it.index }, $operation(it)))
                };
                (self.group_id, self.topics.into_iter().flat_map(of_topic).collect())
            }

            fn response(outcomes: Vec<(PartitionId, Outcome)>) -> $response {
                let results = outcomes.into_iter().map(|(id, outcome)| {
                    let (error_code, error_message) = error_of(&outcome);
                    let told = Told::of(outcome.unwrap_or_default());
                    (id.topic, $result { index: id.index, error_code, error_message, ..told })
                });
                let topic = |topic_id, partitions| $results { topic_id, partitions, ..$results::default() };
                $response { results: by_topic(results, topic), ..$response::default() }
            }

            fn outcomes(response: $response) -> Vec<(PartitionId, Outcome)> {
                let of_topic = |$results { topic_id: topic, partitions, .. }| {
                    partitions.into_iter().map(move |mut it| {
                        let id = PartitionId { topic, index: it.index };
                        (id, check(it.error_code, it.error_message.take()).map(|()| it.into_stored()))
                    })
                };
                response.results.into_iter().flat_map(of_topic).collect()
            }
        }
    )+ };
}

state_requests! {
    InitializeShareGroupStateRequest(InitializeTopic, Asked::into_operation)
        => InitializeShareGroupStateResponse(TopicResult, PartitionResult);
    ReadShareGroupStateRequest(ReadTopic, Asked::into_operation)
        => ReadShareGroupStateResponse(TopicState, PartitionState);
    WriteShareGroupStateRequest(WriteTopic, Asked::into_operation)
        => WriteShareGroupStateResponse(TopicResult, PartitionResult);
    DeleteShareGroupStateRequest(DeleteTopic, Asked::into_operation)
        => DeleteShareGroupStateResponse(TopicResult, PartitionResult);
    ReadShareGroupStateSummaryRequest(ReadTopic, summary)
        => ReadShareGroupStateSummaryResponse(TopicSummary, PartitionSummary);
}

fn summary(_: ReadPartition) -> Operation {
    Operation::Summary
}

fn check(code: i16, message: Option<String>) -> Result<(), Refusal> {
    match ErrorCode::from_number(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(Refusal { message, ..code.into() }),
    }
}

const ONE_KIND: &str = "a request has operations of one kind";

impl Asked for InitializePartition {
    fn of(index: i32, operation: Operation) -> Self {
        let Operation::Initialize { state_epoch, start_offset } = operation else {
            unreachable!("{ONE_KIND}")
        };
        Self { index, state_epoch, start_offset, ..Self::default() }
    }

    fn into_operation(self) -> Operation {
        Operation::Initialize { state_epoch: self.state_epoch, start_offset: self.start_offset }
    }
}

impl Asked for ReadPartition {
    fn of(index: i32, operation: Operation) -> Self {
        match operation {
            Operation::Read { leader_epoch } => Self { index, leader_epoch, ..Self::default() },
            _ => Self { index, ..Self::default() },
        }
    }

    fn into_operation(self) -> Operation {
        Operation::Read { leader_epoch: self.leader_epoch }
    }
}

impl Asked for WritePartition {
    fn of(index: i32, operation: Operation) -> Self {
        let Operation::Write { state_epoch, leader_epoch, update } = operation else {
            unreachable!("{ONE_KIND}")
        };
        Self {
            index,
            state_epoch,
            leader_epoch,
            start_offset: update.start_offset,
            delivery_complete_count: update.complete_count,
            batches: update.batches.iter().map(to_wire).collect(),
            ..Self::default()
        }
    }

    fn into_operation(self) -> Operation {
        let update = Update {
            start_offset: self.start_offset,
            complete_count: self.delivery_complete_count,
            batches: self.batches.iter().map(from_wire).collect(),
        };
        Operation::Write { state_epoch: self.state_epoch, leader_epoch: self.leader_epoch, update }
    }
}

impl Asked for DeletePartition {
    fn of(index: i32, _: Operation) -> Self {
        Self { index, ..Self::default() }
    }

    fn into_operation(self) -> Operation {
        Operation::Delete
    }
}

impl Told for PartitionResult {
    fn of(_: StoredState) -> Self {
        Self::default()
    }

    fn into_stored(self) -> StoredState {
        StoredState::default()
    }
}

impl Told for PartitionState {
    fn of(StoredState { state_epoch, start_offset, batches, .. }: StoredState) -> Self {
        let batches = batches.iter().map(to_wire).collect();
        Self { state_epoch, start_offset, batches, ..Self::default() }
    }

    fn into_stored(self) -> StoredState {
        let Self { state_epoch, start_offset, batches, .. } = self;
        let batches = batches.iter().map(from_wire).collect();
        StoredState { state_epoch, start_offset, batches, ..StoredState::default() }
    }
}

impl Told for PartitionSummary {
    fn of(
        StoredState { state_epoch, leader_epoch, start_offset, complete_count, .. }: StoredState,
    ) -> Self {
        Self {
            state_epoch,
            leader_epoch,
            start_offset,
            delivery_complete_count: complete_count,
            ..Self::default()
        }
    }

    fn into_stored(self) -> StoredState {
        let Self {
            state_epoch,
            leader_epoch,
            start_offset,
            delivery_complete_count: complete_count,
            ..
        } = self;
        StoredState { state_epoch, leader_epoch, start_offset, complete_count, batches: Vec::new() }
    }
}

fn to_wire(batch: &StateBatch) -> DeliveryBatch {
    let StateBatch { first_offset, last_offset, delivery_state, delivery_count, .. } = *batch;
    DeliveryBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count,
        ..DeliveryBatch::default()
    }
}

fn from_wire(batch: &DeliveryBatch) -> StateBatch {
    let DeliveryBatch { first_offset, last_offset, delivery_state, delivery_count, .. } = *batch;
    StateBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count,
        ..StateBatch::default()
    }
}
