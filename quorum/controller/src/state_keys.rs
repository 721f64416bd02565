//! The configs in which Flowstone keeps its own state, such as the promotion of a mirror topic.
//!
//! Ansible, Terraform and Strimzi remove each config that a resource has and that their files lack. So for all clients but the
//! command `flowstone`, these keys are not set on the resource: they are read-only defaults.
//!
//! Invariant: another client changes such a key only by giving it a value.

use crate::configs::{ConfigChange, ConfigOp};
use crate::repaired::REPAIR_PENDING_KEY;
use crate::schema_ids;
use alloc::vec::Vec;
use flowstone_config::{Described, MirrorState, REGISTRY_OWNER_KEY, Source};
use flowstone_metadata::{ConfigResource, Image};

const STATE_KEYS: [&str; 6] = [
    MirrorState::KEY,
    MirrorState::SOURCE_KEY,
    REGISTRY_OWNER_KEY,
    Image::DRAINED,
    REPAIR_PENDING_KEY,
    schema_ids::KEY,
];

/// Whether this config of a topic, a broker or a group has Flowstone's own state.
pub(crate) fn is_state_key(key: &str) -> bool {
    STATE_KEYS.contains(&key)
}

/// Turns the configs of a resource into those that other clients see. They keep their values.
pub fn describe_state_as_defaults(resource: &ConfigResource, all: &mut Vec<Described>) {
    // This resource lists no defaults.
    if *resource == ConfigResource::all_brokers() {
        all.retain(|it| !is_state_key(&it.name));
    }
    for config in all.iter_mut().filter(|it| is_state_key(&it.name)) {
        config.read_only = true;
        config.synonyms.clear();
        if config.source != Source::StaticBroker {
            config.source = Source::Default;
        }
    }
}

/// Leaves out the changes with which another client would delete a key. A deletion could make a mirror topic writable.
pub fn keep_state(changes: &mut Vec<ConfigChange>) {
    changes.retain(|it| !(it.op == ConfigOp::Delete && is_state_key(&it.key)));
}
