//! The permissions that the handler of a request may ask for. A policy answers them before the handler runs.
//!
//! A handler that learns names later (Fetch from its session, ListGroups from the coordinators) calls
//! `Permissions::foresee` itself. A question that was not foreseen is denied.

use super::{config_resource, find_coordinator};
use crate::network::client::Client;
use flowstone_access::Question;
use flowstone_metadata::Image;
use flowstone_types::AclOperation::{
    Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite,
    Read, Write,
};
use flowstone_types::AclResource::{Group, Topic, TransactionalId};
use flowstone_types::{AclOperation, Uuid};
use flowstone_wire::{RequestBody, uuid_from_wire};

/// The questions of a request. Those that matter only if the client may describe a resource come once it is known that it may.
pub fn of<'a>(request: &'a RequestBody, client: &Client, image: &'a Image) -> Vec<Question<'a>> {
    use RequestBody as Body;
    let topic = |operation, name: &'a str| Question::new(operation, Topic, name);
    let group = |operation, name: &'a str| Question::new(operation, Group, name);
    let named = |name: Option<&'a str>, id: Uuid| {
        if id.is_zero() { name } else { image.topics.with_id(id).map(|topic| &*topic.name) }
    };
    let every_topic = || image.topics.iter().map(|topic| &*topic.name);
    let configs = |operation: AclOperation, kind, name: &'a str| {
        config_resource::question(operation, kind, name)
    };
    let may =
        |question: &Question<'_>| client.remembered.borrow().answers.get(*question) == Some(true);
    let mut all = Vec::from_iter(request.api().row().needs_of_whole().map(Question::cluster));
    match request {
        Body::Produce(it) => {
            let id = it.transactional_id.as_ref().filter(|id| !id.is_empty());
            all.extend(id.map(|id| Question::new(Write, TransactionalId, id)));
            let names = it.topic_data.iter();
            let names = names.filter_map(|it| named(Some(&it.name), uuid_from_wire(it.topic_id)));
            all.extend(names.map(|name| topic(Write, name)));
        }
        Body::ListOffsets(it) => all.extend(it.topics.iter().map(|it| topic(Describe, &it.name))),
        Body::Metadata(it) => {
            let names: Vec<&str> = match &it.topics {
                Some(topics) if client.version > 0 || !topics.is_empty() => (topics.iter())
                    .filter_map(|it| {
                        named(it.name.as_ref().map(|it| &***it), uuid_from_wire(it.topic_id))
                    })
                    .collect(),
                Some(_) | None => every_topic().collect(),
            };
            for name in names {
                all.push(topic(Describe, name));
                if !may(&topic(Describe, name)) {
                    continue;
                }
                if it.include_topic_authorized_operations {
                    all.extend(topic(Describe, name).each_operation());
                }
                // Versions without the field have its default, which allows the creation.
                if it.allow_auto_topic_creation && image.topics.named(name).is_none() {
                    all.extend([Question::cluster(Create), topic(Create, name)]);
                }
            }
            if it.include_cluster_authorized_operations {
                all.extend(Question::cluster(Describe).each_operation());
            }
        }
        Body::OffsetCommit(it) => {
            all.push(group(Read, &it.group_id));
            let names = it.topics.iter();
            let names = names.filter_map(|it| named(Some(&it.name), uuid_from_wire(it.topic_id)));
            all.extend(names.map(|name| topic(Read, name)));
        }
        Body::OffsetFetch(it) => {
            if it.groups.is_empty() {
                all.push(group(Describe, &it.group_id));
                all.extend(it.topics.iter().flatten().map(|it| topic(Describe, &it.name)));
            }
            for it in &it.groups {
                all.push(group(Describe, &it.group_id));
                let names = it.topics.iter().flatten();
                let names =
                    names.filter_map(|it| named(Some(&it.name), uuid_from_wire(it.topic_id)));
                all.extend(names.map(|name| topic(Describe, name)));
            }
        }
        Body::FindCoordinator(it) => {
            let single = it.coordinator_keys.is_empty().then_some(&it.key);
            let keys = it.coordinator_keys.iter().chain(single);
            all.extend(keys.filter_map(|key| find_coordinator::question(it.key_type, key)));
        }
        Body::JoinGroup(it) => all.push(group(Read, &it.group_id)),
        Body::Heartbeat(it) => all.push(group(Read, &it.group_id)),
        Body::LeaveGroup(it) => all.push(group(Read, &it.group_id)),
        Body::SyncGroup(it) => all.push(group(Read, &it.group_id)),
        Body::DescribeGroups(it) => {
            for name in &it.groups {
                all.push(group(Describe, name));
                if it.include_authorized_operations && may(&group(Describe, name)) {
                    all.extend(group(Describe, name).each_operation());
                }
            }
        }
        Body::ListGroups(_) => all.push(Question::cluster(Describe)),
        Body::DeleteGroups(it) => all.extend(it.groups_names.iter().map(|it| group(Delete, it))),
        Body::OffsetDelete(it) => {
            all.push(group(Delete, &it.group_id));
            all.extend(it.topics.iter().map(|it| topic(Read, &it.name)));
        }
        Body::DeleteRecords(it) => all.extend(it.topics.iter().map(|it| topic(Delete, &it.name))),
        Body::InitProducerId(it) => match &it.transactional_id {
            Some(id) => all.push(Question::new(Write, TransactionalId, id)),
            None => all.extend([Question::any(Write, Topic), Question::cluster(IdempotentWrite)]),
        },
        Body::OffsetForLeaderEpoch(it) => {
            all.push(Question::cluster(ClusterAction));
            all.extend(it.topics.iter().map(|it| topic(Describe, &it.topic)));
        }
        Body::DescribeCluster(it) => {
            all.extend(client.on_controller_listener.then_some(Question::cluster(Alter)));
            if it.include_cluster_authorized_operations {
                all.extend(Question::cluster(Describe).each_operation());
            }
        }
        Body::DescribeProducers(it) => all.extend(it.topics.iter().map(|it| topic(Read, &it.name))),
        Body::DescribeTopicPartitions(it) => {
            if it.topics.is_empty() {
                let from = it.cursor.as_ref().map_or("", |cursor| &cursor.topic_name);
                // The topic of the cursor may have no partition left. Each other one takes room in the response.
                let mut room = it.response_partition_limit.max(1) as usize;
                for it in image.topics.iter_from(from) {
                    let describe = topic(Describe, &it.name);
                    all.push(describe);
                    if room > 0 && may(&describe) {
                        all.extend(describe.each_operation());
                        if &*it.name != from {
                            room = room.saturating_sub(it.partition_count());
                        }
                    }
                }
            }
            for describe in it.topics.iter().map(|it| topic(Describe, &it.name)) {
                all.push(describe);
                if may(&describe) {
                    all.extend(describe.each_operation());
                }
            }
        }
        Body::CreateTopics(it) => {
            all.push(Question::cluster(Create));
            for it in &it.topics {
                all.extend([topic(Create, &it.name), topic(DescribeConfigs, &it.name)]);
            }
        }
        Body::DeleteTopics(it) => {
            all.push(Question::cluster(Delete));
            let by_id = it.topics.iter().flat_map(|it| {
                [it.name.as_ref().map(|it| &***it), named(None, uuid_from_wire(it.topic_id))]
            });
            for name in it.topic_names.iter().map(|it| &***it).chain(by_id.flatten()) {
                all.extend([topic(Delete, name), topic(Describe, name)]);
            }
        }
        Body::CreatePartitions(it) => all.extend(it.topics.iter().map(|it| topic(Alter, &it.name))),
        Body::DescribeConfigs(it) => all.extend(
            (it.resources.iter())
                .filter_map(|it| configs(DescribeConfigs, it.resource_type, &it.resource_name)),
        ),
        Body::AlterConfigs(it) => all.extend(
            (it.resources.iter())
                .filter_map(|it| configs(AlterConfigs, it.resource_type, &it.resource_name)),
        ),
        Body::IncrementalAlterConfigs(it) => all.extend(
            (it.resources.iter())
                .filter_map(|it| configs(AlterConfigs, it.resource_type, &it.resource_name)),
        ),
        // The others need one permission on the cluster, or none.
        _ => {}
    }
    all
}
