//! `flowstone topics undelete`, and what `topics delete` says of it.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use flowstone_types::Uuid;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::CreateTopicsRequest;
use flowstone_wire::undelete::{self, BrokerLogs, Deleted, DeletedTopic};
use serde_json::json;

use super::change::timeout_ms;
use crate::Common;
use crate::client::{Cluster, until};
use crate::failure::{Failure, check};
use crate::output::{Table, bytes_text, done, time_text};

const EXAMPLES: &str = "\
Examples:
  flowstone topics undelete --list
  flowstone topics undelete orders --dry-run
  flowstone topics undelete orders

Flowstone keeps a deleted topic for flowstone.undelete.ms, which is 0 unless it was set before the deletion.
The principal needs Describe on the cluster, and Create and Delete on the topic.";

/// The pause before the brokers are asked again, while they apply a deletion.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// `flowstone topics undelete`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Undelete {
    /// The topic
    #[arg(required_unless_present = "list")]
    topic: Option<String>,
    /// The topic's id, if several deleted topics have this name
    #[arg(long, allow_hyphen_values = true)]
    id: Option<Uuid>,
    /// List the deleted topics that are kept, and change nothing
    #[arg(long, conflicts_with_all = ["id", "dry_run"])]
    list: bool,
    /// Check that the topic can be undeleted, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// The answers of the running brokers.
struct Answers(BTreeMap<i32, Deleted>);

impl Undelete {
    /// Does it.
    pub fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let answers = Answers::wait_for(cluster, self.topic.as_deref())?;
        let Some(name) = self.topic.as_deref().filter(|_| !self.list) else {
            return Ok(answers.table(common.json).print(common.json)?);
        };
        let deleted = self.choose(name, &answers)?;
        ask_controller(cluster, deleted, &answers, self.dry_run)?;
        let partitions = deleted.partitions;
        let bytes = answers.sizes(deleted).values().sum::<i64>();
        let answer = json!({
            "topic": name,
            "id": deleted.topic_id.to_string(),
            "partitions": partitions,
            "bytes": bytes,
            "deleted": time_text(deleted.deleted_ms),
            "dry_run": self.dry_run,
        });
        let verb = if self.dry_run { "can be undeleted" } else { "undeleted" };
        let line = format!("{name} {verb}: {partitions} partitions, {}", bytes_text(bytes as f64));
        done(common.json, &answer, line)?;
        if !self.dry_run
            && let Err(failure) = warn_of_the_rest(cluster, name)
        {
            eprintln!("flowstone: cannot check {name} for hanging transactions yet: {failure}");
        }
        Ok(())
    }

    fn choose<'a>(&self, name: &str, answers: &'a Answers) -> anyhow::Result<&'a DeletedTopic> {
        let mut topics = answers.topics();
        topics.retain(|topic| self.id.is_none_or(|id| id == topic.topic_id));
        let present = answers.0.values().map(|it| it.present_id).find(|id| !id.is_zero());
        match (&topics[..], present) {
            ([topic], _) => Ok(topic),
            ([], Some(id)) if self.id.is_none_or(|wanted| wanted == id) => {
                bail!("topic {name} exists, and no deleted topic of this name is kept")
            }
            ([], _) => bail!(
                "no such deleted topic is kept: flowstone.undelete.ms was 0 at the deletion of {name}, or that time is over\n\
                 `flowstone topics undelete --list` shows the topics that are kept."
            ),
            _ => bail!(
                "several deleted topics have the name {name}. Choose one with --id:\n{}",
                answers.table(false).to_text().trim_end()
            ),
        }
    }
}

