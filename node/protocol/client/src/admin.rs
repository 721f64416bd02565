//! What a copy of a cluster needs besides records: topics, their configs, ACLs, and the offsets of groups.
//!
//! Each call is one attempt. [`Cluster::retry`] repeats it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_plan::Acl;
use flowstone_schema::extensions::FOR_RESTORE;
use flowstone_wire::messages::create_acls_request::AclCreation;
use flowstone_wire::messages::create_partitions_request::CreatePartitionsTopic;
use flowstone_wire::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use flowstone_wire::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use flowstone_wire::messages::offset_fetch_request::OffsetFetchRequestGroup;
use flowstone_wire::messages::{
    CreateAclsRequest, CreatePartitionsRequest, CreateTopicsRequest, DescribeAclsRequest,
    DescribeConfigsRequest, GroupId, IncrementalAlterConfigsRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use flowstone_wire::{ErrorCode, string, topic_name};

use crate::topic_configs::{tiering_probe, unlisted};
use crate::{Cluster, Error, Network, check};
use flowstone_config::TopicTiering;

/// Kafka's resource type of a topic, for configs and for ACLs.
const TOPIC: i8 = 2;
/// Kafka's resource type of a group, for configs.
const GROUP: i8 = 32;
/// The sources of a config that is set on a topic or on a group itself.
const OWN_SOURCES: [i8; 2] = [1, 8];
/// The value of an ACL filter's field that matches everything.
const ANY: i8 = 1;
/// The pattern type of a filter for the literal, prefixed and wildcard ACLs that apply to a name.
const MATCH: i8 = 2;
/// Kafka's resource type of a broker, for configs.
const BROKER: i8 = 4;
/// First version of OffsetFetch that asks for several groups.
const GROUPS_SINCE: i16 = 8;

/// Configs by their keys.
pub type Configs = BTreeMap<String, String>;

/// The committed offsets of a group, by topic and partition.
pub type GroupOffsets = BTreeMap<(String, i32), Committed>;

/// A topic to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: i32,
    /// The number of its replicas, or -1 for the cluster's default.
    pub replication_factor: i16,
    /// Its configs.
    pub configs: Configs,
}

/// The configs of a topic, without the sensitive and the read-only ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TopicConfigs {
    /// Those that are set on the topic.
    pub own: Configs,
    /// All values in force, with the broker's defaults.
    pub effective: Configs,
}

/// A committed offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The next offset to read.
    pub offset: i64,
    /// The consumer's text.
    pub metadata: String,
}

/// What messages call a resource of this type.
const fn kind(resource_type: i8) -> &'static str {
    if resource_type == GROUP { "group" } else { "topic" }
}

/// Whether configs have passed a validation.
fn is_accepted(validation: Result<(), Error>) -> Result<bool, Error> {
    match validation {
        Err(error) if error.is(ErrorCode::InvalidConfig) => Ok(false),
        other => other.map(|()| true),
    }
}

impl<N: Network> Cluster<N> {
    /// Creates a topic.
    pub async fn create_topic(&mut self, topic: &NewTopic) -> Result<(), Error> {
        self.ask_for_topic(topic, false).await.map(drop)
    }

    /// Asks whether the topic could be created.
    pub async fn validate_topic(&mut self, topic: &NewTopic) -> Result<(), Error> {
        self.ask_for_topic(topic, true).await.map(drop)
    }

    /// The effective configs that a new topic of this name would have. Empty if the cluster does not tell them: before
    /// Kafka 2.4, or without the permission DescribeConfigs. They include the `wanted` keys that the cluster takes without listing them.
    /// A wanted `remote.storage.enable` is left out if the cluster has no tiered storage.
    pub async fn topic_defaults(
        &mut self,
        topic: &NewTopic,
        wanted: &Configs,
    ) -> Result<Configs, Error> {
        let mut bare = NewTopic { configs: Configs::new(), ..topic.clone() };
        let mut defaults = match self.ask_for_topic(&bare, true).await {
            // The cluster's rules for topics spare a topic whose configs mark it as a copy.
            Err(error) if error.is(ErrorCode::PolicyViolation) && !topic.configs.is_empty() => {
                bare.configs.clone_from(&topic.configs);
                self.ask_for_topic(&bare, true).await?
            }
            defaults => defaults?,
        };
        defaults.retain(|key, _| !bare.configs.contains_key(key));
        let with = |mut configs: Configs| {
            configs.extend(bare.configs.clone());
            NewTopic { configs, ..bare.clone() }
        };
        let unlisted = unlisted(wanted, &defaults);
        if !unlisted.is_empty() && is_accepted(self.validate_topic(&with(unlisted.clone())).await)?
        {
            defaults.extend(unlisted);
        }
        if let Some(configs) = tiering_probe(wanted, &defaults)
            && !is_accepted(self.validate_topic(&with(configs)).await)?
        {
            defaults.remove(TopicTiering::KEY);
        }
        Ok(defaults)
    }

