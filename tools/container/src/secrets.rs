//! Variables that name files with keys and passwords.

use flowstone_config::{JAAS, SaslMechanism};

use crate::variables::Variables;
use crate::{Files, ScramUser, Settings, read_text};

/// apache/kafka and cp-kafka look for the files here.
const SECRETS_DIR: &str = "/etc/kafka/secrets";

/// Takes `KAFKA_SSL_*_FILENAME` and `KAFKA_SSL_*_CREDENTIALS`.
pub fn stores(
    variables: &mut Variables,
    settings: &mut Settings,
    files: &dyn Files,
) -> Result<(), String> {
    if !settings.listeners().values().any(|it| it.has_tls()) {
        return Ok(());
    }
    for store in ["keystore", "truststore"] {
        let name = format!("KAFKA_SSL_{}_FILENAME", store.to_uppercase());
        if let Some(file) = variables.take(&name) {
            settings.set(&format!("ssl.{store}.location"), &format!("{SECRETS_DIR}/{file}"), &name);
        }
    }
    for secret in ["keystore", "truststore", "key"] {
        let name = format!("KAFKA_SSL_{}_CREDENTIALS", secret.to_uppercase());
        if let Some(file) = variables.take(&name) {
            let password = read_text(files, &format!("{SECRETS_DIR}/{file}"), &name)?;
            settings.set(&format!("ssl.{secret}.password"), &password, &name);
        }
    }
    Ok(())
}

/// Uses the JAAS file that the variable `source` names. As in Kafka, it may be missing if the listeners have their own lines.
pub fn jaas_file(
    path: &str,
    source: &str,
    settings: &mut Settings,
    files: &dyn Files,
    warnings: &mut Vec<String>,
) {
    let why = if !settings.listeners().values().any(|it| it.has_sasl()) {
        "no listener has SASL"
    } else if !files.exists(path) {
        "it does not exist"
    } else {
        return settings.fill("flowstone.jaas.file", path, source);
    };
    warnings.push(format!("{source}: the JAAS file {path} is not used, because {why}"));
}

/// Reads the directory `FLOWSTONE_SCRAM_USERS`, such as a mounted Secret. Each file is named for a user and has the password.
/// The nodes authenticate to each other as `FLOWSTONE_SCRAM_NODE_USER`.
pub fn scram_users(
    variables: &mut Variables,
    settings: &mut Settings,
    files: &dyn Files,
) -> Result<Vec<ScramUser>, String> {
    const DIR: &str = "FLOWSTONE_SCRAM_USERS";
    const OWN: &str = "FLOWSTONE_SCRAM_NODE_USER";
    let mechanism = SaslMechanism::ScramSha512;
    let mut users = Vec::new();
    if let Some(dir) = variables.take(DIR) {
        let names = files.list(&dir).map_err(|why| format!("{DIR}: cannot read {dir}: {why}"))?;
        // Kubernetes keeps the versions of a Secret in hidden directories.
        for name in names.into_iter().filter(|name| !name.starts_with('.')) {
            let password = read_text(files, &format!("{dir}/{name}"), DIR)?;
            if password.is_empty() {
                return Err(format!("{DIR}: {dir}/{name} is empty: write the password into it"));
            }
            users.push(ScramUser { mechanism, name, password });
        }
    }
    if let Some(name) = variables.take(OWN) {
        let own = users.iter().find(|user| user.name == name);
        let own = own.ok_or_else(|| format!("{OWN}: the directory {DIR} has no file {name}"))?;
        for (listener, _) in settings.listeners().into_iter().filter(|(_, it)| it.has_sasl()) {
            fill_jaas(settings, &listener, mechanism, &login(&own.name, &own.password), OWN);
        }
    }
    Ok(users)
}

/// The JAAS options with which a node authenticates to others.
pub fn login(user: &str, password: &str) -> Vec<(String, String)> {
    vec![("username".to_owned(), user.to_owned()), ("password".to_owned(), password.to_owned())]
}

/// Gives a mechanism of a listener its login module, unless it has one.
pub fn fill_jaas(
    settings: &mut Settings,
    listener: &str,
    mechanism: SaslMechanism,
    options: &[(String, String)],
    source: &str,
) {
    let quoted = |text: &str| {
        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
    };
    let options: Vec<_> =
        options.iter().map(|(name, value)| format!(" {name}={}", quoted(value))).collect();
    let key = format!("listener.name.{listener}.{}.{JAAS}", mechanism.name().to_lowercase());
    settings.fill(&key, &format!("{} required{};", mechanism.module(), options.concat()), source);
}
