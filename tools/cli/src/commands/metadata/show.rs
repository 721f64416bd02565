//! Shows the states of nodes, and the plan of a repair.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::io;

use flowstone_metadata::raw;
use flowstone_repair::{
    Backup, Candidate, Change, Difference, Item, ItemKind, NodeState, Outcome, Plan, TopicChange,
};
use flowstone_types::NodeId;
use serde_json::{Value, json};

use crate::Common;
use crate::commands::change::{plan_table, plan_text};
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
            (false, true) if metadata.has_unreadable_end => "unreadable-end",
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

/// One row for each item of a backup.
pub fn contents(backup: &Backup) -> anyhow::Result<Table> {
    let mut table = Table::new(&["kind", "name", "key", "value"]);
    for (item, value) in flowstone_repair::contents(backup)? {
        let [kind, name, key] = cells(&item);
        table.push([kind, name, key, json!(value)]);
    }
    Ok(table)
}

/// One row for each topic id that the operator can choose.
pub fn candidates(all: &[Candidate]) -> Table {
    let mut table = Table::new(&[
        "topic",
        "id",
        "in_metadata",
        "brokers",
        "deleted_on",
        "records",
        "bytes",
        "last_timestamp",
    ]);
    for it in all {
        table.push([
            json!(it.topic),
            json!(it.id.to_string()),
            json!(it.is_in_metadata),
            json!(raw(&it.brokers)),
            json!(raw(&it.deleted_on)),
            json!(it.records),
            json!(it.bytes),
            json!(time_text(it.last_timestamp.0)),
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
                "may_be_outdated": plan.may_be_outdated,
                "salvaged_records": plan.salvaged_records,
                "differences": self.differences().to_json(),
                "deletions": self.deletions().to_json(),
                "plan": plan_table(&plan.changes).to_json(),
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
        let others: Vec<i32> = raw(&plan.nodes).into_iter().filter(|id| *id != node.0).collect();
        if others.is_empty() {
            say("Start all nodes.")?;
        } else {
            let others = plain(&json!(others));
            say(format_args!("Start all nodes when the nodes {others} have this snapshot too."))?;
        }
        say("Retention and compaction then wait for `flowstone metadata confirm`.")
    }

    /// The plan, for people.
    pub fn to_text(&self) -> String {
        let plan = self.plan;
        let mut text = nodes(self.states).to_text() + "\n";
        let source = plan.latest_node.map_or("the backup".to_owned(), |id| format!("node {id}"));
        let epoch = plan.latest.epoch;
        let end = plan.latest.end;
        let _ = writeln!(text, "Latest metadata:   {source}, epoch {epoch}, end offset {end}");
        if let Some(backup) = self.backup {
            let time = plain(&json!(time_text(backup.saved_at_ms)));
            let end = backup.metadata.end;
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
        if plan.salvaged_records > 0 {
            let _ = writeln!(
                text,
                "{} later records were taken from damaged metadata logs.",
                plan.salvaged_records
            );
        }
        if plan.may_be_outdated {
            text += "Some metadata is lost, so this plan may lack later changes. Check the retention of each topic, and each user and ACL.\n\
                     A topic that was promoted or made read-only since has its former state: run `flowstone mirror status` before the producers start.\n\n";
        }
        let tables = [self.topics(), self.differences(), self.deletions(), self.partitions()];
        for table in tables.iter().filter(|table| !table.is_empty()) {
            let _ = writeln!(text, "{}", table.to_text());
        }
        text += &plan_text(&plan.changes);
        let trimmed: BTreeSet<i32> = plan.log_starts.iter().map(|it| it.broker.0).collect();
        if !trimmed.is_empty() {
            let _ = writeln!(
                text,
                "The brokers {} have records that were trimmed. Run this command there too, or the records come back.\n",
                plain(&json!(trimmed))
            );
        }
        let outcomes: BTreeMap<_, _> =
            plan.partitions.iter().map(|it| outcome(it.outcome)).collect();
        for (change, remedy) in outcomes {
            let _ = writeln!(text, "{change}: {remedy}\n");
        }
        text
    }

    fn differences(&self) -> Table {
        let mut table = Table::new(&["kind", "name", "key", "change", "before", "backup", "after"]);
        for Difference { item, change, before, backup, after } in &self.plan.differences {
            let change = match change {
                Change::Added => "added",
                Change::Removed => "removed",
                Change::Changed => "changed",
                Change::NotRestored => "not-restored",
                Change::Unverified => "unverified",
            };
            let [kind, name, key] = cells(item);
            table.push([
                kind,
                name,
                key,
                json!(change),
                json!(before),
                json!(backup),
                json!(after),
            ]);
        }
        table
    }

    fn deletions(&self) -> Table {
        let mut table = Table::new(&[
            "topic",
            "cleanup_policy",
            "retention_ms",
            "retention_bytes",
            "records",
            "expired",
            "may_expire",
            "truncated",
        ]);
        for it in &self.plan.deletions {
            let [policy, ms, bytes] = it.configs.each_ref().map(|value| json!(value));
            let [records, expired, may_expire, truncated] =
                [it.records, it.expired, it.may_expire, it.truncated].map(Value::from);
            table.push([
                json!(it.topic),
                policy,
                ms,
                bytes,
                records,
                expired,
                may_expire,
                truncated,
            ]);
        }
        table
    }

    fn topics(&self) -> Table {
        let mut table = Table::new(&["topic", "change", "id", "meaning"]);
        for (name, change) in &self.plan.topics {
            let id = match change {
                TopicChange::Deleted(id) | TopicChange::Kept(id) | TopicChange::Chosen(id) => {
                    Some(id.to_string())
                }
                _ => None,
            };
            let (change, meaning) = match change {
                TopicChange::Deleted(_) => {
                    ("deleted", "stays deleted, unless you add --topic NAME=ID")
                }
                TopicChange::Kept(_) => ("kept", "stays deleted, and can be undeleted"),
                TopicChange::Chosen(_) => ("chosen", "has the id that --topic gives"),
                TopicChange::Newer => {
                    ("newer", "created after the backup; kept with its configs and ACLs")
                }
                TopicChange::NewerWithOtherAcls => (
                    "newer",
                    "created after the backup; kept with its configs. ACLs that also match older topics return to the backup, so check its access",
                ),
                TopicChange::OnlyOnDisks => (
                    "only-on-disks",
                    "kept; its configs are lost, and no record expires. Set its configs and ACLs, or delete it",
                ),
                TopicChange::OtherRetention => (
                    "other-retention",
                    "keeps its latest configs for retention, compaction and unclean elections",
                ),
                TopicChange::UncleanElection => (
                    "unclean-election",
                    "gets unclean.leader.election.enable=false, because a replica is behind. Set it again when the cluster is healthy",
                ),
                TopicChange::Unused => (
                    "unused",
                    "some directories belong to no partition; they stay on the disks, and may have the only copy of their records",
                ),
            };
            table.push([json!(name), json!(change), json!(id), json!(meaning)]);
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
            let (change, _) = outcome(it.outcome);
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

fn cells(item: &Item) -> [Value; 3] {
    let kind = match item.kind {
        ItemKind::Topic => "topic",
        ItemKind::Config => "config",
        ItemKind::User => "user",
        ItemKind::Token => "token",
        ItemKind::Acl => "acl",
        ItemKind::Quota => "quota",
    };
    [json!(kind), json!(item.name), json!(item.key)]
}

/// The name of an outcome, and what it means for the operator.
const fn outcome(outcome: Outcome) -> (&'static str, &'static str) {
    match outcome {
        Outcome::Unchanged => ("none", "A replica has all records."),
        Outcome::Moved => (
            "moved",
            "The logs are on other brokers than the metadata says. Check the number of replicas.",
        ),
        Outcome::Incomplete => (
            "may-lack-records",
            "No log is known to be that of an in-sync replica, so the latest records may be lost.\n\
             If a broker without a state file still has its disks, inspect it too, and plan again.",
        ),
        Outcome::Diverged => (
            "diverged",
            "The logs have different records at the same offsets, and nothing shows which were committed.\n\
             The brokers that may not lead save their records in a *-stray directory, and truncate their logs.",
        ),
        Outcome::Empty => {
            ("empty", "No broker has a log. The topic was deleted, or all its disks are lost.")
        }
        Outcome::Waits => (
            "offline",
            "Only the brokers that may lead are known to have all records, and they have no state file.\n\
             Start all of them. If only the backup has metadata, inspect them instead, and plan again.\n\
             If one is lost, make another the first replica, and run `flowstone partitions elect TOPIC --partition N --unclean`.",
        ),
        Outcome::Undecided => (
            "undecided",
            "Only brokers without a state file were in sync, and they may have fallen behind since. No replica may lead.\n\
             Inspect these brokers too, and plan again, also if they return later. If their disks are lost, start the cluster,\n\
             wait for the first replica, and run `flowstone partitions elect TOPIC --partition N --unclean`.",
        ),
    }
}
