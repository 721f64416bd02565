//! Reads the keystores, truststores and revocation lists that the configuration names.

use anyhow::{Context, anyhow};
use flowstone_config::{Config, Endpoint, List, METRICS_LISTENER, SecurityProtocol, Value};
use flowstone_host::read_regular_file;
use flowstone_runtime::{offload, wall_clock};
use flowstone_tls::{
    ClientTls, PrincipalRules, Refusal, ServerTls, Settings, SettingsError, cas_of_host,
};
use flowstone_types::Timestamp;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// An empty value of this key has a meaning: host names are not checked.
const HOST_NAMES: &str = "ssl.endpoint.identification.algorithm";
const CLIENT_AUTH: &str = "ssl.client.auth";
const REVOCATION_LISTS: &str = "flowstone.ssl.crl.location";
const MAPPING_RULES: &str = "ssl.principal.mapping.rules";

/// The largest file that is read. Revocation lists of large CAs have some MiB.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A connection to other nodes, or the reason why there can be none.
type Outward = Option<Result<ClientTls, String>>;

/// The TLS of a listener.
#[derive(Clone)]
pub struct Entrance {
    /// The listener's name.
    pub listener: String,
    /// Its certificate, and whom it trusts.
    pub tls: ServerTls,
    /// Make principals of the certificates of clients.
    pub rules: Arc<PrincipalRules>,
    /// What is wrong with its certificate, if that has ended. Clients refuse this node then, unless they check nothing.
    pub expired: Option<String>,
}

/// The TLS of a node.
#[derive(Clone, Default)]
pub struct Loaded {
    /// That of the listeners.
    pub entrances: Vec<Entrance>,
    /// That of connections to other brokers. `None` if they are plain.
    pub to_brokers: Outward,
    /// That of connections to the controllers.
    pub to_controllers: Outward,
    /// The listeners whose settings cannot be used, with the reasons. They have no TLS here.
    pub failures: BTreeMap<String, String>,
    /// Settings without an effect.
    pub warnings: Vec<String>,
    /// The files that were read.
    pub files: Files,
    /// The values that were used, as a hash.
    values: u64,
}

/// Paths of files, with hashes of their contents. `None` if a file could not be read.
pub type Files = BTreeMap<String, Option<u64>>;

impl Loaded {
    /// Whether the node has any TLS.
    pub fn is_empty(&self) -> bool {
        self.entrances.is_empty() && self.to_brokers.is_none() && self.to_controllers.is_none()
    }

    /// The TLS of a listener.
    pub fn of(&self, listener: &str) -> Option<&Entrance> {
        self.entrances.iter().find(|entrance| entrance.listener == listener)
    }

    /// Whether this has the same content as another one.
    pub fn is_like(&self, other: &Self) -> bool {
        (self.values, &self.files) == (other.values, &other.files)
    }

    /// Returns an error if the node cannot start with this: if a listener has failed, if the certificate of a listener for
    /// nodes has expired, or if the broker could not replicate. It names the key and says what to do. As in Kafka, an expired certificate for clients is no reason
    /// to stop the others.
    pub fn whole(self, config: &Config) -> anyhow::Result<Self> {
        let is_for_nodes = |entrance: &&Entrance| {
            let is_this = |it: &Endpoint| it.listener == entrance.listener;
            entrance.listener == config.inter_broker_listener
                || config.controller_listeners.iter().any(is_this)
        };
        let of_nodes = self.entrances.iter().filter(is_for_nodes);
        let expired = of_nodes.filter_map(|entrance| entrance.expired.as_ref());
        let why = self.failures.values().chain(expired).next().cloned();
        why.or_else(|| self.why_no_replication(config)).map_or(Ok(self), |why| Err(anyhow!(why)))
    }

    /// Tries a handshake of this broker with itself, as Kafka does at its start. As there, the host name does not count.
    fn why_no_replication(&self, config: &Config) -> Option<String> {
        let listener = &config.inter_broker_listener;
        let entrance = self.of(listener).filter(|_| config.has_peer_brokers())?;
        let advertised = config.advertised.iter().find(|it| it.listener == *listener);
        let host = advertised.and_then(|it| it.host.as_deref()).unwrap_or("localhost");
        let why = match self.to_brokers.as_ref()?.as_ref().map(|it| it.check(&entrance.tls, host)) {
            Ok(Ok(()) | Err(Refusal::WrongName(_))) => return None,
            Ok(Err(why)) => why.to_string(),
            Err(why) => why.clone(),
        };
        Some(format!(
            "this broker cannot connect to other brokers with the TLS settings of listener {listener}: {why}"
        ))
    }

    /// Whether the certificate of a listener has expired.
    pub fn has_expired(&self) -> bool {
        self.entrances.iter().any(|entrance| entrance.expired.is_some())
    }

