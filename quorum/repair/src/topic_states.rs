//! Describes a topic before and after a repair, for the plan that all commands share.

use alloc::vec::Vec;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_plan::{Access, Difference, Log, Rule, TopicState, differences, matches_topic};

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
        access: if has_other_acls { access(image, topic.name) } else { Access::default() },
        ..TopicState::default()
    };
    let mut before = state(&sources.latest);
    let mut after = state(image);
    for leader in leaders {
        let (index, log) = (leader.placed.index, leader.found.log);
        let complete = topic.logs[&index].iter().filter(|it| it.rank() == leader.found.rank());
        let lowest = complete.map(|it| it.log.start).min().unwrap_or(log.start);
        before.logs.insert(index, Log::new(lowest, log.end + leader.truncated));
        let start = leader.placed.start.0.max(log.start + leader.expired);
        after.logs.insert(index, Log::new(start, log.end));
    }
    differences(topic.name, &before, &after)
}

fn access(image: &Image, topic: &str) -> Access {
    let acls = image.acls.values();
    acls.filter(|acl| matches_topic(acl.resource_type, acl.pattern_type, &acl.resource_name, topic))
        .map(|acl| Rule {
            permission: acl.permission_type,
            principal: acl.principal.clone(),
            operation: acl.operation,
            host: acl.host.clone(),
        })
        .collect()
}
