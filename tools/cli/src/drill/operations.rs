//! Finds out what a client may do, without a change of the cluster.
//!
//! Brokers check permissions first, so requests that change nothing are enough where there are such. For the rest, brokers tell what
//! a client may do with a resource (KIP-430), if it may describe it.

use super::{Ask, Seen, reason};
use crate::client::Cluster;
use crate::failure::{Failure, check};
use flowstone_types::{AclOperation as Operation, AclResource as Resource};
use flowstone_wire::messages::create_topics_request::CreatableTopic;
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::incremental_alter_configs_request::AlterConfigsResource;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::{
    CreateTopicsRequest, DescribeClusterRequest, DescribeConfigsRequest, DescribeGroupsRequest,
    GroupId, HeartbeatRequest, IncrementalAlterConfigsRequest, MetadataRequest,
};
use flowstone_wire::{ErrorCode, string, topic_name};

/// A topic that is never created: the request is only checked.
const NEW_TOPIC: &str = "flowstone-drill";
/// The operations of a resource that a broker does not tell.
const NOT_TOLD: i32 = i32::MIN;

/// Whether the client may do this.
pub fn attempt(client: &mut Cluster, ask: &Ask, has_groups: bool) -> Seen {
    let name = ask.name.as_str();
    let answer = match (ask.resource, ask.operation) {
        (Resource::Group, _) if !has_groups => {
            return Seen::Unknown("there is no consumer group yet".to_owned());
        }
        (Resource::Topic, Operation::Create) => create(client, name),
        (Resource::Cluster, Operation::Create) => create(client, NEW_TOPIC),
        (_, Operation::DescribeConfigs) => describe_configs(client, ask),
        (_, Operation::AlterConfigs) => alter_configs(client, ask),
        (Resource::Group, Operation::Describe) => client.coordinator(name).map(|_| None),
        (Resource::Group, Operation::Read) => heartbeat(client, name),
        (Resource::Group, _) => of_group(client, name).map(Some),
        (Resource::Topic, _) => of_topic(client, name).map(Some),
        (_, operation) => match of_cluster(client) {
            // It may not describe the cluster. Alter would include that.
            Ok(0) if !matches!(operation, Operation::Describe | Operation::Alter) => {
                let why = "brokers report this only to clients that may describe the cluster";
                return Seen::Unknown(why.to_owned());
            }
            told => told.map(Some),
        },
    };
    match answer {
        Ok(None) => Seen::Yes,
        Ok(Some(NOT_TOLD)) => Seen::Unknown("the broker does not report it".to_owned()),
        Ok(Some(operations)) if operations & 1 << ask.operation.number() != 0 => Seen::Yes,
        Ok(Some(_)) => Seen::No(String::new()),
        Err(Failure::Refused { code, .. }) if is_denial(code) => Seen::No(String::new()),
        Err(failure) => Seen::Unknown(reason(&failure)),
    }
}

fn is_denial(code: i16) -> bool {
    use ErrorCode as E;
    let codes =
        [E::TopicAuthorizationFailed, E::GroupAuthorizationFailed, E::ClusterAuthorizationFailed];
    codes.iter().any(|known| *known as i16 == code)
}

/// What a request says that changes nothing. Any error but a denial comes after the check of the permission.
fn permitted(code: i16) -> Result<Option<i32>, Failure> {
    if is_denial(code) { check(String::new, code, None).map(|()| None) } else { Ok(None) }
}

fn create(client: &mut Cluster, name: &str) -> Result<Option<i32>, Failure> {
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(client.timeout.as_millis() as i32)
        .with_validate_only(true);
    let response = client.call_any(|_| request)?;
    permitted(response.topics.first().map_or(0, |topic| topic.error_code))
}

/// The type and the name of a resource with configs. Those of the cluster are the defaults of all brokers.
fn with_configs(ask: &Ask) -> (i8, &str) {
    match ask.resource {
        Resource::Topic => (2, &ask.name),
        Resource::Group => (32, &ask.name),
        _ => (4, ""),
    }
}

fn describe_configs(client: &mut Cluster, ask: &Ask) -> Result<Option<i32>, Failure> {
    let (kind, name) = with_configs(ask);
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(string(name))
        .with_configuration_keys(Some(Vec::new()));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = client.call_any(|_| request)?;
    permitted(response.results.first().map_or(0, |result| result.error_code))
}

fn alter_configs(client: &mut Cluster, ask: &Ask) -> Result<Option<i32>, Failure> {
    let (kind, name) = with_configs(ask);
    let resource =
        AlterConfigsResource::default().with_resource_type(kind).with_resource_name(string(name));
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(true);
    let response = client.call_any(|_| request)?;
    permitted(response.responses.first().map_or(0, |result| result.error_code))
}

/// A heartbeat of nobody.
fn heartbeat(client: &mut Cluster, group: &str) -> Result<Option<i32>, Failure> {
    let coordinator = client.coordinator(group)?;
    let request =
        HeartbeatRequest::default().with_group_id(GroupId(string(group))).with_generation_id(-1);
    permitted(client.call(coordinator, |_| request)?.error_code)
}

fn of_group(client: &mut Cluster, group: &str) -> Result<i32, Failure> {
    let coordinator = client.coordinator(group)?;
    let request = DescribeGroupsRequest::default()
        .with_groups(vec![GroupId(string(group))])
        .with_include_authorized_operations(true);
    let response = client.call(coordinator, |_| request)?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    check(|| "the group".to_owned(), group.error_code, None)?;
    Ok(group.authorized_operations)
}

fn of_topic(client: &mut Cluster, name: &str) -> Result<i32, Failure> {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    let response = client.call_any(|_| request)?;
    let topic = response.topics.into_iter().next().unwrap_or_default();
    check(|| "the topic".to_owned(), topic.error_code, None)?;
    Ok(topic.topic_authorized_operations)
}

fn of_cluster(client: &mut Cluster) -> Result<i32, Failure> {
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let response = client.call_any(|_| request)?;
    check(|| "the cluster".to_owned(), response.error_code, None)?;
    Ok(response.cluster_authorized_operations)
}
