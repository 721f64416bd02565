//! `flowstone transactions`: what kafka-transactions does.

use std::collections::BTreeMap;

use anyhow::bail;
use clap::{Args, Subcommand};
use flowstone_client::Topic;
use flowstone_wire::messages::describe_producers_request::TopicRequest;
use flowstone_wire::messages::describe_transactions_response::TransactionState;
use flowstone_wire::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use flowstone_wire::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ListTransactionsRequest, ProducerId, TransactionalId,
    WriteTxnMarkersRequest,
};
use flowstone_wire::{string, topic_name};
use serde_json::json;

use super::change::{Confirm, fail_with_last, report};
use crate::Common;
use crate::client::{Cluster, until};
use crate::failure::{Failure, check};
use crate::output::{Table, time_text};

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone transactions list --state Ongoing
  flowstone transactions list --hanging

--hanging needs Read on the topics and Describe on all transactional ids.";
const DESCRIBE_EXAMPLES: &str = "Examples:\n  flowstone transactions describe billing-1";
const ABORT_EXAMPLES: &str = "\
Examples:
  flowstone transactions abort billing-1                                          fences the producer too
  flowstone transactions abort --topic orders --partition 3 --start-offset 1200   a hanging transaction

The second form refuses a transaction that its coordinator knows. It needs Describe on all transactional ids to see that.";

/// The key type of transactional ids in FindCoordinator.
const TRANSACTION_KEY: i8 = 1;
/// The states in which the coordinator has yet to write the markers.
const OPEN_STATES: [&str; 4] = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];

/// `flowstone transactions`.
#[derive(Subcommand, Debug)]
pub enum Transactions {
    /// List transactional ids, or hanging transactions
    #[command(after_help = LIST_EXAMPLES)]
    List {
        /// Only ids in this state, such as Ongoing; may be given several times
        #[arg(long)]
        state: Vec<String>,
        /// List the transactions that are open in a partition, but that no coordinator will end
        #[arg(long, conflicts_with = "state")]
        hanging: bool,
    },
    /// Show the producer, the state and the partitions of a transactional id
    #[command(after_help = DESCRIBE_EXAMPLES)]
    Describe {
        /// The transactional id
        id: String,
    },
    /// Abort the transaction of a transactional id, or a hanging transaction
    #[command(after_help = ABORT_EXAMPLES)]
    Abort(Abort),
}

/// `flowstone transactions abort`.
#[derive(Args, Debug)]
pub struct Abort {
    /// The transactional id
    #[arg(required_unless_present = "topic", conflicts_with_all = ["topic", "partition", "start_offset"])]
    id: Option<String>,
    /// The topic of a hanging transaction
    #[arg(short, long, requires_all = ["partition", "start_offset"])]
    topic: Option<String>,
    /// Its partition
    #[arg(short, long)]
    partition: Option<i32>,
    /// The offset of its first record
    #[arg(long, value_name = "OFFSET")]
    start_offset: Option<i64>,
    #[command(flatten)]
    confirm: Confirm,
}

/// A transaction that is open in one partition.
#[derive(Clone, Debug)]
struct Open {
    topic: String,
    partition: i32,
    leader: i32,
    start_offset: i64,
    producer: ProducerId,
    epoch: i16,
    coordinator_epoch: i32,
    last_write_ms: i64,
}

/// A transactional id, as its coordinator lists it.
struct Listed {
    id: String,
    producer: ProducerId,
    state: String,
    coordinator: i32,
}

impl Transactions {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let cluster = &mut common.connect()?;
        match self {
            Self::List { hanging: true, .. } => list_hanging(common, cluster),
            Self::List { state, .. } => {
                let states = state.into_iter().map(string).collect();
                let request = ListTransactionsRequest::default().with_state_filters(states);
                let (all, failures) = list(cluster, &request)?;
                let mut table = Table::new(&["id", "producer", "state", "coordinator"]);
                for Listed { id, producer, state, coordinator } in all {
                    table.push([json!(id), json!(producer.0), json!(state), json!(coordinator)]);
                }
                table.print(common.json)?;
                fail_with_last(failures)
            }
            Self::Describe { id } => Ok(rows_of(&describe(cluster, &id)?).print(common.json)?),
            Self::Abort(Abort { id: Some(id), confirm, .. }) => {
                fence(common, cluster, &id, confirm)
            }
            Self::Abort(abort) => abort.hanging(common, cluster),
        }
    }
}

