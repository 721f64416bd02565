//! `flowstone drill`: tries what should work, and what should be refused.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::Common;
use crate::drill::{Plan, run};
use crate::failure::Failure;
use crate::finding::State;
use crate::output::Table;

const EXAMPLES: &str = "\
Examples:
  flowstone -b broker1:9095 --command-config admin.properties drill security drill.properties

drill.properties names credentials, each a file with Kafka's client properties, and what should happen:

  shop.config=shop.properties
  shop.allowed=Write topic orders, Describe topic orders
  shop.denied=Read topic orders, Create cluster
  expired.config=expired.properties
  expired.login=refused

Each credential is tried at each broker, or at the addresses in NAME.servers. Listeners without encryption are wrong, unless the
file has plaintext.listeners=allowed. Nothing on the cluster is changed. Failed authentications and denials appear in its metrics.

The exit status is 1 if something is not as expected, or could not be tried.";

/// `flowstone drill`.
#[derive(Subcommand, Debug)]
pub enum Drill {
    /// Test credentials, permissions and listeners
    #[command(after_help = EXAMPLES)]
    Security(Security),
}

/// `flowstone drill security`.
#[derive(Args, Debug)]
pub struct Security {
    /// The file that lists the credentials and the expected results
    #[arg(value_name = "FILE")]
    plan: PathBuf,
}

impl Drill {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Self::Security(Security { plan: file }) = self;
        let wrong = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
        let bytes = fs::read(file).map_err(|error| wrong(error.to_string()))?;
        let plan = Plan::read(&bytes, file.parent().unwrap_or(Path::new("."))).map_err(wrong)?;
        let outcomes = run(&plan, common.bootstrap(), &mut common.connect()?)?;
        let mut table = Table::new(&["state", "credential", "check", "expected", "seen"]);
        for it in &outcomes {
            table.push([
                json!(it.state.name()),
                json!(it.credential),
                json!(it.check),
                json!(it.expected),
                json!(it.seen),
            ]);
        }
        table.print(common.json)?;
        let count = |state| outcomes.iter().filter(|outcome| outcome.state == state).count();
        match (count(State::Wrong), count(State::Unknown)) {
            (0, 0) => Ok(()),
            (wrong, unknown) => bail!(
                "of {} checks, {wrong} are not as expected, and {unknown} could not be made",
                outcomes.len()
            ),
        }
    }
}
