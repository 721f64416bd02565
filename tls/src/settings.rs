//! TLS by Kafka's `ssl.*` keys, for a listener or for a client.
//!
//! The caller resolves listener prefixes and `${...}` and reads files, so a change of a file is one more call.
//! Sessions that exist keep their settings.

use crate::certificates::store::{self, StoreError};
use crate::identity::{Identities, Identity};
use crate::names::Names;
use crate::refusal::Refusal;
use crate::session::Session;
use crate::session::hello::{self, Hello};
use crate::trust::{Clients, Lists, Role, Servers, Trusted};
use crate::{crypto, fips};
use flowstone_types::Timestamp;
use rustls::client::{Resumption, UnbufferedClientConnection};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    NoServerSessionStorage, ServerSessionMemoryCache, StoresServerSessions, WebPkiClientVerifier,
};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion, version};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;

/// How many sessions of a listener their clients can resume.
const RESUMABLE_SESSIONS_MAX: usize = 256;

/// A client without a truststore trusts the CAs in the first of these files that is there: those of Debian, of Red Hat,
/// of SUSE, and of others.
const CAS_OF_HOST: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The CA certificates of this host, in PEM. `None` if it has none. `read` gives the content of a file. As in OpenSSL, the
/// environment variable `SSL_CERT_FILE` names another file.
pub fn cas_of_host(read: impl Fn(&str) -> io::Result<Vec<u8>>) -> Option<String> {
    let named = std::env::var("SSL_CERT_FILE").ok().map(|path| path.trim().to_owned());
    let found = named.as_deref().into_iter().chain(CAS_OF_HOST).find_map(|path| read(path).ok())?;
    // Comments between the certificates may be in another encoding.
    Some(String::from_utf8_lossy(&found).into_owned())
}

/// Where settings come from.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The value of a key such as `ssl.keystore.location`, without a listener prefix. `None` if it is not set.
    pub value: &'a dyn Fn(&str) -> Option<String>,
    /// The content of a file.
    pub read: &'a dyn Fn(&str) -> io::Result<Vec<u8>>,
    /// Revocation lists, in PEM or DER. If there are any, the certificate of each peer needs one from its issuer. An
    /// intermediate CA is checked if its issuer has one. A new list is for new [`ServerTls`] and [`ClientTls`].
    pub revocation_lists: &'a [Vec<u8>],
    /// The wall clock. Certificates are compared with it at each handshake.
    pub clock: fn() -> Timestamp,
}

/// Why settings cannot be used.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// A file cannot be read.
    #[error("{key}: cannot read {path}: {error}")]
    File {
        /// The key.
        key: &'static str,
        /// The file.
        path: String,
        /// The reason.
        error: io::Error,
    },
    /// A store cannot be used.
    #[error("{key}: {error}")]
    Store {
        /// The key.
        key: &'static str,
        /// The reason.
        error: StoreError,
    },
    /// A key is missing.
    #[error("{key} is not set; {why}")]
    Missing {
        /// The key.
        key: &'static str,
        /// What it is needed for.
        why: &'static str,
    },
    /// Two keys contradict each other.
    #[error("{0} and {1} are both set; remove one of them")]
    Both(&'static str, &'static str),
    /// A value is not known.
    #[error("{key}: `{value}` is not supported; use {choices}")]
    Value {
        /// The key.
        key: &'static str,
        /// The value.
        value: String,
        /// The values that are.
        choices: String,
    },
    /// A revocation list cannot be read.
    #[error("revocation list: {0}")]
    RevocationList(String),
}

/// The TLS of a listener. A clone is the same one.
#[derive(Clone, Debug)]
pub struct ServerTls {
    config: Arc<ServerConfig>,
    /// The same with the quick key exchanges only.
    quick: Arc<ServerConfig>,
    /// The names in our own certificate.
    pub names: Names,
    /// When our own certificate ends.
    pub certificate_ends: Timestamp,
    /// When the first revocation list ends. After that, the clients of its CA are refused.
    pub list_ends: Option<Timestamp>,
    /// Settings that have no effect, for the log.
    pub warnings: Vec<String>,
}

/// The TLS of a client. A clone is the same one.
#[derive(Clone, Debug)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    /// The subject of our own certificate, if there is one.
    pub subject: Option<String>,
    /// When our own certificate ends, if there is one.
    pub certificate_ends: Option<Timestamp>,
    /// Settings that have no effect, for the log.
    pub warnings: Vec<String>,
}