impl Answers {
    /// Asks until all brokers answer. A broker that has crashed or hangs counts as running until the controller fences it.
    /// One request to a broker that hangs takes the whole timeout, so the others are asked again after its fencing.
    fn wait_for(cluster: &mut Cluster, name: Option<&str>) -> anyhow::Result<Self> {
        let deadline = Instant::now() + cluster.timeout;
        let may_pass = |error: &anyhow::Error| error.downcast_ref().is_some_and(Failure::may_pass);
        let has_lost_a_broker = |cluster: &mut Cluster| {
            let before = cluster.brokers.len();
            cluster.refresh(Some(&[])).is_ok() && cluster.brokers.len() < before
        };
        loop {
            match Self::gather(cluster, name).map_err(Failure::of_client) {
                Err(error)
                    if may_pass(&error)
                        && (Instant::now() < deadline || has_lost_a_broker(cluster)) =>
                {
                    sleep(ASK_AGAIN);
                }
                done => return done,
            }
        }
    }

    /// Asks all running brokers, until all know the same topics and have closed their logs. A broker that is left out would not
    /// be in the ISR, so none is left out.
    fn gather(cluster: &mut Cluster, name: Option<&str>) -> anyhow::Result<Self> {
        let deadline = Instant::now() + cluster.timeout;
        loop {
            cluster.refresh(Some(&[]))?;
            let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
            let answers = brokers.into_iter().map(|id| Ok((id, ask(cluster, id, name)?)));
            let answers = Self(answers.collect::<anyhow::Result<_>>()?);
            let count = answers.topics().len();
            let is_behind = |answer: &Deleted| {
                answer.topics.len() < count || answer.topics.iter().any(|topic| topic.is_closing)
            };
            let behind = answers.0.iter().find(|(_, answer)| name.is_some() && is_behind(answer));
            match behind {
                None => return Ok(answers),
                Some((id, _)) if Instant::now() >= deadline => bail!(
                    "broker {id} has not applied the deletion in time (--timeout). Try again, or stop that broker to undelete without its replicas"
                ),
                Some(_) => sleep(ASK_AGAIN),
            }
        }
    }

