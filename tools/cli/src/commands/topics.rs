//! `flowstone topics`: what kafka-topics does.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::{Args, Subcommand};
use flowstone_config::TopicTiering;
use flowstone_wire::messages::create_partitions_request::CreatePartitionsTopic;
use flowstone_wire::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::{
    BrokerId, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest,
};
use flowstone_wire::tiered::TieredPartition;
use flowstone_wire::{ErrorCode, string, topic_name};
use serde_json::json;

use super::change::{Confirm, fail_with_last};
use super::configs::{self, ResourceKind};
use super::offsets::KnownOffsets;
use super::trim::Trim;
use super::undelete::{self, Undelete};
use super::{for_each, key_value, who};
use crate::client::{Cluster, Topic, until};
use crate::failure::{Failure, check};
use crate::output::{Table, done, print_json, say};
use crate::{Common, units};

const CREATE_EXAMPLES: &str = "\
Examples:
  flowstone topics create orders --partitions 6
  flowstone topics create audit -r 3 -c retention.ms=604800000 -c min.insync.replicas=2
  flowstone topics create placed --replica-assignment 1:2,2:3
  flowstone topics create orders --if-not-exists";
const LIST_EXAMPLES: &str = "\
Examples:
  flowstone topics list
  flowstone topics list --internal --json
  flowstone topics list --unused 30d

--unused lists a topic only if its replicas have not moved for that time, and all are on live Flowstone brokers.
A topic with an idle consumer counts as used.";
const DESCRIBE_EXAMPLES: &str = "\
Examples:
  flowstone topics describe orders
  flowstone topics describe --under-replicated";
const ALTER_EXAMPLES: &str = "\
Examples:
  flowstone topics alter orders --partitions 12

Partitions can be added, never removed. New records with a key may then go to another partition than the old ones.
Configs of a topic are changed with `flowstone configs set --topic orders KEY=VALUE`.";
const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone topics delete orders
  flowstone topics delete orders --dry-run
  flowstone topics delete old-1 old-2 --if-exists";

/// `flowstone topics`.
#[derive(Subcommand, Debug)]
pub enum Topics {
    /// Create a topic
    #[command(after_help = CREATE_EXAMPLES)]
    Create(Create),
    /// List topics
    #[command(after_help = LIST_EXAMPLES)]
    List {
        /// Also list internal topics
        #[arg(long)]
        internal: bool,
        /// Only topics that no client has used for this time, such as 30d
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        unused: Option<Duration>,
    },
    /// Show topics with their partitions and configs
    #[command(after_help = DESCRIBE_EXAMPLES)]
    Describe {
        /// The topics. Default: all
        topics: Vec<String>,
        /// List only the partitions that lack a leader or an in-sync replica, of internal topics too, with their eligible leader replicas
        #[arg(long)]
        under_replicated: bool,
    },
    /// Add partitions to a topic
    #[command(after_help = ALTER_EXAMPLES)]
    Alter {
        /// The topic
        topic: String,
        /// New number of partitions
        #[arg(short, long)]
        partitions: i32,
        /// Check the request, change nothing
        #[arg(long)]
        validate_only: bool,
    },
    /// Delete the oldest records of a topic
    Trim(Trim),
    /// Delete topics with all their records
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        /// The topics
        #[arg(required = true)]
        topics: Vec<String>,
        /// Skip topics that do not exist
        #[arg(long)]
        if_exists: bool,
        /// Do not ask for confirmation. Only a terminal is asked, and only for a topic that has users
        #[arg(short, long)]
        yes: bool,
        /// Show the topics and their users, and delete nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Bring a deleted topic back, with its records and configs
    Undelete(Undelete),
    /// Let the brokers create a topic if they do that for a client, and wait for it, for the image's console scripts
    #[command(hide = true)]
    Await {
        /// The topic
        #[arg(long)]
        topic: String,
        /// How long to wait
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        wait: Duration,
    },
}

