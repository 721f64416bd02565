//! `flowstone metadata`: backups of the metadata, and the repair of a cluster that has lost its quorum.
//!
//! `flowstone_repair` decides. Here are the options, the connection, the files and the output.

mod backup;
mod confirm;
mod node;
mod show;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use flowstone_log::names::STRAY_DIR;
use flowstone_repair::{Backup, Choices, NodeState, PlanError, Saved, SavedError, Step};
use flowstone_types::{NodeId, Uuid};
use serde_json::json;

use super::change::Confirm;
use crate::Common;
use crate::failure::Failure;
use crate::output::done;
use confirm::ConfirmRepair;
pub use node::{Files, StoppedNode, write_private};

const BACKUP_EXAMPLES: &str = "\
Examples:
  flowstone -b b4:9092 metadata backup metadata.backup
  flowstone -b c1:9093 --command-config controller.properties metadata backup metadata.backup

The metadata comes from the active controller, so --command-config must fit the controller listener. The command needs
ClusterAction and Describe on the cluster. The file has SCRAM credentials and the values of sensitive configs.";
const INSPECT_EXAMPLES: &str = "\
Examples:
  flowstone metadata inspect -c server.properties

The node must be stopped. The file has the node's metadata, with SCRAM credentials and the values of sensitive configs.";
const RECOVER_EXAMPLES: &str = "\
Examples:
  flowstone metadata recover --dry-run node-*.state
  flowstone metadata recover -c server.properties node-*.state

Stop all nodes, and run `flowstone metadata inspect` on each. Then run this command on each controller, with the same
files. The cluster then deletes no records until `flowstone metadata confirm`. See docs/repair-metadata.md.";
const RESTORE_EXAMPLES: &str = "\
Examples:
  flowstone metadata restore --dry-run metadata.backup node-*.state
  flowstone metadata restore -c server.properties metadata.backup node-*.state

Stop all nodes, and run `flowstone metadata inspect` on each. Then run this command on each controller, with the same
files. Configs, ACLs and quotas return to the backup. Topics, retention and credentials stay as in the latest metadata.
The cluster then deletes no records until `flowstone metadata confirm`. See docs/repair-metadata.md.";
const CONFIRM_EXAMPLES: &str = "\
Examples:
  flowstone -b b4:9092 metadata confirm --dry-run
  flowstone -b b4:9092 metadata confirm

The command lists the topics that may lose records. Correct their configs first. It needs Describe, DescribeConfigs and
AlterConfigs on the cluster, and lists only topics on which it has Describe and DescribeConfigs.";

/// `flowstone metadata`.
#[derive(Subcommand, Debug)]
pub enum Metadata {
    /// Save the metadata of a running cluster to a file
    #[command(after_help = BACKUP_EXAMPLES)]
    Backup {
        /// The file to write
        file: PathBuf,
    },
    /// List the topics, configs, users, ACLs and quotas in a backup, without secrets
    #[command(after_help = "Examples:\n  flowstone metadata show metadata.backup")]
    Show {
        /// The file that `flowstone metadata backup` wrote
        backup: PathBuf,
    },
    /// Save the state of a stopped node to a file, for recover and restore
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect {
        /// The node's server.properties
        #[arg(short, long, value_name = "FILE")]
        config: PathBuf,
        /// The state file to write [default: node-ID.state]
        file: Option<PathBuf>,
    },
    /// Rebuild the metadata quorum from the most complete metadata log of all nodes
    #[command(after_help = RECOVER_EXAMPLES)]
    Recover(Repair),
    /// Rebuild the metadata quorum from a backup
    #[command(after_help = RESTORE_EXAMPLES)]
    Restore {
        /// The file that `flowstone metadata backup` wrote
        backup: PathBuf,
        #[command(flatten)]
        repair: Repair,
        /// Also restore SCRAM users, delegation tokens, and the brokers' SSL and SASL configs. Old passwords work again
        #[arg(long)]
        credentials: bool,
    },
    /// End a repair: let retention, compaction and the removal of deleted topics continue
    #[command(after_help = CONFIRM_EXAMPLES)]
    Confirm(ConfirmRepair),
}

