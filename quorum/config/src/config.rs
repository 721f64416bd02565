//! Builds the daemon's configuration from the file, the command line and the metadata log.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::jaas_file::{JAAS_FILE, JaasFile};
use crate::keys::{
    Fallback, LISTENER_PREFIX, Settings, TopicConfig, Updates, group_key, listener_key, server_key,
    server_keys, topic_key, topic_keys,
};
use crate::layers::{Layers, Overrides};
use crate::listeners::{Endpoint, SecurityProtocol};
use crate::problem::{Place, Problem, Problems};
use crate::properties::Property;
use crate::providers::{Outside, PROVIDERS, Providers, References};
use crate::rules::Found;
use crate::secrets::{hide, not_valid};
use crate::{joined, known, properties, rules};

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
    pub(crate) layers: Layers,
    is_dev: bool,
    /// Where values of `config.providers` are read.
    outside: Option<Outside>,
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

/// The content of a configuration file.
#[derive(Clone, Copy, Debug)]
pub struct File<'a> {
    /// The file name, for messages.
    pub name: &'a str,
    /// The content.
    pub bytes: &'a [u8],
}

/// A valid configuration, with warnings about it.
#[derive(Clone, PartialEq, Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// Warnings for the log.
    pub warnings: Vec<String>,
}

impl Config {
    /// Loads the configuration in `file`. `set` has the `--set key=value` options, which override the file.
    pub fn load(file: Option<File<'_>>, set: &[(String, String)]) -> Result<Loaded, Problems> {
        Loading::default().run(file, set, None, false)
    }

    /// The same for a node that runs. Values of `config.providers` are read with `outside`.
    pub fn load_with(
        file: Option<File<'_>>,
        set: &[(String, String)],
        outside: Outside,
    ) -> Result<Loaded, Problems> {
        Loading::default().run(file, set, Some(outside), false)
    }

    /// The same for a tool that serves no listener. JAAS lines may be missing: often only the service has the `KAFKA_OPTS`
    /// that names the JAAS file.
    pub fn load_for_tool(file: File<'_>, outside: Outside) -> Result<Loaded, Problems> {
        let loading = Loading { jaas_is_optional: true, ..Loading::default() };
        loading.run(Some(file), &[], Some(outside), false)
    }

    /// The configuration of `flowstoned dev`: a node with both roles that needs no file. It listens on `port`
    /// of this host, and stores its data in `data_dir`.
    pub fn dev(data_dir: &str, port: u16, set: &[(String, String)]) -> Result<Loaded, Problems> {
        let text = format!(
            "process.roles=broker,controller\n\
             node.id=1\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:0\n\
             controller.listener.names=CONTROLLER\n\
             controller.quorum.bootstrap.servers=127.0.0.1:{port}\n\
             offsets.topic.replication.factor=1\n\
             share.coordinator.state.topic.replication.factor=1\n\
             share.coordinator.state.topic.min.isr=1\n\
             transaction.state.log.replication.factor=1\n\
             transaction.state.log.min.isr=1\n"
        );
        let data_dir = ("log.dirs".to_owned(), data_dir.to_owned());
        let set: Vec<_> = core::iter::once(data_dir).chain(set.iter().cloned()).collect();
        let file = File { name: "flowstoned dev", bytes: text.as_bytes() };
        Loading::default().run(Some(file), &set, None, true)
    }