impl ServerTls {
    /// Reads the settings of a listener. Without a truststore, clients need a certificate from one of `default_roots`: the PEM
    /// file with the CA certificates of the host. If that is empty, a listener that asks for certificates is refused.
    pub fn new(settings: &Settings<'_>, default_roots: &str) -> Result<Self, SettingsError> {
        let mut warnings = Vec::new();
        let (provider, versions) = settings.algorithms(&mut warnings)?;
        let identities =
            settings.identities(Role::Server, &mut warnings)?.ok_or(SettingsError::Missing {
                key: "ssl.keystore.location",
                why: "a TLS listener needs a private key and a certificate",
            })?;
        let auth = settings.get("ssl.client.auth").unwrap_or_default().to_lowercase();
        let mandatory = match auth.as_str() {
            "required" => Some(true),
            "requested" => Some(false),
            "none" | "" => None,
            _ => {
                let choices = "required, requested or none".into();
                return Err(SettingsError::Value { key: "ssl.client.auth", value: auth, choices });
            }
        };
        let mut list_ends = None;
        let clients: Arc<dyn ClientCertVerifier> = if let Some(mandatory) = mandatory {
            let key = "ssl.truststore.location";
            let trusted = if let Some(trusted) = settings.trusted(&mut warnings)? {
                trusted
            } else if default_roots.is_empty() {
                let why = "ssl.client.auth needs the CA certificates of the clients, and this host has none either";
                return Err(SettingsError::Missing { key, why });
            } else {
                warnings.push(format!(
                    "{key} is not set: clients are let in with a certificate of any CA that this host trusts, public ones \
                     included"
                ));
                trusted_in(key, store::pem_certificates(default_roots), &mut warnings)?
            };
            let lists = settings.revocation_lists()?;
            list_ends = lists.first_end();
            Arc::new(Clients::new(trusted, lists, mandatory))
        } else {
            WebPkiClientVerifier::no_client_auth()
        };
        let certificate_ends = identities.preferred().ends;
        let names = identities.preferred().names.clone();
        let key = Arc::new(identities);
        // A resumed session has no certificates: the client's may have ended or have been revoked meanwhile.
        let sessions: Arc<dyn StoresServerSessions> = match mandatory {
            Some(_) => Arc::new(NoServerSessionStorage {}),
            None => ServerSessionMemoryCache::new(RESUMABLE_SESSIONS_MAX),
        };
        let with = |provider| -> Result<_, SettingsError> {
            let mut config = ServerConfig::builder_with_details(provider, settings.time())
                .with_protocol_versions(&versions)
                .map_err(|_| settings.no_suites())?
                .with_client_cert_verifier(Arc::clone(&clients))
                .with_cert_resolver(key.clone());
            config.ignore_client_order = true; // As Java's servers do.
            config.require_ems = fips::IS_BUILD; // FIPS 140-3 approves TLS 1.2 only with it.
            config.enable_secret_extraction = true; // The session encrypts its records itself.
            assert_eq!(config.fips(), fips::IS_BUILD);
            config.session_storage = Arc::clone(&sessions);
            if mandatory.is_some() {
                config.send_tls13_tickets = 0;
            }
            Ok(Arc::new(config))
        };
        let quick = with(hello::quick(&provider).into())?;
        let config = with(provider)?;
        Ok(Self { config, quick, names, certificate_ends, list_ends, warnings })
    }

    /// A connection that a client opened.
    pub fn accept(&self) -> Session {
        Session::accepted(Arc::clone(&self.quick), Hello::new(Arc::clone(&self.config)))
    }
}

