//! `flowstone migration check`: what would stop working if Flowstone replaced Apache Kafka on this node.
//!
//! `keys` judges the node's file, `running` asks the node, and `drives` looks at its log directories. Nothing is changed.

mod drives;
mod keys;
mod running;

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use clap::Subcommand;
use flowstone_health::by_urgency;

use crate::Common;
use crate::client::OwnNode;
use crate::finding::{self, Finding, State};

const EXAMPLES: &str = "\
Examples:
  sudo flowstone migration check -c /etc/kafka/server.properties

Run it on each node while Kafka runs, with Kafka's KAFKA_OPTS. It checks the keys, dynamic configs, plugins, old clients,
Kafka's version and the drives. Without -b, it connects with the node's own credentials.
The exit status is 1 if the node cannot be migrated as it is. Warnings name what will work differently.";

/// `flowstone migration`.
#[derive(Subcommand, Debug)]
pub enum Migration {
    /// Show what would stop working on this node, and change nothing
    #[command(after_help = EXAMPLES)]
    Check {
        /// The node's server.properties
        #[arg(short, long, value_name = "FILE")]
        config: PathBuf,
    },
}

impl Migration {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Self::Check { config: path } = self;
        let name = path.display().to_string();
        let bytes = fs::read(path).with_context(|| name.clone())?;
        let (config, mut findings) = keys::check(&name, &bytes);
        if let Some(config) = config {
            let mut common = common.clone();
            common.own_node = OwnNode::of(config.clone()).filter(|_| common.names_no_cluster());
            findings.extend(running::check(&common, &config).unwrap_or_else(|failure| {
                let advice = "Start Kafka. If the node's own principal may not describe the cluster, give -b and --command-config.";
                vec![Finding::new("node", State::Wrong, failure.to_string(), advice)]
            }));
            findings.extend(drives::check(&config));
        } else {
            findings.push(Finding::unknown("node", "the other checks need valid keys"));
        }
        let findings = by_urgency(findings);
        finding::print(&findings, common.json)?;
        finding::outcome(&findings)
    }
}
