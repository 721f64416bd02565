//! `flowstone registry check`: what would not carry over if the brokers took over the topic of a schema registry. It changes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Subcommand;
use flowstone_client::TopicConfigs;
use flowstone_config::{CleanupPolicy, MirrorState, REGISTRY_OWNER_KEY, Value};
use flowstone_health::{by_urgency, judge};
use flowstone_registry::{BATCH_BYTES_MAX, FindingKind, TOPIC, Table};
use flowstone_wire::ErrorCode;
use serde_json::json;

use super::configs::{ResourceKind, describe};
use crate::Common;
use crate::client::{Cluster, Fetcher, IsolationLevel, Topic, block_on, until};
use crate::failure::Failure;
use crate::finding::{self, Finding, State};
use crate::output::{bytes_text, print_json, say};

const LISTENER: &str = "flowstone.registry.listener";
const MEMORY: &str = "flowstone.registry.memory.bytes";
/// With so many replicas, a write survives the loss of one broker, and continues.
const REPLICAS_MIN: usize = 3;

const CHECK_EXAMPLES: &str = "\
Examples:
  flowstone registry check
  flowstone configs set --topic _schemas flowstone.registry.owner=true     take over
  flowstone configs set --topic _schemas flowstone.registry.owner=false    give back

It needs Read and DescribeConfigs on _schemas, and DescribeConfigs on the cluster. The exit status is 1 if something is wrong.";

/// `flowstone registry`.
#[derive(Subcommand, Debug)]
pub enum Registry {
    /// Read the topic _schemas, and show what would not carry over to the brokers' registry, or back
    #[command(after_help = CHECK_EXAMPLES)]
    Check,
}

impl Registry {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let Self::Check = self;
        let mut cluster = common.connect()?;
        let topic = match cluster.topic(TOPIC) {
            Err(failure) if failure.is(ErrorCode::UnknownTopicOrPartition) => None,
            other => Some(other?),
        };
        let mut findings = Vec::new();
        let mut table = Table::default();
        let mut configs = TopicConfigs::default();
        if let Some(topic) = &topic {
            configs = block_on(cluster.topic_config(TOPIC))?;
            table = replay(&mut cluster, common.timeout)?;
            findings.extend(of_topic(topic, &configs, cluster.brokers.len()));
        }
        let is_owner = config(&configs, REGISTRY_OWNER_KEY).eq_ignore_ascii_case("true");
        if topic.is_some() {
            findings.extend(of_schemas(&table, is_owner));
        }
        findings.extend(of_brokers(&mut cluster, topic.as_ref(), table.memory_bytes()));
        let mut findings = by_urgency(findings);
        let is_mirrored = MirrorState::parse(config(&configs, MirrorState::KEY))
            .is_some_and(|it| !it.is_writable());
        let set = format!("flowstone configs set --topic {TOPIC} {REGISTRY_OWNER_KEY}");
        let next = if topic.is_none() {
            format!(
                "There is no topic {TOPIC}. The brokers create it for the first schema. They cannot take over a topic of another name."
            )
        } else if is_mirrored {
            format!(
                "{TOPIC} is a mirror topic, so the registry is read-only until `flowstone mirror promote`."
            )
        } else if is_owner {
            format!(
                "The brokers own {TOPIC}. To give it back, run this, and then start the other registry:\n  {set}=false"
            )
        } else if findings.iter().any(|it| it.state == State::Wrong) {
            format!(
                "Mend what is wrong, and check again. To take over, stop the other registry, and run:\n  {set}=true"
            )
        } else {
            format!(
                "To take over, point the clients to the brokers, stop the other registry, and run:\n  {set}=true"
            )
        };
        if common.json {
            let counts = table.counts();
            let checks = finding::table(&findings).to_json();
            print_json(&json!({
                "exists": topic.is_some(), "owner": is_owner, "checks": checks, "next": next,
                "subjects": counts.subjects, "versions": counts.versions, "schemas": counts.schemas,
            }))?;
        } else {
            // Of findings with the same advice, only the last one shows it.
            for at in 1..findings.len() {
                if findings[at - 1].advice == findings[at].advice {
                    findings[at - 1].advice.clear();
                }
            }
            finding::print(&findings, false)?;
            say(format_args!("\n{next}"))?;
        }
        finding::outcome(&findings)
    }
}

/// The table after all records that the first partition has now.
fn replay(cluster: &mut Cluster, timeout: Duration) -> Result<Table, Failure> {
    let isolation = IsolationLevel::ReadCommitted; // As the brokers read it.
    let start = cluster.offsets(TOPIC, &[0], -2)?;
    let end = cluster.visible_offsets(TOPIC, &[0], -1, isolation)?[&0];
    let mut fetcher = Fetcher::new(TOPIC.to_owned(), start, isolation);
    let mut table = Table::default();
    while fetcher.positions[&0] < end {
        let fetched = until(timeout, || Ok(block_on(fetcher.poll(cluster, timeout / 2, drop))?))?;
        for record in fetched.iter().flat_map(|it| &it.records) {
            table.apply(record.offset.0, record.key.as_deref(), record.value.as_deref());
        }
    }
    Ok(table)
}

