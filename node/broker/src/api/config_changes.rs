//! What AlterConfigs and IncrementalAlterConfigs have in common.

use super::config_resource::{self, changed_resource, is_broker, manages_state};
use super::handler::{Asks, Call, Questions, foresee};
use super::topic_rules;
use crate::cluster::controller_calls::decide;
use crate::network::tls_renewal;
use flowstone_audit::{Change, packed_at_least};
use flowstone_base::references;
use flowstone_base::refusal::Refusal;
use flowstone_config::{
    Config, Overrides, client_metrics_key, group_key, listener_key, server_key, topic_key,
};
use flowstone_controller::{ApiError, Decision, Sender};
use flowstone_metadata::{ConfigResource, Image, ResourceKind};
use flowstone_schema::UnknownTags;
use flowstone_security::audit::changes::in_parts;
use flowstone_shard::shard::Shard;
use flowstone_types::AclOperation;
use flowstone_wire::{StrBytes, string};
use std::collections::{BTreeSet, HashMap};

/// The outcome for one resource.
pub type Outcome = Result<(), Refusal>;

/// The controller's answer for each resource.
type Answers = Vec<(ConfigResource, Result<(), ApiError>)>;

/// The controller's rule for changes of type `C`. The flag is `validate_only`.
pub type Rule<C> = fn(&Image, &[(ConfigResource, C)], bool, &Config, Sender) -> Decision<Answers>;

/// A resource in a request, with the changes of its configs.
pub trait Resource: 'static {
    /// The changes, as the controller takes them.
    type Changes: Clone + Send + 'static;
    /// How the controller decides.
    const RULE: Rule<Self::Changes>;
    /// Whether the keys that a request does not name stay as they are.
    const IS_INCREMENTAL: bool = false;

    /// The type and the name of the resource.
    fn named(&self) -> (i8, &str);
    /// Reads the changes. Only a client that `manages_state` deletes Flowstone's own state.
    fn changes(&self, manages_state: bool) -> Result<Self::Changes, Refusal>;
    /// The configs after the changes, and the keys that the changes touch.
    fn after(before: Overrides, changes: &Self::Changes) -> (Overrides, BTreeSet<String>);
    /// The keys in the request.
    fn keys(&self) -> impl Iterator<Item = &str>;
    /// The change of each key, for the audit log. Unknown keys come last.
    fn details(&self) -> impl Iterator<Item = String>;
}

/// What a request wants for one resource.
type Asked<R> = Result<(ConfigResource, <R as Resource>::Changes), Refusal>;

/// Returns the outcome for every resource, once the changes are applied. `tags` are the tagged fields of the request.
pub async fn alter<R: Resource>(
    resources: &[R],
    validate_only: bool,
    tags: &UnknownTags,
    call: Call<'_>,
) -> Vec<Outcome> {
    let broker = call.broker;
    let sender = call.client.sender();
    let asked = read(resources.iter(), call).await;
    let valid: Vec<_> = asked.iter().flatten().cloned().collect();
    let mut config = config_for::<R>(broker, &valid).await;
    if topic_rules::is_for_restore(tags, call) {
        config = config.without_topic_rules();
    }
    let alter = move |image: &_, _| R::RULE(image, &valid, validate_only, &config, sender);
    outcomes::<R>(asked, decide(broker, alter).await)
}

/// Checks a request before it is forwarded to the controller, which does not judge the configs of brokers. In a quorum of several
/// voters, a controller forwards the requests of its clients too. Returns the outcome for every resource if the request is refused.
pub async fn refuse<R: Resource>(
    request: &dyn Asks,
    resources: &[R],
    call: Call<'_>,
) -> Option<Vec<Outcome>> {
    let shard = call.shard;
    let sender = call.client.sender();
    if sender == Sender::Broker {
        return None;
    }
    if call.permissions.needs_foresight() {
        foresee(call, request).await;
    }
    let asked = read(resources.iter().filter(|resource| is_broker(resource.named().0)), call).await;
    let mut answers = Answers::new();
    // On a controller listener, a node checks only its own keystore and truststore.
    if sender == Sender::OwnClient {
        let valid: Vec<_> = asked.iter().flatten().cloned().collect();
        let config = config_for::<R>(shard, &valid).await;
        answers = R::RULE(&shard.view.image(), &valid, true, &config, sender).response;
    }
    let of_brokers = outcomes::<R>(asked, Ok(answers));
    let kinds = resources.iter().map(|resource| resource.named().0);
    Some(config_resource::refused(kinds, of_brokers)?.into_iter().map(Err).collect())
}

/// The configuration that judges these changes. It knows what the configs of brokers will refer to.
async fn config_for<R: Resource>(
    shard: &Shard,
    changes: &[(ConfigResource, R::Changes)],
) -> Config {
    let image = shard.view.image();
    let of_brokers = changes.iter().filter(|(resource, _)| resource.kind == ResourceKind::Broker);
    let after = of_brokers.map(|(resource, changes)| {
        let before = image.configs.get(resource).map(|set| (**set).clone());
        R::after(before.unwrap_or_default(), changes).0
    });
    let after: Vec<Overrides> = after.collect();
    let read = references::read(&shard.node.config, after.iter().flat_map(Overrides::values)).await;
    shard.view.config().with_references(read)
}