    /// Keeps the old settings of the listeners that have failed.
    pub fn keep_failed(&mut self, config: &Config, old: &Self) {
        let Self { entrances, to_brokers, to_controllers, failures, .. } = self;
        let has_failed = |listener: &String| failures.contains_key(listener);
        entrances.retain(|entrance| !has_failed(&entrance.listener));
        let kept = old.entrances.iter().filter(|entrance| has_failed(&entrance.listener));
        entrances.extend(kept.cloned());
        if has_failed(&config.inter_broker_listener) {
            to_brokers.clone_from(&old.to_brokers);
        }
        if has_failed(&config.controller_listener_name()) {
            to_controllers.clone_from(&old.to_controllers);
        }
    }

    /// The listeners to which other nodes with the same settings cannot connect, with the reasons. `host_of` gives the
    /// advertised host of a listener.
    pub fn doubts<'a>(
        &self,
        config: &Config,
        host_of: impl Fn(&str) -> Option<&'a str>,
    ) -> BTreeMap<String, String> {
        let of_controllers = config.controller_listener_name();
        let ways = [
            (&self.to_brokers, &config.inter_broker_listener),
            (&self.to_controllers, &of_controllers),
        ];
        let doubt = |(outward, listener): (&Outward, &String)| {
            let entrance = self.of(listener)?;
            let host = host_of(listener)?;
            let why = match outward.as_ref()? {
                Ok(client) => client.check(&entrance.tls, host).err()?.to_string(),
                Err(why) => why.clone(),
            };
            let text =
                format!("no other node will be able to connect to {listener}://{host}: {why}");
            Some((listener.clone(), text))
        };
        ways.into_iter().filter_map(doubt).collect()
    }
}

/// Reads all stores.
pub async fn load(config: &Config) -> Loaded {
    let config = config.clone();
    offload(move || load_blocking(&config)).await
}

/// The same outside a shard.
pub fn load_blocking(config: &Config) -> Loaded {
    Loading::new(config).run()
}

/// Reads the same files again, without using them.
pub async fn look(files: &Files) -> Files {
    let paths: Vec<String> = files.keys().cloned().collect();
    let look = |path: String| {
        let content = read_file(&path);
        (path, content.ok().map(|content| hash(&content)))
    };
    offload(move || paths.into_iter().map(look).collect()).await
}

/// Reads a store.
pub fn read_file(path: &str) -> io::Result<Vec<u8>> {
    read_regular_file(path, FILE_BYTES_MAX)
}

/// Reads a file that TLS settings name. If `path` is their `keystore`, it may be a directory with `tls.key` and `tls.crt`, as
/// Kubernetes mounts a Secret.
pub fn read_store(
    path: &str,
    keystore: Option<&str>,
    read: impl Fn(&str) -> io::Result<Vec<u8>>,
) -> io::Result<Vec<u8>> {
    if keystore != Some(path) || !Path::new(path).is_dir() {
        return read(path);
    }
    let part = |name| {
        let content = read(&format!("{path}/{name}"));
        content.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))
    };
    Ok([part("tls.key")?, part("tls.crt")?].join(&b'\n'))
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

struct Loading<'a> {
    config: &'a Config,
    files: RefCell<Files>,
    values: RefCell<DefaultHasher>,
    warnings: Vec<String>,
}

impl<'a> Loading<'a> {
    fn new(config: &'a Config) -> Self {
        let files = RefCell::default();
        let values = RefCell::new(DefaultHasher::new());
        Self { config, files, values, warnings: Vec::new() }
    }

    fn run(mut self) -> Loaded {
        let config = self.config;
        let mut entrances = Vec::new();
        let mut failures = BTreeMap::new();
        let mut fails = |listener: &str, why: &anyhow::Error| {
            let why = config.without_secrets(format!("{why:#}"));
            failures.entry(listener.to_owned()).or_insert(why);
        };
        let all = config.listeners.iter().chain(&config.controller_listeners);
        let secured = all.map(|it| &*it.listener).filter(|it| config.protocol_of(it).has_tls());
        let has_metrics = config.settings.metrics_tls && config.metrics_address.is_some();
        for listener in secured.chain(has_metrics.then_some(METRICS_LISTENER)) {
            match self.entrance(listener) {
                Ok(entrance) => entrances.push(entrance),
                Err(why) => fails(listener, &why),
            }
        }
        let mut outward = |listener: &str| {
            self.outward(listener).unwrap_or_else(|why| {
                fails(listener, &why);
                None
            })
        };
        let to_brokers =
            if config.calls_brokers() { outward(&config.inter_broker_listener) } else { None };
        let to_controllers = outward(&config.controller_listener_name());
        let warnings = self.warnings.into_iter().map(|text| config.without_secrets(text));
        let warnings: BTreeSet<String> = warnings.collect();
        Loaded {
            entrances,
            to_brokers,
            to_controllers,
            failures,
            warnings: warnings.into_iter().collect(),
            files: self.files.into_inner(),
            values: self.values.into_inner().finish(),
        }
    }

