//! Responses to requests that are refused as a whole: the client lacks a permission on the cluster (`Row::needs_of_whole`
//! says which APIs these are), or the active controller has not answered.

use super::{alter_client_quotas, alter_replica_log_dirs};
use super::{delegation_tokens, delete_topics, describe_client_quotas, elect_leaders};
use crate::refusal::Refusal;
use flowstone_wire::messages::alter_configs_response::AlterConfigsResourceResponse;
use flowstone_wire::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use flowstone_wire::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use flowstone_wire::messages::create_acls_response::AclCreationResult;
use flowstone_wire::messages::create_partitions_response::CreatePartitionsTopicResult;
use flowstone_wire::messages::create_topics_response::CreatableTopicResult;
use flowstone_wire::messages::delete_acls_response::DeleteAclsFilterResult;
use flowstone_wire::messages::incremental_alter_configs_response as alter_configs_resource;
use flowstone_wire::messages::{
    AddRaftVoterResponse, AlterConfigsResponse, AlterPartitionReassignmentsResponse,
    AlterUserScramCredentialsResponse, CreateAclsResponse, CreatePartitionsResponse,
    CreateTopicsResponse, DeleteAclsResponse, DescribeAclsResponse, DescribeLogDirsResponse,
    DescribeQuorumResponse, DescribeUserScramCredentialsResponse, ExpireDelegationTokenResponse,
    IncrementalAlterConfigsResponse, ListConfigResourcesResponse,
    ListPartitionReassignmentsResponse, RemoveRaftVoterResponse, RenewDelegationTokenResponse,
    UnregisterBrokerResponse, UpdateFeaturesResponse,
};
use flowstone_wire::{RequestBody, ResponseBody, string};
use std::collections::BTreeSet;

