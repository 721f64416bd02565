//! `flowstone migration`: what would stop working if Flowstone replaced Apache Kafka on this node, or Kafka replaced Flowstone.
//!
//! For `check`, `keys` and `jvm` judge the node's file and options, `drives` and `rights` look at its log directories, and
//! `running` asks the node. `release`, `effective` and `limits` judge its answers. `back` has the rules of the way back.
//! Only `clean_up` changes anything.

mod back;
mod clean_up;
mod drives;
mod effective;
mod jvm;
mod keys;
mod limits;
mod release;
mod rights;
mod running;

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};
use flowstone_config::{Config, properties};
use flowstone_health::{by_urgency, judge};
use flowstone_metadata::{Image, MetadataVersion};
use serde_json::json;

use self::effective::Effective;
use crate::client::{OwnNode, block_on};
use crate::commands::metadata::Files;
use crate::finding::{self, Finding, State};
use crate::node_config::{self, OUTSIDE};
use crate::output::{print_json, say};
use crate::{Common, doctor};

const CHECK_EXAMPLES: &str = "\
Examples:
  sudo KAFKA_OPTS=\"$KAFKA_OPTS\" flowstone migration check -c /etc/kafka/server.properties

Run it on each node while Kafka runs, with Kafka's KAFKA_OPTS. Without -b, it connects with the node's own credentials.
It calls the OAuth issuers and the OPA server that the file names.

The exit status is 1 if the node cannot be migrated as it is, because of:
  - Kafka before 3.9, Confluent Server, or an unfinished move from ZooKeeper
  - a key, a keystore or a dynamic config that Flowstone would refuse or ignore
  - a default of topics that would change, and that the file does not set
  - a topic config that Flowstone refuses, such as segment.bytes below 1 MiB
  - message.timestamp.difference.max.ms without the two keys that replace it
  - an OAuth issuer or an OPA server that Flowstone cannot reach, or does not trust
  - a truststore or a revocation check in the JVM's options, without the listener's key that does the same
  - Strimzi's -Doauth.* options
  - a log directory, a partition's file or a keystore that the service's user cannot open. The service has no
    capabilities, also as root
  - a segment that begins with message format 0 or 1
  - a max.connections.per.ip that is too low: each shard of a follower has its own connection
  - the consumer protocol on Kafka 3.9, or share groups and streams groups before 4.2

It warns of:
  - plugins, and other security options of the JVM
  - another default, or a value in the file that differs from that of the running Kafka
  - other topic configs that Kafka 4 has removed
  - a flush that takes more than 1 ms
  - few remaining connections or fetch sessions
  - requests that only this Kafka accepts
  - metrics that no other host reaches";
const DEFAULTS_EXAMPLES: &str = "\
Examples:
  sudo flowstone migration defaults -c /etc/kafka/server.properties

Run it while Kafka runs, and add the lines to the file. They change nothing for Kafka.";
const BACK_EXAMPLES: &str = "\
Examples:
  sudo flowstone migration check-back -c /etc/flowstone/server.properties --kafka-version 3.9

It reads the node's file and its metadata log, so the node need not run.
The exit status is 1 if that release of Kafka cannot start, as with a feature level that it lacks. Warnings name
what will stop working:
  - mirror topics, validated topics, and deleted topics that could still be undeleted
  - tiered topics whose export is missing or outdated
  - revocation lists, and ACLs that deny the claims of OAuth tokens. Kafka ignores both
  - the schema registry, the audit log, and policies in files";
const CLEAN_UP_EXAMPLES: &str = "\
Examples:
  sudo flowstone migration clean-up -c /etc/kafka/server.properties

Run it on one broker, after the last node runs Kafka again. It prints each config that it removes, with its value.";

