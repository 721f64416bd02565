//! Kafka's client properties, as far as they say how connections are secured (`--command-config`).

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};

use flowstone_config::properties::Property;
use flowstone_config::{
    JaasFile, SaslMechanism, SecurityProtocol, hide, properties, resolve_references,
};
use flowstone_security_settings::tls::load::read_store;
use flowstone_tls::account::{Account, Mechanism};
use flowstone_tls::credentials::Credentials;
use flowstone_tls::{ClientTls, ServerTls, Settings, cas_of_host, jaas};
use flowstone_types::Timestamp;

use crate::failure::Failure;
use crate::node_config::OUTSIDE;

/// How connections are secured. Clones are the same.
#[derive(Clone, Default)]
pub struct Security {
    tls: Option<Rc<ClientTls>>,
    account: Option<Rc<Credentials>>,
    links: flowstone_links::Security,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").field("has_tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}

impl Security {
    /// Reads a properties file. It may be one that Apache Kafka's tools take: keys for other things are left out.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        with_settings(path, |settings, cas| Self::new(settings, cas, path, account))
    }

    /// Reads the keys of one cluster in a file.
    pub fn of(keys: &BTreeMap<String, String>, path: &Path) -> Result<Self, String> {
        with_keys(keys, |settings, cas| Self::new(settings, cas, path, account))
    }

    /// Reads a file for many users: its own login is left out, and [`Self::as_user`] adds one.
    pub fn read_for_users(path: &Path) -> Result<Self, Failure> {
        const NEEDED: &str = "the users authenticate with their passwords, so security.protocol must be SASL_SSL or SASL_PLAINTEXT, \
            and sasl.mechanism must be SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN";
        with_settings(path, |settings, cas| {
            let security = Self::new(settings, cas, path, |settings, _| {
                let mechanism =
                    (settings.value)("sasl.mechanism").and_then(|it| Mechanism::named(&it));
                let mechanism = mechanism.ok_or(NEEDED)?;
                let user = String::new();
                let password = String::new();
                Ok(Credentials::Password(Account { mechanism, user, password, is_token: false }))
            })?;
            if security.account.is_some() { Ok(security) } else { Err(NEEDED.to_owned()) }
        })
    }

    /// What [`Self::read_for_users`] has read, with this login.
    #[must_use]
    pub fn as_user(&self, user: &str, password: &str) -> Self {
        let Some(Credentials::Password(nobody)) = self.account() else {
            panic!("it is not for users")
        };
        let account = Account { user: user.to_owned(), password: password.to_owned(), ..*nobody };
        Self { account: Some(Rc::new(Credentials::Password(account))), ..self.clone() }
    }

    fn new(
        settings: &Settings<'_>,
        cas: &str,
        path: &Path,
        account: impl FnOnce(&Settings<'_>, &str) -> Result<Credentials, String>,
    ) -> Result<Self, String> {
        let name = (settings.value)("security.protocol").unwrap_or_else(|| "PLAINTEXT".to_owned());
        let protocol = SecurityProtocol::named(&name.to_uppercase());
        let protocol = protocol.ok_or_else(|| {
            let known = "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL";
            format!("security.protocol={name} is unknown; use {known}")
        })?;
        let account = protocol.has_sasl().then(|| account(settings, cas));
        let account = account.transpose()?;
        let tls = protocol.has_tls().then(|| ClientTls::new(settings, cas));
        let tls = tls.transpose().map_err(|error| error.to_string())?;
        if let Some(tls) = &tls {
            warn(path, &tls.warnings);
        }
        Ok(Self::with(tls, account))
    }

    /// Connections with this TLS and this SASL account.
    pub(super) fn with(tls: Option<ClientTls>, account: Option<Credentials>) -> Self {
        let plain = Self { account: account.map(Rc::new), ..Self::default() };
        let Some(tls) = tls else { return plain };
        plain.links.use_tls(Ok(tls.clone()));
        Self { tls: Some(Rc::new(tls)), ..plain }
    }

    /// Whether it is for listeners with this protocol.
    pub const fn is_for(&self, protocol: SecurityProtocol) -> bool {
        protocol.has_tls() == self.tls.is_some() && protocol.has_sasl() == self.account.is_some()
    }

    /// Who logs in on a new connection.
    pub fn account(&self) -> Option<&Credentials> {
        self.account.as_deref()
    }

    /// The principal by Kafka's default rules, and those that the usual other rules give.
    pub async fn likely_principals(&self) -> Result<Vec<String>, String> {
        let names: Vec<String> = match self.account() {
            Some(Credentials::Password(account)) => vec![account.user.clone()],
            Some(Credentials::Token(client)) => {
                let token = self.links.tokens().get(&client.source).await?;
                let claims = ["sub", "preferred_username", "client_id", "azp"].into_iter();
                claims.filter_map(|claim| token.claim(claim)).collect()
            }
            Some(Credentials::Kerberos(identity, _)) => {
                let whole = identity.principal.as_deref();
                let short = whole.and_then(|it| it.split(['/', '@']).next());
                short.into_iter().chain(whole).map(str::to_owned).collect()
            }
            None => {
                let subject = self.tls().and_then(|tls| tls.subject.as_deref());
                let common =
                    subject.and_then(|it| it.split(',').find_map(|it| it.strip_prefix("CN=")));
                let names = subject.into_iter().chain(common).map(str::to_owned);
                let anonymous = subject.is_none().then(|| "ANONYMOUS".to_owned());
                names.chain(common.map(str::to_lowercase)).chain(anonymous).collect()
            }
        };
        Ok(names.iter().filter(|name| *name != "*").map(|name| format!("User:{name}")).collect())
    }

    /// The TLS settings, if connections have TLS.
    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_deref()
    }

    /// What performs the TLS handshakes and the logins.
    pub(super) const fn links(&self) -> &flowstone_links::Security {
        &self.links
    }
}

