//! What a request has changed, for the audit log. Passwords and secret configs are left out.

use crate::metrics::errors;
use flowstone_audit::{Change, constant, kept};
use flowstone_config::server_key;
use flowstone_controller::ScramMechanism;
use flowstone_metadata::ResourceKind;
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};
use flowstone_wire::messages::alter_client_quotas_request::EntryData;
use flowstone_wire::messages::create_topics_request::CreatableTopic;
use flowstone_wire::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use flowstone_wire::{
    Api, ErrorCode, RequestBody as Asked, ResponseBody as Answer, StrBytes, uuid_from_wire,
};
use std::collections::BTreeMap;
use std::collections::HashMap;

const CLUSTER: &str = "CLUSTER";

/// Whether requests of this API change the cluster: by the permissions that they need.
pub fn is_change(api: Api) -> bool {
    use AclOperation::{Alter, AlterConfigs, Create, Delete};
    // The first lets the broker create topics, with a request of its own. The second lists controllers.
    let reads = matches!(api, Api::Metadata | Api::DescribeCluster);
    let mut needs = api.row().needs.iter().flat_map(|need| need.any_of);
    !reads
        && needs.any(|(operation, _)| matches!(operation, Alter | AlterConfigs | Create | Delete))
}

/// The changes that a request has asked for, with their errors. What its client was not allowed to do is left out: that is a
/// denial.
pub fn changes(asked: &Asked, answer: &Answer) -> Vec<Change> {
    let mut found = match (asked, answer) {
        (Asked::CreateTopics(asked), Answer::CreateTopics(answer)) if !asked.validate_only => {
            let details = asked.topics.iter().map(|topic| (&**topic.name, new_topic(topic)));
            let details: BTreeMap<&str, String> = details.collect();
            let topics = answer.topics.iter().map(|topic| (&**topic.name, topic.error_code));
            of_topics(&details, topics)
        }
        (Asked::CreatePartitions(asked), Answer::CreatePartitions(answer))
            if !asked.validate_only =>
        {
            let details = asked.topics.iter();
            let details = details.map(|it| (&**it.name, format!("partitions={}", it.count)));
            let topics = answer.results.iter().map(|topic| (&**topic.name, topic.error_code));
            of_topics(&details.collect(), topics)
        }
        (_, Answer::DeleteTopics(answer)) => {
            let topics = answer.responses.iter().map(|topic| {
                let id = || uuid_from_wire(topic.topic_id).to_string();
                let name = topic.name.as_ref().map_or_else(id, |name| name.to_string());
                change("TOPIC", &name, None, topic.error_code)
            });
            topics.collect()
        }
        (Asked::DeleteRecords(asked), Answer::DeleteRecords(answer)) => {
            let offsets = asked.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|it| ((&**topic.name, it.partition_index), it.offset))
            });
            let offsets: BTreeMap<(&str, i32), i64> = offsets.collect();
            let partitions = answer.topics.iter().flat_map(|topic| {
                let name = &**topic.name;
                topic.partitions.iter().map(move |it| (name, it.partition_index, it.error_code))
            });
            let partitions = partitions.map(|(name, index, code)| {
                let offset = offsets.get(&(name, index)).copied().unwrap_or(-1);
                let details = format!("partition {index} before offset {offset}");
                change("TOPIC", name, Some(&details), code)
            });
            partitions.collect()
        }
        (Asked::AlterConfigs(asked), Answer::AlterConfigs(answer)) if !asked.validate_only => {
            let details = asked.resources.iter().map(|resource| {
                let kind = resource.resource_type;
                let configs = resource.configs.iter();
                let configs = configs.map(|it| set(kind, &it.name, "=", it.value.as_ref()));
                ((kind, &*resource.resource_name), format!("only {}", listed(configs)))
            });
            let resources = answer.responses.iter();
            let resources =
                resources.map(|it| (it.resource_type, &*it.resource_name, it.error_code));
            of_configs(&details.collect(), resources)
        }
        (Asked::IncrementalAlterConfigs(asked), Answer::IncrementalAlterConfigs(answer))
            if !asked.validate_only =>
        {
            let details = asked.resources.iter().map(|resource| {
                let kind = resource.resource_type;
                let configs = resource.configs.iter().map(|it| match it.config_operation {
                    0 => set(kind, &it.name, "=", it.value.as_ref()),
                    1 => format!("delete {}", it.name.escape_debug()),
                    2 => set(kind, &it.name, "+=", it.value.as_ref()),
                    _ => set(kind, &it.name, "-=", it.value.as_ref()),
                });
                ((kind, &*resource.resource_name), listed(configs))
            });
            let resources = answer.responses.iter();
            let resources =
                resources.map(|it| (it.resource_type, &*it.resource_name, it.error_code));
            of_configs(&details.collect(), resources)
        }
        (Asked::CreateAcls(asked), Answer::CreateAcls(answer)) => {
            let acls = asked.creations.iter().zip(&answer.results).map(|(acl, result)| {
                let pattern = (acl.resource_type, acl.resource_pattern_type, &acl.resource_name);
                let entry = (acl.permission_type, acl.operation, &acl.principal, &acl.host);
                of_acl("add", pattern, entry, result.error_code)
            });
            acls.collect()
        }
        (_, Answer::DeleteAcls(answer)) => {
            let refused = answer.filter_results.iter().filter(|filter| filter.error_code != 0);
            let refused = refused.map(|filter| change(CLUSTER, "", None, filter.error_code));
            let acls = answer.filter_results.iter().flat_map(|filter| &filter.matching_acls);
            let removed = acls.map(|acl| {
                let pattern = (acl.resource_type, acl.pattern_type, &acl.resource_name);
                let entry = (acl.permission_type, acl.operation, &acl.principal, &acl.host);
                of_acl("remove", pattern, entry, acl.error_code)
            });
            refused.chain(removed).collect()
        }
        (Asked::AlterUserScramCredentials(asked), Answer::AlterUserScramCredentials(answer)) => {
            let set = asked.upsertions.iter().map(|it| (&it.name, "set", it.mechanism));
            let removed = asked.deletions.iter().map(|it| (&it.name, "remove", it.mechanism));
            let mut all: HashMap<&str, Vec<String>> = HashMap::new();
            for (user, verb, by) in set.chain(removed) {
                all.entry(user).or_default().push(format!("{verb} {}", mechanism(by)));
            }
            let users = answer.results.iter().map(|result| {
                let details = listed(all.get(&*result.user).into_iter().flatten().cloned());
                change("USER", &result.user, Some(&details), result.error_code)
            });
            users.collect()
        }
        (Asked::AlterClientQuotas(asked), Answer::AlterClientQuotas(answer))
            if !asked.validate_only =>
        {
            let entries = asked.entries.iter().zip(&answer.entries);
            entries.map(|(entry, result)| of_quota(entry, result.error_code)).collect()
        }
        (_, Answer::DeleteGroups(answer)) => {
            let groups = answer.results.iter();
            groups.map(|group| change("GROUP", &group.group_id, None, group.error_code)).collect()
        }
        (Asked::OffsetDelete(asked), Answer::OffsetDelete(answer)) => {
            let topics = listed(asked.topics.iter().map(|topic| topic.name.to_string()));
            let details = format!("remove the offsets of {topics}");
            vec![change("GROUP", &asked.group_id, Some(&details), answer.error_code)]
        }
        (
            Asked::AlterPartitionReassignments(asked),
            Answer::AlterPartitionReassignments(answer),
        ) => {
            let errors = answer.responses.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|it| ((&**topic.name, it.partition_index), it.error_code))
            });
            let errors: BTreeMap<(&str, i32), i16> = errors.collect();
            let partitions = asked.topics.iter().flat_map(|topic| {
                let name = &**topic.name;
                topic.partitions.iter().map(move |partition| (name, partition))
            });
            let partitions = partitions.map(|(name, partition)| {
                let index = partition.partition_index;
                let to = partition.replicas.iter().flatten().map(|id| id.0.to_string());
                let details = match &partition.replicas {
                    Some(_) => format!("partition {index} to {}", listed(to)),
                    None => format!("partition {index} stays where it is"),
                };
                let code = errors.get(&(name, index)).copied().unwrap_or(answer.error_code);
                change("TOPIC", name, Some(&details), code)
            });
            partitions.collect()
        }
        (Asked::AlterReplicaLogDirs(asked), Answer::AlterReplicaLogDirs(answer)) => {
            of_moves(asked, answer)
        }
        (Asked::UpdateFeatures(asked), Answer::UpdateFeatures(answer)) if !asked.validate_only => {
            let features = asked.feature_updates.iter().map(|it| {
                let details = format!("level {}", it.max_version_level);
                change("FEATURE", &it.feature, Some(&details), answer.error_code)
            });
            features.collect()
        }
        (Asked::UnregisterBroker(asked), Answer::UnregisterBroker(answer)) => {
            vec![change("BROKER", &asked.broker_id.0.to_string(), None, answer.error_code)]
        }
        (Asked::AddRaftVoter(asked), Answer::AddRaftVoter(answer)) => {
            vec![change("VOTER", &asked.voter_id.to_string(), None, answer.error_code)]
        }
        (Asked::RemoveRaftVoter(asked), Answer::RemoveRaftVoter(answer)) => {
            vec![change("VOTER", &asked.voter_id.to_string(), None, answer.error_code)]
        }
        // These were only checked.
        (
            Asked::CreateTopics(_)
            | Asked::CreatePartitions(_)
            | Asked::AlterConfigs(_)
            | Asked::IncrementalAlterConfigs(_)
            | Asked::AlterClientQuotas(_)
            | Asked::UpdateFeatures(_),
            _,
        ) => Vec::new(),
        (_, answer) => {
            let mut first = 0;
            errors::each(answer, |code| first = if first == 0 { code } else { first });
            vec![change(CLUSTER, "", None, first)]
        }
    };
    found.retain(|change| !change.error.ends_with("_AUTHORIZATION_FAILED"));
    found
}

