//! Finds the requests to which the cluster's rules for topics do not apply. The controller spares some topics too.

use super::handler::{Call, Questions};
use flowstone_schema::UnknownTags;
use flowstone_schema::extensions::FOR_RESTORE;
use flowstone_security::software::Software;
use flowstone_types::AclOperation;

/// Whether a request with these tagged fields is a step of `flowstone tiered restore`.
pub fn is_for_restore(tags: &UnknownTags, call: Call<'_>) -> bool {
    tags.get(FOR_RESTORE).is_some() && call.permissions.allows_cluster(AclOperation::Alter)
}

/// Adds the permission that [`is_for_restore`] checks.
pub fn ask_for_restore(tags: &UnknownTags, ask: &mut Questions<'_>) {
    if tags.get(FOR_RESTORE).is_some() {
        ask.cluster(AclOperation::Alter);
    }
}

/// Whether a broker creates a topic that it needs itself, such as a dead-letter topic.
pub fn is_for_broker(Call { client, permissions, .. }: Call<'_>) -> bool {
    client.on_controller_listener
        && !client.is_forwarded
        && client.runs(Software::is_flowstone_node)
        && permissions.allows_cluster(AclOperation::Create)
}
