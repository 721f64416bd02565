//! Turns a broker's tiered storage configs into the location of its object store and its encryption
//! keys. Reads the files that those configs name.
//!
//! Separate from node/remote because `flowstone info` and `flowstone tiered` need it too. It never calls the store: a broker
//! must start while its store is down.

use flowstone_config::{Backend, Config, KeyPairFiles, Tiered};
use flowstone_host::read_secrets;
use flowstone_objects::{
    BucketSettings, CredentialSource, Credentials, Location, Provider, SettingNames,
};
use flowstone_runtime::wall_clock;
use flowstone_segments::{Encoding, Keyring, MANIFEST_BYTES_MAX, RsaKeyPair};
use flowstone_tls::{ClientTls, Settings};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const PROXY: &str = "flowstone.tiered.s3.proxy";
const CLASS: &str = "rsm.config.storage.aws.credentials.provider.class";

/// The store of a broker, and how segments are written to it.
#[derive(Clone, Debug)]
pub struct RemoteSettings {
    /// The bucket or the directory, with the prefix.
    pub location: Location,
    /// The key pairs.
    pub keyring: Keyring,
    /// How new segments are divided into chunks and compressed.
    pub encoding: Encoding,
    /// Whether a segment whose first batch is compressed is not compressed again.
    pub skips_compressed: bool,
}

impl RemoteSettings {
    /// `None` unless the node is a broker with tiered storage. It blocks while it reads files.
    pub fn read(config: &Config) -> Result<Option<Self>, String> {
        let read = config.tiered.as_ref().map(|tiered| Self::of(config, tiered));
        read.transpose().map_err(|why| config.without_secrets(why))
    }

    /// How many bytes of a new segment must be decoded together. 0 for a segment that is neither
    /// encrypted nor compressed.
    pub fn decoded_bytes(&self) -> u64 {
        let is_encoded = self.encoding.compress || self.keyring.active().is_some();
        if is_encoded { self.encoding.chunk_bytes.into() } else { 0 }
    }

    fn of(config: &Config, tiered: &Tiered) -> Result<Self, String> {
        let plugin = &tiered.plugin;
        let mut location = match &tiered.backend {
            Backend::Directory(root) => Location::directory(root, &plugin.prefix),
            Backend::Bucket(name) => {
                Location::bucket(bucket(config, tiered, name)?, &|name| std::env::var(name).ok())?
            }
        };
        // Timeouts are limited to 24 hours, because a huge one would overflow a deadline.
        let time = |ms: i64| Duration::from_millis(ms.unsigned_abs()).min(Duration::from_hours(24));
        let limits = &mut location.limits;
        limits.object_bytes = MANIFEST_BYTES_MAX; // All larger objects are read in ranges.
        limits.part_bytes = plugin.part_bytes.unsigned_abs().into();
        limits.call = plugin.call_timeout_ms.map_or(limits.call, time);
        limits.silence = plugin.attempt_timeout_ms.map_or(limits.silence, time);
        Ok(Self {
            location,
            keyring: keyring(tiered)?,
            encoding: Encoding {
                chunk_bytes: plugin.chunk_bytes.unsigned_abs(),
                compress: plugin.compresses,
            },
            skips_compressed: plugin.skips_compressed,
        })
    }
}

/// The world-readable files among those with the object store's credentials or with a private key.
pub fn exposed_files(config: &Config) -> Vec<&str> {
    let Some(tiered) = &config.tiered else { return Vec::new() };
    let keys = tiered.key_pairs.iter().map(|it| &*it.private);
    let is_exposed =
        |path: &&str| std::fs::metadata(path).is_ok_and(|it| it.permissions().mode() & 0o004 != 0);
    tiered.plugin.credentials_file.as_deref().into_iter().chain(keys).filter(is_exposed).collect()
}