/// `flowstone topics create`.
#[derive(Args, Debug)]
pub struct Create {
    /// The topic
    topic: String,
    /// Number of partitions. Default: the broker's num.partitions
    #[arg(short, long, conflicts_with = "replica_assignment")]
    partitions: Option<i32>,
    /// Replicas of each partition. Default: the broker's default.replication.factor
    #[arg(short, long, conflicts_with = "replica_assignment")]
    replication_factor: Option<i16>,
    /// Broker ids of each partition's replicas: colons between replicas, commas between partitions
    #[arg(long, value_name = "1:2,2:3", value_parser = assignment)]
    replica_assignment: Option<Assignments>,
    /// A topic config
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Do nothing if the topic exists
    #[arg(long)]
    if_not_exists: bool,
    /// Check the request, change nothing
    #[arg(long)]
    validate_only: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Assignments(Vec<Vec<i32>>);

impl Topics {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let mut cluster = common.connect()?;
        match self {
            Self::Create(create) => create.run(common, &mut cluster),
            Self::List { internal, unused } => list(common, &mut cluster, internal, unused),
            Self::Describe { topics, under_replicated: true } => {
                super::under_replicated::list(common, &mut cluster, &topics)
            }
            Self::Describe { topics, .. } => describe(common, &mut cluster, &topics),
            Self::Alter { topic, partitions, validate_only } => {
                add_partitions(&mut cluster, &topic, partitions, validate_only)?;
                let answer = json!({ "topic": topic, "partitions": partitions, "validate_only": validate_only });
                let verb = if validate_only { "could have" } else { "has" };
                Ok(done(
                    common.json,
                    &answer,
                    format_args!("{topic} {verb} {partitions} partitions"),
                )?)
            }
            Self::Await { topic, wait } => Ok(await_topic(&mut cluster, &topic, wait)?),
            Self::Trim(trim) => trim.run(common, &mut cluster),
            Self::Undelete(undelete) => undelete.run(common, &mut cluster),
            Self::Delete { topics, if_exists, dry_run: true, .. } => for_each(&topics, |topic| {
                let exists = match cluster.topic(topic) {
                    Err(failure) if if_exists && failure.is(ErrorCode::UnknownTopicOrPartition) => {
                        false
                    }
                    found => found.map(|_| true)?,
                };
                show_users(&mut cluster, topic, true)?;
                let answer =
                    json!({ "topic": topic, "deleted": false, "dry_run": true, "exists": exists });
                let words = if exists { "would be deleted" } else { "is not there" };
                Ok(done(common.json, &answer, format_args!("{topic} {words}"))?)
            }),
            Self::Delete { topics, if_exists, yes, dry_run: false } => for_each(&topics, |topic| {
                show_users(&mut cluster, topic, yes)?;
                let known = cluster.topics().get(topic).map(|it| it.id);
                let deleted = delete(&mut cluster, topic, if_exists)?;
                let answer = json!({ "topic": topic, "deleted": deleted });
                let words = if deleted { "deleted" } else { "was not there" };
                done(common.json, &answer, format_args!("{topic} {words}"))?;
                if let Some(id) = known {
                    undelete::hint(&mut cluster, topic, id);
                }
                Ok(())
            }),
        }
    }
}

impl Create {
    fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let created = self.create(cluster);
        match created {
            Err(failure) if self.if_not_exists && failure.is(ErrorCode::TopicAlreadyExists) => {
                let answer = json!({ "topic": self.topic, "created": false });
                Ok(done(common.json, &answer, format_args!("{} already exists", self.topic))?)
            }
            Err(failure) => Err(failure.into()),
            Ok(answer) => {
                let verb = if self.validate_only { "could be created" } else { "created" };
                let count = |key: &str, noun: &str| match answer[key].as_i64() {
                    Some(count) => format!("{count} {noun}"),
                    None => format!("the default number of {noun}"),
                };
                let partitions = count("partitions", "partitions");
                let replicas = count("replication_factor", "replicas");
                let line = format!("{} {verb}: {partitions}, {replicas}", self.topic);
                Ok(done(common.json, &answer, line)?)
            }
        }
    }

    fn create(&self, cluster: &mut Cluster) -> Result<serde_json::Value, Failure> {
        let timeout_ms = cluster.timeout.as_millis() as i32;
        let configs = self.config.iter().map(|(key, value)| {
            CreatableTopicConfig::default().with_name(string(key)).with_value(Some(string(value)))
        });
        let assignments = self.replica_assignment.iter().flat_map(|all| all.0.iter().enumerate());
        let assignments = assignments.map(|(index, brokers)| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index as i32)
                .with_broker_ids(brokers.iter().copied().map(BrokerId).collect())
        });
        let topic = CreatableTopic::default()
            .with_name(topic_name(&self.topic))
            .with_num_partitions(self.partitions.unwrap_or(-1))
            .with_replication_factor(self.replication_factor.unwrap_or(-1))
            .with_assignments(assignments.collect())
            .with_configs(configs.collect());
        let response = cluster.call_any(|_| {
            CreateTopicsRequest::default()
                .with_topics(vec![topic])
                .with_timeout_ms(timeout_ms)
                .with_validate_only(self.validate_only)
        })?;
        let mut answer = json!({ "topic": self.topic, "created": !self.validate_only });
        for topic in response.topics {
            let what = || format!("topic {}", self.topic);
            check(what, topic.error_code, topic.error_message.as_deref())?;
            answer["id"] = json!(topic.topic_id.to_string());
            // Without DescribeConfigs on the topic, the response has -1 for both.
            let told = |count: i32| usize::try_from(count).ok();
            let assigned = self.replica_assignment.as_ref().map(|all| &all.0);
            let partitions = told(topic.num_partitions).or(self.partitions.and_then(told));
            answer["partitions"] = json!(partitions.or(assigned.map(Vec::len)));
            let factors = [Some(topic.replication_factor), self.replication_factor];
            let factor = factors.into_iter().flatten().find_map(|it| told(it.into()));
            let of_assignment = assigned.and_then(|all| all.first()).map(Vec::len);
            answer["replication_factor"] = json!(factor.or(of_assignment));
        }
        if !self.validate_only {
            cluster.topic_soon(&self.topic)?; // So that whoever comes next can use it.
        }
        Ok(answer)
    }
}