    /// This configuration with the broker configs of the metadata log. `this_broker` overrides `all_brokers`
    /// (the cluster's default). Configs that are not valid, or cannot be changed while the broker runs, are left out and
    /// reported. The others are in force.
    pub fn with_dynamic(
        &self,
        all_brokers: Option<&Overrides>,
        this_broker: Option<&Overrides>,
    ) -> (Self, Vec<String>) {
        let (mut complaints, mut hidden) = (Vec::new(), self.layers.hidden.clone());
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
        let (dynamic_default, dynamic_broker) = (admitted(all_brokers), admitted(this_broker));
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
            let (before, mut refused) = (left.len(), Vec::new());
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

    /// The value of a group key if the group does not set it.
    pub fn group_default(&self, name: &str) -> Option<String> {
        self.layers.inherited(group_key(name)?)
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

/// The state while a configuration is read.
#[derive(Default)]
struct Loading {
    providers: Providers,
    /// Whether a Java class is named that may have keys of its own.
    has_plugins: bool,
    jaas_is_optional: bool,
    hidden: BTreeSet<String>,
    fixed: Overrides,
    seen: BTreeSet<String>,
    places: BTreeMap<String, Place>,
    problems: Vec<Problem>,
    not_needed: BTreeMap<&'static str, Vec<String>>,
    warnings: Vec<String>,
}

impl Loading {
    fn run(
        mut self,
        file: Option<File<'_>>,
        set: &[(String, String)],
        outside: Option<Outside>,
        is_dev: bool,
    ) -> Result<Loaded, Problems> {
        let properties = file.map(|file| self.parse(file)).unwrap_or_default();
        let joined = joined::lines(file.map_or("", |file| file.name), &properties);
        let (keys, joined): (Vec<String>, Vec<Problem>) =
            joined.map(|(property, problem)| (property.key.clone(), problem)).unzip();
        match self.build(file, properties, set, outside, is_dev) {
            loaded if joined.is_empty() => loaded,
            // Any other message may have a part of the secret.
            Err(_) => Err(Problems(joined)),
            Ok(Loaded { mut config, .. }) => {
                config.layers.hidden.extend(keys);
                let warn = |problem| {
                    format!(
                        "{problem}. Correct it, and change the secret. Until then, other warnings about this file are left out"
                    )
                };
                Ok(Loaded { config, warnings: joined.iter().map(warn).collect() })
            }
        }
    }

    fn build(
        mut self,
        file: Option<File<'_>>,
        properties: Vec<Property>,
        set: &[(String, String)],
        outside: Option<Outside>,
        is_dev: bool,
    ) -> Result<Loaded, Problems> {
        let in_file = properties.iter().map(|it| (it.key.as_str(), it.value.as_str()));
        let in_set = set.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        let mut both = in_file.clone().chain(in_set.clone());
        self.has_plugins = both.any(|(name, text)| known::names_plugin(name, text));
        match Providers::new(&in_file.chain(in_set).collect(), outside) {
            Ok(providers) => self.providers = providers,
            Err((_, text)) => self.problems.push(Problem::new(Place::Nowhere, text)),
        }
        if let Some(file) = file {
            self.warn_of_encoding(file, &properties);
            self.take_file(file.name, properties);
        }
        for (name, text) in set {
            self.take(name, text, Place::Flag);
        }
        self.name_node_twice();
        self.note_missing();
        if !self.problems.is_empty() {
            return Err(Problems(self.problems));
        }
        let jaas_file = self.jaas_file(outside)?;
        let layers = Layers {
            fixed: self.fixed,
            hidden: self.hidden,
            jaas_file,
            jaas_is_optional: self.jaas_is_optional,
            ..Layers::default()
        };
        self.warnings.extend(rules::warnings(&layers));
        if !self.not_needed.is_empty() {
            let groups: Vec<String> = self
                .not_needed
                .iter()
                .map(|(why, names)| format!("{} ({why})", names.join(", ")))
                .collect();
            self.warnings.push(format!("accepted, but not needed: {}", groups.join("; ")));
        }
        let of_hidden = layers.hidden.iter().filter_map(|key| layers.fixed.get(key));
        let secrets: Vec<String> = of_hidden.cloned().collect();
        let config = assemble(layers, is_dev).map_err(|problems| {
            let problem = |(name, text): (&str, String)| {
                let place = self.places.get(name).cloned().unwrap_or(Place::Nowhere);
                Problem::new(place, hide(text, secrets.iter()))
            };
            Problems(problems.into_iter().map(problem).collect())
        })?;
        self.warnings.extend(rules::warn_of_own_links(&config));
        self.warnings.extend(config.login_warnings());
        Ok(Loaded { config: Config { outside, ..config }, warnings: self.warnings })
    }

    /// Reads the JAAS file. A shell may have `KAFKA_OPTS` for another program, so an error in that file is only a warning.
    fn jaas_file(&mut self, outside: Option<Outside>) -> Result<JaasFile, Problems> {
        let Some(outside) = outside else { return Ok(JaasFile::default()) };
        if let Some(path) = self.fixed.get(JAAS_FILE) {
            return JaasFile::read(path, outside).map_err(|why| {
                let (place, text) = (self.places[JAAS_FILE].clone(), format!("{JAAS_FILE}: {why}"));
                Problems(alloc::vec![Problem { place, text, may_pass: true }])
            });
        }
        let read =
            JaasFile::path_in_environment(outside).map(|path| JaasFile::read(&path, outside));
        Ok(read
            .transpose()
            .unwrap_or_else(|why| {
                self.warnings.push(format!("the JAAS file in KAFKA_OPTS is not used: {why}"));
                None
            })
            .unwrap_or_default())
    }

    /// Names the lines that Kafka reads differently, because it reads ISO 8859-1.
    fn warn_of_encoding(&mut self, file: File<'_>, properties: &[Property]) {
        let as_in_kafka: String = file.bytes.iter().copied().map(char::from).collect();
        let as_in_kafka = properties::parse(&as_in_kafka).unwrap_or_default();
        let differing =
            properties.iter().filter(|it| !it.value.is_ascii() && !as_in_kafka.contains(it));
        for Property { key, line, .. } in differing {
            self.warnings.push(format!(
                "{}:{line}: {key} has characters beyond ASCII. Kafka and its tools read this file as ISO 8859-1 and get \
                 another value; write them as \\uXXXX, here and in the files of Java clients",
                file.name
            ));
        }
    }

    /// As Kafka's `KafkaConfig.populateSynonyms`: of node.id and broker.id, one is enough, and clients see both.
    fn name_node_twice(&mut self) {
        for (set, other) in [("node.id", "broker.id"), ("broker.id", "node.id")] {
            if let Some(text) = self.fixed.get(set).cloned()
                && self.seen.insert(other.to_owned())
            {
                self.fixed.insert(other.to_owned(), text);
            }
        }
    }

    fn note_missing(&mut self) {
        let (roles, zookeeper) = ("process.roles", "zookeeper.connect");
        if let Some(place) = self.places.get(zookeeper)
            && !self.seen.contains(roles)
        {
            let text = "this file is for Kafka with ZooKeeper, which ended with Kafka 3.9. Set \
                        process.roles=broker,controller, node.id, controller.listener.names=CONTROLLER and \
                        controller.quorum.voters=ID@HOST:9093, and add CONTROLLER://:9093 to listeners";
            let place = place.clone();
            return self.problems.push(Problem::new(place, text.to_owned()));
        }
        for key in server_keys().filter(|key| key.default == Fallback::Required) {
            if !self.seen.contains(key.name) {
                let text = format!("{} must be set: {}", key.name, key.doc);
                self.problems.push(Problem::new(Place::Nowhere, text));
            }
        }
    }

    fn parse(&mut self, file: File<'_>) -> Vec<Property> {
        properties::parse(&properties::decode(file.bytes)).unwrap_or_else(|bad| {
            let place = Place::Line { file: file.name.to_owned(), line: bad.line };
            let text = "\\u must be followed by four hexadecimal digits".to_owned();
            self.problems.push(Problem::new(place, text));
            Vec::new()
        })
    }

    fn take_file(&mut self, file: &str, properties: Vec<Property>) {
        for Property { key, value, line } in properties {
            if let Some(Place::Line { line: before, .. }) = self.places.get(&key) {
                self.warnings.push(format!(
                    "{file}:{line}: {key} was set in line {before} already; this one counts"
                ));
            }
            self.take(&key, &value, Place::Line { file: file.to_owned(), line });
        }
    }

    fn take(&mut self, name: &str, text: &str, place: Place) {
        self.seen.insert(name.to_owned());
        self.hidden.remove(name);
        let resolved = match self.providers.resolve(text) {
            Ok(resolved) => resolved,
            Err(why) => {
                let text = format!("{name}: {why}");
                return self.problems.push(Problem { place, text, may_pass: true });
            }
        };
        let judge = if self.has_plugins { known::judge_beside_plugins } else { known::judge };
        if let Some(text) = &resolved {
            self.hidden.insert(name.to_owned());
            if judge(name, text).is_err() {
                // An error that is the same for another value is about the key, and has nothing of the value.
                let of_key =
                    judge(name, "").err().filter(|why| judge(name, text).as_ref() == Err(why));
                let text = of_key.unwrap_or_else(|| not_valid(name));
                return self.problems.push(Problem { place, text, may_pass: true });
            }
        }
        let text = resolved.as_deref().unwrap_or(text);
        match judge(name, text) {
            Ok(known::Verdict::Used) => {}
            Ok(known::Verdict::NotNeeded(why)) => {
                let names = self.not_needed.entry(why).or_default();
                if !names.iter().any(|known| known == name) {
                    names.push(name.to_owned());
                }
            }
            Err(text) => return self.problems.push(Problem::new(place, text)),
        }
        let key = server_key(name).or_else(|| listener_key(name));
        let is_null = key.is_some_and(|key| key.default == Fallback::None);
        if text.trim().is_empty() && is_null {
            self.fixed.remove(name); // In a file, an empty value means null.
        } else {
            self.fixed.insert(name.to_owned(), text.trim().to_owned());
        }
        self.places.insert(name.to_owned(), place);
    }
}

/// Builds the configuration from its layers. Single values have already been checked. Returns each problem with
/// its key.
fn assemble(layers: Layers, is_dev: bool) -> Result<Config, Found> {
    let settings = Settings::read(|name| layers.effective(name));
    let parts = rules::check(&settings, &layers, is_dev)?;
    let data_dirs = match &settings.log_dirs {
        Some(dirs) if !dirs.0.is_empty() => dirs.0.clone(),
        Some(_) | None => settings.log_dir.0.clone(),
    };
    let metadata_dir = settings.metadata_log_dir.clone().filter(|dir| !dir.is_empty());
    Ok(Config {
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

    const FILE: &str = "\
process.roles=broker,controller
node.id=${env:ID}
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers=localhost:9093
log.dirs=/data
config.providers=env
ssl.keystore.password=${env:PASSWORD}
";

    fn load(more: &str) -> Result<Loaded, Problems> {
        let variable = |name: &str| {
            let value = match name {
                "ID" => "7",
                "PASSWORD" => "hunter2",
                _ => return None,
            };
            Some(value.to_owned())
        };
        let outside = Outside { read: |_| Err("there are no files".to_owned()), variable };
        let text = format!("{FILE}{more}");
        let file = File { name: "server.properties", bytes: text.as_bytes() };
        Config::load_with(Some(file), &[], outside)
    }

    #[test]
    fn values_of_providers_are_used_and_never_shown() {
        let Loaded { config, warnings } = load("").unwrap();
        assert_eq!(config.settings.node_id, 7);
        assert_eq!(config.server_text("ssl.keystore.password"), Some("hunter2"));
        let described = config.describe_broker();
        let id = described.iter().find(|key| key.name == "node.id").unwrap();
        assert_eq!((&id.value, id.sensitive), (&None, true));
        assert!(!format!("{described:?}{warnings:?}").contains("hunter2"));

        for wrong in [
            "num.partitions=${env:PASSWORD}",
            "listeners=${env:PASSWORD}",
            "${env:PASSWORD}=1",
            "advertised.listeners=A://${env:PASSWORD}:1",
        ] {
            let refused = load(wrong).expect_err(wrong).to_string();
            assert!(!refused.contains("hunter2"), "{refused}");
        }
        let message = config.without_secrets("cannot read hunter2".to_owned());
        assert_eq!(message, "cannot read [hidden]");

        let refused = load("log.dir=${env:DIR}").unwrap_err();
        let text = "server.properties:9: log.dir: there is no environment variable DIR";
        assert_eq!((refused.to_string().as_str(), refused.may_pass()), (text, true));
        let refused = load("log.dir=${env:DIR}\nlog.retention.hour=1").unwrap_err();
        assert!(!refused.may_pass(), "{refused}");
    }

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
    fn a_value_that_kafka_reads_differently_is_named() {
        let warnings = |line| load(line).unwrap().warnings.join("\n");
        let warned = warnings("ssl.key.password=p\u{e4}ss");
        assert!(
            warned.contains("server.properties:9: ssl.key.password has characters"),
            "{warned}"
        );
        assert!(!warnings("# \u{e4}\nssl.key.password=p\\u00e4ss").contains("ASCII"));
    }

    #[test]
    fn keys_of_installers_are_accepted() {
        let lines = "security.protocol=PLAINTEXT\nkafka.rest.enable=false\nlogs.dir=/l\nssl.keystore.filename=a\n\
                     ssl.keystore.credentials=a\nssl.key.credentials=a\nssl.truststore.filename=a\n\
                     ssl.truststore.credentials=a\nheap.opts=-Xmx1g";
        let warnings = load(lines).unwrap().warnings.join("\n");
        for (key, _) in lines.lines().filter_map(|line| line.split_once('=')) {
            assert!(warnings.contains(key), "{key}: {warnings}");
        }
    }

    #[test]
    fn a_key_of_clients_must_not_suggest_protection_that_no_listener_has() {
        let tls = "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:PLAINTEXT";
        assert!(load(&format!("{tls}\nsecurity.protocol=ssl")).is_ok());
        for lines in [
            "security.protocol=SSL".to_owned(),
            format!("{tls}\nsecurity.protocol=SASL_SSL"),
            format!("{tls}\nsasl.mechanism=PLAIN"),
        ] {
            let refused = load(&lines).expect_err(&lines).to_string();
            assert!(refused.contains("listener.security.protocol.map"), "{refused}");
        }
    }

    #[test]
    fn a_listener_of_the_other_role_may_be_advertised() {
        let both = "advertised.listeners=PLAINTEXT://a:9092,CONTROLLER://a:9093";
        let names = |lines: &str| -> Vec<String> {
            let config = load(&format!("{both}\n{lines}")).unwrap().config;
            config.advertised.into_iter().map(|it| it.listener).collect()
        };
        assert_eq!(names("process.roles=broker\nlisteners=PLAINTEXT://:9092"), ["PLAINTEXT"]);
        assert_eq!(names("process.roles=controller\nlisteners=CONTROLLER://:9093"), ["CONTROLLER"]);
    }

    #[test]
    fn verbose_is_refused_as_a_log_level() {
        for filter in ["verbose", "info,flowstone_store=VERBOSE"] {
            let refused = load(&format!("flowstone.log.filter={filter}")).unwrap_err().to_string();
            assert!(refused.contains("verbose is not a level"), "{refused}");
        }
    }

    #[test]
    fn a_secret_in_a_joined_line_is_never_shown() {
        let joined = |line: &str| load(&format!("{line}\\\nssl.key.password=top,secret\n"));
        for line in ["num.partitions=3", "listeners=A://:1", "num.io.threads=8", "no.key=1"] {
            let refused = joined(line).expect_err(line).to_string();
            assert!(refused.starts_with("server.properties:9: the value of"), "{refused}");
            assert!(!refused.contains("top"), "{refused}");
        }
        // These values are valid, so the node starts.
        for line in ["metrics.recording.level=INFO", "broker.rack=a", "log.dirs=/a"] {
            let Loaded { config, warnings } = joined(line).expect(line);
            assert!(warnings[0].contains("backslash"), "{warnings:?}");
            assert!(!format!("{:?}{warnings:?}", config.describe_broker()).contains("top,secret"));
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
        let (config, key) =
            (load("").unwrap().config, "listener.name.plaintext.ssl.keystore.location");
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
