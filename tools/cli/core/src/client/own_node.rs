//! Connects to the cluster of this host's node with the node's own certificate and credentials.
//!
//! The first address comes from the same file as the credentials, and all others from that node. So the credentials never reach an
//! address from the command line.

use std::fmt;
use std::fs;
use std::path::Path;

use flowstone_config::{Config, File};
use flowstone_security_settings::login::accounts::Accounts;
use flowstone_security_settings::tls::stored::{Caller, load_for_start};

use super::{Security, address, block_on};
use crate::failure::Failure;
use crate::node_config::OUTSIDE;
use crate::node_config::advertised_host;

/// The configuration file of the packages.
pub const PACKAGED_FILE: &str = "/etc/flowstone/server.properties";

/// A node of this host, and the listener on which other nodes reach it.
#[derive(Clone)]
pub struct OwnNode {
    /// The address of that listener.
    pub address: String,
    listener: String,
    config: Box<Config>,
}

impl fmt::Debug for OwnNode {
    /// The configuration has passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnNode").field("address", &self.address).finish_non_exhaustive()
    }
}

impl OwnNode {
    /// The node with this configuration.
    pub fn of(config: Config) -> Option<Self> {
        let listener = if config.roles.broker {
            config.inter_broker_listener.clone()
        } else {
            config.controller_listener_name()
        };
        let all = config.advertised.iter().chain(&config.listeners);
        let endpoint =
            all.chain(&config.controller_listeners).find(|it| it.listener == listener)?;
        let address = address(&advertised_host(endpoint.host.as_deref()), endpoint.port);
        Some(Self { address, listener, config: Box::new(config) })
    }

    /// The node of this file, if this user may read the file. JAAS lines that only the service has may be missing.
    pub fn of_file(path: &Path) -> Option<Self> {
        let name = path.display().to_string();
        let bytes = fs::read(path).ok()?;
        let loaded = Config::load_for_tool(File { name: &name, bytes: &bytes }, OUTSIDE).ok()?;
        Self::of(loaded.config)
    }

    /// Whether a client without credentials cannot connect, or would be subject to ACLs that the node's principal is not.
    pub fn is_secured(&self) -> bool {
        let config = &self.config;
        let is_plain = |listener: &str| {
            let protocol = config.protocol_of(listener);
            !protocol.has_tls() && !protocol.has_sasl()
        };
        let has_plain = config.listeners.iter().any(|it| is_plain(&it.listener));
        !is_plain(&self.listener) && (!has_plain || config.settings.has_authorizer())
    }

    /// Whether the node is a broker. Otherwise, it is a dedicated controller.
    pub fn is_broker(&self) -> bool {
        self.config.roles.broker
    }

    /// Reads the stores and the JAAS lines, as a start of the node does.
    pub fn security(&self) -> Result<Security, Failure> {
        let config = &*self.config;
        let read = || {
            let tls = block_on(load_for_start(config, Caller::Tool))?;
            let accounts = Accounts::new(config)?;
            let (tls, account) = if self.is_broker() {
                (tls.to_brokers, accounts.to_brokers)
            } else {
                (tls.to_controllers, accounts.to_controllers.map(Ok))
            };
            let tls = tls.transpose();
            let account = account.transpose();
            anyhow::Ok(Security::with(
                tls.map_err(anyhow::Error::msg)?,
                account.map_err(anyhow::Error::msg)?,
            ))
        };
        read().map_err(|why| {
            let node = config.settings.node_id;
            let why = config.without_secrets(format!("{why:#}"));
            Failure::Usage(format!(
                "cannot connect with the credentials of node {node}: {why}. Correct that, or give -b and --command-config"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The address that gets the node's credentials, if any does.
    fn secured(roles: &str, listeners: &str, more: &str) -> Option<String> {
        let text = format!(
            "process.roles={roles}\nnode.id=1\ncontroller.listener.names=C\nlog.dirs=/data\nlisteners={listeners}\n\
             controller.quorum.bootstrap.servers=c1:9093\nlistener.security.protocol.map=PLAIN:PLAINTEXT,NODES:SSL,C:SSL\n\
             ssl.keystore.location=/n1.p12\n{more}"
        );
        let config = Config::load(Some(File { name: "f", bytes: text.as_bytes() }), &[]);
        OwnNode::of(config.unwrap().config).filter(OwnNode::is_secured).map(|it| it.address)
    }

    #[test]
    fn credentials_go_to_the_listener_of_the_nodes_if_a_client_needs_any() {
        let nodes = "inter.broker.listener.name=NODES\nadvertised.listeners=NODES://n1:9094";
        let acls = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let both = "PLAIN://b:9092,NODES://:9094";
        let own = Some("n1:9094".to_owned());
        assert_eq!(secured("broker", "NODES://:9094", nodes), own);
        assert_eq!(secured("broker", both, nodes), None);
        assert_eq!(secured("broker", both, &format!("{nodes}\n{acls}")), own);
        assert_eq!(
            secured("broker", both, &format!("inter.broker.listener.name=PLAIN\n{acls}")),
            None
        );
        assert_eq!(secured("controller", "C://c1:9093", ""), Some("c1:9093".to_owned()));
    }
}