/// The ids of all coordinators, sorted, and why some are missing.
fn list(
    cluster: &mut Cluster,
    request: &ListTransactionsRequest,
) -> Result<(Vec<Listed>, Vec<Failure>), Failure> {
    cluster.refresh(Some(&[]))?;
    let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
    let mut all = Vec::new();
    let mut failures = Vec::new();
    for coordinator in brokers {
        let listed = until(cluster.timeout, || {
            let response = cluster.call(coordinator, |_| request.clone())?;
            check(|| format!("transactions of broker {coordinator}"), response.error_code, None)?;
            match response.unknown_state_filters.first() {
                Some(state) => {
                    Err(Failure::Usage(format!("no transaction state is called {}", &**state)))
                }
                None => Ok(response.transaction_states),
            }
        });
        match listed {
            Ok(states) => all.extend(states.into_iter().map(|it| Listed {
                id: it.transactional_id.to_string(),
                producer: it.producer_id,
                state: it.transaction_state.to_string(),
                coordinator,
            })),
            Err(usage @ Failure::Usage(_)) => return Err(usage),
            Err(failure) => failures.push(failure),
        }
    }
    all.sort_by(|one, other| one.id.cmp(&other.id));
    Ok((all, failures))
}

fn coordinator(cluster: &mut Cluster, id: &str) -> Result<i32, Failure> {
    let request = FindCoordinatorRequest::default().with_key_type(TRANSACTION_KEY);
    let response = cluster.call_any(|_| request.with_coordinator_keys(vec![string(id)]))?;
    let found = response.coordinators.into_iter().next().unwrap_or_default();
    let what = || format!("coordinator of transactional id {id}");
    check(what, found.error_code, found.error_message.as_deref())?;
    Ok(found.node_id.0)
}

fn describe(cluster: &mut Cluster, id: &str) -> Result<TransactionState, Failure> {
    until(cluster.timeout, || {
        let node = coordinator(cluster, id)?;
        let ids = vec![TransactionalId(string(id))];
        let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
        let response = cluster.call(node, |_| request)?;
        let found = response.transaction_states.into_iter().next().unwrap_or_default();
        check(|| format!("transactional id {id}"), found.error_code, None).map(|()| found)
    })
}

fn rows_of(state: &TransactionState) -> Table {
    let partitions = state
        .topics
        .iter()
        .flat_map(|it| it.partitions.iter().map(|index| format!("{}-{index}", it.topic.as_str())));
    let began = Some(state.transaction_start_time_ms).filter(|ms| *ms >= 0);
    let mut table =
        Table::new(&["id", "producer", "epoch", "state", "timeout_ms", "began", "partitions"]);
    table.push([
        json!(state.transactional_id.as_str()),
        json!(state.producer_id.0),
        json!(state.producer_epoch),
        json!(&*state.transaction_state),
        json!(state.transaction_timeout_ms),
        json!(began.and_then(time_text)),
        json!(partitions.collect::<Vec<_>>()),
    ]);
    table
}

/// A new producer with the same id makes the coordinator abort the open transaction.
fn fence(common: &Common, cluster: &mut Cluster, id: &str, confirm: Confirm) -> anyhow::Result<()> {
    let state = describe(cluster, id)?;
    if &*state.transaction_state != "Ongoing" {
        bail!(
            "transactional id {id} has no ongoing transaction: its state is {}",
            &*state.transaction_state
        );
    }
    let rows = rows_of(&state);
    if confirm.ask(&rows, "The transaction is aborted, and its producer is fenced.")? {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(string(id))))
            .with_transaction_timeout_ms(state.transaction_timeout_ms);
        until(cluster.timeout, || {
            let node = coordinator(cluster, id)?;
            let response = cluster.call(node, |_| request.clone())?;
            check(|| format!("transactional id {id}"), response.error_code, None)
        })?;
    }
    report(common, confirm.dry_run, &rows, ("transactions", "aborted"))
}

fn list_hanging(common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.refresh(None)?;
    let topics: Vec<Topic> = cluster.topics().values().cloned().collect();
    let (open, failures) = open_transactions(cluster, &topics);
    open_rows(&hanging(cluster, &topics, open)?).print(common.json)?;
    fail_with_last(failures)
}

