//! `flowstone host`: what is right and wrong with this host, and setting it.

use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::Common;
use crate::finding::{self, State};
use crate::host::{self, Change, Failed, Root};
use crate::node_config::load;
use crate::output::{Table, say};

const CHECK_EXAMPLES: &str = "\
Examples:
  flowstone host check
  flowstone host check -c /etc/flowstone/server.properties   with the disks of the log directories
  flowstone host check --json | jq '.[] | select(.state != \"ok\")'

States: ok; warning, a node runs but pays for it; wrong, a node cannot start or data is at risk; unknown,
it could not be read. The exit status is 1 if something is wrong.";
const TUNE_EXAMPLES: &str = "\
Examples:
  flowstone host tune --dry-run   shows what would change
  sudo flowstone host tune        changes it, now and at each boot
  sudo flowstone host tune --undo

What is set, and the values from before, are in /etc/sysctl.d/zz-flowstone-host.conf and
/etc/tmpfiles.d/flowstone-host.conf. Deleting both files and restarting the host has the effect of --undo.";

/// `flowstone host`.
#[derive(Subcommand, Debug)]
pub enum Host {
    /// Check this host's settings, and show the cost of each wrong one
    #[command(after_help = CHECK_EXAMPLES)]
    Check(Check),
    /// Correct the settings that `host check` warns about, where possible
    #[command(after_help = TUNE_EXAMPLES)]
    Tune(Tune),
}

/// `flowstone host check`.
#[derive(Args, Debug)]
pub struct Check {
    /// The node's server.properties, to check its disks too
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Read the /proc, /sys and /etc in this directory
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

/// `flowstone host tune`.
#[derive(Args, Debug)]
pub struct Tune {
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Restore the previous values
    #[arg(long, conflicts_with = "dry_run")]
    undo: bool,
    /// Change the /proc, /sys and /etc in this directory
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

impl Host {
    /// Runs the command.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Check(check) => check.run(common),
            Self::Tune(tune) => tune.run(common),
        }
    }
}

impl Check {
    fn run(&self, common: &Common) -> anyhow::Result<()> {
        let config = self.config.as_deref().map(load).transpose()?;
        let dirs: Vec<String> =
            config.iter().flat_map(|config| config.all_dirs().cloned()).collect();
        let findings = host::check(&Root(self.root.clone()), &dirs);
        finding::print(&findings, common.json)?;
        finding::outcome(&findings)
    }
}

impl Tune {
    fn run(&self, common: &Common) -> anyhow::Result<()> {
        let root = Root(self.root.clone());
        let (changes, failed) = if self.undo {
            host::undo(&root)?
        } else {
            let changes = [host::plan(&root), host::to_keep(&root)?].concat();
            let failed = if self.dry_run || changes.is_empty() {
                Vec::new()
            } else {
                host::tune(&root, &changes)?
            };
            (changes, failed)
        };
        let mut table = Table::new(&["file", "before", "after", "error"]);
        for change in &changes {
            let error = failed.iter().find(|(failed, _)| failed == change);
            let error = error.map_or(Value::Null, |(_, error)| json!(error.to_string()));
            let Change { path, before, after } = change;
            table.push([json!(path), json!(before), json!(after), error]);
        }
        if changes.is_empty() && !common.json {
            say("nothing to change")?;
        } else {
            table.print(common.json)?;
        }
        if !common.json && changes.iter().any(Change::only_keeps) {
            say("Values that are right already are set at each boot too.")?;
        }
        let io_uring = changes.iter().any(|change| host::is_of_io_uring(&change.path));
        if self.undo && io_uring && host::check_io_uring(&root).state == State::Wrong {
            // A node that runs keeps its rings.
            eprintln!("flowstoned cannot start again on this host until `flowstone host tune`.");
        }
        refused(&failed)
    }
}

fn refused(failed: &[Failed]) -> anyhow::Result<()> {
    match failed {
        [] => Ok(()),
        [(change, error), ..] => {
            bail!("{} of the changes failed, the first at {}: {error}", failed.len(), change.path)
        }
    }
}