/// A change with Kafka's error code.
pub fn change(resource: &'static str, name: &str, details: Option<&String>, code: i16) -> Change {
    let error = match ErrorCode::from_number(code) {
        Some(ErrorCode::None) => String::new(),
        Some(code) => code.name().to_owned(),
        None => code.to_string(),
    };
    let details = details.map(|details| kept(details)).unwrap_or_default();
    Change { resource, name: kept(name), details, error }
}

fn of_topics<'a>(
    details: &BTreeMap<&str, String>,
    topics: impl Iterator<Item = (&'a str, i16)>,
) -> Vec<Change> {
    topics.map(|(name, code)| change("TOPIC", name, details.get(name), code)).collect()
}

fn of_moves(
    asked: &AlterReplicaLogDirsRequest,
    answer: &AlterReplicaLogDirsResponse,
) -> Vec<Change> {
    let mut paths = BTreeMap::new();
    for dir in &asked.dirs {
        for topic in &dir.topics {
            paths
                .extend(topic.partitions.iter().map(|index| ((&**topic.name, *index), &*dir.path)));
        }
    }
    let partitions = answer.results.iter().flat_map(|topic| {
        let name = &**topic.topic_name;
        topic.partitions.iter().map(move |it| (name, it.partition_index, it.error_code))
    });
    let partitions = partitions.map(|(name, index, code)| {
        let path = kept(paths.get(&(name, index)).copied().unwrap_or_default());
        change("TOPIC", name, Some(&format!("partition {index} to log directory {path}")), code)
    });
    partitions.collect()
}

