//! Finds the resource that a request for configs names.

use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_client::{COMMAND_CLIENT_ID, MIRROR_CLIENT_ID};
use flowstone_controller::Sender;
use flowstone_metadata::{ConfigResource, ResourceKind};
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_types::{AclOperation, AclResource, NodeId};
use flowstone_wire::ErrorCode;

/// Kafka's resource type for a broker's loggers. Their levels are not configs of the cluster.
pub const BROKER_LOGGER: i8 = 8;

/// The resource that a request for configs names. A broker must be this one, or all brokers (the empty name).
pub fn own_resource(me: NodeId, kind: i8, name: &str) -> Result<ConfigResource, Refusal> {
    resource(kind, name, me, |id| id == me)
}

/// The resource that a request for a change names. Clients must send the changes of a broker to that broker: only it can
/// judge them. Those that come from elsewhere are for any node. The controller checks that it is registered.
pub fn changed_resource(
    me: NodeId,
    sender: Sender,
    kind: i8,
    name: &str,
) -> Result<ConfigResource, Refusal> {
    match sender {
        Sender::OwnClient => own_resource(me, kind, name),
        Sender::Broker | Sender::Client => resource(kind, name, me, |_| true),
    }
}

/// Whether this is the type of brokers.
pub fn is_broker(kind: i8) -> bool {
    ResourceKind::from_number(kind) == Some(ResourceKind::Broker)
}

/// The answers to a request that must not be passed on, because a change of a broker's configs is refused. `kinds` has
/// the types of all its resources, and `of_brokers` the outcomes for the brokers among them. `None` if it can be passed on.
pub fn refused(
    kinds: impl Iterator<Item = i8>,
    of_brokers: Vec<Result<(), Refusal>>,
) -> Option<Vec<Refusal>> {
    const OTHER: &str = "It was not changed, because another change of the request was refused.";
    if of_brokers.iter().all(Result::is_ok) {
        return None;
    }
    let mut of_brokers = of_brokers.into_iter();
    let answers = kinds.map(|kind| {
        let own = if is_broker(kind) { of_brokers.next().and_then(Result::err) } else { None };
        own.unwrap_or_else(|| Refusal::new(ErrorCode::InvalidRequest, OTHER))
    });
    Some(answers.collect())
}

/// Refuses a resource whose configs the client may not read or change. An unknown type is refused by who looks for it.
pub fn check(
    permissions: &Permissions<'_>,
    operation: AclOperation,
    kind: i8,
    name: &str,
) -> Result<(), Refusal> {
    permissions.require(question(operation, kind, name))
}

/// The permission that this operation on the configs of a resource needs.
pub fn question(operation: AclOperation, kind: i8, name: &str) -> Option<Question<'_>> {
    match ResourceKind::from_number(kind) {
        Some(ResourceKind::Topic) => Some(Question::new(operation, AclResource::Topic, name)),
        Some(ResourceKind::Group) => Some(Question::new(operation, AclResource::Group, name)),
        Some(ResourceKind::Broker | ResourceKind::ClientMetrics) => {
            Some(Question::cluster(operation))
        }
        None => (kind == BROKER_LOGGER).then_some(Question::cluster(operation)),
    }
}

fn resource(
    kind: i8,
    name: &str,
    me: NodeId,
    is_right: impl Fn(NodeId) -> bool,
) -> Result<ConfigResource, Refusal> {
    let invalid = |text: String| Refusal::new(ErrorCode::InvalidRequest, text);
    if kind == BROKER_LOGGER {
        return Err(invalid(
            "log levels are set by flowstone.log.filter, not by BROKER_LOGGER configs".to_owned(),
        ));
    }
    let kind = ResourceKind::from_number(kind)
        .ok_or_else(|| invalid(format!("unknown resource type {kind}")))?;
    if kind == ResourceKind::Broker && !name.is_empty() {
        let id = name
            .parse()
            .map_err(|_| invalid(format!("Node id must be an integer, but it is: {name}")))?;
        if !is_right(NodeId(id)) {
            return Err(invalid(format!(
                "Unexpected broker id, expected {me} or empty string, but received {id}"
            )));
        }
    }
    Ok(ConfigResource { kind, name: name.to_owned() })
}

/// Whether this client is the command `flowstone`, for which Flowstone's own state is an ordinary config. That is no permission.
pub fn manages_state(client: &Client) -> bool {
    matches!(client.id.as_deref(), Some(COMMAND_CLIENT_ID | MIRROR_CLIENT_ID))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_resources_of_a_refused_request_are_answered() {
        let topic = ResourceKind::Topic.number();
        let broker = ResourceKind::Broker.number();
        let why = Refusal::new(ErrorCode::InvalidRequest, "wrong");
        assert_eq!(refused([topic, broker].into_iter(), vec![Ok(())]), None);
        let all = refused([topic, broker, broker].into_iter(), vec![Ok(()), Err(why.clone())]);
        let all = all.unwrap();
        assert_eq!((all.len(), &all[2]), (3, &why));
        assert!(all[..2].iter().all(|other| other.text().contains("another change")));
    }
}
