//! `flowstone groups list` and `describe`: prints what [`lag`] has found.

use clap::{Args, ValueEnum};
use regex::Regex;
use serde_json::{Value, json};

use crate::Common;
use crate::client::Cluster;
use crate::commands::change::fail_with_last;
use crate::lag::{self, Amount, Answer, Cause, Group, Lag, Order, Question, counted, ranked};
use crate::output::{Table, inert, print_json, say};

/// `flowstone groups list`.
#[derive(Args, Debug)]
pub struct List {
    /// Only the groups in whose names this regular expression finds a match
    #[arg(value_parser = Regex::new)]
    pattern: Option<Regex>,
    /// Only the groups of this topic, with their lag in it
    #[arg(short, long)]
    topic: Option<String>,
    /// The order of the groups
    #[arg(long, value_enum, default_value = "lag")]
    sort: Sort,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Sort {
    /// The groups that need a look first, then by records
    Lag,
    /// By the lag in seconds
    Time,
    /// By name
    Name,
}

impl List {
    /// Fails only if groups are missing. A script that wants the names does not need each lag.
    pub fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.refresh(None)?;
        if let Some(topic) = &self.topic {
            cluster.topic(topic)?;
        }
        let question = Question {
            is_wanted: &|name| self.pattern.as_ref().is_none_or(|it| it.is_match(name)),
            topic: self.topic.as_deref(),
            patience: cluster.timeout,
            ..Question::ALL
        };
        let answer = question.ask(cluster)?;
        let order = match self.sort {
            Sort::Lag => Order::Lag,
            Sort::Time => Order::Time,
            Sort::Name => Order::Name,
        };
        let groups = ranked(&answer.groups, order);
        if common.json {
            print_json(&groups.iter().map(|(group, lag)| summary(group, lag)).collect())?;
        } else {
            list_table(&groups).print(false)?;
        }
        for line in answer.missing_lags.iter().map(ToString::to_string).chain(answer.doubts()) {
            eprintln!("flowstone: {}", inert(&line));
        }
        fail_with_gaps(answer.missing_groups)
    }
}

fn list_table(groups: &[(&Group, Lag)]) -> Table {
    let mut table = Table::new(&[
        "group",
        "state",
        "type",
        "protocol_type",
        "coordinator",
        "members",
        "lag",
        "lag_seconds",
        "cause",
    ]);
    for (group, lag) in groups {
        table.push([
            json!(group.name),
            json!(group.state),
            json!(group.kind),
            json!(group.protocol_type),
            json!(group.coordinator),
            json!(group.member_count()),
            cell(lag.records),
            cell(lag.seconds),
            json!(Cause::text(&lag.causes)),
        ]);
    }
    table
}

/// The fields that `list` and `describe` have in JSON.
fn summary(group: &Group, lag: &Lag) -> Value {
    json!({
        "group": group.name,
        "state": group.state,
        "type": group.kind,
        "protocol_type": group.protocol_type,
        "coordinator": group.coordinator,
        "members": group.member_count(),
        "lag": lag.records.value(),
        "lag_is_exact": lag.records.is_exact(),
        "lag_seconds": lag.seconds.value(),
        "lag_seconds_is_exact": lag.seconds.is_exact(),
        "behind": lag.is_behind,
        "causes": lag.causes.iter().map(Cause::name).collect::<Vec<_>>(),
        "cause": Cause::text(&lag.causes),
    })
}

/// A figure in a table for people.
fn cell(amount: Amount) -> Value {
    match amount {
        Amount::Unknown => Value::Null,
        Amount::AtLeast(number) => json!(format!(">={number}")),
        Amount::Exactly(number) => json!(number),
    }
}

/// The offsets and the lag of each partition of a group.
pub fn offsets(common: &Common, cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    cluster.refresh(None)?;
    let question = Question { patience: cluster.timeout, ..Question::ALL };
    let Answer { groups, missing_lags, .. } = question.ask_for(cluster, name)?;
    let group = &groups[0];
    let mut table = Table::new(&[
        "topic",
        "partition",
        "committed",
        "end",
        "lag",
        "member",
        "client",
        "host",
        "lag_seconds",
        "unchanged_seconds",
        "cause",
    ]);
    for partition in group.progress() {
        let reader = group.reader(partition);
        let seconds = partition.seconds();
        table.push([
            json!(partition.topic),
            json!(partition.index),
            json!(partition.committed),
            json!(partition.log.map(|log| log.end)),
            json!(partition.records().value()),
            json!(reader.map(|member| &member.id)),
            json!(reader.map(|member| &member.client)),
            json!(reader.map(|member| &member.host)),
            if common.json { json!(seconds.value()) } else { cell(seconds) },
            json!(partition.unchanged_seconds),
            json!(Cause::in_partition(group, partition)),
        ]);
    }
    let lag = group.lag();
    if common.json {
        let mut document = summary(group, &lag);
        document["offsets"] = table.to_json();
        print_json(&document)?;
    } else {
        say(inert(&headline(group, &lag)))?;
        table.print(false)?;
    }
    fail_with_gaps(missing_lags)
}

fn headline(group: &Group, lag: &Lag) -> String {
    let text = |amount| match amount {
        Amount::Unknown => "unknown".to_owned(),
        Amount::AtLeast(number) => format!("at least {number}"),
        Amount::Exactly(number) => number.to_string(),
    };
    let state = if group.state.is_empty() { "-" } else { &group.state };
    let members = group.member_count().map(|count| counted(count as i64, "member"));
    let members = members.unwrap_or_else(|| "unknown members".to_owned());
    let mut parts = vec![state.to_owned(), members, format!("lag {}", text(lag.records))];
    if lag.seconds.value() > Some(0) {
        parts.push(format!("{} s behind", text(lag.seconds)));
    }
    if !lag.causes.is_empty() {
        parts.push(Cause::text(&lag.causes));
    }
    format!("{}  {}", group.name, parts.join(", "))
}

/// The members of a group.
pub fn members(common: &Common, cluster: &mut Cluster, id: &str) -> anyhow::Result<()> {
    let group = lag::described(cluster, id)?.ok_or_else(|| lag::not_found(id))?;
    let mut table = Table::new(&["member", "instance", "client", "host", "partitions"]);
    for member in group.members.iter().flatten() {
        let partitions = member.partitions.iter().map(|(topic, index)| format!("{topic}-{index}"));
        table.push([
            json!(member.id),
            json!(member.instance),
            json!(member.client),
            json!(member.host),
            json!(partitions.collect::<Vec<_>>()),
        ]);
    }
    if !common.json {
        say(format_args!("{id}  {}, protocol {}", group.state, group.assignor))?;
    }
    Ok(table.print(common.json)?)
}

/// Says what is missing. The last cause decides the exit status.
fn fail_with_gaps(gaps: Vec<lag::Gap>) -> anyhow::Result<()> {
    for gap in &gaps {
        eprintln!("flowstone: {}", inert(&gap.what));
    }
    fail_with_last(gaps.into_iter().map(|gap| gap.failure).collect())
}