fn bucket(config: &Config, tiered: &Tiered, name: &str) -> Result<BucketSettings, String> {
    if name.contains('/') {
        return Err(format!(
            "rsm.config.storage.s3.bucket.name is {name}: give only the bucket's name, and put a path into rsm.config.key.prefix"
        ));
    }
    let plugin = &tiered.plugin;
    let settings = &config.settings;
    let region = plugin.region.as_deref().unwrap_or("us-east-1");
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    // Amazon's certificate does not cover a bucket with a dot in its name.
    let path_style = plugin.path_style.unwrap_or(plugin.endpoint.is_some() || name.contains('.'));
    let kms_key = settings.tiered_kms_key_id.as_deref().filter(|id| !id.is_empty());
    let headers = [
        (
            "x-amz-server-side-encryption",
            settings.tiered_sse.as_deref().or(kms_key.and(Some("aws:kms"))),
        ),
        ("x-amz-server-side-encryption-aws-kms-key-id", kms_key),
        ("x-amz-storage-class", Some(&*plugin.storage_class).filter(|it| *it != "STANDARD")),
    ];
    let credentials = credentials(tiered);
    Ok(BucketSettings {
        endpoint: plugin
            .endpoint
            .clone()
            .unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com{country}")),
        name: name.to_owned(),
        prefix: plugin.prefix.clone(),
        region: region.to_owned(),
        virtual_host: !path_style,
        provider: provider(plugin.credentials_class.as_deref(), credentials.as_ref())?,
        credentials,
        proxy: config.server_text(PROXY).map(str::to_owned),
        tls: settings.tiered_ca_location.as_deref().map(trust).transpose()?,
        write_headers: headers
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?.to_owned())))
            .collect(),
        names: SettingNames {
            endpoint: "rsm.config.storage.s3.endpoint.url",
            region: "rsm.config.storage.s3.region",
            credentials: "rsm.config.storage.aws.credentials.file",
            proxy: PROXY,
            sse: "flowstone.tiered.s3.sse",
        },
        ..BucketSettings::default()
    })
}

/// The credentials that the configuration names. With `None`, the AWS credentials providers look
/// for some.
fn credentials(tiered: &Tiered) -> Option<CredentialSource> {
    let of_keys = tiered.access_key.clone().map(|key| {
        CredentialSource::Static(Credentials {
            id: key.id,
            secret: key.secret,
            token: key.session_token,
        })
    });
    of_keys.or_else(|| {
        Some(CredentialSource::file(tiered.plugin.credentials_file.as_ref()?, "default"))
    })
}

/// The credentials provider for a Java class name of the AWS SDK. `None` stands for the default
/// chain. Fails if the class contradicts the credentials that the configuration has `named`.
fn provider(
    class: Option<&str>,
    named: Option<&CredentialSource>,
) -> Result<Option<Provider>, String> {
    let Some(class) = class else { return Ok(None) };
    let name = class.strip_prefix("software.amazon.awssdk.auth.credentials.");
    let name = name.and_then(|it| it.strip_suffix("CredentialsProvider"));
    match (name, named) {
        (Some("Default"), _)
        | (Some("Static"), Some(CredentialSource::Static(_)))
        | (Some("Profile"), Some(CredentialSource::Profile(_))) => Ok(None),
        (_, Some(_)) => Err(format!(
            "{CLASS} is {class}, but the configuration also has an access key or a credentials file. Remove one of them"
        )),
        (_, None) => match Provider::CHAIN.into_iter().find(|it| Some(it.name()) == name) {
            None => Err(format!(
                "{CLASS} is {class}: Java classes cannot be loaded. Use rsm.config.storage.aws.credentials.file instead"
            )),
            found => Ok(found),
        },
    }
}

fn trust(path: &str) -> Result<ClientTls, String> {
    const AS_KEY: &str = "ssl.truststore.location";
    let value = |key: &str| (key == AS_KEY).then(|| path.to_owned());
    let read = |path: &str| read_secrets(path).map_err(io::Error::other);
    let settings =
        Settings { value: &value, read: &read, revocation_lists: &[], clock: wall_clock };
    ClientTls::new(&settings, "")
        .map_err(|why| why.to_string().replace(AS_KEY, "flowstone.tiered.s3.ca.location"))
}

fn keyring(tiered: &Tiered) -> Result<Keyring, String> {
    let mut pairs = BTreeMap::new();
    for files in &tiered.key_pairs {
        match key_pair(files) {
            Ok(pair) => drop(pairs.insert(files.id.clone(), pair)),
            // Without encryption, Aiven's plugin also starts with an unreadable key pair. A read of
            // an encrypted segment then names the missing pair.
            Err(_) if !tiered.plugin.encrypts => {}
            Err(why) => return Err(format!("rsm.config.encryption.key.pairs.{}: {why}", files.id)),
        }
    }
    let active = tiered.plugin.key_pair_id.clone().filter(|_| tiered.plugin.encrypts);
    Keyring::new(pairs, active).map_err(|why| why.to_string())
}

fn key_pair(files: &KeyPairFiles) -> Result<RsaKeyPair, String> {
    let read = |path: &str| read_secrets(path).map_err(|why| format!("cannot read {path}: {why}"));
    RsaKeyPair::parse(&read(&files.private)?, Some(&read(&files.public)?))
        .map_err(|why| why.to_string())
}