/// The open transactions in the partitions of `topics`, and why some partitions are missing.
fn open_transactions(cluster: &mut Cluster, topics: &[Topic]) -> (Vec<Open>, Vec<Failure>) {
    let mut by_leader: BTreeMap<i32, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
    for topic in topics {
        for partition in &topic.partitions {
            let of_leader = by_leader.entry(partition.leader).or_default();
            of_leader.entry(&topic.name).or_default().push(partition.index);
        }
    }
    let mut open = Vec::new();
    let mut failures = Vec::new();
    for (leader, topics) in by_leader {
        let topic = |(name, indexes)| {
            TopicRequest::default().with_name(topic_name(name)).with_partition_indexes(indexes)
        };
        let request = DescribeProducersRequest::default()
            .with_topics(topics.into_iter().map(topic).collect());
        let response = cluster.call(leader, |_| request).map_err(|failure| failures.push(failure));
        for topic in response.into_iter().flat_map(|response| response.topics) {
            for partition in topic.partitions {
                let name = topic.name.as_str();
                let index = partition.partition_index;
                let what = || format!("producers of {name}-{index}");
                failures.extend(check(what, partition.error_code, None).err());
                let producers = partition.active_producers.into_iter();
                open.extend(producers.filter(|it| it.current_txn_start_offset >= 0).map(|it| {
                    Open {
                        topic: name.to_owned(),
                        partition: index,
                        leader,
                        start_offset: it.current_txn_start_offset,
                        producer: it.producer_id,
                        epoch: it.producer_epoch as i16,
                        coordinator_epoch: it.coordinator_epoch,
                        last_write_ms: it.last_timestamp,
                    }
                }));
            }
        }
    }
    (open, failures)
}

/// Those of the `open` transactions of `topics` that no coordinator will end. All coordinators must answer.
fn hanging(
    cluster: &mut Cluster,
    topics: &[Topic],
    mut open: Vec<Open>,
) -> Result<Vec<Open>, Failure> {
    if open.is_empty() {
        return Ok(open);
    }
    let producers = open.iter().map(|it| it.producer).collect();
    let request = ListTransactionsRequest::default().with_producer_id_filters(producers);
    let (listed, mut failures) = list(cluster, &request)?;
    failures.pop().map_or(Ok(()), Err)?;
    for Listed { id, producer, .. } in listed.iter().filter(|it| OPEN_STATES.contains(&&*it.state))
    {
        let known = describe(cluster, id)?.topics;
        let is_known = |open: &Open| {
            known
                .iter()
                .any(|it| *it.topic == *open.topic && it.partitions.contains(&open.partition))
        };
        open.retain(|open| open.producer != *producer || !is_known(open));
    }
    // A transaction may have ended before its coordinator was asked.
    let (still_open, _) = open_transactions(cluster, topics);
    let place = |it: &Open| (it.partition, it.start_offset);
    open.retain(|open| {
        still_open.iter().any(|it| place(it) == place(open) && it.topic == open.topic)
    });
    Ok(open)
}

fn open_rows(open: &[Open]) -> Table {
    let mut table =
        Table::new(&["topic", "partition", "start_offset", "producer", "epoch", "last_write"]);
    for it in open {
        table.push([
            json!(it.topic),
            json!(it.partition),
            json!(it.start_offset),
            json!(it.producer.0),
            json!(it.epoch),
            json!(time_text(it.last_write_ms)),
        ]);
    }
    table
}

impl Abort {
    fn hanging(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let (Some(name), Some(index), Some(offset)) =
            (&self.topic, self.partition, self.start_offset)
        else {
            unreachable!("clap requires all three without an id")
        };
        let mut topics = [cluster.topic(name)?];
        topics[0].partitions.retain(|partition| partition.index == index);
        let (mut open, failures) = open_transactions(cluster, &topics);
        fail_with_last(failures)?;
        open.retain(|it| it.start_offset == offset);
        if open.is_empty() {
            bail!("no open transaction begins at offset {offset} of {name}-{index}");
        }
        let open = hanging(cluster, &topics, open)?;
        let Some(found) = open.first() else {
            bail!(
                "the transaction at offset {offset} of {name}-{index} is not hanging: its coordinator will end it. To end it now, abort it by its transactional id"
            );
        };
        let rows = open_rows(&open);
        if self.confirm.ask(&rows, "read_committed consumers will never get its records.")? {
            write_abort_marker(cluster, found)?;
        }
        report(common, self.confirm.dry_run, &rows, ("transactions", "aborted"))
    }
}

fn write_abort_marker(cluster: &mut Cluster, open: &Open) -> Result<(), Failure> {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(topic_name(&open.topic))
        .with_partition_indexes(vec![open.partition]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(open.producer)
        .with_producer_epoch(open.epoch)
        .with_coordinator_epoch(open.coordinator_epoch.max(0))
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = cluster.call(open.leader, |_| request)?;
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let what = || format!("abort marker in {}-{}", open.topic, open.partition);
    topics.flat_map(|topic| &topic.partitions).try_for_each(|it| check(what, it.error_code, None))
}
