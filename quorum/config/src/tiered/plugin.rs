//! Reads the keys of Aiven's plugin into the description of a store.

use crate::keys::{MEMORY, METRICS, PluginSettings, Settings, Treatment, plugin_keys, server_key};
use crate::layers::Layers;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The prefix of the plugin's keys, unless `remote.log.storage.manager.impl.prefix` sets another.
pub(crate) const PREFIX: &str = "rsm.config.";

const PLUGIN: &str = "io.aiven.kafka.tieredstorage.RemoteStorageManager";
const S3: &str = "io.aiven.kafka.tieredstorage.storage.s3.S3Storage";
const FILE_SYSTEM: &str = "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage";

const ENABLE: &str = "remote.log.storage.system.enable";
const BUCKET: &str = "rsm.config.storage.s3.bucket.name";
const ROOT: &str = "rsm.config.storage.root";
const ENCRYPTS: &str = "rsm.config.encryption.enabled";
const PAIRS: &str = "rsm.config.encryption.key.pairs";
const KMS_KEY: &str = "flowstone.tiered.s3.sse.kms.key.id";

/// The store of a broker with tiered storage.
#[derive(Clone, PartialEq, Debug)]
pub struct Tiered {
    /// Where the objects are.
    pub backend: Backend,
    /// The plugin's keys.
    pub plugin: PluginSettings,
    /// The credentials, if they are in the configuration.
    pub access_key: Option<AccessKey>,
    /// The key pairs. Without encryption, they still open older segments.
    pub key_pairs: Vec<KeyPairFiles>,
}

/// The kind and the name of a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Backend {
    /// The name of an S3 bucket.
    Bucket(String),
    /// The path of a directory.
    Directory(String),
}

impl Backend {
    /// Whether the objects of this topic can have their names. A file name has at most 255 bytes, and one is `TOPIC-TOPICID`.
    pub const fn can_hold(&self, topic: &str) -> bool {
        matches!(self, Self::Bucket(_)) || topic.len() <= 255 - 23
    }
}

/// Credentials for S3. `Debug` does not show them.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessKey {
    /// The id of the key.
    pub id: String,
    /// Its secret.
    pub secret: String,
    /// The token of a temporary key.
    pub session_token: Option<String>,
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// The PEM files of an RSA key pair.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyPairFiles {
    /// The id by which manifests name the pair.
    pub id: String,
    /// The path of the public key.
    pub public: String,
    /// The path of the private key.
    pub private: String,
}

/// A key, and what is wrong with it.
type Wrong = (&'static str, String);

/// The plugin's keys in a configuration, under the names that they have with [`PREFIX`].
#[derive(Clone, Copy)]
struct Keys<'a> {
    layers: &'a Layers,
    prefix: &'a str,
}

impl<'a> Keys<'a> {
    fn text(self, name: &str) -> Option<&'a str> {
        let set = self.layers.fixed.get(&name.replacen(PREFIX, self.prefix, 1));
        let set = set.map(String::as_str).filter(|text| !text.is_empty());
        set.or_else(|| plugin_keys().find(|key| key.name == name)?.default.text())
    }

    /// The keys that are set, but have no effect: the name in the file, and the reason.
    fn without_effect(self) -> impl Iterator<Item = (&'a String, &'static str)> {
        let names = self.layers.fixed.keys().filter(|name| server_key(name).is_none());
        names.filter_map(move |name| Some((name, why_not_needed(name.strip_prefix(self.prefix)?)?)))
    }
}

/// Reads the store of a broker that has tiered storage.
pub(crate) fn read(settings: &Settings, layers: &Layers) -> Result<Tiered, Vec<Wrong>> {
    let keys = Keys { layers, prefix: &settings.remote_plugin_prefix };
    let mut found: Vec<Wrong> = plugin_keys()
        .filter_map(|key| Some((key.name, key.check(keys.text(key.name)?).err()?)))
        .collect();
    if found.is_empty() {
        match store(settings, keys) {
            Ok(tiered) => return Ok(tiered),
            Err(wrong) => found.push(wrong),
        }
    }
    Err(found.into_iter().map(|(key, text)| (key, text.replace(PREFIX, keys.prefix))).collect())
}