fn listed(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

fn new_topic(topic: &CreatableTopic) -> String {
    let (kind, configs) = (ResourceKind::Topic.number(), topic.configs.iter());
    let configs = configs.map(|it| set(kind, &it.name, "=", it.value.as_ref()));
    let counts = [
        format!("partitions={}", topic.num_partitions),
        format!("replication factor={}", topic.replication_factor),
    ];
    listed(counts.into_iter().chain(configs))
}

/// A config that is set. Its value is shown if it cannot be a secret.
fn set(kind: i8, name: &str, how: &str, value: Option<&StrBytes>) -> String {
    let is_of_broker = ResourceKind::from_number(kind) == Some(ResourceKind::Broker);
    let is_shown = !is_of_broker || server_key(name).is_some_and(|key| !key.is_sensitive());
    let name = name.escape_debug();
    match value {
        Some(value) if is_shown => format!("{name}{how}{:?}", &**value),
        Some(_) => format!("{name}{how}[hidden]"),
        None => format!("{name}{how}null"),
    }
}

/// Changes of configs, with the details by type and name of the resource.
fn of_configs<'a>(
    details: &BTreeMap<(i8, &str), String>,
    resources: impl Iterator<Item = (i8, &'a str, i16)>,
) -> Vec<Change> {
    let changes = resources.map(|(kind, name, code)| {
        let resource = match ResourceKind::from_number(kind) {
            Some(ResourceKind::Topic) => "TOPIC",
            Some(ResourceKind::Broker) => "BROKER",
            Some(ResourceKind::ClientMetrics) => "CLIENT_METRICS",
            Some(ResourceKind::Group) => "GROUP",
            None => "BROKER_LOGGER",
        };
        change(resource, name, details.get(&(kind, name)), code)
    });
    changes.collect()
}

fn of_quota(entry: &EntryData, code: i16) -> Change {
    let entity = entry.entity.iter().map(|part| match &part.entity_name {
        Some(name) => format!("{}={:?}", part.entity_type.escape_debug(), &**name),
        None => format!("{}=default", part.entity_type.escape_debug()),
    });
    let details = entry.ops.iter().map(|op| {
        let key = op.key.escape_debug();
        if op.remove { format!("delete {key}") } else { format!("{key}={}", op.value) }
    });
    change("QUOTA", &listed(entity), Some(&listed(details)), code)
}

fn of_acl(
    verb: &str,
    (resource, pattern, name): (i8, i8, &StrBytes),
    (permission, operation, principal, host): (i8, i8, &StrBytes, &StrBytes),
    code: i16,
) -> Change {
    let named = |name: Option<String>| name.unwrap_or_default();
    let details = format!(
        "{verb}: {} {:?} {} from host {:?}, {}",
        named(AclPermission::from_number(permission).map(constant)),
        &**principal,
        named(AclOperation::from_number(operation).map(constant)),
        &**host,
        named(AclPattern::from_number(pattern).map(constant)),
    );
    let resource = match AclResource::from_number(resource) {
        Some(AclResource::Topic) => "TOPIC",
        Some(AclResource::Group) => "GROUP",
        Some(AclResource::Cluster) | None => CLUSTER,
        Some(AclResource::TransactionalId) => "TRANSACTIONAL_ID",
        Some(AclResource::DelegationToken) => "DELEGATION_TOKEN",
        Some(AclResource::User) => "USER",
    };
    change(resource, name, Some(&details), code)
}

fn mechanism(number: i8) -> &'static str {
    match ScramMechanism::from_number(number) {
        Some(ScramMechanism::Sha256) => "SCRAM-SHA-256",
        Some(ScramMechanism::Sha512) => "SCRAM-SHA-512",
        None => "an unknown mechanism",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
    use flowstone_wire::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
    use flowstone_wire::messages::incremental_alter_configs_request::{
        AlterConfigsResource, AlterableConfig,
    };
    use flowstone_wire::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
    use flowstone_wire::messages::{
        AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
        IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    };
    use flowstone_wire::string;

    #[test]
    fn requests_that_change_the_cluster_are_known_by_their_permissions() {
        let changes: Vec<&str> =
            Api::ALL.iter().filter(|api| is_change(**api)).map(|api| api.row().name).collect();
        for api in ["CreateTopics", "DeleteRecords", "CreateAcls", "AlterConfigs", "OffsetDelete"] {
            assert!(changes.contains(&api), "{api}");
        }
        for api in ["Produce", "Fetch", "Metadata", "DescribeConfigs", "DescribeCluster"] {
            assert!(!changes.contains(&api), "{api}");
        }
    }

    #[test]
    fn no_secret_is_in_the_details() {
        let config = |name: &str, value: &str| {
            AlterableConfig::default().with_name(string(name)).with_value(Some(string(value)))
        };
        let configs = vec![
            config("ssl.keystore.password", "hunter2"),
            config("listener.name.a.plain.sasl.jaas.config", "hunter2"),
            config("log.retention.ms", "7"),
        ];
        let resource = AlterConfigsResource::default().with_resource_type(4).with_configs(configs);
        let asked = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let answer = AlterConfigsResourceResponse::default().with_resource_type(4);
        let answer = IncrementalAlterConfigsResponse::default().with_responses(vec![answer]);
        let found = changes(&Asked::IncrementalAlterConfigs(asked), &answer.into());
        let want = "ssl.keystore.password=[hidden], listener.name.a.plain.sasl.jaas.config=[hidden], \
                    log.retention.ms=\"7\"";
        assert_eq!((found[0].resource, &*found[0].details), ("BROKER", want));

        let user = ScramCredentialUpsertion::default()
            .with_name(string("anna"))
            .with_mechanism(2)
            .with_salted_password(b"hunter2".to_vec().into());
        let asked = AlterUserScramCredentialsRequest::default().with_upsertions(vec![user]);
        let answer = |code| {
            let result = AlterUserScramCredentialsResult::default().with_user(string("anna"));
            let results = vec![result.with_error_code(code)];
            AlterUserScramCredentialsResponse::default().with_results(results).into()
        };
        let asked = Asked::AlterUserScramCredentials(asked);
        let found = changes(&asked, &answer(0));
        let want = ("USER", "anna", "set SCRAM-SHA-512", "");
        let Change { resource, name, details, error } = &found[0];
        assert_eq!((*resource, &**name, &**details, &**error), want);
        assert_eq!(changes(&asked, &answer(3))[0].error, "UNKNOWN_TOPIC_OR_PARTITION");
        assert!(changes(&asked, &answer(31)).is_empty(), "a denial has a line of its own");
    }
}