/// Asks for a topic as Kafka's producer and consumer do, so `auto.create.topics.enable` applies.
fn await_topic(cluster: &mut Cluster, name: &str, wait: Duration) -> Result<(), Failure> {
    let wanted = MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![wanted]))
        .with_allow_auto_topic_creation(true);
    until(wait, || {
        let response = cluster.call_any(|_| request.clone())?;
        let mut found = response.topics.iter();
        found.try_for_each(|it| check(|| format!("topic {name}"), it.error_code, None))
    })
}

/// Creates a topic of so many partitions, for `bench`.
pub fn create_plain(
    cluster: &mut Cluster,
    topic: &str,
    partitions: i32,
    replication_factor: Option<i16>,
) -> Result<(), Failure> {
    let create = Create {
        topic: topic.to_owned(),
        partitions: Some(partitions),
        replication_factor,
        replica_assignment: None,
        config: Vec::new(),
        if_not_exists: false,
        validate_only: false,
    };
    create.create(cluster).map(|_| ())
}

fn list(
    common: &Common,
    cluster: &mut Cluster,
    internal: bool,
    unused: Option<Duration>,
) -> anyhow::Result<()> {
    cluster.refresh(None)?;
    let unused = unused.map(|time| who::unused(cluster, time)).transpose()?;
    let is_listed = |topic: &&Topic| {
        (internal || !topic.internal) && unused.as_ref().is_none_or(|it| it.contains(&topic.name))
    };
    let mut table = Table::new(&["topic", "partitions", "replication_factor", "internal", "id"]);
    for topic in cluster.topics().values().filter(is_listed) {
        let replicas = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
        let id = topic.id.to_string();
        table.push([
            json!(topic.name),
            json!(topic.partitions.len()),
            json!(replicas),
            json!(topic.internal),
            json!(id),
        ]);
    }
    Ok(table.print(common.json)?)
}

/// The columns of `describe`. Only a tiered topic has the last three.
const COLUMNS: &[&str] = &[
    "partition",
    "leader",
    "epoch",
    "replicas",
    "isr",
    "start",
    "end",
    "local_start",
    "local_bytes",
    "remote_bytes",
];

fn describe(common: &Common, cluster: &mut Cluster, names: &[String]) -> anyhow::Result<()> {
    cluster.refresh((!names.is_empty()).then_some(names))?;
    let wanted = |topic: &&Topic| {
        if names.is_empty() { !topic.internal } else { names.contains(&topic.name) }
    };
    let topics: Vec<Topic> = cluster.topics().values().filter(wanted).cloned().collect();
    let mut all = Vec::new();
    let mut offsets = KnownOffsets::default();
    let brokers = cluster.brokers.keys().copied().collect::<Vec<_>>();
    let mut all_tiered = None;
    for (at, topic) in topics.iter().enumerate() {
        let indices = topic.indices();
        let starts = offsets.ask(cluster, &topic.name, &indices, -2)?;
        let ends = offsets.ask(cluster, &topic.name, &indices, -1)?;
        let set = configs::set_values(cluster, ResourceKind::Topic, &topic.name)?;
        let is_tiered = set.iter().any(|(key, value)| key == TopicTiering::KEY && value == "true");
        if is_tiered && all_tiered.is_none() {
            all_tiered = Some(crate::survey::tiered_partitions(cluster, &brokers));
        }
        let mut table = Table::new(if is_tiered { COLUMNS } else { &COLUMNS[..COLUMNS.len() - 3] });
        for partition in &topic.partitions {
            let tiered =
                all_tiered.as_ref().and_then(|all| all.get(&(topic.name.clone(), partition.index)));
            table.push_first([
                json!(partition.index),
                json!(partition.leader),
                json!(partition.epoch),
                json!(partition.replicas),
                json!(partition.isr),
                json!(starts.get(&partition.index)),
                json!(ends.get(&partition.index)),
                json!(tiered.map(|it| it.local_start)),
                json!(tiered.map(|it| it.local_bytes)),
                json!(tiered.and_then(TieredPartition::known_remote_bytes)),
            ]);
        }
        let id = topic.id.to_string();
        if common.json {
            let configs: serde_json::Map<_, _> =
                set.into_iter().map(|(key, value)| (key, json!(value))).collect();
            all.push(json!({ "topic": topic.name, "id": id, "internal": topic.internal, "configs": configs, "partitions": table.to_json() }));
        } else {
            let gap = if at == 0 { "" } else { "\n" };
            say(format_args!("{gap}{}  id {id}, {} partitions", topic.name, indices.len()))?;
            for (key, value) in set {
                say(format_args!("  {key}={value}"))?;
            }
            table.print(false)?;
        }
    }
    if common.json {
        print_json(&all.into())?;
    }
    fail_with_last(offsets.failures)
}