/// The plugin's keys that have no effect on this node, each with the reason.
pub(crate) fn not_needed<'a>(
    settings: &'a Settings,
    layers: &'a Layers,
    has_store: bool,
) -> Vec<(&'a String, &'static str)> {
    let prefix = settings.remote_plugin_prefix.as_str();
    if has_store {
        return Keys { layers, prefix }.without_effect().collect();
    }
    let why = if settings.remote_storage_enable {
        "only brokers use the store"
    } else {
        "remote storage is off"
    };
    layers.fixed.keys().filter(|name| name.starts_with(prefix)).map(|name| (name, why)).collect()
}

/// The warning for uploads that would not use the bucket's own KMS key.
pub(crate) fn kms_warning(settings: &Settings) -> Option<String> {
    (settings.tiered_sse.as_deref() == Some("aws:kms") && !has_kms_key(settings)).then(|| {
        format!(
            "with flowstone.tiered.s3.sse=aws:kms alone, Amazon uses its key aws/s3, and not the bucket's default key. Set {KMS_KEY}"
        )
    })
}

fn has_kms_key(settings: &Settings) -> bool {
    settings.tiered_kms_key_id.as_ref().is_some_and(|id| !id.is_empty())
}

/// `name` has no prefix. The plugin ignores the keys that it does not know, so a file that works may have any.
fn why_not_needed(name: &str) -> Option<&'static str> {
    if let Some(key) = plugin_keys().find(|key| key.name.strip_prefix(PREFIX) == Some(name)) {
        return if let Treatment::NotNeeded(why) = key.treatment { Some(why) } else { None };
    }
    match name.split('.').next() {
        Some("encryption") if name.ends_with(".key.file") => None,
        Some("fetch") => Some(MEMORY),
        Some("metrics") => Some(METRICS),
        _ => Some("the built-in plugin has no such key"),
    }
}

fn store(settings: &Settings, keys: Keys<'_>) -> Result<Tiered, Wrong> {
    if let Some(class) = settings.remote_plugin_class.as_ref().filter(|class| *class != PLUGIN) {
        let key = "remote.log.storage.manager.class.name";
        let text = format!(
            "{key} is {class}: Java classes cannot be loaded. Only {PLUGIN} is built in; mirror the topics that another plugin has tiered"
        );
        return Err((key, text));
    }
    let plugin = PluginSettings::read(|name| keys.text(name));
    if !plugin.segment_format.eq_ignore_ascii_case("kafka") {
        let key = "rsm.config.segment.format";
        return Err((key, format!("{key}: Iceberg tables are not supported; mirror these topics")));
    }
    if ["GLACIER", "DEEP_ARCHIVE"].contains(&plugin.storage_class.as_str()) {
        let key = "rsm.config.storage.s3.storage.class";
        return Err((key, format!("{key}: archived objects cannot be read; choose another class")));
    }
    if settings.tiered_sse.as_deref() == Some("AES256") && has_kms_key(settings) {
        return Err((
            KMS_KEY,
            format!("{KMS_KEY} needs flowstone.tiered.s3.sse=aws:kms, not AES256"),
        ));
    }
    let backend = backend(&plugin)?;
    if let Backend::Directory(root) = &backend {
        let dirs = settings.log_dirs.as_ref().unwrap_or(&settings.log_dir);
        let has_root = |dir: &&String| {
            format!("{root}/").starts_with(&format!("{}/", dir.trim_end_matches('/')))
        };
        if let Some(dir) = dirs.0.iter().find(has_root) {
            return Err((
                ROOT,
                format!("{ROOT} is in the log directory {dir}: choose one outside of log.dirs"),
            ));
        }
    }
    Ok(Tiered {
        backend,
        access_key: access_key(&plugin, keys)?,
        key_pairs: key_pairs(&plugin, keys)?,
        plugin,
    })
}

