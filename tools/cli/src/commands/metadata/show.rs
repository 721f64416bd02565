//! Shows the states of nodes, and the plan of a repair.

use std::fmt::Write;
use std::io;

use flowstone_metadata::raw;
use flowstone_repair::{Backup, NodeState, Outcome, Plan, TopicChange};
use flowstone_types::NodeId;
use serde_json::json;

use crate::Common;
use crate::output::{Table, plain, print_json, say, time_text};

/// One row for each node.
pub fn nodes(states: &[NodeState]) -> Table {
    let mut table = Table::new(&[
        "node",
        "roles",
        "metadata",
        "epoch",
        "end_offset",
        "partitions",
        "inspected",
    ]);
    for NodeState { config, metadata, replicas, saved_at_ms, .. } in states {
        let is_controller = !config.controller_listeners.is_empty();
        let roles = [("broker", config.is_broker), ("controller", is_controller)];
        let roles: Vec<_> = roles.iter().filter(|(_, has)| *has).map(|(name, _)| name).collect();
        let condition = match (metadata.is_damaged, metadata.exists()) {
            (true, _) => "damaged",
            (false, true) => "whole",
            (false, false) => "none",
        };
        table.push([
            json!(config.node_id),
            json!(roles),
            json!(condition),
            json!(metadata.exists().then_some(metadata.epoch)),
            json!(metadata.exists().then_some(metadata.end)),
            json!(replicas.len()),
            json!(time_text(*saved_at_ms)),
        ]);
    }
    table
}

/// A plan with its sources.
pub struct Report<'a> {
    pub backup: Option<&'a Backup>,
    pub states: &'a [NodeState],
    pub plan: &'a Plan,
    /// Where the node's former metadata log is now.
    pub old_log: Option<&'a String>,
}

impl Report<'_> {
    /// Prints the plan, or that it was applied to the node `repaired`.
    pub fn print(&self, common: &Common, repaired: Option<NodeId>) -> io::Result<()> {
        let plan = self.plan;
        if common.json {
            return print_json(&json!({
                "dry_run": repaired.is_none(),
                "repaired_node": repaired.map(|node| node.0),
                "old_log": self.old_log,
                "nodes": nodes(self.states).to_json(),
                "backup_time": self.backup.and_then(|backup| time_text(backup.saved_at_ms)),
                "latest_node": plan.latest_node.map(|node| node.0),
                "latest_epoch": plan.latest.epoch.0,
                "latest_end_offset": plan.latest.end.0,
                "snapshot": plan.id.to_string(),
                "voters": raw(&plan.voters),
                "quorum_epoch": plan.id.epoch.0,
                "leader_epoch": plan.leader_epoch.0,
                "next_producer_id": plan.next_producer_id,
                "partition_count": plan.partition_count,
                "topics": self.topics().to_json(),
                "partitions": self.partitions().to_json(),
            }));
        }
        let Some(node) = repaired else {
            return say(format_args!("{}Nothing was changed.", self.to_text()));
        };
        say(format_args!("Node {node} has the snapshot {}.", plan.id))?;
        if let Some(path) = self.old_log {
            say(format_args!("Its former metadata log is in {path}."))?;
        }
        let others: Vec<i32> = raw(&plan.voters).into_iter().filter(|id| *id != node.0).collect();
        if others.is_empty() {
            return say("Start all nodes.");
        }
        let others = plain(&json!(others));
        say(format_args!("Start all nodes when the controllers {others} have this snapshot too."))
    }

    /// The plan, for people.
    pub fn to_text(&self) -> String {
        let (plan, mut text) = (self.plan, nodes(self.states).to_text() + "\n");
        let source = plan.latest_node.map_or("the backup".to_owned(), |id| format!("node {id}"));
        let (epoch, end) = (plan.latest.epoch, plan.latest.end);
        let _ = writeln!(text, "Latest metadata:   {source}, epoch {epoch}, end offset {end}");
        if let Some(backup) = self.backup {
            let (time, end) = (plain(&json!(time_text(backup.saved_at_ms))), backup.metadata.end);
            let _ = writeln!(text, "Configs and ACLs:  the backup of {time}, end offset {end}");
        }
        let _ = writeln!(
            text,
            "Snapshot:          {}\n\
             Voters:            {}\n\
             Quorum epoch:      {}\n\
             Leader epoch:      {}\n\
             Next producer id:  {}\n\
             Partitions:        {}, of which {} have all records on their assigned replicas\n",
            plan.id,
            plain(&json!(raw(&plan.voters))),
            plan.id.epoch,
            plan.leader_epoch,
            plan.next_producer_id,
            plan.partition_count,
            plan.partition_count - plan.partitions.len(),
        );
        for table in [self.topics(), self.partitions()].iter().filter(|table| table.len() > 0) {
            let _ = writeln!(text, "{}", table.to_text());
        }
        text
    }

    fn topics(&self) -> Table {
        let mut table = Table::new(&["topic", "change", "meaning"]);
        for (name, change) in &self.plan.topics {
            let (change, meaning) = match change {
                TopicChange::Newer => ("newer", "created after the backup; kept with its configs"),
                TopicChange::OnlyOnDisks => {
                    ("only-on-disks", "kept; its configs are lost, and no record expires")
                }
                TopicChange::OtherRetention => (
                    "other-retention",
                    "keeps its latest configs for retention, compaction and unclean elections",
                ),
                TopicChange::UncleanElection => (
                    "unclean-election",
                    "gets unclean.leader.election.enable=false, because a replica is behind",
                ),
                TopicChange::Unused => {
                    ("unused", "some directories belong to no partition; they stay on the disks")
                }
            };
            table.push([json!(name), json!(change), json!(meaning)]);
        }
        table
    }

    fn partitions(&self) -> Table {
        let mut table = Table::new(&[
            "topic",
            "partition",
            "change",
            "before",
            "replicas",
            "may_lead",
            "end_offset",
        ]);
        for it in &self.plan.partitions {
            let change = match it.outcome {
                Outcome::Unchanged => "none",
                Outcome::Moved => "moved",
                Outcome::Incomplete => "may-lack-records",
                Outcome::Diverged => "diverged",
                Outcome::Empty => "empty",
                Outcome::Waits => "offline",
                Outcome::Undecided => "undecided",
            };
            table.push([
                json!(it.topic),
                json!(it.index),
                json!(change),
                json!(raw(&it.before)),
                json!(raw(&it.replicas)),
                json!(raw(&it.eligible)),
                json!(it.end.map(|end| end.0)),
            ]);
        }
        table
    }
}
