//! SASL logins on listeners: mechanisms, and the keys that a listener or a mechanism can have for itself.

use crate::config::Config;
use crate::jaas_file::JAAS_FILE;
use crate::keys::server_key;
use crate::layers::Layers;
use crate::listeners::{Endpoint, SecurityProtocol};
use crate::rules::Found;
use crate::value::{List, Value};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The key with the users and passwords of a mechanism. It is read as [`Config::mechanism_text`] only.
pub const JAAS: &str = "sasl.jaas.config";
const ENABLED: &str = "sasl.enabled.mechanisms";
const CLIENT_AUTH: &str = "ssl.client.auth";
const HANDLER: &str = "sasl.server.callback.handler.class";
const OF_BROKERS: &str = "sasl.mechanism.inter.broker.protocol";

/// A SASL mechanism that is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaslMechanism {
    /// A user name and a password.
    Plain,
    /// SCRAM with SHA-256.
    ScramSha256,
    /// SCRAM with SHA-512.
    ScramSha512,
    /// An OAuth token.
    OAuthBearer,
    /// Kerberos.
    Gssapi,
}

impl SaslMechanism {
    /// All of them.
    pub const ALL: [Self; 5] =
        [Self::Plain, Self::ScramSha256, Self::ScramSha512, Self::OAuthBearer, Self::Gssapi];

    /// The name in `sasl.enabled.mechanisms` and in SaslHandshake.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Gssapi => "GSSAPI",
        }
    }

    /// The Java class of its login module.
    pub const fn module(self) -> &'static str {
        match self {
            Self::Plain => "org.apache.kafka.common.security.plain.PlainLoginModule",
            Self::ScramSha256 | Self::ScramSha512 => {
                "org.apache.kafka.common.security.scram.ScramLoginModule"
            }
            Self::OAuthBearer => {
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
            }
            Self::Gssapi => "com.sun.security.auth.module.Krb5LoginModule",
        }
    }

    /// The options in an example of its JAAS line, if a listener needs one.
    const fn needed_options(self) -> Option<&'static str> {
        match self {
            Self::Plain => Some(" user_NAME=\"PASSWORD\""),
            Self::ScramSha256 | Self::ScramSha512 => None,
            Self::OAuthBearer => Some(""),
            Self::Gssapi => {
                Some(" useKeyTab=true storeKey=true keyTab=\"FILE\" principal=\"kafka/HOST@REALM\"")
            }
        }
    }

    /// The mechanism with this name. Upper and lower case differ, as in Kafka.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}

impl Layers {
    /// The value of a key for one listener: `listener.name.<listener>.<key>` if that is set, else the key's own.
    fn of_listener(&self, listener: &str, key: &str) -> Option<&str> {
        let own = format!("listener.name.{}.{key}", listener.to_lowercase());
        self.effective(&own).or_else(|| self.effective(key))
    }

    fn of_mechanism(&self, listener: &str, mechanism: SaslMechanism, key: &str) -> Option<&str> {
        self.effective(&mechanism_key(listener, mechanism, key)).or_else(|| match key {
            JAAS => self.jaas_file.of_listener(listener, mechanism),
            _ => self.of_listener(listener, key),
        })
    }
}

impl Config {
    /// The mechanisms that clients of a listener can log in with.
    pub fn sasl_mechanisms(&self, listener: &str) -> Vec<SaslMechanism> {
        let names = self.listener_text(listener, ENABLED).and_then(List::parse);
        let names = names.map_or_default(|List(names)| names);
        names.iter().filter_map(|name| SaslMechanism::named(name)).collect()
    }

    /// The value of a server key for one mechanism of a listener: `listener.name.<listener>.<mechanism>.<key>`, else that
    /// of the listener, else the key's own. `sasl.jaas.config` is read from the first, else from the JAAS file, as in Kafka.
    pub fn mechanism_text(
        &self,
        listener: &str,
        mechanism: SaslMechanism,
        key: &str,
    ) -> Option<&str> {
        self.layers.of_mechanism(listener, mechanism, key)
    }

    /// The same, for a key with a number.
    pub fn mechanism_number(&self, listener: &str, mechanism: SaslMechanism, key: &str) -> i64 {
        let text = self.mechanism_text(listener, mechanism, key);
        text.and_then(|text| i64::parse(text.trim())).expect("the key is a number with a default")
    }

