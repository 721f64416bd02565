//! The environment. Each step takes its variables out, so that those without an effect remain and can be named.

use std::collections::BTreeMap;

use flowstone_config::{listener_key, properties, server_key};

use crate::{Files, Settings, read_text};

const PREFIX: &str = "KAFKA_";
const BITNAMI_PREFIX: &str = "KAFKA_CFG_";
/// Variables with these prefixes were meant for Kafka or its JVM.
const NAMED_PREFIXES: [&str; 6] = [PREFIX, "CONFLUENT_", "JMX_", "JAVA_", "JDK_", "EXTRA_ARGS"];
/// The variables whose words become options of Kafka's JVM.
pub const JVM_OPTIONS: [&str; 6] = [
    "KAFKA_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "EXTRA_ARGS",
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
];
const JAAS_OPTION: &str = "-Djava.security.auth.login.config=";
const KRB5_OPTION: &str = "-Djava.security.krb5.conf=";
/// Options of the JVM that restrict algorithms, certificates or code.
pub const SECURITY_OPTIONS: [&str; 8] = [
    "-Djava.security.properties",
    "-Djava.security.manager",
    "-Djava.security.policy",
    "-Djavax.net.ssl.",
    "-Djdk.tls.",
    "-Djdk.certpath.",
    "-Dcom.sun.net.ssl.checkRevocation",
    "-Dcom.sun.security.enableCRLDP",
];
/// An unknown key that begins like this may be a misspelled protection.
const SECURITY_KEYS: [&str; 11] = [
    "ssl.",
    "tls.",
    "sasl.",
    "security.",
    "authori",
    "super.",
    "allow.everyone",
    "principal.",
    "listener.name.",
    "opa.",
    "flowstone.",
];
/// Published files have these, and they are no misspelling of a key. Applications have the first three in an `env_file` that
/// they share with the broker.
const NO_KEYS: [&str; 4] =
    ["sasl.user", "sasl.username", "sasl.password", "sasl.oauthbearer.expected.scope"];

/// The files that the options of the JVM name.
#[derive(Default)]
pub struct JvmFiles {
    /// The JAAS file, with its variable.
    pub jaas: Option<(String, &'static str)>,
    pub krb5_config: Option<String>,
}

/// The variables that no step has taken yet.
pub struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Leaves out the variables that Kubernetes adds for each service, such as `KAFKA_PORT` for a service named kafka.
    pub fn new(environment: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut all: BTreeMap<_, _> = environment.into_iter().collect();
        let services = all.keys().filter_map(|name| name.strip_suffix("_SERVICE_HOST"));
        let prefixes: Vec<_> =
            services.flat_map(|it| [format!("{it}_SERVICE_"), format!("{it}_PORT")]).collect();
        all.retain(|name, _| !prefixes.iter().any(|prefix| name.starts_with(prefix)));
        Self(all)
    }

    /// Whether the file was written for Bitnami's image. Files for the other images often have a stray `KAFKA_CFG_` variable.
    pub fn are_bitnamis(&self) -> bool {
        let has = |prefix: &str, name: &str| self.0.contains_key(&format!("{prefix}{name}"));
        let names = ["PROCESS_ROLES", "ZOOKEEPER_CONNECT", "LISTENERS"];
        names.iter().any(|name| has(BITNAMI_PREFIX, name) && !has(PREFIX, name))
    }

    /// The value of a variable, unless it is empty. A password is taken exactly. Other values lose what an env file or a list in a
    /// Compose file leaves around them.
    pub fn take(&mut self, name: &str) -> Option<String> {
        let value = self.0.remove(name)?;
        let is_exact = name.contains("PASSWORD") && !name.ends_with("_FILE");
        Some(if is_exact { value } else { unquoted(&value).to_owned() }).filter(|it| !it.is_empty())
    }

    /// The same, or the content of the file in `NAME_FILE`.
    pub fn take_or_read(
        &mut self,
        name: &str,
        files: &dyn Files,
    ) -> Result<Option<String>, String> {
        let value = self.take(name);
        let of_file = format!("{name}_FILE");
        self.take(&of_file).map_or(Ok(value), |path| read_text(files, &path, &of_file).map(Some))
    }

