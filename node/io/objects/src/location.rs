//! Where a store is, and how long its calls may take.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flowstone_host::read_secrets;
use flowstone_http::escaped;
use flowstone_links::http::{Proxy, Url};
use flowstone_s3::{
    Bucket, CredentialSource, Environment, Provider, Retries, SettingNames, is_amazon,
};
use flowstone_tls::{ClientTls, Settings, cas_of_host};

use crate::credentials::CredentialProvider;

/// A bucket or a directory, with the prefix of all keys.
#[derive(Clone)]
pub struct Location {
    pub(crate) place: Place,
    /// At first, those of a broker.
    pub limits: Limits,
}

#[derive(Clone)]
pub(crate) enum Place {
    Directory { root: PathBuf, prefix: String },
    Bucket(Arc<BucketAccess>),
}

pub(crate) struct BucketAccess {
    pub bucket: Bucket,
    pub url: Url,
    pub tls: Option<ClientTls>,
    pub proxy: Option<Proxy>,
    pub credentials: CredentialProvider,
}

/// What the calls of one shard may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A request fails if no byte moves for this long.
    pub silence: Duration,
    /// The time of a call with all its retries. A streamed write has it for each piece.
    pub call: Duration,
    /// The largest object that is read whole.
    pub object_bytes: usize,
    /// A larger object is streamed to a bucket in parts of this size.
    pub part_bytes: u64,
    /// What errors call `silence`.
    pub(crate) silence_name: &'static str,
    pub(crate) retries: Retries,
    /// Calls to a directory that run at a time.
    pub(crate) threads: usize,
}

impl Limits {
    const OF_BROKER: Self = Self {
        silence: Duration::from_secs(10),
        call: Duration::from_mins(1),
        object_bytes: 64 << 20,
        part_bytes: 16 << 20,
        silence_name: "rsm.config.storage.s3.api.call.attempt.timeout",
        retries: Retries { attempts: 3, first_pause: Duration::from_millis(50) },
        threads: 8,
    };

    /// A failed call ends a command, so it tries for longer than a broker.
    pub fn of_command(timeout: Duration) -> Self {
        Self {
            silence: timeout,
            call: Duration::MAX,
            silence_name: "--timeout",
            retries: Retries { attempts: 6, first_pause: Duration::from_millis(200) },
            threads: 64,
            ..Self::OF_BROKER
        }
    }
}

/// How an operator describes a bucket.
#[derive(Clone, Default)]
pub struct BucketSettings {
    /// The URL of the server.
    pub endpoint: String,
    /// The bucket's name.
    pub name: String,
    /// The beginning of all keys.
    pub prefix: String,
    /// The bucket's region.
    pub region: String,
    /// Whether the host names the bucket, and not the path. Amazon's FIPS endpoints always get that.
    pub virtual_host: bool,
    /// Without a source, the environment names one.
    pub credentials: Option<CredentialSource>,
    /// The only provider that looks at the environment. Without one, all do in turn.
    pub provider: Option<Provider>,
    /// `http://[USER:PASSWORD@]HOST:PORT`.
    pub proxy: Option<String>,
    /// The hosts that are reached without the proxy, as in `NO_PROXY`.
    pub no_proxy: String,
    /// Without it, the host's CAs are trusted.
    pub tls: Option<ClientTls>,
    /// Further headers of each write. Their names are in lower case.
    pub write_headers: Vec<(&'static str, String)>,
    /// What errors call these settings.
    pub names: SettingNames,
}

impl Location {
    /// `root` is never created: without it, the store is unavailable. The directories of `prefix` are created.
    pub fn directory(root: impl Into<PathBuf>, prefix: &str) -> Self {
        let prefix = prefix.trim_start_matches('/').to_owned();
        Self { place: Place::Directory { root: root.into(), prefix }, limits: Limits::OF_BROKER }
    }