impl ClientTls {
    /// Reads the settings of a client. Without a truststore, `default_roots` are trusted: the PEM file with the CA
    /// certificates of the host.
    pub fn new(settings: &Settings<'_>, default_roots: &str) -> Result<Self, SettingsError> {
        let mut warnings = Vec::new();
        let (provider, versions) = settings.algorithms(&mut warnings)?;
        let identities = settings.identities(Role::Client, &mut warnings)?;
        let trusted = if let Some(trusted) = settings.trusted(&mut warnings)? {
            trusted
        } else {
            trusted_in(
                "ssl.truststore.location",
                store::pem_certificates(default_roots),
                &mut warnings,
            )?
        };
        let algorithm = settings.get("ssl.endpoint.identification.algorithm");
        let names = match algorithm.as_deref().map(str::to_lowercase).as_deref() {
            None | Some("https") => true,
            Some("") => false,
            Some(other) => {
                let value = other.to_owned();
                let choices = "https or an empty value".into();
                let key = "ssl.endpoint.identification.algorithm";
                return Err(SettingsError::Value { key, value, choices });
            }
        };
        let servers = Servers::new(trusted, settings.revocation_lists()?, names);
        let builder = ClientConfig::builder_with_details(provider, settings.time())
            .with_protocol_versions(&versions)
            .map_err(|_| settings.no_suites())?
            .dangerous() // rustls calls every verifier but its own so.
            .with_custom_certificate_verifier(Arc::new(servers));
        let certificate_ends = identities.as_ref().map(|all| all.preferred().ends);
        let subject = identities.as_ref().map(|all| all.preferred().subject());
        let mut config = match identities {
            Some(identities) => builder.with_client_cert_resolver(Arc::new(identities)),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled(); // So that the server's certificate is checked each time.
        config.require_ems = fips::IS_BUILD;
        config.enable_secret_extraction = true; // The session encrypts its records itself.
        assert_eq!(config.fips(), fips::IS_BUILD);
        Ok(Self { config: Arc::new(config), subject, certificate_ends, warnings })
    }

    /// A connection to a server with this host name or address.
    pub fn connect(&self, host: &str) -> Result<Session, Refusal> {
        let invalid = || Refusal::Failed(format!("`{host}` is neither a host name nor an address"));
        let name = ServerName::try_from(host.to_owned()).map_err(|_| invalid())?;
        Session::connecting(UnbufferedClientConnection::new(Arc::clone(&self.config), name)?)
    }
}

impl Settings<'_> {
    fn get(&self, key: &str) -> Option<String> {
        (self.value)(key)
    }

    /// A value that is a list. `None` if it is not set or empty.
    fn list(&self, key: &str) -> Option<Vec<String>> {
        let value = self.get(key)?;
        let entries = value.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        Some(entries.map(str::to_owned).collect()).filter(|entries: &Vec<_>| !entries.is_empty())
    }

    fn file(&self, key: &'static str) -> Result<Option<Vec<u8>>, SettingsError> {
        let Some(path) = self.get(key).filter(|path| !path.is_empty()) else { return Ok(None) };
        let content = (self.read)(&path);
        content.map(Some).map_err(|error| SettingsError::File { key, path, error })
    }

    fn time(&self) -> Arc<dyn TimeProvider> {
        Arc::new(Clock(self.clock))
    }

