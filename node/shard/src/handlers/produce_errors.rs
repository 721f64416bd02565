//! The error codes of a Produce response, for the metrics.

use super::call::{Response, without_successes};
use flowstone_wire::messages::ProduceResponse;

/// All error codes in a response.
pub fn errors(response: &ProduceResponse) -> impl Iterator<Item = i16> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    partitions.map(|partition| partition.error_code)
}

pub(super) fn counted(response: ProduceResponse) -> Response {
    Response::new(response, |response| without_successes(&mut errors(response)))
}