    fn entrance(&mut self, listener: &str) -> anyhow::Result<Entrance> {
        let lists = self.revocation_lists(listener)?;
        let asks = self.value(listener, CLIENT_AUTH);
        let asks = asks.is_some_and(|auth| !auth.eq_ignore_ascii_case("none"));
        let cas = if asks { self.default_cas(listener) } else { None };
        let cas = cas.unwrap_or_default();
        let tls =
            self.with_settings(listener, &lists, |settings| ServerTls::new(settings, &cas))?;
        let days = days_until(tls.certificate_ends);
        let expired = (days < 0).then(|| {
            let own = self.config.listener_key(listener, "ssl.keystore.location");
            let inline = self.config.listener_key(listener, "ssl.keystore.certificate.chain");
            let key =
                if self.value(listener, "ssl.keystore.location").is_some() { own } else { inline };
            format!("{key}: the certificate expired {} days ago; renew it", -days)
        });
        let warnings = tls.warnings.iter().map(|text| self.named(listener, text));
        let warnings: Vec<String> = warnings.collect();
        self.warnings.extend(warnings);
        let rules = self.value(listener, MAPPING_RULES).unwrap_or_default();
        let rules = PrincipalRules::parse(&rules)
            .map_err(|error| anyhow!(self.named(listener, &error.to_string())))?;
        Ok(Entrance { listener: listener.to_owned(), tls, rules: Arc::new(rules), expired })
    }

    /// The TLS of connections to `listener` of other nodes.
    fn outward(&mut self, listener: &str) -> anyhow::Result<Outward> {
        if !self.config.protocol_of(listener).has_tls() {
            return Ok(None);
        }
        let Some(cas) = self.default_cas(listener) else {
            let why = "ssl.truststore.location is not set, and this host has no CA certificates";
            return Ok(Some(Err(why.to_owned()))); // A node that is alone needs none.
        };
        // Lists for all listeners are those of the clients' CAs. The nodes may have another CA.
        let has_own = self.config.listener_key(listener, REVOCATION_LISTS) != REVOCATION_LISTS;
        let lists = if has_own { self.revocation_lists(listener)? } else { Vec::new() };
        let tls =
            self.with_settings(listener, &lists, |settings| ClientTls::new(settings, &cas))?;
        Ok(Some(Ok(tls)))
    }

    /// The CA certificates of this host, which count if there is no truststore. Empty if there is one. `None` if the host has
    /// none.
    fn default_cas(&self, listener: &str) -> Option<String> {
        let names = ["ssl.truststore.location", "ssl.truststore.certificates"];
        if names.iter().any(|key| self.value(listener, key).is_some()) {
            return Some(String::new());
        }
        cas_of_host(|path| self.read(path))
    }

    fn revocation_lists(&self, listener: &str) -> anyhow::Result<Vec<Vec<u8>>> {
        let lists = self.value(listener, REVOCATION_LISTS).unwrap_or_default();
        let List(paths) = List::parse(&lists).unwrap_or_default();
        let list = |path: &String| {
            let key = self.config.listener_key(listener, REVOCATION_LISTS);
            self.read(path).with_context(|| format!("{key}: cannot read {path}"))
        };
        paths.iter().map(list).collect()
    }

    fn with_settings<T>(
        &self,
        listener: &str,
        revocation_lists: &[Vec<u8>],
        make: impl FnOnce(&Settings<'_>) -> Result<T, SettingsError>,
    ) -> anyhow::Result<T> {
        let value = |key: &str| self.value(listener, key);
        let keystore = value("ssl.keystore.location");
        let read = |path: &str| read_store(path, keystore.as_deref(), |file| self.read(file));
        let settings = Settings { value: &value, read: &read, revocation_lists, clock: wall_clock };
        make(&settings).map_err(|error| {
            let error = match error {
                SettingsError::RevocationList(why) => format!("{REVOCATION_LISTS}: {why}"),
                other => other.to_string(),
            };
            anyhow!(self.named(listener, &error))
        })
    }

    /// A message that begins with a key: with the name by which the key is set for this listener.
    fn named(&self, listener: &str, message: &str) -> String {
        let end = message.find([':', ' ']).unwrap_or(message.len());
        let key = self.config.listener_key(listener, &message[..end]);
        format!("{key}{} (listener {listener})", &message[end..])
    }

    fn value(&self, listener: &str, key: &str) -> Option<String> {
        // As in Kafka, clients that log in by SASL need a certificate only if the listener itself says so.
        // The same holds for the clients of `/metrics`.
        let is_metrics = self.config.settings.metrics_tls && listener == METRICS_LISTENER;
        let needs_own = key == CLIENT_AUTH
            && (is_metrics || self.config.protocol_of(listener) == SecurityProtocol::SaslSsl)
            && self.config.listener_key(listener, key) == key;
        let text = self.config.listener_text(listener, key).filter(|_| !needs_own);
        let text = text.filter(|text| !text.is_empty() || key == HOST_NAMES);
        (listener, key, text).hash(&mut *self.values.borrow_mut());
        text.map(str::to_owned)
    }

    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let content = read_file(path);
        let seen = content.as_ref().ok().map(hash);
        self.files.borrow_mut().insert(path.to_owned(), seen);
        content
    }
}

/// Whole days until `end`. Negative if that is over.
pub fn days_until(end: Timestamp) -> i64 {
    const DAY_MS: i64 = 24 * 3600 * 1000;
    (end.0 - wall_clock().0).div_euclid(DAY_MS)
}