/// The value in force, or the empty text.
fn config<'a>(configs: &'a TopicConfigs, key: &str) -> &'a str {
    configs.effective.get(key).map_or("", |it| it.trim())
}

fn of_topic(topic: &Topic, configs: &TopicConfigs, brokers: usize) -> Vec<Finding> {
    let partitions = topic.partitions.len();
    let replicas = topic.partitions[0].replicas.len();
    let mut findings = Vec::new();
    if partitions != 1 {
        let advice = "Only the first was read. Copy its records to a new topic of this name with one partition.";
        findings.push(Finding::new(
            "partitions",
            State::Wrong,
            format!("{TOPIC} has {partitions} partitions"),
            advice,
        ));
    }
    if replicas < REPLICAS_MIN.min(brokers) {
        let advice = format!(
            "If the topic is lost, consumers cannot read their records. Run `flowstone partitions move {TOPIC} --replication-factor {}`.",
            REPLICAS_MIN.min(brokers)
        );
        findings.push(Finding::new(
            "replication",
            State::Warning,
            format!("{TOPIC} has the replication factor {replicas}"),
            &advice,
        ));
    }
    let own = |key: &str| configs.own.get(key).map_or("", |it| it.trim());
    let only_compacted = Some(CleanupPolicy { delete: false, compact: true });
    let is_small =
        config(configs, "max.message.bytes").parse().is_ok_and(|it: usize| it < BATCH_BYTES_MAX);
    // While one of the three `Wrong` configs is found, the controller refuses to make this registry
    // the topic's owner. It does not check `max.message.bytes`.
    for (state, is_found, key, needed) in [
        (
            State::Wrong,
            CleanupPolicy::parse(own("cleanup.policy")) != only_compacted,
            "cleanup.policy",
            "compact",
        ),
        (
            State::Wrong,
            own("unclean.leader.election.enable").eq_ignore_ascii_case("true"),
            "unclean.leader.election.enable",
            "false",
        ),
        (
            State::Wrong,
            !["", "flushed"].contains(&own("flowstone.durability")),
            "flowstone.durability",
            "flushed",
        ),
        (State::Warning, is_small, "max.message.bytes", "1048588"),
    ] {
        if is_found {
            let source = if own(key).is_empty() { ", from the brokers" } else { "" };
            let advice = format!("Run `flowstone configs set --topic {TOPIC} {key}={needed}`.");
            findings.push(Finding::new(
                "topic config",
                state,
                format!("{key} is {}{source}", config(configs, key)),
                &advice,
            ));
        }
    }
    if findings.is_empty() {
        findings.push(Finding::good(
            "topic",
            format!("{TOPIC} has one compacted partition, with the replication factor {replicas}"),
        ));
    }
    findings
}