    /// Adds to the `effective` configs of a topic the defaults of the `wanted` keys that the cluster takes without listing them.
    /// A wanted `remote.storage.enable` is left out if the cluster has no tiered storage.
    pub async fn add_unlisted_defaults(
        &mut self,
        topic: &str,
        wanted: &Configs,
        effective: &mut Configs,
    ) -> Result<(), Error> {
        let defaults = unlisted(wanted, effective);
        if !defaults.is_empty()
            && is_accepted(self.ask_for_configs((TOPIC, topic), &defaults, &[], true).await)?
        {
            effective.extend(defaults);
        }
        if let Some(probe) = tiering_probe(wanted, effective)
            && !is_accepted(self.ask_for_configs((TOPIC, topic), &probe, &[], true).await)?
        {
            effective.remove(TopicTiering::KEY);
        }
        Ok(())
    }

    async fn ask_for_topic(
        &mut self,
        topic: &NewTopic,
        validate_only: bool,
    ) -> Result<Configs, Error> {
        let configs = topic.configs.iter().map(|(key, value)| {
            CreatableTopicConfig::default().with_name(string(key)).with_value(Some(string(value)))
        });
        let new = CreatableTopic::default()
            .with_name(topic_name(&topic.name))
            .with_num_partitions(topic.partitions)
            .with_replication_factor(topic.replication_factor)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![new])
            .with_validate_only(validate_only)
            .with_timeout_ms(self.timeout_ms());
        let mut effective = Configs::new();
        for it in self.call_any(|_| request).await?.topics {
            let what = || format!("creation of topic {}", topic.name);
            check(what, it.error_code, it.error_message.as_deref())?;
            let configs = it.configs.into_iter().flatten();
            effective.extend(
                configs.filter_map(|it| Some((it.name.to_string(), it.value?.to_string()))),
            );
        }
        Ok(effective)
    }

    /// Raises the number of a topic's partitions to `count`.
    pub async fn create_partitions(&mut self, topic: &str, count: i32) -> Result<(), Error> {
        let more = CreatePartitionsTopic::default()
            .with_name(topic_name(topic))
            .with_count(count)
            .with_assignments(None);
        let mut request = CreatePartitionsRequest::default()
            .with_topics(vec![more])
            .with_timeout_ms(self.timeout_ms());
        if self.is_restoring {
            request = request.with_tag(FOR_RESTORE, Bytes::new());
        }
        self.call_any(|_| request).await?.results.iter().try_for_each(|it| {
            check(
                || format!("new partitions of topic {topic}"),
                it.error_code,
                it.error_message.as_deref(),
            )
        })
    }

    /// The configs of one topic.
    pub async fn topic_config(&mut self, topic: &str) -> Result<TopicConfigs, Error> {
        let found = self.topic_configs(&[topic.to_owned()]).await?.remove(topic);
        found.ok_or_else(|| {
            Error::Invalid(format!("the configs of topic {topic} are missing in the response"))
        })?
    }

    /// The configs of several topics, with one request.
    pub async fn topic_configs(
        &mut self,
        topics: &[String],
    ) -> Result<BTreeMap<String, Result<TopicConfigs, Error>>, Error> {
        self.configs(TOPIC, topics, None).await
    }

    /// The same, but only with these keys.
    pub async fn some_topic_configs(
        &mut self,
        topics: &[String],
        keys: &[&str],
    ) -> Result<BTreeMap<String, Result<TopicConfigs, Error>>, Error> {
        self.configs(TOPIC, topics, Some(keys)).await
    }

    /// The configs that are set on a group.
    pub async fn group_configs(&mut self, group: &str) -> Result<Configs, Error> {
        let found = self.configs(GROUP, &[group.to_owned()], None).await?.remove(group);
        Ok(found.transpose()?.unwrap_or_default().own)
    }

    async fn configs(
        &mut self,
        resource_type: i8,
        names: &[String],
        keys: Option<&[&str]>,
    ) -> Result<BTreeMap<String, Result<TopicConfigs, Error>>, Error> {
        let resources = names.iter().map(|name| {
            DescribeConfigsResource::default()
                .with_resource_type(resource_type)
                .with_resource_name(string(name))
                .with_configuration_keys(
                    keys.map(|keys| keys.iter().map(|it| string(*it)).collect()),
                )
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        let results = self.call_any(|_| request).await?.results.into_iter().map(|result| {
            let name = result.resource_name.to_string();
            let mut configs = TopicConfigs::default();
            for config in result.configs.iter().filter(|it| !it.read_only && !it.is_sensitive) {
                let Some(value) = &config.value else { continue };
                if OWN_SOURCES.contains(&config.config_source) {
                    configs.own.insert(config.name.to_string(), value.to_string());
                }
                configs.effective.insert(config.name.to_string(), value.to_string());
            }
            let what = || format!("configs of {} {name}", kind(resource_type));
            let found = check(what, result.error_code, result.error_message.as_deref());
            (name, found.map(|()| configs))
        });
        Ok(results.collect())
    }

    /// Sets and deletes configs of a topic, all or none.
    pub async fn alter_topic_configs(
        &mut self,
        topic: &str,
        set: &Configs,
        delete: &[String],
    ) -> Result<(), Error> {
        self.ask_for_configs((TOPIC, topic), set, delete, false).await
    }

    /// Sets configs of a group.
    pub async fn set_group_configs(&mut self, group: &str, set: &Configs) -> Result<(), Error> {
        self.ask_for_configs((GROUP, group), set, &[], false).await
    }

    async fn ask_for_configs(
        &mut self,
        (resource_type, name): (i8, &str),
        set: &Configs,
        delete: &[String],
        validate_only: bool,
    ) -> Result<(), Error> {
        let config = |key: &String| AlterableConfig::default().with_name(string(key));
        let set = set.iter().map(|(key, value)| config(key).with_value(Some(string(value))));
        let delete = delete.iter().map(|key| config(key).with_config_operation(1).with_value(None));
        let resource = AlterConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(string(name))
            .with_configs(set.chain(delete).collect());
        let mut request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource])
            .with_validate_only(validate_only);
        if self.is_restoring {
            request = request.with_tag(FOR_RESTORE, Bytes::new());
        }
        self.call_any(|_| request).await?.responses.iter().try_for_each(|it| {
            check(
                || format!("change of the configs of {} {name}", kind(resource_type)),
                it.error_code,
                it.error_message.as_deref(),
            )
        })
    }

    /// All ACLs. A cluster without an authorizer has none.
    pub async fn acls(&mut self) -> Result<BTreeSet<Acl>, Error> {
        Ok(self.acls_if_enabled(None).await?.unwrap_or_default())
    }

    /// The ACLs that apply to a topic, or all ACLs. `None` if the cluster has no authorizer.
    pub async fn acls_if_enabled(
        &mut self,
        topic: Option<&str>,
    ) -> Result<Option<BTreeSet<Acl>>, Error> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(topic.map_or(ANY, |_| TOPIC))
            .with_resource_name_filter(topic.map(string))
            .with_pattern_type_filter(topic.map_or(ANY, |_| MATCH))
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.call_any(|_| request).await?;
        if response.error_code == ErrorCode::SecurityDisabled as i16 {
            return Ok(None);
        }
        check(|| "ACLs".to_owned(), response.error_code, response.error_message.as_deref())?;
        let acls = response.resources.iter().flat_map(|resource| {
            resource.acls.iter().map(|acl| Acl {
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.to_string(),
                pattern_type: resource.pattern_type,
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation,
                permission: acl.permission_type,
            })
        });
        Ok(Some(acls.collect()))
    }

    /// Whether everybody may use a topic without ACLs. `None` if the cluster does not tell this principal.
    pub async fn is_open_without_acls(&mut self) -> Result<Option<bool>, Error> {
        const KEY: &str = "allow.everyone.if.no.acl.found";
        self.refresh(Some(&[])).await?;
        let Some(&broker) = self.brokers.keys().next() else { return Ok(None) };
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(string(broker.to_string()))
            .with_configuration_keys(Some(vec![string(KEY)]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let results = self.call(broker, |_| request).await?.results;
        let found = results.iter().flat_map(|it| &it.configs).find(|it| &*it.name == KEY);
        Ok(found.and_then(|it| Some(it.value.as_ref()?.trim().eq_ignore_ascii_case("true"))))
    }

    /// Creates ACLs. Those that exist already are no error.
    pub async fn create_acls(&mut self, acls: &[Acl]) -> Result<(), Error> {
        let creations = acls.iter().map(|acl| {
            AclCreation::default()
                .with_resource_type(acl.resource_type)
                .with_resource_name(string(&acl.resource_name))
                .with_resource_pattern_type(acl.pattern_type)
                .with_principal(string(&acl.principal))
                .with_host(string(&acl.host))
                .with_operation(acl.operation)
                .with_permission_type(acl.permission)
        });
        let request = CreateAclsRequest::default().with_creations(creations.collect());
        let response = self.call_any(|_| request).await?;
        response.results.iter().zip(acls).try_for_each(|(it, acl)| {
            check(
                || format!("ACL for {}", acl.resource_name),
                it.error_code,
                it.error_message.as_deref(),
            )
        })
    }

    /// All committed offsets of a group.
    pub async fn group_offsets(
        &mut self,
        coordinator: i32,
        group: &str,
    ) -> Result<GroupOffsets, Error> {
        let id = GroupId(string(group));
        let response = self.call(coordinator, |version| {
            if version < GROUPS_SINCE {
                return OffsetFetchRequest::default().with_group_id(id).with_topics(None);
            }
            let group = OffsetFetchRequestGroup::default().with_group_id(id).with_topics(None);
            OffsetFetchRequest::default().with_groups(vec![group])
        });
        let response = response.await?;
        let what = || format!("offsets of group {group}");
        check(what, response.groups.first().map_or(response.error_code, |it| it.error_code), None)?;
        let mut offsets = GroupOffsets::new();
        // The old and the new form of the response have the same fields in different types.
        macro_rules! take {
            ($topics:expr) => {
                for topic in $topics {
                    for it in topic
                        .partitions
                        .iter()
                        .filter(|it| it.error_code == 0 && it.committed_offset >= 0)
                    {
                        let metadata = it.metadata.as_deref().unwrap_or_default().to_owned();
                        let committed = Committed { offset: it.committed_offset, metadata };
                        offsets.insert((topic.name.to_string(), it.partition_index), committed);
                    }
                }
            };
        }
        take!(&response.topics);
        take!(response.groups.iter().flat_map(|group| &group.topics));
        Ok(offsets)
    }

    /// Commits offsets of a group without members, and without leader epochs. A group with members refuses that with
    /// UNKNOWN_MEMBER_ID.
    pub async fn commit_offsets(
        &mut self,
        coordinator: i32,
        group: &str,
        offsets: &GroupOffsets,
    ) -> Result<(), Error> {
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for ((topic, index), committed) in offsets {
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(committed.offset)
                .with_committed_metadata(Some(string(&committed.metadata)));
            topics.entry(topic).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(topic, partitions)| {
            OffsetCommitRequestTopic::default()
                .with_name(topic_name(topic))
                .with_partitions(partitions)
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(string(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(topics.collect());
        let response = self.call(coordinator, |_| request).await?;
        let mut answers = response.topics.iter().flat_map(|topic| &topic.partitions);
        answers
            .try_for_each(|it| check(|| format!("commit for group {group}"), it.error_code, None))
    }

    /// How long the controller may take, so that its answer arrives in time.
    fn timeout_ms(&self) -> i32 {
        i32::try_from(self.timeout.as_millis() / 2).unwrap_or(i32::MAX)
    }
}
