//! The variables and files with which bitnami/kafka sets up TLS and SASL.

use std::collections::BTreeMap;

use flowstone_config::SaslMechanism;

use crate::secrets::{fill_jaas, login};
use crate::settings::DEFAULT;
use crate::variables::Variables;
use crate::{Files, ScramUser, Settings, read_text};

/// With this file, the image creates no users.
pub const SERVER_PROPERTIES: &str = "/bitnami/kafka/config/server.properties";
const DEFAULT_PASSWORD: &str = "bitnami";
const MECHANISMS: [SaslMechanism; 3] =
    [SaslMechanism::Plain, SaslMechanism::ScramSha256, SaslMechanism::ScramSha512];

/// Takes the JAAS file. Refuses files that are not read, because they may change any setting.
pub fn mounted_files(
    variables: &mut Variables,
    settings: &mut Settings,
    files: &dyn Files,
) -> Result<(), String> {
    for (name, remedy) in [
        ("KAFKA_MOUNTED_CONF_DIR", "mount the files in /bitnami/kafka/config"),
        ("KAFKA_OPTS_FILE", "set KAFKA_OPTS"),
    ] {
        if variables.take(name).is_some() {
            return Err(format!("{name} is not supported: {remedy} instead"));
        }
    }
    let jaas = config_file("kafka_jaas.conf", files);
    if files.exists(&jaas) {
        settings.fill("flowstone.jaas.file", &jaas, &jaas);
    }
    Ok(())
}

/// Takes `KAFKA_TLS_*` and `KAFKA_CERTIFICATE_PASSWORD`. As in that image, clients need a certificate by default.
pub fn tls(
    variables: &mut Variables,
    settings: &mut Settings,
    files: &dyn Files,
) -> Result<(), String> {
    const TYPE: &str = "KAFKA_TLS_TYPE";
    const CLIENT_AUTH: &str = "KAFKA_TLS_CLIENT_AUTH";
    const TRUSTSTORE: &str = "KAFKA_TLS_TRUSTSTORE_FILE";
    const PASSWORD: &str = "KAFKA_CERTIFICATE_PASSWORD";
    let kind = variables.take(TYPE).map_or_else(|| "JKS".to_owned(), |it| it.to_uppercase());
    let client_auth = variables.take(CLIENT_AUTH);
    let truststore = variables.take(TRUSTSTORE);
    let mut listeners = settings.listeners();
    listeners.retain(|_, protocol| protocol.has_tls());
    if listeners.is_empty() {
        return Ok(());
    }
    settings.fill("ssl.client.auth", client_auth.as_deref().unwrap_or("required"), CLIENT_AUTH);
    for listener in listeners.keys() {
        let name = format!("KAFKA_TLS_{}_CLIENT_AUTH", listener.to_uppercase());
        if let Some(value) = variables.take(&name) {
            settings.fill(&format!("listener.name.{listener}.ssl.client.auth"), &value, &name);
        }
    }
    let file = |name: &str| config_file(&format!("certs/kafka.{name}"), files);
    let protected: &[&str] = match kind.as_str() {
        "JKS" => {
            settings.fill("ssl.keystore.location", &file("keystore.jks"), TYPE);
            &["key", "keystore", "truststore"]
        }
        "PEM" => {
            for (key, name) in [("key", "keystore.key"), ("certificate.chain", "keystore.pem")] {
                let text = read_text(files, &file(name), TYPE)?;
                settings.fill(&format!("ssl.keystore.{key}"), &text, TYPE);
            }
            &["key"]
        }
        _ => return Err(format!("{TYPE}: expected JKS or PEM")),
    };
    let truststore =
        truststore.unwrap_or_else(|| file(&format!("truststore.{}", kind.to_lowercase())));
    settings.fill("ssl.truststore.location", &truststore, TRUSTSTORE);
    settings.fill("ssl.keystore.type", &kind, TYPE);
    settings.fill("ssl.truststore.type", &kind, TYPE);
    if let Some(password) = variables.take_or_read(PASSWORD, files)? {
        for secret in protected {
            settings.fill(&format!("ssl.{secret}.password"), &password, PASSWORD);
        }
    }
    Ok(())
}