/// The response to a request of this version. Like Kafka's, it has the error wherever there is room.
pub fn response(version: i16, request: &RequestBody, refusal: &Refusal) -> ResponseBody {
    use RequestBody as Body;
    let (code, text) = (refusal.code as i16, || Some(string(refusal.text())));
    match request {
        Body::DescribeAcls(_) => {
            DescribeAclsResponse::default().with_error_code(code).with_error_message(text()).into()
        }
        Body::CreateAcls(request) => {
            let result =
                AclCreationResult::default().with_error_code(code).with_error_message(text());
            let results = vec![result; request.creations.len()];
            CreateAclsResponse::default().with_results(results).into()
        }
        Body::DeleteAcls(request) => {
            let result =
                DeleteAclsFilterResult::default().with_error_code(code).with_error_message(text());
            let results = vec![result; request.filters.len()];
            DeleteAclsResponse::default().with_filter_results(results).into()
        }
        Body::AlterReplicaLogDirs(request) => {
            alter_replica_log_dirs::refused(request, refusal).into()
        }
        Body::DescribeLogDirs(_) => DescribeLogDirsResponse::default().with_error_code(code).into(),
        Body::ElectLeaders(request) => elect_leaders::refused(version, request, refusal).into(),
        Body::CreateTopics(request) => {
            let topics = request.topics.iter().map(|topic| {
                CreatableTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_error_code(code)
                    .with_error_message(text())
            });
            CreateTopicsResponse::default().with_topics(topics.collect()).into()
        }
        Body::DeleteTopics(request) => delete_topics::refuse_all(version, request, refusal).into(),
        Body::CreatePartitions(request) => {
            let results = request.topics.iter().map(|topic| {
                CreatePartitionsTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_error_code(code)
                    .with_error_message(text())
            });
            CreatePartitionsResponse::default().with_results(results.collect()).into()
        }
        Body::AlterConfigs(request) => {
            let responses = request.resources.iter().map(|resource| {
                AlterConfigsResourceResponse::default()
                    .with_resource_type(resource.resource_type)
                    .with_resource_name(resource.resource_name.clone())
                    .with_error_code(code)
                    .with_error_message(text())
            });
            AlterConfigsResponse::default().with_responses(responses.collect()).into()
        }
        Body::IncrementalAlterConfigs(request) => {
            let responses = request.resources.iter().map(|resource| {
                alter_configs_resource::AlterConfigsResourceResponse::default()
                    .with_resource_type(resource.resource_type)
                    .with_resource_name(resource.resource_name.clone())
                    .with_error_code(code)
                    .with_error_message(text())
            });
            IncrementalAlterConfigsResponse::default().with_responses(responses.collect()).into()
        }
        Body::AlterPartitionReassignments(request) => {
            let topics = request.topics.iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|partition| {
                    ReassignablePartitionResponse::default()
                        .with_partition_index(partition.partition_index)
                        .with_error_code(code)
                        .with_error_message(text())
                });
                ReassignableTopicResponse::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions.collect())
            });
            AlterPartitionReassignmentsResponse::default()
                .with_error_code(code)
                .with_error_message(text())
                .with_responses(topics.collect())
                .into()
        }
        Body::ListPartitionReassignments(_) => ListPartitionReassignmentsResponse::default()
            .with_error_code(code)
            .with_error_message(text())
            .into(),
        Body::DescribeQuorum(_) => DescribeQuorumResponse::default().with_error_code(code).into(),
        Body::UpdateFeatures(_) => UpdateFeaturesResponse::default()
            .with_error_code(code)
            .with_error_message(text())
            .into(),
        Body::UnregisterBroker(_) => UnregisterBrokerResponse::default()
            .with_error_code(code)
            .with_error_message(text())
            .into(),
        Body::ListConfigResources(_) => {
            ListConfigResourcesResponse::default().with_error_code(code).into()
        }
        Body::AddRaftVoter(_) => {
            AddRaftVoterResponse::default().with_error_code(code).with_error_message(text()).into()
        }
        Body::RemoveRaftVoter(_) => RemoveRaftVoterResponse::default()
            .with_error_code(code)
            .with_error_message(text())
            .into(),
        Body::AlterClientQuotas(request) => alter_client_quotas::refused(request, refusal).into(),
        Body::DescribeClientQuotas(_) => describe_client_quotas::refused(refusal).into(),
        Body::DescribeUserScramCredentials(_) => DescribeUserScramCredentialsResponse::default()
            .with_error_code(code)
            .with_error_message(text())
            .into(),
        Body::AlterUserScramCredentials(request) => {
            let deleted = request.deletions.iter().map(|asked| &asked.name);
            let users: BTreeSet<_> =
                deleted.chain(request.upsertions.iter().map(|asked| &asked.name)).collect();
            let results = users.into_iter().map(|user| {
                AlterUserScramCredentialsResult::default()
                    .with_user(user.clone())
                    .with_error_code(code)
                    .with_error_message(text())
            });
            AlterUserScramCredentialsResponse::default().with_results(results.collect()).into()
        }
        Body::CreateDelegationToken(_) => delegation_tokens::not_created(refusal).into(),
        Body::RenewDelegationToken(_) => RenewDelegationTokenResponse::default()
            .with_error_code(code)
            .with_expiry_timestamp_ms(-1)
            .into(),
        Body::ExpireDelegationToken(_) => ExpireDelegationTokenResponse::default()
            .with_error_code(code)
            .with_expiry_timestamp_ms(-1)
            .into(),
        // These ask for each resource, or need no permission, and no controller.
        Body::Produce(_)
        | Body::SaslHandshake(_)
        | Body::SaslAuthenticate(_)
        | Body::Fetch(_)
        | Body::ListOffsets(_)
        | Body::Metadata(_)
        | Body::OffsetCommit(_)
        | Body::OffsetFetch(_)
        | Body::FindCoordinator(_)
        | Body::JoinGroup(_)
        | Body::Heartbeat(_)
        | Body::LeaveGroup(_)
        | Body::SyncGroup(_)
        | Body::DescribeGroups(_)
        | Body::ListGroups(_)
        | Body::ApiVersions(_)
        | Body::DeleteRecords(_)
        | Body::InitProducerId(_)
        | Body::OffsetForLeaderEpoch(_)
        | Body::DescribeConfigs(_)
        | Body::DescribeDelegationToken(_)
        | Body::DeleteGroups(_)
        | Body::OffsetDelete(_)
        | Body::DescribeCluster(_)
        | Body::DescribeProducers(_)
        | Body::DescribeTopicPartitions(_) => {
            unreachable!("{:?} is not refused as a whole", request.api())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::messages::elect_leaders_request::TopicPartitions;
    use flowstone_wire::messages::{self as m};
    use flowstone_wire::{Api, ErrorCode, ReplyTo, RunsOn, topic_name};

    /// Version 0 of ElectLeaders has the error for each partition only.
    #[test]
    fn each_version_of_what_controllers_answer_can_be_refused() {
        let election = TopicPartitions::default().with_topic(topic_name("t"));
        let election = m::ElectLeadersRequest::default()
            .with_topic_partitions(Some(vec![election.with_partitions(vec![3])]));
        let requests: Vec<RequestBody> = vec![
            RequestBody::CreateTopics(m::CreateTopicsRequest::default()),
            RequestBody::DeleteTopics(m::DeleteTopicsRequest::default()),
            RequestBody::CreateAcls(m::CreateAclsRequest::default()),
            RequestBody::DeleteAcls(m::DeleteAclsRequest::default()),
            RequestBody::AlterConfigs(m::AlterConfigsRequest::default()),
            RequestBody::CreatePartitions(m::CreatePartitionsRequest::default()),
            RequestBody::CreateDelegationToken(m::CreateDelegationTokenRequest::default()),
            RequestBody::RenewDelegationToken(m::RenewDelegationTokenRequest::default()),
            RequestBody::ExpireDelegationToken(m::ExpireDelegationTokenRequest::default()),
            RequestBody::ElectLeaders(election),
            RequestBody::IncrementalAlterConfigs(m::IncrementalAlterConfigsRequest::default()),
            RequestBody::AlterPartitionReassignments(
                m::AlterPartitionReassignmentsRequest::default(),
            ),
            RequestBody::ListPartitionReassignments(m::ListPartitionReassignmentsRequest::default()),
            RequestBody::AlterClientQuotas(m::AlterClientQuotasRequest::default()),
            RequestBody::AlterUserScramCredentials(m::AlterUserScramCredentialsRequest::default()),
            RequestBody::DescribeQuorum(m::DescribeQuorumRequest::default()),
            RequestBody::UpdateFeatures(m::UpdateFeaturesRequest::default()),
            RequestBody::UnregisterBroker(m::UnregisterBrokerRequest::default()),
            RequestBody::AddRaftVoter(m::AddRaftVoterRequest::default()),
            RequestBody::RemoveRaftVoter(m::RemoveRaftVoterRequest::default()),
        ];
        let forwarded = Api::ALL.iter().filter(|api| api.row().runs_on == RunsOn::Controller);
        assert!(forwarded.eq(&requests.iter().map(RequestBody::api).collect::<Vec<_>>()));
        for request in &requests {
            let (api, refusal) = (request.api(), ErrorCode::NotController.into());
            for version in api.row().lowest..=api.row().highest {
                let response = response(version, request, &refusal);
                let reply_to = ReplyTo { api, version, correlation_id: 1 };
                assert_eq!(reply_to.encode(&response, &mut Vec::new()).err(), None);
                if let ResponseBody::ElectLeaders(answer) = response {
                    let partition = &answer.replica_election_results[0].partition_result[0];
                    assert_eq!((partition.partition_id, partition.error_code), (3, 41));
                }
            }
        }
    }
}
