//! ElectLeaders (key 43): elections that an operator asks for.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::cluster::controller_calls::{MOVES_MAX, await_moves, decide_as};
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Active, ApiError, Decision, Elected, ElectionType};
use flowstone_security::audit::changes::change;
use flowstone_types::millis;
use flowstone_wire::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use flowstone_wire::messages::{ElectLeadersRequest, ElectLeadersResponse};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::iter::once;
use std::rc::Rc;
use std::time::Duration;

/// From this version on, the response has an error of its own.
const ERROR_SINCE: i16 = 1;
/// Leaders get at least this long. Kafka has no hand-over, so a client may expect an election to take no time.
const MOVES_MIN: Duration = Duration::from_secs(1);

impl Respond for ElectLeadersRequest {
    /// Elects the leaders, and answers for each partition.
    async fn respond(request: Self, Call { broker, client, .. }: Call<'_>) -> ElectLeadersResponse {
        let version = client.version;
        // Version 0 has no type: it is 0 then.
        let election = match request.election_type {
            0 => ElectionType::Preferred,
            1 => ElectionType::Unclean,
            _ => return refused(&request, version, &ErrorCode::InvalidRequest.into()),
        };
        let partitions: Option<Vec<(String, Vec<i32>)>> =
            request.topic_partitions.as_ref().map(|topics| {
                topics
                    .iter()
                    .map(|topic| (topic.topic.to_string(), topic.partitions.clone()))
                    .collect()
            });
        let elected = match elect(broker, election, partitions, time_for(request.timeout_ms)).await
        {
            Ok(elected) => elected,
            Err(refusal) => return refused(&request, version, &refusal),
        };
        let results = elected.into_iter().map(|(topic, partitions)| {
            let partitions = partitions.into_iter().map(|(index, elected)| result(index, elected));
            ReplicaElectionResult::default()
                .with_topic(topic_name(&topic))
                .with_partition_result(partitions.collect())
        });
        ElectLeadersResponse::default().with_replica_election_results(results.collect())
    }
}

impl Handler for ElectLeadersRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &ElectLeadersResponse) -> impl Iterator<Item = i16> {
        let partitions =
            response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        once(response.error_code).chain(partitions.map(|partition| partition.error_code))
    }
}

/// How long the leaders have to hand over. Clients close the connection after the timeout, so the response must come before.
fn time_for(timeout_ms: i32) -> Duration {
    let timeout = millis(timeout_ms);
    (timeout / 10 * 9).clamp(MOVES_MIN, MOVES_MAX)
}

/// Returns once the leaders have handed over, or after `time`.
async fn elect(
    broker: &Rc<Broker>,
    election: ElectionType,
    partitions: Option<Vec<(String, Vec<i32>)>>,
    time: Duration,
) -> Result<Elected, Refusal> {
    let begin =
        move |active: &mut Active| active.elect_leaders(election, partitions.as_deref(), time);
    let elected = decide_as(broker, begin).await?;
    if election == ElectionType::Unclean {
        return Ok(elected);
    }
    let planned = elected.iter().map(|(topic, results)| {
        let planned = results.iter().filter(|(_, result)| result.is_ok());
        (topic.clone(), planned.map(|(index, _)| *index).collect())
    });
    await_moves(broker, planned.collect(), time).await?;
    decide_as(broker, move |active| Decision::read(active.check_preferred(elected))).await
}

/// The response if the whole request is refused. Like Kafka's, it has the error for each partition, too.
fn refused(request: &ElectLeadersRequest, version: i16, refusal: &Refusal) -> ElectLeadersResponse {
    let code = refusal.code as i16;
    let topics = request.topic_partitions.iter().flatten().map(|topic| {
        let partition = |index: &i32| {
            PartitionResult::default()
                .with_partition_id(*index)
                .with_error_code(code)
                .with_error_message(Some(string(refusal.text())))
        };
        ReplicaElectionResult::default()
            .with_topic(topic.topic.clone())
            .with_partition_result(topic.partitions.iter().map(partition).collect())
    });
    ElectLeadersResponse::default()
        .with_error_code(if version >= ERROR_SINCE { code } else { 0 })
        .with_replica_election_results(topics.collect())
}

fn result(index: i32, elected: Result<(), ApiError>) -> PartitionResult {
    let result = PartitionResult::default().with_partition_id(index);
    match elected.map_err(Refusal::from) {
        Ok(()) => result.with_error_message(None),
        Err(refusal) => result
            .with_error_code(refusal.code as i16)
            .with_error_message(Some(string(refusal.text()))),
    }
}

/// The request with its first error, and each partition that got a leader.
fn changes(_: &ElectLeadersRequest, response: &ElectLeadersResponse) -> Vec<Change> {
    let first = ElectLeadersRequest::errors(response).find(|code| *code != 0);
    let elected = response.replica_election_results.iter().flat_map(|topic| {
        topic.partition_result.iter().filter(|it| it.error_code == 0).map(|it| {
            change("TOPIC", &topic.topic, Some(&format!("partition {}", it.partition_id)), 0)
        })
    });
    once(change("CLUSTER", "", None, first.unwrap_or(0))).chain(elected).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_comes_before_the_timeout_of_the_client_and_of_a_forwarding_broker() {
        let times = [-1, 100, 2_000, 20_000, i32::MAX].map(|ms| time_for(ms).as_millis());
        assert_eq!(times, [1_000, 1_000, 1_800, 18_000, 25_000]);
    }

    #[test]
    fn a_refused_election_does_not_hide_another_from_the_audit_log() {
        let not_needed =
            PartitionResult::default().with_error_code(ErrorCode::ElectionNotNeeded as i16);
        let topic =
            ReplicaElectionResult::default().with_topic(topic_name("t")).with_partition_result(
                vec![not_needed, PartitionResult::default().with_partition_id(1)],
            );
        let response = ElectLeadersResponse::default().with_replica_election_results(vec![topic]);
        let changes = changes(&ElectLeadersRequest::default(), &response);
        let lines: Vec<_> = changes.iter().map(|it| [&*it.name, &it.details, &it.error]).collect();
        assert_eq!(lines, [["", "", "ELECTION_NOT_NEEDED"], ["t", "partition 1", ""]]);
    }
}
