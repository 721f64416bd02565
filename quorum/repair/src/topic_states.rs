//! Describes a topic before and after a repair, for the plan that all commands share.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use flowstone_metadata::records::AccessControlEntryRecord as Acl;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_plan::{
    Access, Acls, Difference, Log, Resource, Rule, TopicState, differences, matches_topic,
};
use flowstone_types::AclResource;

use crate::deletions::Leader;
use crate::restore::configs_of;
use crate::sources::Sources;
use crate::topics::Chosen;

/// The offsets of groups are records of `__consumer_offsets`, and are compared as such. The ACLs of all topics are compared
/// only if `has_other_acls`.
pub fn compare(
    (sources, image): (&Sources<'_>, &Image),
    topic: &Chosen<'_>,
    leaders: &[Leader<'_>],
    has_other_acls: bool,
) -> Vec<Difference> {
    let state = |image: &Image| TopicState {
        configs: configs_of(image, &ConfigResource::topic(topic.name)).into_iter().collect(),
        access: if has_other_acls {
            access(image, topic.name).in_cluster(sources.is_open_without_acls())
        } else {
            Access::default()
        },
        ..TopicState::default()
    };
    let mut before = state(&sources.latest);
    let mut after = state(image);
    for leader in leaders {
        let index = leader.placed.index;
        let log = leader.found.log;
        let complete = topic.logs[&index].iter().filter(|it| it.rank() == leader.found.rank());
        let lowest = complete.map(|it| it.log.start).min().unwrap_or(log.start);
        before.logs.insert(index, Log::new(lowest, log.end + leader.truncated));
        let start = leader.placed.start.0.max(log.start + leader.expired);
        after.logs.insert(index, Log::new(start, log.end));
    }
    differences(topic.name, &before, &after)
}

/// The rows for the ACLs of the deleted topics that can be undeleted. A topic with the same name has these rows already.
pub fn compare_kept(sources: &Sources<'_>, image: &Image) -> Vec<Difference> {
    let kept = image.kept.all().filter(|it| it.released_by.is_none());
    let mut names: BTreeSet<&str> = kept.map(|it| &*it.topic.name).collect();
    for topic in image.topics.iter() {
        names.remove(&*topic.name);
    }
    let rows = |name: &str| {
        let [before, after] = [&sources.latest, image].map(|image| TopicState {
            access: access(image, name).in_cluster(sources.is_open_without_acls()),
            ..TopicState::default()
        });
        differences(name, &before, &after)
    };
    names.into_iter().flat_map(rows).collect()
}

/// The rows for the ACLs of the cluster, of groups and of the other resources that are no topics.
pub fn compare_other_resources(sources: &Sources<'_>, image: &Image) -> Vec<Difference> {
    let resource = |acl: &Acl| Resource {
        resource_type: acl.resource_type,
        pattern_type: acl.pattern_type,
        name: acl.resource_name.clone(),
    };
    let [before, after]: [Acls; 2] = [&sources.latest, image]
        .map(|image| image.acls.values().map(|acl| (resource(acl), rule(acl))).collect());
    let is_no_topic = |it: &Resource| it.resource_type != AclResource::Topic.number();
    before.differences(&after, sources.is_open_without_acls(), is_no_topic)
}

fn access(image: &Image, topic: &str) -> Access {
    let acls = image.acls.values();
    acls.filter(|acl| matches_topic(acl.resource_type, acl.pattern_type, &acl.resource_name, topic))
        .map(|acl| rule(acl))
        .collect()
}

fn rule(acl: &Acl) -> Rule {
    Rule {
        permission: acl.permission_type,
        principal: acl.principal.clone(),
        operation: acl.operation,
        host: acl.host.clone(),
    }
}