    /// Each deletion once, by name and time.
    fn topics(&self) -> Vec<&DeletedTopic> {
        let all = self.0.values().flat_map(|answer| &answer.topics);
        let all = all.map(|topic| ((&topic.name, topic.deleted_ms, topic.topic_id), topic));
        all.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    fn logs(&self, topic: &DeletedTopic) -> Vec<BrokerLogs> {
        let is_same =
            |it: &&DeletedTopic| (it.topic_id, it.deleted_ms) == (topic.topic_id, topic.deleted_ms);
        let of_broker = |(id, answer): (&i32, &Deleted)| {
            Some(BrokerLogs {
                broker_id: *id,
                broker_epoch: answer.broker_epoch,
                logs: answer.topics.iter().find(is_same)?.logs.clone(),
                ..BrokerLogs::default()
            })
        };
        self.0.iter().filter_map(of_broker).collect()
    }

    /// The largest kept log of each partition that has one.
    fn sizes(&self, topic: &DeletedTopic) -> BTreeMap<i32, i64> {
        let mut sizes = BTreeMap::new();
        for log in self.logs(topic).into_iter().flat_map(|broker| broker.logs) {
            let size = sizes.entry(log.index).or_insert(0);
            *size = log.bytes.max(*size);
        }
        sizes
    }

    fn table(&self, json: bool) -> Table {
        let mut table =
            Table::new(&["topic", "id", "partitions", "bytes", "deleted", "kept_until", "state"]);
        for topic in self.topics() {
            let sizes = self.sizes(topic);
            let bytes: i64 = sizes.values().sum();
            let state = if topic.released_by >= 0 {
                "removed for disk space"
            } else if sizes.len() < topic.partitions as usize {
                "partitions missing"
            } else {
                "kept"
            };
            table.push([
                json!(topic.name),
                json!(topic.topic_id.to_string()),
                json!(topic.partitions),
                if json { json!(bytes) } else { json!(bytes_text(bytes as f64)) },
                json!(time_text(topic.deleted_ms)),
                json!(time_text(topic.until_ms)),
                json!(state),
            ]);
        }
        table
    }
}

fn ask(cluster: &mut Cluster, broker: i32, name: Option<&str>) -> anyhow::Result<Deleted> {
    let response = cluster.call(broker, |_| Deleted::request(name))?;
    check(|| format!("deleted topics on broker {broker}"), response.error_code, None)?;
    Deleted::of(&response).with_context(|| {
        format!("broker {broker} does not keep deleted topics: it is Apache Kafka, or an older release of Flowstone")
    })
}

fn ask_controller(
    cluster: &mut Cluster,
    topic: &DeletedTopic,
    answers: &Answers,
    validate_only: bool,
) -> anyhow::Result<()> {
    let field = undelete::Undelete {
        topic_id: topic.topic_id,
        deleted_ms: topic.deleted_ms,
        brokers: answers.logs(topic),
        ..undelete::Undelete::default()
    };
    let request = CreateTopicsRequest::default()
        .with_topics(vec![field.to_topic(&topic.name)])
        .with_timeout_ms(timeout_ms(cluster))
        .with_validate_only(validate_only);
    for result in cluster.call_any(|_| request)?.topics {
        let is_topic = |cluster: &mut Cluster| {
            let found = cluster.topic_soon(&topic.name);
            found.is_ok_and(|found| found.id == topic.topic_id)
        };
        match ErrorCode::from_number(result.error_code) {
            // A broker sends the request again if the controller fails before its answer.
            Some(ErrorCode::TopicAlreadyExists) if is_topic(cluster) => {}
            Some(ErrorCode::InvalidPartitions | ErrorCode::TopicAlreadyExists) => {
                bail!("the active controller cannot undelete topics. Upgrade all controllers")
            }
            _ => {
                let what = || format!("undelete of {}", topic.name);
                check(what, result.error_code, result.error_message.as_deref())?;
            }
        }
    }
    Ok(())
}

/// Waits until the partitions are served, and names what the operator may have to do.
fn warn_of_the_rest(cluster: &mut Cluster, name: &str) -> Result<(), Failure> {
    let (topic, open) = until(cluster.timeout, || {
        cluster.forget(name);
        let topic = cluster.topic_soon(name)?;
        let open = cluster.producers_in_transactions(&topic, &topic.indices())?.len();
        Ok((topic, open))
    })?;
    let replicas = topic.partitions.iter().flat_map(|partition| &partition.replicas);
    for id in replicas.filter(|id| !cluster.brokers.contains_key(id)).collect::<BTreeSet<_>>() {
        eprintln!(
            "flowstone: broker {id} does not run. Start it, or move its replicas of {name} with `flowstone partitions move`."
        );
    }
    if open > 0 {
        eprintln!(
            "flowstone: {name} has open transactions: {open}. They end by themselves, unless another topic had the name meanwhile. \
             Then check `flowstone transactions list --hanging` before their producers start again."
        );
    }
    Ok(())
}

/// After a deletion: says whether the topic can be undeleted, if it is kept. `id` is the id that the topic had.
pub fn hint(cluster: &mut Cluster, name: &str, id: Uuid) {
    let Some(until_ms) = kept_until(cluster, name, id) else { return };
    let checked = Answers::gather(cluster, Some(name)).and_then(|answers| {
        let topics = answers.topics();
        let topic = topics.iter().find(|topic| topic.topic_id == id).context("its time is over")?;
        ask_controller(cluster, topic, &answers, true)
    });
    let until = time_text(until_ms).unwrap_or_default();
    match checked {
        Ok(()) => eprintln!("`flowstone topics undelete {name}` brings it back until {until}."),
        Err(why) => eprintln!("{name} is kept until {until}, but cannot be undeleted now: {why:#}"),
    }
}

/// Until when a topic that was just deleted is kept, as the first broker that answers tells.
fn kept_until(cluster: &mut Cluster, name: &str, id: Uuid) -> Option<i64> {
    let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
    let deadline = Instant::now() + cluster.timeout;
    loop {
        let answer = brokers.iter().find_map(|id| ask(cluster, *id, Some(name)).ok())?;
        if answer.present_id != id || Instant::now() >= deadline {
            return answer.topics.iter().find(|it| it.topic_id == id).map(|it| it.until_ms);
        }
        sleep(ASK_AGAIN);
    }
}