/// Reads the `ssl.*` keys of a server.
pub fn server_tls(path: &Path) -> Result<ServerTls, Failure> {
    with_settings(path, |settings, cas| {
        let tls = ServerTls::new(settings, cas).map_err(|error| error.to_string())?;
        warn(path, &tls.warnings);
        Ok(tls)
    })
}

fn warn(path: &Path, warnings: &[String]) {
    for warning in warnings {
        eprintln!("flowstone: {}: {warning}", path.display());
    }
}

/// Calls `make` with the keys of a properties file and the host's CAs. Its error gets the file's name, and loses secrets.
fn with_settings<T>(
    path: &Path,
    make: impl FnOnce(&Settings<'_>, &str) -> Result<T, String>,
) -> Result<T, Failure> {
    let (properties, secrets) = read_properties(path)?;
    let keys = properties.into_iter().map(|property| (property.key, property.value)).collect();
    let wrong = |why| Failure::Usage(format!("{}: {}", path.display(), hide(why, secrets.iter())));
    with_keys(&keys, make).map_err(wrong)
}

/// The keys of a properties file, and the values that came from config providers. No message may show these values.
pub fn read_properties(path: &Path) -> Result<(Vec<Property>, Vec<String>), Failure> {
    let wrong = |why: String| Failure::Usage(format!("{}: {why}", path.display()));
    let bytes = read_repeatably(path).map_err(|error| wrong(error.to_string()))?;
    let text = properties::decode(&bytes);
    let mut properties = properties::parse(&text).map_err(|error| wrong(error.to_string()))?;
    check_lines(&text, &properties).map_err(wrong)?;
    let secrets = resolve_references(&mut properties, OUTSIDE).map_err(wrong)?;
    Ok((properties, secrets))
}

/// Java reads any line as a property, and its setting is then silently missing. The error shows no text: it may be a password.
fn check_lines(text: &str, all: &[Property]) -> Result<(), String> {
    let lines = properties::natural_lines(text);
    let is_setting = |Property { key, value, line }: &Property| {
        let is_name = key.starts_with(char::is_alphanumeric) && !key.contains(['"', '\'']);
        let has_separator = properties::separator(lines[line - 1]).is_some();
        is_name && (has_separator || (key.contains('.') && !value.is_empty()))
    };
    all.iter().find(|it| !is_setting(it)).map_or(Ok(()), |Property { line, .. }| {
        Err(format!(
            "line {line} is not KEY=VALUE. If the line continues a list or a value, end the line before it with a backslash. A comment begins with #"
        ))
    })
}

/// Reads a file. A pipe, such as the shell's `<(...)`, gives its content only once, so that content is kept.
fn read_repeatably(path: &Path) -> io::Result<Vec<u8>> {
    static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());
    if path.is_file() {
        return fs::read(path);
    }
    let mut pipes = PIPES.lock().expect("no thread panics");
    if !pipes.contains_key(path) {
        pipes.insert(path.to_owned(), fs::read(path)?);
    }
    Ok(pipes[path].clone())
}

