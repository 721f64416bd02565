//! `flowstone backup`: performs what `flowstone_backup` decides, with a cluster and a directory or a bucket.

mod directory;
mod fetch;
mod inspect;
mod location;
mod restore;
mod run;
mod s3;
mod survey;

use clap::Subcommand;
use flowstone_backup::Error;
use indicatif::{ProgressBar, ProgressStyle};

use crate::Common;
use crate::failure::Failure;

/// `flowstone backup`.
#[derive(Subcommand, Debug)]
pub enum Backup {
    /// Copy records, topic configs, ACLs and group offsets to a directory or to S3
    Run(run::Run),
    /// Show the topics of a backup
    List(inspect::List),
    /// Read every object of a backup, and name those that are damaged or missing
    Verify(inspect::Verify),
    /// Create topics from a backup, with the same offsets
    Restore(restore::Restore),
}

impl Backup {
    /// Runs the subcommand.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Run(run) => run.run(common),
            Self::List(list) => list.run(common),
            Self::Verify(verify) => verify.run(common),
            Self::Restore(restore) => restore.run(common),
        }
    }
}

/// Gives an error of the backup its exit status.
fn failure(error: Error) -> anyhow::Error {
    match error {
        Error::Missing(_) | Error::Damaged(_) => Failure::Damaged(format!(
            "{error}. `flowstone backup verify` checks all objects; --manifest selects an older manifest"
        ))
        .into(),
        Error::KeysNeeded | Error::NotEncrypted | Error::UnknownKey(_) | Error::OtherCluster { .. } => {
            Failure::Usage(error.to_string()).into()
        }
        Error::Store(_) | Error::Version(_) | Error::OtherWriter | Error::Vanished(_) => error.into(),
    }
}

/// A progress bar. It is drawn only on a terminal.
fn progress(total: u64, text: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(&format!("{{wide_bar}} {text}, {{eta}} left"));
    ProgressBar::new(total).with_style(style.expect("the template is right"))
}

/// Milliseconds since 1970.
fn now() -> i64 {
    crate::client::clock().0
}
