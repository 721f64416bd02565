//! Turns the environment variables of the images apache/kafka, confluentinc/cp-kafka and
//! bitnami/kafka into a `server.properties`, and decides how the node's log directories are
//! formatted.
//!
//! Pure: the caller provides the variables and the files. No error or warning quotes the value of a
//! variable, because it may be a secret.

mod bitnami;
mod defaults;
mod files;
pub mod pod;
mod secrets;
mod settings;
#[cfg(test)]
mod tests;
mod variables;
mod volumes;
pub mod zookeeper;

use flowstone_config::{Config, Endpoint, SaslMechanism, text};

pub use settings::Settings;
pub use variables::{JVM_OPTIONS, SECURITY_OPTIONS, unquoted};
use variables::{JvmFiles, Variables};
pub use volumes::check_directories;

/// The cluster id that the image apache/kafka uses if `CLUSTER_ID` is not set. Compose files with
/// several nodes rely on a common default.
const SHARED_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

/// The file system of the container.
pub trait Files {
    /// The content of a file, or why it cannot be read.
    fn read(&self, path: &str) -> Result<Vec<u8>, String>;
    /// The names in a directory, or why it cannot be read.
    fn list(&self, dir: &str) -> Result<Vec<String>, String>;
    /// False only if the path is known not to exist.
    fn exists(&self, path: &str) -> bool;
    /// Whether a volume is mounted at exactly this path.
    fn is_volume(&self, path: &str) -> bool;
}

/// How the node starts.
pub struct Plan {
    /// Its configuration.
    pub settings: Settings,
    /// `CLUSTER_ID`. Formatted directories must have it too.
    pub required_cluster_id: Option<String>,
    /// The cluster id if none is required and no directory is formatted. `None` means a random one.
    pub new_cluster_id: Option<String>,
    /// The voters of a new dynamic quorum, as for `flowstone format --initial-controllers`.
    pub initial_controllers: Option<String>,
    /// The users that a new cluster starts with.
    pub users: Vec<ScramUser>,
    /// Set if the variables describe a broker that uses ZooKeeper.
    pub zookeeper: Option<zookeeper::Broker>,
    /// The Kerberos configuration that the options of the JVM name.
    pub krb5_config: Option<String>,
    /// Warnings for the log.
    pub warnings: Vec<String>,
}

impl Plan {
    /// Warnings about the variables that have an effect only on a new volume. The existing volume
    /// belongs to `cluster_id`.
    pub fn ignored_after_first_start(&self, cluster_id: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        let stated = self.new_cluster_id.as_deref().filter(|id| *id != SHARED_CLUSTER_ID);
        if let Some(stated) = stated.filter(|id| *id != unquoted(cluster_id)) {
            warnings.push(format!(
                "the cluster id {stated} has no effect, because the volume belongs to cluster {cluster_id}"
            ));
        }
        if !self.users.is_empty() {
            let text = "SCRAM users are created only at the first start. If you have changed a user or a password since, the \
                        old one still works until you change it with `flowstone users`";
            warnings.push(text.to_owned());
        }
        warnings
    }
}

/// A SCRAM credential.
pub struct ScramUser {
    /// SCRAM-SHA-256 or SCRAM-SHA-512.
    pub mechanism: SaslMechanism,
    /// The user.
    pub name: String,
    /// The password.
    pub password: String,
}

/// Translates the environment. An error names the variable or the file, and says what to do.
pub fn plan(
    environment: impl IntoIterator<Item = (String, String)>,
    files: &dyn Files,
) -> Result<Plan, String> {
    let mut variables = Variables::new(environment);
    let mut warnings = Vec::new();
    let mut settings = files::mounted(files)?;
    let is_bitnami = variables.are_bitnamis();
    // The image itself sets this variable, for commands that format or edit the configuration file.
    // So it is ignored.
    variables.take("KAFKA_CONF_FILE");
    variables.take_keys(&mut settings);
    files::apply_edits(&mut settings, files)?;
    let has_roles = settings.get("process.roles").is_some();
    let is_alone = !has_roles && !defaults::has_several_voters(&settings);
    let zookeeper = zookeeper::Broker::of(&settings).filter(|_| is_alone);
    defaults::listeners(&mut settings);
    if !has_roles || is_bitnami {
        defaults::shipped_file(&mut settings, &mut warnings);
    }
    if !has_roles {
        defaults::combined_node(&mut settings, &mut warnings)?;
    }
    let JvmFiles { jaas, krb5_config } = variables.take_jvm_options()?;
    if let Some((path, source)) = jaas {
        secrets::jaas_file(&path, source, &mut settings, files, &mut warnings);
    }
    volumes::choose(&mut settings, files, &mut warnings);
    secrets::stores(&mut variables, &mut settings, files)?;
    let mut users = secrets::scram_users(&mut variables, &mut settings, files)?;
    bitnami::mounted_files(&mut variables, &mut settings, files)?;
    if is_bitnami {
        bitnami::tls(&mut variables, &mut settings, files)?;
        users.extend(bitnami::sasl(&mut variables, &mut settings, files, &mut warnings)?);
    }
    let mut take = |name| variables.take_or_read(name, files);
    let required_cluster_id = take("CLUSTER_ID")?;
    let new_cluster_id = take("KAFKA_CLUSTER_ID")?
        .or(take("KAFKA_KRAFT_CLUSTER_ID")?)
        .or_else(|| (!is_alone).then(|| SHARED_CLUSTER_ID.to_owned()));
    let initial_controllers = take("KAFKA_INITIAL_CONTROLLERS")?;
    if initial_controllers.is_some() && settings.get("controller.quorum.voters").is_some() {
        let source = settings.source("controller.quorum.voters");
        warnings.push(format!(
            "KAFKA_INITIAL_CONTROLLERS has no effect, because {source} sets static voters"
        ));
    }
    warnings.extend(variables.finish(&mut settings));
    Ok(Plan {
        settings,
        required_cluster_id,
        new_cluster_id,
        initial_controllers,
        users,
        zookeeper,
        krb5_config,
        warnings,
    })
}

/// Whether this node is the only controller that a dynamic quorum names. Any other controller must not start a quorum of its own.
pub fn is_standalone(config: &Config, host_name: &str) -> bool {
    let [(host, port)] = config.bootstrap_servers.as_slice() else { return false };
    let own = || config.controller_listeners.iter().chain(&config.advertised);
    let has_port = |it: &Endpoint| it.port == *port;
    let is_own_host = [host_name, "localhost", "127.0.0.1"].contains(&host.as_str())
        || own().any(|it| it.host.as_ref() == Some(host));
    config.roles.controller && config.static_voters.is_empty() && is_own_host && own().any(has_port)
}

/// The text of a file that `variable` names, without its last line end.
fn read_text(files: &dyn Files, path: &str, variable: &str) -> Result<String, String> {
    let bytes = files.read(path).map_err(|why| format!("{variable}: cannot read {path}: {why}"))?;
    let text = text::decode(&bytes).map_err(|why| format!("{variable}: {path}: {why}"))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}
