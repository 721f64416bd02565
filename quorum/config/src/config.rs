//! The configuration of one node, and how the broker configs of the metadata log change it.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::keys::{
    LISTENER_PREFIX, Settings, TopicConfig, Updates, listener_key, server_key, topic_key,
    topic_keys,
};
use crate::layers::{Layers, Overrides};
use crate::listeners::{Endpoint, SecurityProtocol};
use crate::providers::{Outside, PROVIDERS, Providers, References};
use crate::rules::{self, Found};
use crate::secrets::{hide, not_valid};
use crate::tiered::{self, Tiered};

/// The complete and checked configuration of one node.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// The keys that have an effect, with typed values.
    pub settings: Settings,
    /// The roles of this node.
    pub roles: Roles,
    /// The listeners for clients and brokers.
    pub listeners: Vec<Endpoint>,
    /// The listeners for controllers.
    pub controller_listeners: Vec<Endpoint>,
    /// The addresses that clients and other nodes are told, by listener.
    pub advertised: Vec<Endpoint>,
    /// The name of the listener for connections between brokers.
    pub inter_broker_listener: String,
    /// The security protocol of each listener of this node, and of the controllers' listeners.
    pub protocols: Vec<(String, SecurityProtocol)>,
    /// The log directories. There is at least one.
    pub data_dirs: Vec<String>,
    /// The directory of the metadata log.
    pub metadata_dir: String,
    /// `controller.quorum.voters`: node id, host and port of each.
    pub static_voters: Vec<(i32, String, u16)>,
    /// `controller.quorum.bootstrap.servers`: host and port of each.
    pub bootstrap_servers: Vec<(String, u16)>,
    /// `max.connections.per.ip.overrides`: a host and its limit.
    pub connections_per_ip: Vec<(String, i32)>,
    /// The address of `/metrics`, if it is enabled.
    pub metrics_address: Option<(String, u16)>,
    /// The store, if this is a broker with tiered storage.
    pub tiered: Option<Tiered>,
    pub(crate) layers: Layers,
    is_dev: bool,
    /// Where values of `config.providers` are read.
    pub(crate) outside: Option<Outside>,
    /// Values of dynamic configs whose references were read before.
    references: References,
}

/// `process.roles`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roles {
    /// Stores partitions and serves clients.
    pub broker: bool,
    /// Is a voter of the metadata quorum.
    pub controller: bool,
}

impl Config {
    /// This configuration with the broker configs of the metadata log. `this_broker` overrides `all_brokers`
    /// (the cluster's default). Configs that are not valid, or cannot be changed while the broker runs, are left out and
    /// reported. The others are in force.
    pub fn with_dynamic(
        &self,
        all_brokers: Option<&Overrides>,
        this_broker: Option<&Overrides>,
    ) -> (Self, Vec<String>) {
        let mut complaints = Vec::new();
        let mut hidden = self.layers.hidden.clone();
        let providers = self.providers();
        let mut admitted = |overrides: Option<&Overrides>| {
            let mut admitted = Overrides::new();
            for (name, text) in overrides.into_iter().flatten() {
                if is_fixed(name) {
                    if self.layers.fixed.get(name) != Some(text) {
                        complaints.push(format!("{name} can be changed by a restart only"));
                    }
                    continue;
                }
                match admit(&providers, name, text) {
                    Ok((value, is_hidden)) => {
                        if is_hidden {
                            hidden.insert(name.clone());
                        }
                        admitted.insert(name.clone(), value);
                    }
                    Err(complaint) => complaints.push(complaint),
                }
            }
            admitted
        };
        let dynamic_default = admitted(all_brokers);
        let dynamic_broker = admitted(this_broker);
        let layers = Layers { hidden, dynamic_default, dynamic_broker, ..self.layers.clone() };
        let config = assemble(layers.clone(), self.is_dev)
            .unwrap_or_else(|_| self.with_what_fits(layers, &mut complaints));
        (Self { outside: self.outside, references: self.references.clone(), ..config }, complaints)
    }

