//! The SCRAM users as which the nodes authenticate to each other. Without them, a repaired cluster cannot replicate.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use flowstone_metadata::Image;
use flowstone_metadata::records::UserScramCredentialRecord;
use flowstone_schema::Message;

use crate::error::PlanError;
use crate::saved::NodeState;
use crate::sources::Sources;

/// Gives these users the passwords that the nodes have.
pub fn set(image: &mut Image, sources: &Sources<'_>) {
    for user in needed(sources) {
        image.scram.insert(key(&user), Arc::new(user));
    }
}

/// Refuses an image that has lost one of these users. A user that the cluster is known to have run without is not lost.
pub fn check(image: &Image, sources: &Sources<'_>) -> Result<(), PlanError> {
    let is_lost = |key: &(i8, String)| {
        !image.scram.contains_key(key)
            && (sources.may_be_outdated || sources.latest.scram.contains_key(key))
    };
    let lost: BTreeSet<String> =
        needed(sources).map(|it| key(&it)).filter(is_lost).map(|it| it.1).collect();
    if lost.is_empty() { Ok(()) } else { Err(PlanError::MissingUsers(lost.into_iter().collect())) }
}

/// The users that another node looks up in the metadata. A controller also accepts the user in its own JAAS configuration.
fn needed(sources: &Sources<'_>) -> impl Iterator<Item = UserScramCredentialRecord> {
    let is_looked_up = move |user: &UserScramCredentialRecord| {
        let mut controllers =
            sources.nodes.iter().filter(|it| !it.config.controller_listeners.is_empty());
        controllers.any(|it| users(it, true).all(|own| key(&own) != key(user)))
    };
    let has_peers = sources.brokers.len().max(sources.latest.brokers.len()) > 1;
    let for_brokers =
        sources.nodes.iter().filter(move |_| has_peers).flat_map(|it| users(it, false));
    for_brokers.chain(sources.nodes.iter().flat_map(|it| users(it, true)).filter(is_looked_up))
}

fn users(
    node: &NodeState,
    for_controllers: bool,
) -> impl Iterator<Item = UserScramCredentialRecord> {
    let users = node.config.users.iter().filter(move |it| it.is_for_controllers == for_controllers);
    users.filter_map(|it| UserScramCredentialRecord::decode_sharing(0, &it.credential).ok())
}

fn key(user: &UserScramCredentialRecord) -> (i8, String) {
    (user.mechanism, user.name.clone())
}