    /// Takes the variables that name server keys. If a key is set with both prefixes, that of the file's image counts.
    pub fn take_keys(&mut self, settings: &mut Settings) {
        let is_bitnami = self.are_bitnamis();
        let mut names: Vec<String> = self.0.keys().cloned().collect();
        // The keys of a listener need the names of the listeners.
        names.sort_by_key(|it| {
            (it.contains("_LISTENER_NAME_"), it.starts_with(BITNAMI_PREFIX) == is_bitnami)
        });
        for name in names {
            let Some(key) = key_of(&name, settings) else { continue };
            let is_known = server_key(&key).or_else(|| listener_key(&key)).is_some();
            let is_of_plugin =
                ["config.providers.", "rsm.config."].iter().any(|it| key.starts_with(it));
            if is_known || is_of_plugin || key == "zookeeper.connect" {
                let value = self.0.remove(&name).expect("the name is from this map");
                settings.set(&key, &unescaped(value), &name);
            }
        }
    }

    /// Takes the files from the options of the JVM, and refuses the other options that protect something.
    pub fn take_jvm_options(&mut self) -> Result<JvmFiles, String> {
        let mut files = JvmFiles::default();
        for name in JVM_OPTIONS {
            let options = self.0.get(name).map_or("", String::as_str);
            let mut is_all_used = true;
            for option in options.split_whitespace().map(|it| it.trim_matches(['"', '\''])) {
                if let Some(path) = option.strip_prefix(JAAS_OPTION) {
                    let path = path.trim_start_matches('=').trim_start_matches("file:");
                    files.jaas.get_or_insert((path.to_owned(), name));
                } else if let Some(path) = option.strip_prefix(KRB5_OPTION) {
                    files.krb5_config.get_or_insert(path.to_owned());
                } else if SECURITY_OPTIONS.iter().any(|it| option.starts_with(it)) {
                    let option = option.split('=').next().unwrap_or_default();
                    return Err(format!(
                        "{name}: {option} is a security setting of the JVM, and Flowstone has no JVM. Remove the option, and \
                         set the ssl.* keys that do the same (docs/tls.md)"
                    ));
                } else {
                    is_all_used = false;
                }
            }
            if is_all_used {
                self.0.remove(name);
            }
        }
        Ok(files)
    }

    /// Returns a warning with the variables that have no effect. Those that suggest a protection become keys, which the node
    /// refuses unless it knows them to be harmless.
    pub fn finish(self, settings: &mut Settings) -> Option<String> {
        let mut ignored = Vec::new();
        for (name, value) in self.0.into_iter().filter(|(_, value)| !value.is_empty()) {
            if let Some(key) = key_of(&name, settings).filter(|key| may_protect(key, settings)) {
                settings.set(&key, &value, &name);
            } else if NAMED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                ignored.push(name);
            }
        }
        let why = "these variables are ignored, because they are for the JVM or name no server key";
        (!ignored.is_empty()).then(|| format!("{why}: {}", ignored.join(", ")))
    }
}

/// A value without the white space, the carriage return and the pair of quotes around it.
pub fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

/// Whether it could weaken security to ignore this unknown key.
fn may_protect(key: &str, settings: &Settings) -> bool {
    // No image reads the files of a listener's stores. Confluent's examples name them beside the keys that count.
    if let Some((scope, name)) = key.split_once(".ssl.") {
        let counterpart = match name.split_once('.') {
            Some((store, "filename")) => Some(format!("{store}.location")),
            Some(("key", "credentials")) => Some("keystore.password".to_owned()),
            Some((store, "credentials")) => Some(format!("{store}.password")),
            _ => None,
        };
        if counterpart.is_some_and(|it| settings.get(&format!("{scope}.ssl.{it}")).is_some()) {
            return false;
        }
    }
    // Only SASL has mechanisms. Many files with TLS have copied this key.
    if key == "ssl.enabled.mechanisms" {
        return settings.listeners().values().any(|it| it.has_sasl());
    }
    SECURITY_KEYS.iter().any(|it| key.starts_with(it)) && !NO_KEYS.contains(&key)
}

/// `_` is a dot, `__` an underscore and `___` a hyphen. In the name of a listener or a mechanism, one underscore is enough.
fn key_of(variable: &str, settings: &Settings) -> Option<String> {
    let name = variable.strip_prefix(BITNAMI_PREFIX).or_else(|| variable.strip_prefix(PREFIX))?;
    let key = name.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    let key = key.replace(".scram.sha.", ".scram-sha-");
    let of_listener = settings.listeners().into_keys().rev().find_map(|listener| {
        let written = format!("listener.name.{}.", listener.replace(['_', '-'], "."));
        let key = format!("listener.name.{listener}.{}", key.strip_prefix(&written)?);
        listener_key(&key).map(|_| key)
    });
    of_listener.or(Some(key))
}

/// The images paste a value into a properties file, so its backslashes are escapes. Several lines without them, as in PEM, stay as they are.
fn unescaped(value: String) -> String {
    match properties::parse(&format!("key={value}")).as_deref() {
        Ok([only]) => only.value.clone(),
        _ => value,
    }
}