/// `flowstone migration`.
#[derive(Subcommand, Debug)]
pub enum Migration {
    /// Show what would stop working on this node, and change nothing
    #[command(after_help = CHECK_EXAMPLES)]
    Check {
        #[command(flatten)]
        node: Node,
        #[command(flatten)]
        service: rights::Service,
    },
    /// Print the keys with which topics keep the defaults of this Kafka
    #[command(after_help = DEFAULTS_EXAMPLES)]
    Defaults(Node),
    /// Show what would stop working if this node went back to Kafka
    #[command(after_help = BACK_EXAMPLES)]
    CheckBack {
        #[command(flatten)]
        node: Node,
        /// The release of Kafka, such as 3.9
        #[arg(long, value_name = "RELEASE", value_parser = highest_level)]
        kafka_version: Option<MetadataVersion>,
    },
    /// Remove the configs that only Flowstone knows, after the way back
    #[command(after_help = CLEAN_UP_EXAMPLES)]
    CleanUp {
        #[command(flatten)]
        node: Node,
        /// Show the configs, change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// The node on this host.
#[derive(Args, Debug)]
pub struct Node {
    /// The node's server.properties
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
}

impl Migration {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let findings = match self {
            Self::Check { node, service } => check(common, node, service)?,
            Self::Defaults(node) => return print_defaults(common, node),
            Self::CheckBack { node, kafka_version } => {
                let config = node_config::load(&node.config)?;
                back::check(&config, &read_image(&config)?, *kafka_version)
            }
            Self::CleanUp { node, dry_run } => {
                let config = node.accepted_keys()?;
                return clean_up::run(&as_node(common, &config), &read_image(&config)?, *dry_run);
            }
        };
        let findings = by_urgency(findings);
        finding::print(&findings, common.json)?;
        finding::outcome(&findings)
    }
}

impl Node {
    /// The name and the content of its file.
    fn read(&self) -> anyhow::Result<(String, Vec<u8>)> {
        let name = self.config.display().to_string();
        let bytes = fs::read(&self.config).with_context(|| name.clone())?;
        Ok((name, bytes))
    }

    /// Its configuration without the keys that Flowstone refuses, because the file is Kafka's.
    fn accepted_keys(&self) -> anyhow::Result<Config> {
        let (name, bytes) = self.read()?;
        let (config, findings) = keys::check(&name, &bytes);
        config.with_context(|| wrong(findings).join("; "))
    }
}

fn check(common: &Common, node: &Node, service: &rights::Service) -> anyhow::Result<Vec<Finding>> {
    let (name, bytes) = node.read()?;
    let (config, mut findings) = keys::check(&name, &bytes);
    let Some(config) = config else {
        findings.push(Finding::unknown("node", "the other checks need valid keys"));
        return Ok(findings);
    };
    let image = read_image(&config);
    if let Err(why) = &image {
        let advice =
            "The configs of topics were not compared. Run the check as root, on the node's host.";
        findings.push(Finding::new("metadata log", State::Wrong, format!("{why:#}"), advice));
    }
    let of_node = running::check(&as_node(common, &config), &config, image.as_ref().ok());
    findings.extend(of_node.unwrap_or_else(|failure| {
        let advice = "Start Kafka. If the node's own principal may not describe the cluster, give -b and --command-config. A \
                      dedicated controller answers only with metadata.version 3.7 or higher, which kafka-features.sh sets.";
        vec![Finding::new("node", State::Wrong, failure.to_string(), advice)]
    }));
    findings.push(servers(&config));
    findings.extend(jvm::check(&config, OUTSIDE.variable));
    findings.extend(drives::check(&config));
    findings.push(service.check(&config, || wrong(keys::check(&name, &bytes).1)));
    Ok(findings)
}

/// Kafka may trust these servers through its JVM's options, or through the CAs of its JDK.
fn servers(config: &Config) -> Finding {
    let failures = block_on(flowstone_security_settings::call_servers(config));
    let advice = "Flowstone would refuse the clients. It follows no redirect, uses no proxy, and trusts only the CAs of the host. \
                  Name another CA in sasl.jaas.config (docs/authentication.md), or in opa.authorizer.truststore.path.";
    judge("OAuth and OPA", State::Wrong, &failures, "no issuer or policy server fails", advice)
}

fn print_defaults(common: &Common, node: &Node) -> anyhow::Result<()> {
    let config = node.accepted_keys()?;
    let cluster = &mut as_node(common, &config).connect()?;
    let settings = doctor::ask_settings(cluster, config.settings.node_id)?;
    let keys = Effective::new(&config, settings).keys_to_keep();
    if common.json {
        let release = release::supported(&release::ask(cluster, &config)?).and_then(release::name);
        return Ok(print_json(&json!({ "kafka_version": release, "keys": keys }))?);
    }
    for (key, value) in &keys {
        say(properties::line(key, value).trim_end())?;
    }
    Ok(())
}

/// Connects with the node's own credentials, unless the options name a cluster.
fn as_node(common: &Common, config: &Config) -> Common {
    let mut common = common.clone();
    common.own_node = OwnNode::of(config.clone()).filter(|_| common.names_no_cluster());
    common
}

fn read_image(config: &Config) -> anyhow::Result<Image> {
    Ok(flowstone_repair::read_image(&Files, &config.metadata_dir)?)
}

fn wrong(findings: Vec<Finding>) -> Vec<String> {
    findings.into_iter().filter(|it| it.state == State::Wrong).map(|it| it.found).collect()
}

fn highest_level(release: &str) -> Result<MetadataVersion, &'static str> {
    let minor: Vec<&str> = release.split('.').take(2).collect();
    MetadataVersion::from_name(&minor.join("."))
        .ok_or("expected a release of Kafka, such as 3.9 or 4.1")
}