fn with_keys<T>(
    keys: &BTreeMap<String, String>,
    make: impl FnOnce(&Settings<'_>, &str) -> Result<T, String>,
) -> Result<T, String> {
    let value = |key: &str| {
        let value = keys.get(key).map(|value| value.trim().to_owned());
        // An empty value turns the check of host names off. Otherwise it is no value.
        value.filter(|value| !value.is_empty() || key == "ssl.endpoint.identification.algorithm")
    };
    let keystore = value("ssl.keystore.location");
    let read = |path: &str| read_store(path, keystore.as_deref(), |file| fs::read(file));
    let settings = Settings { value: &value, read: &read, revocation_lists: &[], clock };
    make(&settings, &cas_of_host(read).unwrap_or_default())
}

/// Reads `sasl.mechanism` and `sasl.jaas.config`.
fn account(settings: &Settings<'_>, cas: &str) -> Result<Credentials, String> {
    let value = settings.value;
    let named = value("sasl.mechanism");
    let name = named.as_deref().unwrap_or("GSSAPI");
    let line = match (value("sasl.jaas.config"), JaasFile::path_in_environment(OUTSIDE)) {
        (None, Some(path)) => {
            let file = JaasFile::read(&path, OUTSIDE)?;
            SaslMechanism::named(name).and_then(|it| file.of_client(it)).map(str::to_owned)
        }
        (line, _) => line,
    };
    let module = jaas::parse(&line.ok_or("sasl.jaas.config is missing")?)
        .map_err(|error| error.to_string())?;
    if named.is_none() && module.name != SaslMechanism::Gssapi.module() {
        return Err(format!(
            "sasl.mechanism is missing; its default GSSAPI does not fit {}",
            module.name
        ));
    }
    Credentials::new(name, &module, settings, cas)
}

/// The time of this host.
pub fn clock() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(since.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &str, text: &str) -> Result<Security, Failure> {
        let path = std::env::temp_dir().join(format!("{name}-{}.properties", std::process::id()));
        fs::write(&path, text).unwrap();
        let security = Security::read(&path);
        fs::remove_file(path).unwrap();
        security
    }

    #[test]
    fn a_missing_mechanism_is_named() {
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.jaas.config={} required username=a password=b;",
            SaslMechanism::Plain.module()
        );
        let why = read("no-mechanism", &text).err().unwrap().to_string();
        assert!(why.contains("sasl.mechanism is missing"), "{why}");
    }

    #[test]
    fn a_line_that_is_no_setting_is_refused_with_its_number() {
        for line in [
            "Kafka settings",
            "[default]",
            "export security.protocol=SSL",
            "\"security.protocol\": \"SSL\",",
            "- security.protocol=SSL",
            "// security.protocol=SSL",
            "security.protocol",
        ] {
            let why = read("no-setting", &format!("acks=1\r\n\r\n{line}\r\n")).err().unwrap();
            assert!(why.to_string().contains("line 3 is not KEY=VALUE"), "{line}: {why}");
        }
        let all_forms =
            "\u{feff}# Kafka \r\nacks: 1 \r\nclient.id me\r\n \r\nssl.protocol=\r\na.b=\\\r\n  c d";
        assert!(read("all-forms", all_forms).is_ok());
    }

    #[test]
    fn the_files_of_kafkas_tools_are_taken() {
        assert!(read("plain", "client.id=me\nacks=all\n").unwrap().tls().is_none());
        let store =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tls/tests/golden/stores/trust-jks");
        let text = format!(
            "security.protocol=ssl \r\nssl.truststore.location={store}\r\nssl.truststore.password=trust-secret\r\n"
        );
        assert!(read("tls", &text).unwrap().tls().is_some());
        let secrets = std::env::temp_dir().join(format!("store-{}", std::process::id()));
        fs::write(&secrets, "store=trust-secret\n").unwrap();
        let reference = format!("${{file:{}:store}}\nconfig.providers=file", secrets.display());
        let kept_elsewhere = read("elsewhere", &text.replace("trust-secret", &reference));
        fs::remove_file(&secrets).unwrap();
        assert!(kept_elsewhere.unwrap().tls().is_some());
        let refused = read("late", &text.replace("trust-secret", &reference)).err().unwrap();
        assert!(refused.to_string().contains("ssl.truststore.password: cannot read"), "{refused}");
        let refused = read("wrong", &text.replace("-secret", "")).err().unwrap();
        assert!(refused.to_string().contains("ssl.truststore.location: the password"), "{refused}");
        let refused = read("login", "security.protocol=SASL_SSL").err().unwrap();
        assert_eq!(refused.status(), 2);
        let text = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
                    org.apache.kafka.common.security.plain.PlainLoginModule required \
                    username=\"anna\" password=\"secret\";";
        assert_eq!(read("account", text).unwrap().account().unwrap().to_string(), "anna by PLAIN");
        let refused = read("nobody", &text.replace("username", "user")).err().unwrap().to_string();
        assert!(refused.contains("no username") && !refused.contains("secret"), "{refused}");
    }
}