    /// Takes the dynamic configs of `wanted` one after the other, and leaves out those that do not go with the others.
    fn with_what_fits(&self, mut wanted: Layers, complaints: &mut Vec<String>) -> Self {
        // The rules are about known keys.
        let is_known = |name: &String, _: &mut String| {
            server_key(name).or_else(|| listener_key(name)).is_some()
        };
        let of_all: Vec<_> = wanted.dynamic_default.extract_if(.., is_known).collect();
        let own: Vec<_> = wanted.dynamic_broker.extract_if(.., is_known).collect();
        let of_all = of_all.into_iter().map(|set| (true, set));
        let mut left: Vec<_> = of_all.chain(own.into_iter().map(|set| (false, set))).collect();
        let mut config = assemble(wanted, self.is_dev).expect("the file alone is valid");
        loop {
            let before = left.len();
            let mut refused = Vec::new();
            left.retain(|(for_all, (name, value))| {
                let mut layers = config.layers.clone();
                layers.dynamic(*for_all).insert(name.clone(), value.clone());
                match assemble(layers, self.is_dev) {
                    Ok(more) => config = more,
                    Err(problems) => {
                        if config.layers.hidden.contains(name) {
                            refused.push(not_valid(name));
                        } else {
                            refused.extend(problems.into_iter().map(|(_, text)| text));
                        }
                        return true;
                    }
                }
                false
            });
            // One that is valid only together with a later one is taken in the next round.
            if left.len() == before || left.is_empty() {
                complaints.extend(refused);
                return config;
            }
        }
    }

    /// The providers of the file. Values in the metadata log may refer to them.
    pub(crate) fn providers(&self) -> Providers {
        let set = self.layers.fixed.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        let mut providers = Providers::new(&set.collect(), self.outside).unwrap_or_default();
        providers.known = self.references.clone();
        providers
    }

    /// Whether the file has `config.providers`.
    pub fn has_providers(&self) -> bool {
        self.layers.fixed.get(PROVIDERS).is_some_and(|names| !names.trim().is_empty())
    }

    /// Reads what these values of dynamic configs refer to. This blocks as long as the files do.
    pub fn read_references(&self, texts: &[String]) -> References {
        let providers = self.providers();
        let resolved = texts.iter().map(|text| (text.clone(), providers.resolve(text)));
        References(alloc::sync::Arc::new(resolved.collect()))
    }

    /// This configuration, which reads no file for dynamic configs. It knows only these references.
    #[must_use]
    pub fn with_references(&self, references: References) -> Self {
        Self { outside: None, references, ..self.clone() }
    }

    /// Removes values of `config.providers` from a message.
    pub fn without_secrets(&self, message: String) -> String {
        let Layers { fixed, hidden, dynamic_default, dynamic_broker, .. } = &self.layers;
        let layers = [fixed, dynamic_default, dynamic_broker].into_iter();
        let secrets = layers.flat_map(|layer| hidden.iter().filter_map(|key| layer.get(key)));
        hide(message, secrets)
    }

    /// All directories of this node. The one of the metadata log comes first, because the node needs it; then
    /// the others of `log.dirs`.
    pub fn all_dirs(&self) -> impl Iterator<Item = &String> {
        let others = self.data_dirs.iter().filter(|dir| **dir != self.metadata_dir);
        core::iter::once(&self.metadata_dir).chain(others)
    }

    /// Whether `cordoned.log.dirs` includes this directory (KIP-1066).
    pub fn is_cordoned(&self, dir: &str) -> bool {
        let cordoned = &self.settings.cordoned_log_dirs.0;
        self.data_dirs.iter().any(|it| it == dir)
            && cordoned.iter().any(|it| it == "*" || it == dir)
    }

    /// The listener that the nodes of the metadata quorum use, in upper case: the first of `controller.listener.names`. A
    /// controller that does not have it uses the first one that it has.
    pub fn controller_listener_name(&self) -> String {
        let names = &self.settings.controller_listener_names.0;
        let names: Vec<String> = names.iter().map(|name| name.trim().to_uppercase()).collect();
        let has = |name: &&String| self.controller_listeners.iter().any(|it| it.listener == **name);
        let name = names.iter().find(has).or(names.first());
        name.map_or_else(|| "CONTROLLER".to_owned(), Clone::clone)
    }