    /// Warnings about listeners that take passwords without encryption, and about users that cannot log in.
    pub(crate) fn login_warnings(&self) -> Vec<String> {
        let is_unused = |key: &&String| {
            let of = key.strip_suffix(JAAS).map(|of| of.trim_end_matches('.'));
            of.is_some_and(|of| !of.rsplit('.').next().is_some_and(is_mechanism))
        };
        let unused = self.layers.fixed.keys().filter(is_unused);
        let unused = unused.map(|key| {
            format!(
                "{key} has no effect, as in Kafka: write listener.name.LISTENER.MECHANISM.{JAAS}"
            )
        });
        let listeners = self.listeners.iter().chain(&self.controller_listeners);
        let names = listeners.map(|endpoint| &endpoint.listener);
        let in_clear = names.clone().filter(|name| {
            self.protocol_of(name) == SecurityProtocol::SaslPlaintext
                && self.sasl_mechanisms(name).contains(&SaslMechanism::Plain)
        });
        let in_clear = in_clear.map(|name| {
            format!(
                "listener {name} has PLAIN without TLS: everybody on the way can read the passwords. Use SASL_SSL or \
                 SCRAM"
            )
        });
        let asks = self.server_text(CLIENT_AUTH).is_some_and(|it| !it.eq_ignore_ascii_case("none"));
        let not_asking = names.filter(|name| {
            asks && self.protocol_of(name) == SecurityProtocol::SaslSsl
                && self.listener_key(name, CLIENT_AUTH) == CLIENT_AUTH
        });
        let not_asking = not_asking.map(|name| {
            format!(
                "{CLIENT_AUTH} does not apply to the SASL_SSL listener {name}, as in Kafka: its clients need no certificate. \
                 To change that, set listener.name.{}.{CLIENT_AUTH}",
                name.to_lowercase()
            )
        });
        unused.chain(in_clear).chain(not_asking).collect()
    }
}

/// Whether this is the name of a mechanism of Kafka, in lower case.
fn is_mechanism(name: &str) -> bool {
    SaslMechanism::ALL.iter().any(|mechanism| mechanism.name().to_lowercase() == name)
}

/// `listener.name.<listener>.<mechanism>.<key>`, as in the file.
pub fn mechanism_key(listener: &str, mechanism: SaslMechanism, key: &str) -> String {
    format!("listener.name.{listener}.{}.{key}", mechanism.name()).to_lowercase()
}