/// Takes the users of clients, brokers and controllers. Returns those that need a SCRAM credential.
pub fn sasl(
    variables: &mut Variables,
    settings: &mut Settings,
    files: &dyn Files,
    warnings: &mut Vec<String>,
) -> Result<Vec<ScramUser>, String> {
    const ENABLED: &str = "sasl.enabled.mechanisms";
    let mut listeners = settings.listeners();
    listeners.retain(|_, protocol| protocol.has_sasl());
    if listeners.is_empty() || files.exists(SERVER_PROPERTIES) {
        return Ok(Vec::new());
    }
    let Accounts { clients, broker, controller } = Accounts::take(variables, files)?;
    settings.fill(ENABLED, &MECHANISMS.map(SaslMechanism::name).join(","), DEFAULT);
    let has_jaas_file = settings.get("flowstone.jaas.file").is_some();
    let mut scram = BTreeMap::new();
    let mut has_default = false;
    for listener in listeners.keys() {
        let own_key = format!("listener.name.{listener}.{ENABLED}");
        let (own, others) = if settings.is_for_controllers(listener) {
            let mechanism = settings.list("sasl.mechanism.controller.protocol").concat();
            settings.fill(&own_key, &mechanism, "KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL");
            (Some(&controller), &[][..])
        } else {
            (settings.is_between_brokers(listener).then_some(&broker), &clients[..])
        };
        let between_nodes = [
            settings.list("sasl.mechanism.inter.broker.protocol"),
            settings.list("sasl.mechanism.controller.protocol"),
        ];
        let enabled = settings.list(settings.get(&own_key).map_or(ENABLED, |_| &own_key));
        for mechanism in MECHANISMS {
            let name = mechanism.name().to_owned();
            if !enabled.contains(&name) {
                continue;
            }
            let own = own.filter(|_| between_nodes.iter().any(|it| it.contains(&name)));
            let mut options = own.map_or_default(|it| login(&it.0, &it.1));
            let accounts: BTreeMap<_, _> = others.iter().chain(own).cloned().collect();
            for (user, password) in accounts {
                let is_plain = mechanism == SaslMechanism::Plain;
                has_default |= password == DEFAULT_PASSWORD && !(is_plain && has_jaas_file);
                if is_plain {
                    options.push((format!("user_{user}"), password));
                } else {
                    scram.insert(
                        (mechanism.name(), user.clone()),
                        ScramUser { mechanism, name: user, password },
                    );
                }
            }
            if !has_jaas_file {
                fill_jaas(settings, listener, mechanism, &options, "KAFKA_CLIENT_USERS");
            }
        }
    }
    if has_default {
        let text = "a user has the public default password of Bitnami's image. Set KAFKA_CLIENT_PASSWORDS, \
                    KAFKA_INTER_BROKER_PASSWORD and KAFKA_CONTROLLER_PASSWORD";
        warnings.push(text.to_owned());
    }
    Ok(scram.into_values().collect())
}

/// Users with their passwords.
struct Accounts {
    clients: Vec<(String, String)>,
    broker: (String, String),
    controller: (String, String),
}

impl Accounts {
    fn take(variables: &mut Variables, files: &dyn Files) -> Result<Self, String> {
        let mut take = |name: &str, default: &str| {
            variables.take_or_read(name, files).map(|it| it.unwrap_or_else(|| default.to_owned()))
        };
        let words = |list: String| -> Vec<String> {
            list.split([',', ';', ' ']).filter(|it| !it.is_empty()).map(str::to_owned).collect()
        };
        let users = words(take("KAFKA_CLIENT_USERS", "user")?);
        let passwords = words(take("KAFKA_CLIENT_PASSWORDS", DEFAULT_PASSWORD)?);
        if users.len() != passwords.len() {
            let text =
                "KAFKA_CLIENT_PASSWORDS must have one password for each of KAFKA_CLIENT_USERS";
            return Err(text.to_owned());
        }
        let clients: Vec<_> = users.into_iter().zip(passwords).collect();
        let mut of_node = |role: &str, default: &str| {
            let user = take(&format!("KAFKA_{role}_USER"), default)?;
            // The default must not replace the password of a client with the same name.
            let known = clients.iter().find(|it| it.0 == user).map_or(DEFAULT_PASSWORD, |it| &it.1);
            take(&format!("KAFKA_{role}_PASSWORD"), known).map(|password| (user, password))
        };
        let broker = of_node("INTER_BROKER", "user")?;
        let controller = of_node("CONTROLLER", "controller_user")?;
        Ok(Self { clients, broker, controller })
    }
}

/// The image has two directories for mounted files.
fn config_file(name: &str, files: &dyn Files) -> String {
    let path = format!("/bitnami/kafka/config/{name}");
    if files.exists(&path) { path } else { format!("/opt{path}") }
}