    /// Whether this node connects to brokers. A controller does that only for `flowstone.audit.topic`.
    pub fn calls_brokers(&self) -> bool {
        self.roles.broker || self.settings.audit_topic.is_some()
    }

    /// Whether this node can be the whole cluster: it has both roles, and names no other controller.
    pub fn may_be_alone(&self) -> bool {
        self.roles.broker
            && self.roles.controller
            && self.static_voters.len() <= 1
            && self.bootstrap_servers.len() <= 1
    }

    /// Whether this is a broker that must be able to replicate with other brokers.
    pub fn has_peer_brokers(&self) -> bool {
        self.roles.broker && !self.may_be_alone()
    }

    /// What `/metrics` asks for, as `user:password`. `None` if it has no password.
    pub fn metrics_login(&self) -> Option<String> {
        let password = self.server_text("flowstone.metrics.password")?;
        Some(format!("{}:{password}", self.settings.metrics_username))
    }

    /// The command that formats the directories of this node.
    pub fn format_command(&self) -> &'static str {
        // One of several controllers would begin a quorum of its own with --standalone.
        if self.roles.controller
            && self.static_voters.is_empty()
            && self.bootstrap_servers.len() <= 1
        {
            "flowstone format --standalone -t CLUSTER_ID -c FILE"
        } else {
            "flowstone format -t CLUSTER_ID -c FILE"
        }
    }

    /// The configuration of a topic: its own configs, and this broker's defaults for the others. A value that
    /// is not valid (an older release may have accepted it) counts as not set.
    pub fn topic(&self, overrides: Option<&Overrides>) -> TopicConfig {
        let texts: BTreeMap<&str, String> = topic_keys()
            .filter_map(|key| Some((key.name, self.topic_text(key.name, overrides)?)))
            .collect();
        TopicConfig::read(|name| texts.get(name).map(String::as_str))
    }

    /// The value of a server key on this broker. `None` if there is none.
    pub fn server_text(&self, name: &str) -> Option<&str> {
        self.layers.effective(name)
    }

    /// The security protocol of a listener of this node, or of the controllers.
    pub fn protocol_of(&self, listener: &str) -> SecurityProtocol {
        let known = self.protocols.iter().find(|(name, _)| name == listener);
        known.expect("every listener has a protocol").1
    }

    /// The value of a server key for one listener: `listener.name.<listener>.<key>` if that is set, else the key's own.
    pub fn listener_text(&self, listener: &str, key: &str) -> Option<&str> {
        self.layers.effective(&self.listener_key(listener, key))
    }

    /// `max.connection.creation.rate` of a listener.
    pub fn connection_rate_of(&self, listener: &str) -> i32 {
        let text = self.listener_text(listener, "max.connection.creation.rate");
        text.and_then(|text| text.trim().parse().ok()).expect("it is a number with a default")
    }

    /// The `max.connections` of a listener itself. That of the broker counts all its listeners together.
    pub fn own_connections_max(&self, listener: &str) -> Option<usize> {
        let key = format!("{LISTENER_PREFIX}{}.max.connections", listener.to_lowercase());
        self.layers.effective(&key)?.trim().parse().ok()
    }

    /// The name by which a server key is set for one listener: `listener.name.<listener>.<key>`, or its own.
    pub fn listener_key(&self, listener: &str, key: &str) -> String {
        let own = format!("{LISTENER_PREFIX}{}.{key}", listener.to_lowercase());
        if self.layers.effective(&own).is_some() { own } else { key.to_owned() }
    }

    /// The value of a topic key if the topic does not set it.
    pub fn topic_default(&self, name: &str) -> Option<String> {
        self.layers.inherited(topic_key(name)?)
    }

    /// Whether the configuration is valid with `set` as the configs of all brokers, or of this broker.
    pub(crate) fn check_dynamic(
        &self,
        set: &Overrides,
        for_all_brokers: bool,
    ) -> Result<(), Found> {
        let mut layers = self.layers.clone();
        layers.dynamic(for_all_brokers).clone_from(set);
        if for_all_brokers {
            // Those of this broker would hide wrong ones. Other brokers may have none.
            layers.dynamic_broker.clear();
        }
        assemble(layers, self.is_dev).map(drop)
    }

    /// The value of a topic key.
    pub(crate) fn topic_text(&self, name: &str, overrides: Option<&Overrides>) -> Option<String> {
        let key = topic_key(name)?;
        let set = overrides.and_then(|set| set.get(name)).filter(|text| key.check(text).is_ok());
        set.cloned().or_else(|| self.layers.inherited(key))
    }
}