/// Checks that clients can log in to each listener with SASL, and brokers to that which they use among themselves.
pub(crate) fn check(
    layers: &Layers,
    listeners: &[Endpoint],
    protocols: &[(String, SecurityProtocol)],
    inter_broker: Option<&str>,
    found: &mut Found,
) {
    let own = |name: &String| listeners.iter().any(|endpoint| endpoint.listener == *name);
    for (name, _) in protocols.iter().filter(|(name, protocol)| protocol.has_sasl() && own(name)) {
        let text = layers.of_listener(name, ENABLED).unwrap_or_default();
        let List(enabled) = List::parse(text).unwrap_or_default();
        let unknown = enabled.iter().find(|name| SaslMechanism::named(name).is_none());
        let why = match unknown {
            Some(other) => format!("{other} is unknown"),
            None if enabled.is_empty() => "no mechanism is named".into(),
            None => String::new(),
        };
        if !why.is_empty() {
            let all = SaslMechanism::ALL.map(SaslMechanism::name).join(", ");
            let text = format!("listener {name}: {ENABLED} is {text:?}: {why}; there are {all}");
            found.push((ENABLED, text));
        } else if inter_broker == Some(name) {
            let own = layers.of_listener(name, OF_BROKERS).unwrap_or_default();
            if !enabled.iter().any(|name| name == own) {
                let text = format!(
                    "brokers authenticate to each other at listener {name} by {own}, but {ENABLED} is {text:?} there: set \
                     {OF_BROKERS} to a mechanism that is enabled"
                );
                found.push((OF_BROKERS, text));
            }
        }
        for mechanism in enabled.iter().filter_map(|name| SaslMechanism::named(name)) {
            // OAUTHBEARER would take unsigned tokens with the handler of another mechanism.
            let handler = layers.of_mechanism(name, mechanism, HANDLER).unwrap_or_default();
            if mechanism == SaslMechanism::OAuthBearer && handler.ends_with("ServerCallbackHandler")
            {
                let key = mechanism_key(name, mechanism, HANDLER);
                found.push((HANDLER, format!("{handler} does not check OAuth tokens: set {key}")));
            }
            let needed = mechanism.needed_options().filter(|_| !layers.jaas_is_optional);
            let Some(options) = needed else { continue };
            let key = mechanism_key(name, mechanism, JAAS);
            if layers.of_mechanism(name, mechanism, JAAS).is_none_or(|line| line.trim().is_empty())
            {
                let is_default =
                    server_key(ENABLED).and_then(|key| key.default.text()) == Some(text);
                let hint =
                    if is_default { format!(" (the default of {ENABLED})") } else { String::new() };
                let module = mechanism.module();
                let mechanism = mechanism.name();
                let text = format!(
                    "listener {name} has {mechanism}{hint}, but no JAAS line: set {key} to {module} required{options}; \
                     or set {JAAS_FILE} to a JAAS file with that module in its section KafkaServer"
                );
                found.push((JAAS, text));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loading::{File, Loaded};
    use crate::problem::Problems;

    const FILE: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.bootstrap.servers=h:9093\n\
        listeners=IN://:9091,OUT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n\
        inter.broker.listener.name=IN\n\
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,IN:PLAINTEXT,OUT:SASL_PLAINTEXT\n";

    fn load(lines: &str) -> Result<Loaded, Problems> {
        let text = format!("{FILE}{lines}");
        Config::load(Some(File { name: "f", bytes: text.as_bytes() }), &[])
    }

    const JAAS_LINE: &str =
        "listener.name.out.plain.sasl.jaas.config=a.B required user_a=\"secret\";\n";

    #[test]
    fn a_listener_and_a_mechanism_have_their_own_values() {
        let lines = format!(
            "{JAAS_LINE}sasl.enabled.mechanisms=SCRAM-SHA-256\n\
             listener.name.out.sasl.enabled.mechanisms=PLAIN, SCRAM-SHA-512\n\
             connections.max.reauth.ms=3\nlistener.name.out.connections.max.reauth.ms=2\n\
             listener.name.out.plain.connections.max.reauth.ms=1\n"
        );
        let Loaded { config, warnings } = load(&lines).unwrap();
        let [plain, scram] = [SaslMechanism::Plain, SaslMechanism::ScramSha512];
        assert_eq!(config.sasl_mechanisms("OUT"), [plain, scram]);
        assert_eq!(config.sasl_mechanisms("IN"), [SaslMechanism::ScramSha256]);
        let reauth =
            |listener, of| config.mechanism_number(listener, of, "connections.max.reauth.ms");
        assert_eq!([reauth("OUT", plain), reauth("OUT", scram), reauth("IN", plain)], [1, 2, 3]);
        assert!(config.mechanism_text("OUT", plain, JAAS).is_some_and(|line| line.ends_with(';')));
        assert_eq!(config.mechanism_text("OUT", scram, JAAS), None);
        assert!(warnings.iter().any(|text| text.contains("OUT has PLAIN without TLS")));
        assert!(!warnings.iter().any(|text| text.contains("no effect")), "{warnings:?}");
        assert!(!format!("{config:?}").contains("secret"));
    }

    #[test]
    fn a_jaas_file_counts_where_no_key_has_a_line() {
        fn read(path: &str) -> Result<Vec<u8>, String> {
            let text = format!(
                "KafkaServer {{ {} required user_b=\"secret\"; }};",
                SaslMechanism::Plain.module()
            );
            (path == "/jaas.conf").then(|| text.into_bytes()).ok_or_else(|| "no file".to_owned())
        }
        let line = |lines: &str, variable| {
            let text = format!("{FILE}sasl.enabled.mechanisms=PLAIN\n{lines}");
            let file = File { name: "f", bytes: text.as_bytes() };
            let loaded = Config::load_with(Some(file), &[], crate::Outside { read, variable });
            let config = loaded.map_err(|problems| problems.to_string())?.config;
            assert!(!format!("{config:?}{:?}", config.describe_broker()).contains("\\\"secret"));
            Ok::<_, String>(
                config.mechanism_text("OUT", SaslMechanism::Plain, JAAS).unwrap().to_owned(),
            )
        };
        let unset: fn(&str) -> Option<String> = |_| None;
        let set = |_: &str| Some("-Xmx1g -Djava.security.auth.login.config=/jaas.conf".to_owned());
        assert!(line("", set).unwrap().contains("user_b"));
        assert!(line("flowstone.jaas.file=/jaas.conf", unset).unwrap().contains("user_b"));
        assert!(line(JAAS_LINE, set).unwrap().contains("user_a"));
        assert!(line("", unset).unwrap_err().contains("flowstone.jaas.file to a JAAS file"));
        assert!(line("flowstone.jaas.file=/none", set).unwrap_err().contains("cannot read /none"));
    }

    #[test]
    fn client_authentication_without_the_prefix_is_warned_about() {
        let warnings = |key| {
            let lines = format!(
                "listener.security.protocol.map=CONTROLLER:SSL,IN:SSL,OUT:SASL_SSL\n\
                 sasl.enabled.mechanisms=SCRAM-SHA-256\n{key}=required"
            );
            load(&lines).unwrap().warnings.join("\n")
        };
        assert!(warnings("ssl.client.auth").contains("set listener.name.out.ssl.client.auth"));
        assert!(!warnings("listener.name.out.ssl.client.auth").contains("does not apply"));
    }

    #[test]
    fn users_of_no_mechanism_are_warned_about() {
        for key in ["sasl.jaas.config", "listener.name.out.sasl.jaas.config"] {
            let lines = format!("sasl.enabled.mechanisms=SCRAM-SHA-256\n{key}=a.B required;");
            let warnings = load(&lines).unwrap().warnings;
            let warned = format!("{key} has no effect");
            assert!(warnings.iter().any(|text| text.starts_with(&warned)), "{warnings:?}");
        }
    }

    /// CVE-2025-27817: who may alter configs must not make a node read a URL or a file.
    #[test]
    fn no_key_of_a_login_changes_while_the_node_runs() {
        let is_of_logins =
            |name: &str| name.starts_with("sasl.") || name.starts_with("delegation.");
        let used = crate::keys::server_keys()
            .filter(|key| is_of_logins(key.name) && key.treatment == crate::keys::Treatment::Used);
        let names: Vec<_> = used.map(|key| key.name).collect();
        assert!(names.contains(&"sasl.oauthbearer.jwks.endpoint.url"));
        for name in names {
            assert!(crate::config::is_fixed(name), "{name}");
            for prefix in ["listener.name.out.", "listener.name.out.oauthbearer."] {
                let own = format!("{prefix}{name}");
                assert!(crate::config::is_fixed(&own) || name.starts_with("delegation."), "{own}");
            }
        }
    }

    #[test]
    fn a_listener_without_a_way_in_is_refused() {
        for (lines, want) in [
            ("", "GSSAPI (the default of sasl.enabled.mechanisms), but no JAAS line"),
            ("sasl.enabled.mechanisms=OAUTHBEARER", "OAuthBearerLoginModule required;"),
            (
                "listener.name.out.plain.sasl.server.callback.handler.class=com.acme.Ldap",
                "must be one of",
            ),
            (
                "sasl.enabled.mechanisms=OAUTHBEARER\n\
                 sasl.server.callback.handler.class=org.apache.kafka.common.security.plain.internals.PlainServerCallbackHandler",
                "does not check OAuth tokens",
            ),
            ("sasl.enabled.mechanisms=", "no mechanism is named"),
            ("sasl.enabled.mechanisms=scram-sha-256", "there are PLAIN, SCRAM-SHA-256"),
            ("sasl.enabled.mechanisms=PLAIN", "set listener.name.out.plain.sasl.jaas.config to"),
            (
                "sasl.enabled.mechanisms=SCRAM-SHA-512\nsasl.mechanism.inter.broker.protocol=PLAIN\n\
                 inter.broker.listener.name=OUT",
                "brokers authenticate to each other at listener OUT by PLAIN",
            ),
        ] {
            let refused = load(lines).unwrap_err().to_string();
            assert!(refused.contains(want), "{lines}: {refused}");
        }
    }
}
