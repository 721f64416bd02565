//! `flowstone doctor`.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;

use super::produce::now_ms;
use crate::Common;
use crate::client::{OwnNode, PACKAGED_FILE};
use crate::doctor::{Sources, collect, diagnose, has_unplanned_warning, review, write_bundle};
use crate::finding::{self, State};
use crate::host::Root;
use crate::output::say;

const EXAMPLES: &str = "\
Examples:
  sudo flowstone doctor                         this host, its node and the cluster
  sudo flowstone doctor --bundle support.tar    also writes a file for support
  flowstone -b broker1:9092 doctor              a cluster, from another host; without -b, the node of the file is asked
  sudo flowstone doctor --readiness             what to change before production

States: wrong, clients are refused or data is at risk; warning, it costs something; unknown, it could not be
read. The exit status is 1 if something is wrong, if the node or the cluster could not be asked, or if the principal
may not describe the cluster.

The bundle has configs without secret values, names of topics and groups, metrics, and the node's log. It has no
records.";

/// Diagnose a node, its cluster and its host, and show what to do.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Doctor {
    /// The node's server.properties. Default: /etc/flowstone/server.properties, if it is there
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Review the cluster before production instead
    #[arg(long)]
    readiness: bool,
    /// Let warnings make the exit status 1, too. Drains, cordons and mixed versions do not count
    #[arg(long)]
    strict: bool,
    /// Also write a support bundle to this tar file
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// Read the /proc, /sys and /etc in this directory
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

impl Doctor {
    /// Collects, judges and prints.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let root = Root(self.root.clone());
        let named = self.config.clone().or_else(|| common.node_config.clone());
        let file = named.or_else(|| Some(root.at(PACKAGED_FILE)).filter(|file| file.exists()));
        // With -c, that node is asked unless -b names another.
        let bootstrap = if self.config.is_some() {
            common.bootstrap_server.as_deref()
        } else {
            common.stated_bootstrap()
        };
        let mut bootstrap = bootstrap.map(str::to_owned);
        let timeout = common.timeout;
        let mut security = common.security()?;
        let mut as_node = common.clone();
        as_node.use_node_if_secured(file.as_deref().and_then(OwnNode::of_file));
        if let Some(node) = as_node.own_node.filter(OwnNode::is_broker) {
            match node.security() {
                Ok(own) => (bootstrap, security) = (Some(node.address), own),
                // The other checks may show the cause.
                Err(failure) => eprintln!("flowstone: {failure}"),
            }
        }
        let sources = Sources { bootstrap, timeout, security, file, root: root.clone() };
        let facts = collect(&sources);
        let all = if self.readiness { review(&facts) } else { diagnose(&facts) };
        let count = |state| all.iter().filter(|finding| finding.state == state).count();
        let wrong = count(State::Wrong);
        let warnings = count(State::Warning);
        if common.json {
            finding::print(&all, true)?;
        } else if self.readiness {
            finding::print(&all, false)?;
            let is_ready = wrong + warnings == 0 && facts.has_answer();
            let verdict = if is_ready { "Ready" } else { "Not ready" };
            let unknown = count(State::Unknown);
            say(format_args!(
                "{verdict} for production. Wrong: {wrong}, warnings: {warnings}, to check by hand: {unknown}"
            ))?;
        } else {
            let (good, bad): (Vec<_>, Vec<_>) =
                all.iter().cloned().partition(|finding| finding.state == State::Good);
            finding::print(&bad, false)?;
            say(format_args!("{} checks found nothing wrong", good.len()))?;
        }
        if let Some(path) = &self.bundle {
            let now = u64::try_from(now_ms() / 1000).unwrap_or_default();
            let names = write_bundle(path, &facts, &root, now)?;
            eprintln!("{} has {}", path.display(), names.join(", "));
        }
        finding::outcome(&all)?;
        ensure!(
            facts.has_answer(),
            "the checks are not complete: the node was not asked, or does not serve"
        );
        let is_denied = facts.cluster.is_ok_and(|cluster| cluster.is_denied());
        ensure!(
            !is_denied,
            "the checks are not complete: the principal may not describe the cluster"
        );
        let fails = self.strict && has_unplanned_warning(&all);
        ensure!(!fails, "there are warnings, and --strict is set");
        Ok(())
    }
}