    /// Checks the settings, and reads the files that they name. It contacts no server. `variable` reads the environment.
    pub fn bucket(
        settings: BucketSettings,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let url = settings.url()?;
        let credentials = settings.origin(variable, is_amazon(&url.address().host))?;
        let tls = tls_for(&url, settings.tls.as_ref())?;
        let proxy = settings.proxy_for(&url)?;
        let BucketSettings { name, prefix, region, write_headers, names, .. } = settings;
        let host = url.authority().to_owned();
        let path = url.target().trim_end_matches('/').to_owned();
        let bucket = Bucket { host, path, name, prefix, region, write_headers, names };
        let access = BucketAccess { bucket, url, tls, proxy, credentials };
        Ok(Self { place: Place::Bucket(Arc::new(access)), limits: Limits::OF_BROKER })
    }
}

impl BucketSettings {
    /// The URL of the bucket.
    fn url(&self) -> Result<Url, String> {
        let parse =
            |url: &str| url.parse::<Url>().map_err(|why| format!("{}: {why}", self.names.endpoint));
        let server = parse(&self.endpoint)?;
        let name = &self.name;
        let host = &server.address().host;
        let text = server.to_string();
        let is_virtual = self.virtual_host || (host.starts_with("s3-fips.") && is_amazon(host));
        // An IP address has no subdomains.
        if !is_virtual || host.parse::<std::net::IpAddr>().is_ok() {
            parse(&format!("{}/{}", text.trim_end_matches('/'), escaped(name)))
        } else if escaped(name) == *name {
            parse(&text.replacen("://", &format!("://{name}."), 1))
        } else {
            Err(format!("the bucket {name:?} cannot be a part of a host name"))
        }
    }

    fn proxy_for(&self, url: &Url) -> Result<Option<Proxy>, String> {
        let proxy = self
            .proxy
            .as_deref()
            .filter(|it| !it.is_empty() && !Proxy::is_bypassed(&self.no_proxy, url));
        proxy.map(Proxy::parse).transpose().map_err(|why| format!("{}: {why}", self.names.proxy))
    }

    fn origin(
        &self,
        variable: &dyn Fn(&str) -> Option<String>,
        is_of_amazon: bool,
    ) -> Result<CredentialProvider, String> {
        let environment = Environment {
            variable,
            read: &read_secrets,
            region: &self.region,
            is_amazon: is_of_amazon,
        };
        let source = match self.credentials.clone() {
            Some(source) => source,
            None => environment.source(self.provider, self.names.credentials)?,
        };
        let parse =
            |name: &str, url: &str| url.parse::<Url>().map_err(|why| format!("{name}: {why}"));
        let (tls, proxy) = match &source {
            CredentialSource::Static(_) => (None, None),
            CredentialSource::Profile(files) => {
                files.access_key(&read_secrets).map(|_| (None, None))?
            }
            CredentialSource::WebIdentity { url, .. } => {
                let url = parse("AWS_ENDPOINT_URL_STS", url)?;
                (tls_for(&url, self.tls.as_ref())?, self.proxy_for(&url)?)
            }
            CredentialSource::Container { url, .. } => {
                const NAME: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
                let url = parse(NAME, url)?;
                if !url.is_https() && !CredentialSource::is_local_agent(&url.address().host) {
                    return Err(format!("{NAME}: {url} is not on this host, so it needs https"));
                }
                (tls_for(&url, None)?, None)
            }
            CredentialSource::Instance { url } => {
                (tls_for(&parse("AWS_EC2_METADATA_SERVICE_ENDPOINT", url)?, None)?, None)
            }
        };
        Ok(CredentialProvider { source, tls, proxy })
    }
}

fn tls_for(url: &Url, chosen: Option<&ClientTls>) -> Result<Option<ClientTls>, String> {
    if !url.is_https() || chosen.is_some() {
        return Ok(chosen.cloned());
    }
    let read = |path: &str| std::fs::read(path);
    let settings = Settings {
        value: &|_| None,
        read: &read,
        revocation_lists: &[],
        clock: flowstone_runtime::wall_clock,
    };
    ClientTls::new(&settings, &cas_of_host(read).unwrap_or_default())
        .map(Some)
        .map_err(|why| why.to_string())
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Place::Directory { root, prefix } => write!(f, "{}", root.join(prefix).display()),
            Place::Bucket(access) => {
                let Bucket { name, prefix, host, .. } = &access.bucket;
                write!(f, "s3://{name}/{prefix} at {host}")
            }
        }
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
