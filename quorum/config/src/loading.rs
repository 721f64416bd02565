//! Reads the configuration file and the `--set` options into a [`Config`], or into problems with their lines.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::{Config, assemble};
use crate::jaas_file::{JAAS_FILE, JaasFile};
use crate::keys::{Fallback, listener_key, server_key, server_keys};
use crate::layers::{Layers, Overrides};
use crate::problem::{Place, Problem, Problems};
use crate::properties::Property;
use crate::providers::{Outside, Providers};
use crate::secrets::{hide, not_valid};
use crate::{joined, known, properties, rules, tiered};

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
}

/// The state while a configuration is read.
#[derive(Default)]
struct Loading {
    providers: Providers,
    /// Whether a Java class is named that may have keys of its own.
    has_plugins: bool,
    /// The prefix of the keys of the tiered store. They are checked together, and only if they are used.
    store_prefix: String,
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
        let properties = file.map_or_default(|file| self.parse(file));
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
        let prefix =
            both.clone().rfind(|(name, _)| *name == "remote.log.storage.manager.impl.prefix");
        self.store_prefix = prefix.map_or(tiered::PREFIX, |(_, text)| text.trim()).into();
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
        self.rename_token_key();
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
        let of_hidden = layers.hidden.iter().filter_map(|key| layers.fixed.get(key));
        let secrets: Vec<String> = of_hidden.cloned().collect();
        let mut config = assemble(layers, is_dev).map_err(|problems| {
            let problem = |(name, text): (&str, String)| {
                let place = self.places.get(name).cloned().unwrap_or(Place::Nowhere);
                Problem::new(place, hide(text, secrets.iter()))
            };
            Problems(problems.into_iter().map(problem).collect())
        })?;
        for (name, why) in
            tiered::not_needed(&config.settings, &config.layers, config.tiered.is_some())
        {
            self.not_needed.entry(why).or_default().push(name.clone());
        }
        if !self.not_needed.is_empty() {
            let groups: Vec<String> = self
                .not_needed
                .iter()
                .map(|(why, names)| format!("{} ({why})", names.join(", ")))
                .collect();
            self.warnings.push(format!("accepted, but not needed: {}", groups.join("; ")));
        }
        self.warnings.extend(rules::warn_of_own_links(&config));
        self.warnings.extend(config.login_warnings());
        self.warnings
            .extend(config.tiered.as_ref().and_then(|_| tiered::kms_warning(&config.settings)));
        config.outside = outside;
        Ok(Loaded { config, warnings: self.warnings })
    }

    /// Reads the JAAS file. A shell may have `KAFKA_OPTS` for another program, so an error in that file is only a warning.
    fn jaas_file(&mut self, outside: Option<Outside>) -> Result<JaasFile, Problems> {
        let Some(outside) = outside else { return Ok(JaasFile::default()) };
        if let Some(path) = self.fixed.get(JAAS_FILE) {
            return JaasFile::read(path, outside).map_err(|why| {
                let place = self.places[JAAS_FILE].clone();
                let text = format!("{JAAS_FILE}: {why}");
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

    /// Kafka 3.9 also reads the key of delegation tokens under its former name. Without the key, no token would be valid.
    fn rename_token_key(&mut self) {
        let (old, new) = ("delegation.token.master.key", "delegation.token.secret.key");
        if let Some(secret) = self.fixed.remove(old).filter(|it| !it.is_empty())
            && !self.fixed.contains_key(new)
        {
            self.fixed.insert(new.to_owned(), secret);
            self.warnings.push(format!("the value of {old} is used as {new}: rename the key"));
        }
    }

    fn note_missing(&mut self) {
        let roles = "process.roles";
        let zookeeper = "zookeeper.connect";
        if let Some(place) = self.places.get(zookeeper)
            && !self.seen.contains(roles)
        {
            let text = "this file is for Kafka with ZooKeeper. To keep the cluster's data, first move it to KRaft with \
                        Kafka 3.9, or mirror it (docs/migration.md). For a new node without data, set \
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
        let judge: fn(&str, &str) -> Result<known::Verdict, String> =
            if name.starts_with(&self.store_prefix) && server_key(name).is_none() {
                |_, _| Ok(known::Verdict::Used)
            } else if self.has_plugins {
                known::judge_beside_plugins
            } else {
                known::judge
            };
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

#[cfg(test)]
pub(crate) mod tests {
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

    pub(crate) fn load(more: &str) -> Result<Loaded, Problems> {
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
    fn a_broker_with_zookeeper_is_told_how_to_keep_its_data() {
        let bytes = b"broker.id=1\nzookeeper.connect=127.0.0.1:2181/kafka";
        let refused = Config::load(Some(File { name: "f", bytes }), &[]).unwrap_err().to_string();
        assert!(
            refused.contains("first move it to KRaft with Kafka 3.9, or mirror it"),
            "{refused}"
        );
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
}