    /// `ssl.cipher.suites` and `ssl.enabled.protocols`.
    fn algorithms(
        &self,
        warnings: &mut Vec<String>,
    ) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), SettingsError> {
        let mut provider = crypto::provider();
        let all = [("TLSv1.3", &version::TLS13), ("TLSv1.2", &version::TLS12)];
        let key = "ssl.enabled.protocols";
        let versions = match self.list(key) {
            None => all.map(|(_, version)| version).to_vec(),
            Some(wanted) => choose(
                key,
                &wanted,
                all.map(|(name, version)| (name.to_owned(), version)),
                warnings,
            )?,
        };
        if let Some(wanted) = self.list("ssl.cipher.suites") {
            let all = provider.cipher_suites.iter().map(|suite| (java_name(*suite), *suite));
            provider.cipher_suites = choose("ssl.cipher.suites", &wanted, all, warnings)?;
        }
        Ok((Arc::new(provider), versions))
    }

    /// The cipher suites are for other protocol versions.
    fn no_suites(&self) -> SettingsError {
        let value = self.get("ssl.cipher.suites").unwrap_or_default();
        let choices = "a cipher suite for each version in ssl.enabled.protocols".into();
        SettingsError::Value { key: "ssl.cipher.suites", value, choices }
    }

    /// The private keys and their certificates, from a file or from the values of keys.
    fn identities(
        &self,
        role: Role,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Identities>, SettingsError> {
        let location = "ssl.keystore.location";
        let inline = "ssl.keystore.key";
        let key_password = self.get("ssl.key.password");
        let chain = self.get("ssl.keystore.certificate.chain");
        let (key, found) = match (self.file(location)?, self.get(inline)) {
            (Some(_), Some(_)) => return Err(SettingsError::Both(location, inline)),
            (Some(file), None) => {
                let password = self.get("ssl.keystore.password");
                (location, store::read_keys(&file, password.as_deref(), key_password.as_deref()))
            }
            (None, Some(key)) => {
                let chain = chain.ok_or(SettingsError::Missing {
                    key: "ssl.keystore.certificate.chain",
                    why: "ssl.keystore.key needs its certificates",
                })?;
                let found = store::pem_key(&chain, &key, key_password.as_deref());
                (inline, found.map(|key| vec![key]))
            }
            (None, None) if chain.is_some() => {
                let why = "ssl.keystore.certificate.chain needs its private key";
                return Err(SettingsError::Missing { key: inline, why });
            }
            (None, None) => return Ok(None),
        };
        let failed = |error| SettingsError::Store { key, error };
        let mut usable = Vec::new();
        let mut unusable = Vec::new();
        for found in found.map_err(failed)? {
            match Identity::new(found) {
                Ok(identity) => usable.push(identity),
                Err(error) => unusable.push(error),
            }
        }
        let identities = Identities::new(usable, role, (self.clock)())
            .ok_or_else(|| failed(unusable.first().copied().unwrap_or(StoreError::NoKey)))?;
        warnings.extend(unusable.iter().map(|why| format!("{key}: one key is not used: {why}")));
        Ok(Some(identities))
    }

    /// The truststore. `None` if none is set.
    fn trusted(&self, warnings: &mut Vec<String>) -> Result<Option<Trusted>, SettingsError> {
        let location = "ssl.truststore.location";
        let inline = "ssl.truststore.certificates";
        let (key, content) = match (self.file(location)?, self.get(inline)) {
            (Some(_), Some(_)) => return Err(SettingsError::Both(location, inline)),
            (Some(file), None) => {
                let password = self.get("ssl.truststore.password");
                (location, store::read_trusted(&file, password.as_deref()))
            }
            (None, Some(certificates)) => (inline, store::pem_certificates(&certificates)),
            (None, None) => return Ok(None),
        };
        trusted_in(key, content, warnings).map(Some)
    }

    fn revocation_lists(&self) -> Result<Lists, SettingsError> {
        Lists::read(self.revocation_lists).map_err(SettingsError::RevocationList)
    }
}

fn trusted_in(
    key: &'static str,
    certificates: Result<Vec<Vec<u8>>, StoreError>,
    warnings: &mut Vec<String>,
) -> Result<Trusted, SettingsError> {
    let failed = |error| SettingsError::Store { key, error };
    let certificates = certificates.map_err(failed)?;
    let count = certificates.len();
    let trusted = Trusted::new(&certificates);
    let unreadable = count - trusted.count();
    if unreadable == count {
        return Err(failed(StoreError::Damaged));
    }
    if unreadable > 0 {
        warnings.push(format!(
            "{key}: {unreadable} of {count} certificates cannot be read and are not trusted"
        ));
    }
    Ok(trusted)
}

/// The wanted ones, in their order. Those that are not supported are warnings, unless nothing is left.
fn choose<T>(
    key: &'static str,
    wanted: &[String],
    all: impl IntoIterator<Item = (String, T)>,
    warnings: &mut Vec<String>,
) -> Result<Vec<T>, SettingsError> {
    let mut found = Vec::new();
    let mut names = Vec::new();
    for (name, item) in all {
        match wanted.iter().position(|wanted| *wanted == name) {
            Some(at) => found.push((at, item)),
            None => names.push(name),
        }
    }
    if found.is_empty() {
        let value = wanted.join(",");
        let choices = names.join(", ");
        return Err(SettingsError::Value { key, value, choices });
    }
    if found.len() < wanted.len() {
        let known: Vec<usize> = found.iter().map(|(at, _)| *at).collect();
        let others = wanted.iter().enumerate().filter(|(at, _)| !known.contains(at));
        let others: Vec<&str> = others.map(|(_, name)| name.as_str()).collect();
        warnings.push(format!("{key}: {} is not supported and stays off", others.join(", ")));
    }
    found.sort_by_key(|(at, _)| *at);
    Ok(found.into_iter().map(|(_, item)| item).collect())
}

/// Java's name of a cipher suite, such as `TLS_AES_256_GCM_SHA384`.
pub(crate) fn java_name(suite: SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1)
}