fn add_partitions(
    cluster: &mut Cluster,
    topic: &str,
    count: i32,
    validate_only: bool,
) -> Result<(), Failure> {
    let timeout_ms = cluster.timeout.as_millis() as i32;
    let wanted = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(count)
        .with_assignments(None);
    let response = cluster.call_any(|_| {
        CreatePartitionsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(timeout_ms)
            .with_validate_only(validate_only)
    })?;
    response.results.iter().try_for_each(|result| {
        check(|| format!("topic {topic}"), result.error_code, result.error_message.as_deref())
    })
}

/// Shows who uses a topic that is to be deleted, as far as the brokers tell. Scripts are not asked.
fn show_users(cluster: &mut Cluster, name: &str, is_confirmed: bool) -> anyhow::Result<()> {
    let Ok(topic) = cluster.topic(name) else { return Ok(()) };
    let (users, missing) = who::users(cluster, &topic, false);
    if !users.is_empty() {
        eprint!("The users of {name}:\n{}", users.to_text());
    }
    // Apache Kafka records no users, and a principal may lack the permission to ask. Neither is worth a question.
    let is_unanswered =
        |error: &anyhow::Error| matches!(error.downcast_ref(), Some(Failure::Unreachable { .. }));
    let is_partial = who::absent(cluster, &topic).next().is_some()
        || missing.is_some_and(|it| is_unanswered(&it));
    if is_partial {
        eprintln!(
            "flowstone: a broker of {name} does not answer, so its users of the topic are not known"
        );
    }
    if !users.is_empty() || is_partial {
        let yes = is_confirmed || !io::stdin().is_terminal() || !io::stderr().is_terminal();
        Confirm { dry_run: false, yes }
            .ask_after("", "The topic will be deleted with all its records.")?;
    }
    Ok(())
}

/// Deletes a topic; returns whether it was there.
pub fn delete(cluster: &mut Cluster, topic: &str, if_exists: bool) -> Result<bool, Failure> {
    let timeout_ms = cluster.timeout.as_millis() as i32;
    let response = cluster.call_any(|version| {
        let request = DeleteTopicsRequest::default().with_timeout_ms(timeout_ms);
        if version >= 6 {
            let state = DeleteTopicState::default().with_name(Some(topic_name(topic)));
            request.with_topics(vec![state])
        } else {
            request.with_topic_names(vec![topic_name(topic)])
        }
    })?;
    cluster.forget(topic);
    for result in response.responses {
        let unknown = result.error_code == ErrorCode::UnknownTopicOrPartition as i16;
        if unknown && if_exists {
            return Ok(false);
        }
        check(|| format!("topic {topic}"), result.error_code, result.error_message.as_deref())?;
    }
    Ok(true)
}

fn assignment(text: &str) -> Result<Assignments, String> {
    let wrong = || "expected broker ids, such as 1:2,2:3 (partition 0 on 1 and 2, ...)".to_owned();
    let partitions = text.split(',').map(|partition| {
        let brokers = partition.split(':').map(|id| id.trim().parse().map_err(|_| wrong()));
        brokers.collect::<Result<Vec<i32>, _>>()
    });
    partitions.collect::<Result<_, _>>().map(Assignments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_kafkas() {
        assert_eq!(assignment("1:2,2:3"), Ok(Assignments(vec![vec![1, 2], vec![2, 3]])));
        assert!(assignment("1:,2").is_err() && assignment("a").is_err());
    }
}