/// What stops a takeover is only a warning once the brokers own the topic.
fn of_schemas(table: &Table, is_owner: bool) -> Vec<Finding> {
    let stops_takeover = if is_owner { State::Warning } else { State::Wrong };
    let finding = |it: &flowstone_registry::Finding| {
        let (state, advice) = match it.kind {
            FindingKind::UnreadableRecord => (
                State::Wrong,
                "The brokers skip such a record. Check that no client needs its schema.",
            ),
            FindingKind::UnreadableSchema => (
                State::Warning,
                "No value can be validated with such a schema. Register a corrected version.",
            ),
            FindingKind::DuplicateId => (
                State::Wrong,
                "Consumers may read records with the wrong schema. Delete these versions permanently, and register their schemas again.",
            ),
            FindingKind::MissingReference => (
                State::Warning,
                "No client can use such a schema. Import the missing version, or delete the one that refers to it.",
            ),
            FindingKind::RuleSet => (
                State::Wrong,
                "The brokers register no rules, and have no key registry. Keep the other registry while clients need rules.",
            ),
            FindingKind::Alias => {
                (State::Wrong, "Give the clients the subject's own name, and delete the alias.")
            }
            FindingKind::UnsupportedSetting => {
                (State::Warning, "Check that no client relies on it.")
            }
            FindingKind::UnsupportedRecord => (
                State::Wrong,
                "The brokers keep such records, but do not serve them. Keep the other registry if clients need them.",
            ),
            FindingKind::DefaultLevel => (
                State::Wrong,
                "Show the level with `flowstone schemas compatibility --schema-registry URL`, where URL is the other registry. Repeat that with `--set LEVEL`, so that the other registry stores the level in the topic.",
            ),
            FindingKind::RefusedVersion => (
                stops_takeover,
                "Register a corrected version. If no producer uses the subject, run `flowstone schemas delete SUBJECT`.",
            ),
            FindingKind::IncompatibleVersion => (
                stops_takeover,
                "Give the subject a level that compares fewer versions: `flowstone schemas compatibility SUBJECT --set LEVEL`.",
            ),
            FindingKind::InvalidSchema => (
                State::Warning,
                "If new subjects get such schemas, send {\"validateNewSchemas\":false} with PUT /config once the brokers own the topic.",
            ),
            FindingKind::Mode => (
                State::Warning,
                "If that is not intended, run `flowstone schemas mode [SUBJECT] --set READWRITE` once the brokers own the topic.",
            ),
            FindingKind::SharedId => (
                State::Warning,
                "Before you go back to Karapace, delete one of the two schemas permanently. Its records cannot be read afterwards.",
            ),
            FindingKind::Context => (
                State::Warning,
                "Before you go back to Karapace, move the clients of this context to the default context.",
            ),
            FindingKind::JsonReference => (
                State::Warning,
                "Before you go back to Karapace, register a version without references.",
            ),
            FindingKind::ProtobufText => (
                State::Warning,
                "If a producer fails after the way back, run `flowstone schemas delete SUBJECT VERSION` there, and let the producer register its file again. The old id stays readable.",
            ),
            FindingKind::HighestId => (
                State::Warning,
                "Before you go back, register a new schema in the default context, and keep it.",
            ),
        };
        Finding::new(it.kind.name(), state, it.to_string(), advice)
    };
    let counts = table.counts();
    let read = format!(
        "subjects: {}, versions: {}, ids: {}",
        counts.subjects, counts.versions, counts.schemas
    );
    let mut found = table.findings();
    let takeover = table.takeover_findings().into_iter();
    found.extend(takeover.filter(|it| !is_owner || it.kind != FindingKind::DefaultLevel));
    let way_back = table.way_back_findings();
    let is_way_back_clear = is_owner && way_back.is_empty();
    let mut findings: Vec<_> = found.iter().chain(&way_back).map(finding).collect();
    findings.push(Finding::good("schemas", read));
    if is_way_back_clear {
        findings.push(Finding::good(
            "way back",
            "no record is known to have another meaning in another registry",
        ));
    }
    findings
}

/// A broker has a registry if it knows the registry's keys. Its version does not tell that between two releases.
fn of_brokers(cluster: &mut Cluster, topic: Option<&Topic>, table_bytes: usize) -> Vec<Finding> {
    let running: Vec<i32> = cluster.brokers.keys().copied().collect();
    let nodes = crate::doctor::ask_nodes(cluster, &running);
    let replicas = topic.iter().flat_map(|it| &it.partitions).flat_map(|it| &it.replicas);
    let mut findings = Vec::new();
    let mut old = Vec::new();
    let mut listening = Vec::new();
    let mut full = Vec::new();
    for id in running.iter().chain(replicas).copied().collect::<BTreeSet<i32>>() {
        let keys = [LISTENER, MEMORY].map(str::to_owned);
        let configs =
            match describe(cluster, ResourceKind::Broker, &id.to_string(), Some(&keys), false) {
                Ok(configs) => configs,
                Err(failure) => {
                    let why = failure.to_string();
                    findings
                        .push(Finding::unknown("brokers", why.lines().next().unwrap_or_default()));
                    continue;
                }
            };
        // Apache Kafka lists an unknown key of its file without the value.
        let value = |key: &str| {
            configs.iter().find(|it| &*it.name == key).and_then(|it| it.value.as_deref())
        };
        let Some(limit) = value(MEMORY).and_then(|it| it.parse::<usize>().ok()) else {
            let software =
                nodes.get(&id).map_or("Apache Kafka or an early Flowstone", |it| &it.software);
            old.push(format!("broker {id} ({software}) has no registry"));
            continue;
        };
        listening.extend(
            value(LISTENER).filter(|it| !it.is_empty()).map(|it| format!("broker {id} on {it}")),
        );
        if table_bytes >= limit {
            full.push(format!("broker {id} allows {}", bytes_text(limit as f64)));
        }
    }
    if findings.is_empty() || !old.is_empty() {
        let advice = "Migrate or upgrade all brokers first. Until then, the others serve reads beside the other registry.";
        findings.push(judge("brokers", State::Wrong, &old, "each broker has a registry", advice));
    }
    if !listening.is_empty() {
        findings.push(Finding::good("listeners", flowstone_health::some_of(&listening)));
    } else if findings.iter().all(|it| it.state != State::Unknown) {
        let advice = format!(
            "Set {LISTENER}=0.0.0.0:8081 in the brokers' files, and restart them with `flowstone cluster roll`."
        );
        findings.push(Finding::new(
            "listeners",
            State::Wrong,
            "no broker serves the registry",
            &advice,
        ));
    }
    let size = format!("the schemas take {}", bytes_text(table_bytes as f64));
    let advice = format!("New schemas would be refused, because {size}. Raise {MEMORY}.");
    findings.push(judge("memory", State::Wrong, &full, &size, &advice));
    findings
}
