//! InitializeShareGroupState, ReadShareGroupState, WriteShareGroupState, DeleteShareGroupState and
//! ReadShareGroupStateSummary (keys 83 to 87): other brokers ask the share coordinators of this one (KIP-932).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::share::state_calls::ask_here;
use crate::share::state_messages::{Outcome, StateRequest};
use flowstone_base::refusal::Refusal;
use flowstone_share::{Key, Text};
use flowstone_types::PartitionId;
use flowstone_wire::messages::{
    DeleteShareGroupStateRequest, InitializeShareGroupStateRequest, ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest, WriteShareGroupStateRequest,
};

macro_rules! handlers {
    ($($request:ident),+) => { $(
        impl Respond for $request {
            async fn respond(request: Self, call: Call<'_>) -> Self::Response {
                Self::response(perform(request, call).await)
            }
        }

        impl Handler for $request {
            const REFUSED: Option<Refused<Self>> =
                Some(|request, _, refusal| Self::response(refuse(request, refusal)));
            const CHANGES: Option<Changes<Self>> = None;

            fn questions(_: &Self, _: &mut Questions<'_>) {}

            fn errors(response: &Self::Response) -> impl Iterator<Item = i16> {
                let partitions = response.results.iter().flat_map(|topic| &topic.partitions);
                partitions.map(|partition| partition.error_code)
            }
        }
    )+ };
}

handlers!(
    InitializeShareGroupStateRequest,
    ReadShareGroupStateRequest,
    WriteShareGroupStateRequest,
    DeleteShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest
);

async fn perform(request: impl StateRequest, call: Call<'_>) -> Vec<(PartitionId, Outcome)> {
    let (group, operations) = request.unpack();
    let group: Text = group.into();
    let ids: Vec<_> = operations.iter().map(|(id, _)| *id).collect();
    let keyed =
        operations.into_iter().map(|(partition, it)| (Key { group: group.clone(), partition }, it));
    ids.into_iter().zip(ask_here(call.broker, keyed.collect()).await).collect()
}

fn refuse(request: &(impl StateRequest + Clone), refusal: &Refusal) -> Vec<(PartitionId, Outcome)> {
    let (_, operations) = request.clone().unpack();
    operations.into_iter().map(|(id, _)| (id, Err(refusal.clone()))).collect()
}