/// The options of both repairs.
#[derive(Args, Debug)]
pub struct Repair {
    /// The state files of all nodes
    #[arg(required = true, value_name = "STATE")]
    states: Vec<PathBuf>,
    /// The server.properties of the node to repair
    #[arg(short, long, value_name = "FILE", required_unless_present = "dry_run")]
    config: Option<PathBuf>,
    /// Nodes without a state file: brokers whose disks are lost, and controllers that never start again. Separated by commas
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    without: Vec<i32>,
    /// The id of the live topic with this name, or none if the topic was deleted. May be given several times
    #[arg(long, value_name = "NAME=ID", value_parser = topic_choice)]
    topic: Vec<(String, Option<Uuid>)>,
    /// Create or update the SCRAM users as which the nodes authenticate, with the passwords in their JAAS configurations
    #[arg(long)]
    node_users: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Metadata {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Backup { file } => {
                let backup = backup::download(common)?;
                write(&file, &backup)?;
                let id = backup.metadata.id();
                let path = file.display().to_string();
                let line = format!(
                    "Saved the metadata of cluster {} up to offset {} to {path}.",
                    backup.cluster_id, id.end
                );
                let value = json!({ "file": path, "cluster_id": backup.cluster_id, "epoch": id.epoch.0, "end_offset": id.end.0 });
                Ok(done(common.json, &value, line)?)
            }
            Self::Inspect { config, file } => {
                let node = StoppedNode::lock(&config)?;
                let mut state = node.inspect()?;
                match node.users() {
                    Ok(users) => state.config.users = users,
                    Err(why) => eprintln!(
                        "flowstone: the repair cannot check this node's own SCRAM users: {why:#}"
                    ),
                }
                let file = file.unwrap_or(format!("node-{}.state", state.config.node_id).into());
                write(&file, &state)?;
                show::nodes(&[state]).print(common.json)?;
                eprintln!("Saved to {}.", file.display());
                Ok(())
            }
            Self::Recover(repair) => repair.run(common, None, false),
            Self::Restore { backup, repair, credentials } => {
                repair.run(common, Some(&read(&backup)?), credentials)
            }
            Self::Show { backup } => Ok(show::contents(&read(&backup)?)?.print(common.json)?),
            Self::Confirm(confirm) => confirm.run(common),
        }
    }
}

impl Repair {
    fn run(
        &self,
        common: &Common,
        backup: Option<&Backup>,
        restores_credentials: bool,
    ) -> anyhow::Result<()> {
        let states = self.states.iter().map(|path| read(path));
        let mut states: Vec<NodeState> = states.collect::<Result<_, _>>()?;
        states.sort_by_key(|state| state.config.node_id);
        let without: Vec<NodeId> = self.without.iter().copied().map(NodeId).collect();
        let choices = Choices {
            without,
            topics: self.topic.iter().cloned().collect(),
            restores_credentials,
            sets_node_users: self.node_users,
        };
        if let Some((name, _)) = self.topic.iter().find(|(name, id)| choices.topics[name] != *id) {
            bail!(Failure::Usage(format!("--topic gives {name} two different ids")));
        }
        let plan = flowstone_repair::plan(backup, &states, &choices);
        if let Err(error @ PlanError::Ambiguous(candidates)) = &plan {
            bail!("{error}\n{}", show::candidates(candidates).to_text().trim_end());
        }
        let plan = plan?;
        let node = self.config.as_deref().map(StoppedNode::lock).transpose()?;
        let steps = node.as_ref().map(|node| node.steps(&states, &plan)).transpose()?;
        let steps = steps.unwrap_or_default();
        let mut report = show::Report { backup, states: &states, plan: &plan, old_log: None };
        let Some(node) = node.filter(|_| !self.confirm.dry_run) else {
            return Ok(report.print(common, None)?);
        };
        if self.confirm.yes && !common.json {
            eprint!("{}", report.to_text()); // Some rows need an action before the nodes start.
        }
        let consequence = "The metadata log of this node will be replaced by the snapshot.";
        if !steps.is_empty() && self.confirm.ask_after(&report.to_text(), consequence)? {
            node.perform(&steps)?;
            report.old_log = steps.iter().find_map(|step| match step {
                Step::Rename { to, .. } if to.ends_with(STRAY_DIR) => Some(to),
                Step::Rename { .. } | Step::Write { .. } => None,
            });
        }
        Ok(report.print(common, Some(node.id()))?)
    }
}

fn topic_choice(text: &str) -> Result<(String, Option<Uuid>), &'static str> {
    let (name, id) = text.split_once('=').ok_or("write NAME=ID or NAME=none")?;
    let id = (id != "none").then(|| id.parse()).transpose();
    Ok((name.to_owned(), id.map_err(|_| "the id is neither a topic id nor none")?))
}

pub(super) fn read<T: Saved>(path: &Path) -> anyhow::Result<T> {
    let name = path.display();
    let file = std::fs::read(path).with_context(|| name.to_string())?;
    T::from_file(&file.into()).map_err(|error| match error {
        SavedError::Checksum => Failure::Damaged(format!("{name}: {error}")).into(),
        SavedError::OtherKind(_) | SavedError::Newer(_) => {
            Failure::Usage(format!("{name}: {error}")).into()
        }
    })
}

/// Writes a file that only its owner can read. Replaces only a file of the same kind.
fn write<T: Saved>(path: &Path, saved: &T) -> anyhow::Result<()> {
    let name = path.display();
    if let Ok(old) = std::fs::symlink_metadata(path) {
        let is_ours = |file: Vec<u8>| file.is_empty() || file.starts_with(T::FIRST_LINE.as_bytes());
        if !old.is_file() || !std::fs::read(path).is_ok_and(is_ours) {
            let text = format!("{name} exists, and `{}` did not write it", T::COMMAND);
            return Err(Failure::Usage(text).into());
        }
    }
    write_private(path, &saved.to_file()?).with_context(|| name.to_string())
}