/// Whether a key, or that of a listener, cannot be changed while the broker runs.
pub(crate) fn is_fixed(name: &str) -> bool {
    match server_key(name) {
        Some(key) => key.updates == Updates::ReadOnly,
        None => listener_key(name).is_some_and(|key| !key.changes_on_listener()),
    }
}

/// The value of a dynamic config, and whether it comes from a provider.
pub(crate) fn admit(
    providers: &Providers,
    name: &str,
    text: &str,
) -> Result<(String, bool), String> {
    let resolved = providers.resolve(text).map_err(|why| format!("{name}: {why}"))?;
    let value = resolved.as_deref().unwrap_or(text);
    if let Some(key) = server_key(name).or_else(|| listener_key(name)) {
        key.check(value).map_err(|why| if resolved.is_some() { not_valid(name) } else { why })?;
    }
    Ok((value.to_owned(), resolved.is_some()))
}

/// Builds the configuration from its layers. Single values have already been checked. Returns each problem with
/// its key.
pub(crate) fn assemble(layers: Layers, is_dev: bool) -> Result<Config, Found> {
    let settings = Settings::read(|name| layers.effective(name));
    let parts = rules::check(&settings, &layers, is_dev)?;
    let data_dirs = match &settings.log_dirs {
        Some(dirs) if !dirs.0.is_empty() => dirs.0.clone(),
        Some(_) | None => settings.log_dir.0.clone(),
    };
    let metadata_dir = settings.metadata_log_dir.clone().filter(|dir| !dir.is_empty());
    let has_store = settings.remote_storage_enable && parts.roles.broker;
    Ok(Config {
        tiered: has_store.then(|| tiered::read(&settings, &layers)).transpose()?,
        roles: parts.roles,
        listeners: parts.listeners,
        controller_listeners: parts.controller_listeners,
        advertised: parts.advertised,
        inter_broker_listener: parts.inter_broker_listener,
        protocols: parts.protocols,
        metadata_dir: metadata_dir.unwrap_or_else(|| data_dirs[0].clone()),
        data_dirs,
        static_voters: parts.static_voters,
        bootstrap_servers: parts.bootstrap_servers,
        connections_per_ip: parts.connections_per_ip,
        metrics_address: parts.metrics_address,
        settings,
        layers,
        is_dev,
        outside: None,
        references: References::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loading::tests::load;

    #[test]
    fn a_refused_change_tells_no_value_of_a_provider() {
        let config = load("").unwrap().config;
        for (name, text) in [
            ("log.retention.ms", "${env:ID}known${env:PASSWORD}"),
            ("log.cleanup.policy", "delete,${env:PASSWORD}"),
            ("max.connections.per.ip.overrides", "a:1,${env:PASSWORD}"),
        ] {
            let set = [("a.key", "${env:ID}known"), (name, text)];
            let set = set.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
            assert_eq!(config.check_broker(&set, |_| true, false), Err(not_valid(name)));
            assert_eq!(config.with_dynamic(None, Some(&set)).1, [not_valid(name)]);
        }
    }

    #[test]
    fn dynamic_configs_refer_to_the_providers_of_the_file() {
        let config = load("").unwrap().config;
        let key = "listener.name.plaintext.ssl.keystore.location";
        let set = |text: &str| Overrides::from([(key.to_owned(), text.to_owned())]);
        let (changed, complaints) = config.with_dynamic(None, Some(&set("/${env:PASSWORD}")));
        assert_eq!((changed.server_text(key), complaints.len()), (Some("/hunter2"), 0));
        assert!(!format!("{:?}", changed.describe_broker()).contains("hunter2"));
        assert_eq!(config.check_broker(&set("/${env:PASSWORD}"), |_| true, false), Ok(()));
        let refused = config.check_broker(&set("${env:NONE}"), |_| true, false).unwrap_err();
        assert!(refused.contains("no environment variable NONE"), "{refused}");
        let (_, complaints) = config.with_dynamic(None, Some(&set("${env:NONE}")));
        assert_eq!(complaints, [refused]);
    }

    #[test]
    fn a_shard_uses_only_the_references_that_were_read_for_it() {
        let config = load("").unwrap().config;
        let key = "listener.name.plaintext.ssl.keystore.location";
        let texts = ["/${env:PASSWORD}".to_owned()];
        let set = Overrides::from([(key.to_owned(), texts[0].clone())]);
        let with = |references| config.with_references(references).with_dynamic(None, Some(&set));
        assert!(config.has_providers());
        assert_eq!(with(config.read_references(&texts)).0.server_text(key), Some("/hunter2"));
        assert!(with(References::default()).1[0].contains("cannot be read here"));
        assert_eq!(with(References::failed(&texts, "late")).1, [format!("{key}: late")]);
    }

    /// Retention that is left out would delete records. Kafka honours the policy, and leaves the others in force.
    #[test]
    fn one_wrong_dynamic_config_leaves_the_others_in_force() {
        let with = |set: &[(&str, &str)]| {
            let set = set.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
            load("").unwrap().config.with_dynamic(Some(&set.collect()), None)
        };
        let (config, complaints) =
            with(&[("log.cleanup.policy", "compact"), ("log.retention.ms", "-1")]);
        let topic = config.topic(None);
        assert_eq!((topic.cleanup_policy.delete, topic.retention_ms), (false, -1));
        assert_eq!(complaints, [""; 0]);

        let (config, complaints) = with(&[
            ("log.retention.ms", "5"),
            ("max.connections.per.ip", "0"),
            ("min.insync.replicas", "2"),
        ]);
        let topic = config.topic(None);
        assert_eq!((topic.retention_ms, topic.min_insync_replicas), (5, 2));
        assert_eq!(config.settings.connections_per_ip_max, i32::MAX);
        assert_eq!(complaints.len(), 1, "{complaints:?}");

        let overrides = "max.connections.per.ip.overrides";
        let (config, complaints) = with(&[
            ("log.retention.ms", "0"),
            ("max.connections.per.ip", "0"),
            (overrides, "127.0.0.1:5"),
        ]);
        assert_eq!(config.settings.connections_per_ip_max, 0);
        assert!(matches!(&complaints[..], [one] if one.contains("log.retention.ms")));
    }

    /// Kafka's listeners can be changed while it runs, so the metadata log of a cluster that moved may have such configs.
    #[test]
    fn what_needs_a_restart_is_not_taken_from_the_metadata_log() {
        let config = load("").unwrap().config;
        let pair = |name: &str, text: &str| (name.to_owned(), text.to_owned());
        let moved = Overrides::from([
            pair("listeners", "SSL://:9094"),
            pair("listener.security.protocol.map", "PLAINTEXT:SSL,CONTROLLER:SSL"),
            pair("listener.name.plaintext.ssl.client.auth", "required"),
            pair("log.retention.ms", "5"),
            pair("node.id", "7"),
        ]);
        let (changed, complaints) = config.with_dynamic(None, Some(&moved));
        assert_eq!(complaints.len(), 3, "{complaints:?}");
        assert_eq!(changed.listeners, config.listeners);
        assert_eq!(changed.protocols, config.protocols);
        assert_eq!(changed.listener_text("PLAINTEXT", "ssl.client.auth"), Some("none"));
        assert_eq!(changed.topic(None).retention_ms, 5);
    }
}