#[derive(Debug)]
struct Clock(fn() -> Timestamp);

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        let now = u64::try_from((self.0)().0).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_millis(now)))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use rustls::sign::{CertifiedKey, SingleCertAndKey};

    fn read(name: &str) -> io::Result<Vec<u8>> {
        let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stores/");
        let text = std::fs::read_to_string(format!("{stores}{name}"))?;
        Ok(text.replace("TEST KEY", "PRIVATE KEY").into_bytes())
    }

    pub fn configs(
        client: &ClientTls,
        server: &ServerTls,
    ) -> (Arc<ClientConfig>, Arc<ServerConfig>) {
        (Arc::clone(&client.config), Arc::clone(&server.config))
    }

    pub fn with<T>(values: &[(&str, &str)], make: impl Fn(&Settings<'_>) -> T) -> T {
        let value = |key: &str| {
            let found = values.iter().find(|(name, _)| *name == key);
            found.map(|(_, value)| (*value).to_owned())
        };
        let clock = || Timestamp(1_800_000_000_000);
        make(&Settings { value: &value, read: &read, revocation_lists: &[], clock })
    }

    /// `handshakes.rs` sees this only with clients that keep sessions, as Java's do.
    #[test]
    fn sessions_of_clients_with_certificates_are_not_kept() {
        let values = [("ssl.keystore.location", "self-signed.pem")];
        let auth = [("ssl.client.auth", "requested"), ("ssl.truststore.location", "ca.pem")];
        let open = with(&values, |settings| ServerTls::new(settings, "")).unwrap();
        let mutual =
            with(&[&values[..], &auth].concat(), |settings| ServerTls::new(settings, "")).unwrap();
        let keeps = |tls: &ServerTls| {
            (tls.config.session_storage.can_cache(), tls.config.send_tls13_tickets > 0)
        };
        assert_eq!([keeps(&open), keeps(&mutual)], [(true, true), (false, false)]);
    }

    /// Certificates are public. The signature of the handshake proves that the client has the private key.
    #[test]
    fn a_client_needs_the_key_of_its_certificate() {
        let server = [
            ("ssl.keystore.location", "self-signed.pem"),
            ("ssl.client.auth", "required"),
            ("ssl.truststore.location", "ca.pem"),
        ];
        let server = with(&server, |settings| ServerTls::new(settings, "")).unwrap();
        let keys = |name| store::read_keys(&read(name).unwrap(), None, None).unwrap().remove(0);
        for (version, certificate, key) in [
            ("TLSv1.2", "client.pem", "client.pem"),
            ("TLSv1.2", "client.pem", "revoked.pem"),
            ("TLSv1.3", "client.pem", "revoked.pem"),
            ("TLSv1.2", "version-1.pem", "version-1.pem"),
            ("TLSv1.2", "version-1.pem", "revoked.pem"),
            ("TLSv1.3", "version-1.pem", "revoked.pem"),
        ] {
            let values = [
                ("ssl.truststore.location", "self-signed.pem"),
                ("ssl.enabled.protocols", version),
            ];
            let client = with(&values, |settings| ClientTls::new(settings, "")).unwrap();
            let secret = PrivateKeyDer::try_from(keys(key).key.unwrap()).unwrap();
            let secret = crypto::provider().key_provider.load_private_key(secret).unwrap();
            let chain = keys(certificate).chain.into_iter().map(CertificateDer::from).collect();
            let identity = SingleCertAndKey::from(CertifiedKey::new(chain, secret));
            let mut config = (*client.config).clone();
            config.client_auth_cert_resolver = Arc::new(identity);
            let client = ClientTls { config: Arc::new(config), ..client };

            let mut client = client.connect("localhost").unwrap();
            let mut server = server.accept();
            let mut refused = None;
            for _ in 0..3 {
                let mut tls = Vec::new();
                let mut plain = Vec::new();
                client.take_outgoing(&mut tls);
                refused = refused.or(server.receive(&tls, &mut plain).err());
                tls.clear();
                server.take_outgoing(&mut tls);
                let _ = client.receive(&tls, &mut plain); // It is told that it was refused.
            }
            let asked = format!("{version}, {certificate} with the key of {key}: {refused:?}");
            if certificate == key {
                assert!(refused.is_none() && !server.is_handshaking(), "{asked}");
            } else {
                assert!(
                    matches!(&refused, Some(Refusal::Failed(why)) if why.contains("BadSignature")),
                    "{asked}"
                );
            }
        }
    }
}
