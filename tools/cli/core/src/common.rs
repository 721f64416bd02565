//! The options that every command takes, and the connection that they describe.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use crate::client::{Cluster, OwnNode, PACKAGED_FILE, Security};
use crate::failure::Failure;
use crate::{node_config, units};

/// The bootstrap address if the user names none.
pub const BOOTSTRAP: &str = "127.0.0.1:9092";

/// What every command takes.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub struct Common {
    /// Bootstrap brokers, host:port, separated by commas [default: those of --command-config, or 127.0.0.1:9092]
    #[arg(short = 'b', long, value_name = "HOST:PORT", env = "FLOWSTONE_BOOTSTRAP", value_parser = units::trimmed::<String>, global = true)]
    pub bootstrap_server: Option<String>,
    /// File with Kafka's client properties: bootstrap.servers, security.protocol, ssl.* and sasl.*
    #[arg(long, value_name = "FILE", env = "FLOWSTONE_COMMAND_CONFIG", global = true)]
    pub command_config: Option<PathBuf>,
    /// Take the brokers and the client properties from this profile (see `flowstone profiles`)
    #[arg(long, value_name = "NAME", env = "FLOWSTONE_PROFILE", value_parser = units::trimmed::<String>, global = true)]
    pub profile: Option<String>,
    /// Without -b and --command-config, connect to the cluster of the node with this server.properties, as that node does
    /// [default: /etc/flowstone/server.properties, if it is readable and needs credentials]
    #[arg(long, value_name = "FILE", env = "FLOWSTONE_NODE_CONFIG", global = true)]
    pub node_config: Option<PathBuf>,
    /// Print JSON instead of tables
    #[arg(long, global = true)]
    pub json: bool,
    /// How long a request may take, such as 500ms or 30s
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = units::duration, global = true)]
    pub timeout: Duration,
    /// The brokers that the file of `--command-config` names.
    #[arg(skip)]
    pub bootstrap_of_file: Option<String>,
    /// The node whose address and credentials are used. Only if the user has named neither brokers nor client properties.
    #[arg(skip)]
    pub own_node: Option<OwnNode>,
}

impl Common {
    /// Connects to the first bootstrap broker that answers.
    pub fn connect(&self) -> Result<Cluster, Failure> {
        Cluster::connect(self.bootstrap(), self.timeout, self.security()?)
    }

    /// The brokers to ask first.
    pub fn bootstrap(&self) -> &str {
        let own = self.own_node.as_ref().map(|node| &*node.address);
        self.stated_bootstrap().or(own).unwrap_or(BOOTSTRAP)
    }

    /// The bootstrap brokers that the user has named, with `-b` or in the file of
    /// `--command-config`.
    pub fn stated_bootstrap(&self) -> Option<&str> {
        self.bootstrap_server.as_deref().or(self.bootstrap_of_file.as_deref())
    }

    /// How connections are secured.
    pub fn security(&self) -> Result<Security, Failure> {
        match (&self.command_config, &self.own_node) {
            (Some(file), _) => Security::read(file),
            (None, Some(node)) => node.security(),
            (None, None) => Ok(Security::default()),
        }
    }

    /// Whether the user has named neither brokers nor client properties. Only then may a node's credentials be used.
    pub fn names_no_cluster(&self) -> bool {
        self.bootstrap_server.is_none() && self.command_config.is_none()
    }

    /// Takes the address and the credentials from the node of `--node-config`. Without that option,
    /// takes those of the node that the deb or rpm package has installed, if it needs credentials.
    pub fn find_own_node(&mut self) -> anyhow::Result<()> {
        match &self.node_config {
            _ if !self.names_no_cluster() => {}
            Some(file) => self.own_node = OwnNode::of(node_config::load(file)?),
            None => self.use_node_if_secured(OwnNode::of_file(Path::new(PACKAGED_FILE))),
        }
        Ok(())
    }

    /// Uses this node if it needs credentials and the user has named no cluster. Otherwise, uses no node.
    pub fn use_node_if_secured(&mut self, node: Option<OwnNode>) {
        self.own_node = node.filter(|node| self.names_no_cluster() && node.is_secured());
    }
}