/// Reads what a request wants, and checks the stores of this node if one of its clients has sent the request.
async fn read<R: Resource>(
    resources: impl Iterator<Item = &R>,
    Call { shard, client, permissions, .. }: Call<'_>,
) -> Vec<Asked<R>> {
    let image = shard.view.image();
    let sender = client.sender();
    let me = shard.node.id;
    let mut all = Vec::new();
    for resource in resources {
        let (kind, name) = resource.named();
        // Only the controller reads this key, so any broker takes it for a broker that is down.
        let is_drain = resource.keys().eq([Image::DRAINED]) && R::IS_INCREMENTAL;
        let addressee = name.parse().ok().filter(|_| is_drain).map_or(me, flowstone_types::NodeId);
        let mut asked = config_resource::check(permissions, AclOperation::AlterConfigs, kind, name)
            .and_then(|()| {
                let changed = changed_resource(addressee, sender, kind, name)?;
                Ok((changed, resource.changes(manages_state(client))?))
            });
        if let Ok((resource, changes)) = &asked
            && sender != Sender::Broker
            && *resource == ConfigResource::broker(me)
        {
            let before = image.configs.get(resource).map(|set| (**set).clone());
            let (after, keys) = R::after(before.unwrap_or_default(), changes);
            if let Err(refusal) = tls_renewal::check_change(shard, &after, &keys).await {
                asked = Err(refusal);
            }
        }
        all.push(asked);
    }
    all
}

/// Merges the controller's answers with the resources that were refused before. A resource that is named twice gets an error.
fn outcomes<R: Resource>(asked: Vec<Asked<R>>, decided: Result<Answers, Refusal>) -> Vec<Outcome> {
    let each =
        |(resource, answer): (_, Result<(), ApiError>)| (resource, answer.map_err(Into::into));
    let decided: Result<HashMap<ConfigResource, Outcome>, Refusal> =
        decided.map(|answers| answers.into_iter().map(each).collect());
    let outcome = |asked: Asked<R>| {
        let (resource, _) = asked?;
        decided.as_ref().map_err(Refusal::clone)?.get(&resource).cloned().unwrap_or(Ok(()))
    };
    asked.into_iter().map(outcome).collect()
}

/// The error code and the message of an outcome.
pub fn error(outcome: Outcome) -> (i16, Option<StrBytes>) {
    outcome.err().map_or((0, None), |refusal| (refusal.code as i16, Some(string(refusal.text()))))
}

/// Adds the permission for each resource.
pub fn questions<'a>(resources: &'a [impl Resource], ask: &mut Questions<'a>) {
    for (kind, name) in resources.iter().map(Resource::named) {
        ask.extend(config_resource::question(AclOperation::AlterConfigs, kind, name));
    }
}

/// The lines for the audit log. `codes` has the error code of each resource, in the same order.
pub fn changes(resources: &[impl Resource], codes: impl Iterator<Item = i16>) -> Vec<Change> {
    let changes = resources.iter().zip(codes).flat_map(|(asked, code)| {
        let (kind, name) = asked.named();
        let resource = match ResourceKind::from_number(kind) {
            Some(ResourceKind::Topic) => "TOPIC",
            Some(ResourceKind::Broker) => "BROKER",
            Some(ResourceKind::ClientMetrics) => "CLIENT_METRICS",
            Some(ResourceKind::Group) => "GROUP",
            None => "BROKER_LOGGER",
        };
        let changed = asked.keys().filter(|key| code == 0 && !is_unknown(kind, key)).count();
        in_parts(resource, name, Some(packed_at_least(changed, asked.details())), code)
    });
    changes.collect()
}

/// Whether this type of resource has no such a key. A request may delete it, or set it for a broker, without any effect.
pub fn is_unknown(kind: i8, name: &str) -> bool {
    let key = ResourceKind::from_number(kind).and_then(|kind| match kind {
        ResourceKind::Topic => topic_key(name),
        ResourceKind::Broker => server_key(name).or_else(|| listener_key(name)),
        ResourceKind::Group => group_key(name),
        ResourceKind::ClientMetrics => client_metrics_key(name),
    });
    key.is_none()
}

/// A config that is set, for the audit log. Its value is shown if it cannot be a secret.
pub fn shown(kind: i8, name: &str, how: &str, value: Option<&StrBytes>) -> String {
    let is_shown = !is_broker(kind) || server_key(name).is_some_and(|key| !key.is_sensitive());
    let name = name.escape_debug();
    match value {
        Some(value) if is_shown => format!("{name}{how}{:?}", &**value),
        Some(_) => format!("{name}{how}[hidden]"),
        None => format!("{name}{how}null"),
    }
}