fn backend(plugin: &PluginSettings) -> Result<Backend, Wrong> {
    const CLASS: &str = "rsm.config.storage.backend.class";
    match (plugin.backend_class.as_deref(), &plugin.bucket, &plugin.root) {
        (Some(S3), Some(bucket), _) | (None, Some(bucket), None) => {
            if plugin.endpoint.is_none() && plugin.region.is_none() {
                let text = format!(
                    "{BUCKET} needs rsm.config.storage.s3.endpoint.url, or rsm.config.storage.s3.region for Amazon S3"
                );
                return Err((BUCKET, text));
            }
            Ok(Backend::Bucket(bucket.clone()))
        }
        (Some(FILE_SYSTEM), _, Some(root)) | (None, None, Some(root)) => {
            Ok(Backend::Directory(root.clone()))
        }
        (Some(S3), None, _) => Err((CLASS, format!("{S3} needs {BUCKET}"))),
        (Some(FILE_SYSTEM), _, None) => Err((CLASS, format!("{FILE_SYSTEM} needs {ROOT}"))),
        (None, ..) => {
            Err((ENABLE, format!("{ENABLE} needs one store: set either {BUCKET} or {ROOT}")))
        }
        (Some(class), ..) => {
            let text = format!(
                "{CLASS} is {class}: only S3 and file systems are supported, not the APIs of GCS and Azure. Use {S3} or {FILE_SYSTEM}"
            );
            Err((CLASS, text))
        }
    }
}

fn access_key(plugin: &PluginSettings, keys: Keys<'_>) -> Result<Option<AccessKey>, Wrong> {
    const ID: &str = "rsm.config.storage.aws.access.key.id";
    const SECRET: &str = "rsm.config.storage.aws.secret.access.key";
    const FILE: &str = "rsm.config.storage.aws.credentials.file";
    let text = |name| keys.text(name).map(str::to_owned);
    match (text(ID), text(SECRET)) {
        (None, None) => Ok(None),
        (Some(_), _) if plugin.credentials_file.is_some() => {
            Err((FILE, format!("set either {FILE} or {ID}")))
        }
        (Some(id), Some(secret)) => Ok(Some(AccessKey {
            id,
            secret,
            session_token: text("rsm.config.storage.aws.session.token"),
        })),
        _ => Err((ID, format!("set both {ID} and {SECRET}"))),
    }
}

fn key_pairs(plugin: &PluginSettings, keys: Keys<'_>) -> Result<Vec<KeyPairFiles>, Wrong> {
    let pairs = plugin.key_pair_ids.0.iter().map(|id| -> Result<KeyPairFiles, Wrong> {
        let file = |half: &str| {
            let name = format!("{PAIRS}.{id}.{half}.key.file");
            let path = keys.text(&name).map(str::to_owned);
            path.ok_or_else(|| (PAIRS, format!("{PAIRS} has {id}, so {name} must be set")))
        };
        Ok(KeyPairFiles { id: id.clone(), public: file("public")?, private: file("private")? })
    });
    if !plugin.encrypts {
        // Ignoring a misspelled or misplaced key would upload records in clear.
        let asks_for_it = |name: &&String| {
            let key = &name[keys.prefix.len()..];
            let is_true = keys.layers.fixed[*name].eq_ignore_ascii_case("true");
            key.starts_with("encr") || key.to_ascii_lowercase().contains("encrypt") && is_true
        };
        return match keys.without_effect().map(|(name, _)| name).find(asks_for_it) {
            Some(name) => Err((ENCRYPTS, format!("unknown key {name}; did you mean {ENCRYPTS}?"))),
            None => Ok(pairs.flatten().collect()),
        };
    }
    if !plugin.key_pair_id.as_ref().is_some_and(|id| plugin.key_pair_ids.0.contains(id)) {
        let text = format!(
            "{ENCRYPTS} needs rsm.config.encryption.key.pair.id, with one of the ids in {PAIRS}"
        );
        return Err((ENCRYPTS, text));
    }
    pairs.collect()
}
