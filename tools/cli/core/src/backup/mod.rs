//! `flowstone backup`: the options and the output of `flowstone_backup`, and its directory or bucket.

mod inspect;
mod location;
mod process;
mod restore;
mod run;
mod s3;
mod store;

use clap::Subcommand;
use flowstone_backup::{CommandError, Error};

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
fn failure(error: impl Into<CommandError>) -> anyhow::Error {
    match error.into() {
        CommandError::Cluster(error) => Failure::from(error).into(),
        CommandError::Archive(error) => archive_failure(error),
        CommandError::Usage(text) => Failure::Usage(text).into(),
        CommandError::Damaged(text) => Failure::Damaged(text).into(),
        CommandError::Failed(text) => anyhow::Error::msg(text),
        error @ CommandError::NotApproved => error.into(),
        CommandError::Caused(effect, cause) => failure(*cause).context(effect),
    }
}

fn archive_failure(error: Error) -> anyhow::Error {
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
