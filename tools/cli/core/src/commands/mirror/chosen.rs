//! The topics that `flowstone mirror promote` and `return` are given.

use anyhow::bail;
use clap::Args;
use flowstone_mirror::Mode;

use super::{File, Loaded};
use crate::failure::Failure;

#[derive(Args, Debug)]
pub struct Chosen {
    #[command(flatten)]
    file: File,
    /// Topics, as the target names them
    #[arg(required_unless_present = "all")]
    topics: Vec<String>,
    /// All topics of the flows
    #[arg(long, conflicts_with = "topics")]
    pub all: bool,
}

impl Chosen {
    /// The flows with `mode = exact`, which must have one target.
    pub fn load(&self) -> anyhow::Result<Loaded> {
        let mut loaded = self.file.load()?;
        loaded.flows.retain(|flow| flow.config.mode == Mode::Exact);
        let Some(first) = loaded.flows.first() else {
            bail!(Failure::Usage("no enabled flow has mode = exact".to_owned()))
        };
        if loaded.flows.iter().any(|flow| flow.config.target.alias != first.config.target.alias) {
            bail!(Failure::Usage("the flows have several targets: name one with --to".to_owned()));
        }
        Ok(loaded)
    }

    pub fn has(&self, topic: &String) -> bool {
        self.all || self.topics.contains(topic)
    }

    /// Refuses a named topic that was not found, and `--all` without any topic.
    pub fn check_found(&self, found: &[&String], kind: &str) -> Result<(), Failure> {
        match self.topics.iter().find(|topic| !found.contains(topic)) {
            Some(topic) => Err(Failure::Usage(format!(
                "{topic} is not {kind}. `flowstone mirror plan` shows the topics"
            ))),
            None if found.is_empty() => Err(Failure::Usage(format!("no topic is {kind}"))),
            None => Ok(()),
        }
    }
}
