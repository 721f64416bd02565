//! Copies the logs of other leaders.
//!
//! A request is for all replicas that are ready to fetch from one leader and are in no other request. A replica is ready
//! again once it has stored the records of its last answer durably.

use super::broker_address;
use super::context::Context;
use super::follower_session::{Asking, Session};
use super::lanes::{LANES, Lanes, SHORT_POLL, long_poll};
use super::ranges;
use super::work::Source;
use crate::partition::Partition;
use crate::traffic::add;
use bytes::Bytes;
use flowstone_base::life::Stage;
use flowstone_base::node::Node;
use flowstone_batch::{BatchError, BatchHeader};
use flowstone_config::Settings;
use flowstone_links::{Address, CallError, Link, Links};
use flowstone_partition::{EpochEnd, FetchError, FetchPosition, Fetched, FetchedBatches};
use flowstone_raft::messages::{
    FetchPartition, FetchRequest, FetchTopic, FetchedPartition, FetchedTopic, ForgottenTopic,
    ReplicaEpoch,
};
use flowstone_runtime::{deadline, now, spawn, yield_now};
use flowstone_types::{LeaderEpoch, Offset, PartitionId};
use flowstone_wire::ErrorCode;
use foldhash::fast::FixedState;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// Other tasks get their turn after this many copied bytes.
const COPIED_AT_ONCE: usize = 1 << 20;

/// The answers that a response has.
type Answers = HashMap<PartitionId, FetchedPartition, FixedState>;

/// Fetches from all leaders until the node stops.
pub async fn run(context: Rc<Context>) {
    let work = &context.replicas.work;
    let mut fetchers: BTreeMap<Source, Rc<Fetcher>> = BTreeMap::new();
    let links = Links::new(format!("broker-{}", context.base.node.id), &context.to_brokers);
    let links = Rc::new(links);
    while context.base.life.stage() < Stage::Stopping {
        let more = work.fetches_wait.notified();
        ranges::ask(&context, &links);
        for source in work.sources() {
            fetchers.entry(source).or_insert_with(|| Rc::new(Fetcher::new(source))).send(&context);
        }
        more.await;
        yield_now().await; // One commit makes many logs durable: their replicas go into one request.
    }
}

/// Fetches from one leader.
struct Fetcher {
    source: Source,
    lanes: RefCell<Lanes>,
    links: RefCell<[Option<Link>; LANES]>,
    sessions: [RefCell<Session>; LANES],
    /// Whether the last request failed.
    is_failing: Cell<bool>,
}

/// A replica in a request.
struct Asked {
    partition: Rc<Partition>,
    position: FetchPosition,
}

impl Fetcher {
    fn new(source: Source) -> Self {
        Self {
            source,
            lanes: RefCell::default(),
            links: RefCell::default(),
            sessions: Default::default(),
            is_failing: Cell::new(false),
        }
    }

    /// Sends a request with all replicas that are ready, if there is a connection for it.
    fn send(self: &Rc<Self>, context: &Rc<Context>) {
        let Some(lane) = self.lanes.borrow().free() else { return };
        let asked = self.ready(context);
        if asked.is_empty() {
            return;
        }
        let listener = &context.base.view.config().inter_broker_listener;
        let Some(address) =
            broker_address::address(&context.base.view.image(), self.source.leader, listener)
        else {
            self.failed(&asked, format_args!("it has no listener {listener}"));
            return;
        };
        let link = self.link(context, lane, address);
        self.lanes.borrow_mut().sent(lane);
        let (fetcher, context) = (Rc::clone(self), Rc::clone(context));
        spawn(async move {
            let had_records = fetcher.fetch(&context, &link, lane, &asked).await;
            if had_records {
                until_stored(&context, &asked).await;
            }
            fetcher.lanes.borrow_mut().ended(lane, had_records);
            context.replicas.work.fetches_wait.notify_all();
        });
    }

    /// Takes the replicas that are ready.
    fn ready(&self, context: &Context) -> Vec<Asked> {
        let ids = context.replicas.work.take_fetches(self.source).into_iter();
        let mut seen = HashSet::with_capacity_and_hasher(ids.len(), FixedState::default());
        ids.filter(|id| seen.insert(*id))
            .filter_map(|id| {
                let partition = context.replicas.find(id)?;
                let is_in_isr = || {
                    let image = context.base.view.image();
                    image
                        .topics
                        .partition(id)
                        .is_some_and(|told| told.isr.contains(&context.base.node.id))
                };
                if partition.puts_fetch_off(is_in_isr) {
                    return None;
                }
                let position = partition.fetch_position()?;
                (position.leader == self.source.leader).then_some(Asked { partition, position })
            })
            .collect()
    }

    /// The link of a lane. There is a new one if the leader has moved.
    fn link(&self, context: &Context, lane: usize, address: Address) -> Link {
        let place = &mut self.links.borrow_mut()[lane];
        match place {
            Some(link) if *link.address() == address => link.clone(),
            _ => {
                let client_id = format!("broker-{}-fetcher-{lane}", context.base.node.id);
                place.insert(Link::new(address, client_id, &context.to_brokers)).clone()
            }
        }
    }

    /// Asks the leader, in the session of the lane. If the leader has lost that, it is asked again in full.
    async fn ask(
        &self,
        context: &Context,
        link: &Link,
        lane: usize,
        asked: &[Asked],
    ) -> Result<Answers, CallError> {
        let (config, session) = (context.base.view.config(), &self.sessions[lane]);
        let settings = &config.settings;
        let patience = Duration::from_millis(millis(settings.replica_socket_timeout_ms));
        let wait = wait(settings, Lanes::is_short(lane), asked.len());
        loop {
            let all = asked.iter().map(|asked| (asked.partition.id, wanted(settings, asked)));
            let asking = session.borrow_mut().ask(all);
            let response =
                link.call(&request(&context.base.node, settings, wait, &asking), patience).await;
            let response = response.inspect_err(|_| session.borrow_mut().failed())?;
            if response.error_code == 0 {
                let answers = by_partition(response.responses);
                session.borrow_mut().answered(response.session_id, answers.iter());
                return Ok(answers);
            }
            session.borrow_mut().failed();
            if !asking.is_incremental() {
                let error = ErrorCode::from_number(response.error_code);
                let why = error.map_or("an unknown error", ErrorCode::name).to_owned();
                return Err(CallError::Unsupported { to: link.address().clone(), why });
            }
        }
    }

    /// Sends one request, and gives its answers to the replicas. Returns whether there were records.
    async fn fetch(&self, context: &Context, link: &Link, lane: usize, asked: &[Asked]) -> bool {
        let mut answers = match self.ask(context, link, lane, asked).await {
            Ok(answers) => answers,
            Err(why) => {
                self.failed(asked, format_args!("{why}"));
                return false;
            }
        };
        if self.is_failing.replace(false) {
            info!(leader = self.source.leader.0, "fetching from this broker has resumed");
        }
        let (mut bytes, mut since) = (0, 0);
        for Asked { partition, position } in asked {
            let unchanged = || self.sessions[lane].borrow().unchanged(partition.id);
            let copied = if let Some(answer) = answers.remove(&partition.id).or_else(unchanged) {
                let by = format_args!("broker {}", self.source.leader.0);
                context.base.own_rights.note(answer.error_code, by, "ClusterAction on the cluster");
                take(partition, position, answer).await
            } else {
                partition.fetch_failed(position, FetchError::Other);
                0
            };
            bytes += copied;
            since += copied;
            if since >= COPIED_AT_ONCE {
                since = 0;
                yield_now().await;
            }
        }
        bytes > 0
    }

    /// The whole request failed. The replicas try again after `replica.fetch.backoff.ms`.
    fn failed(&self, asked: &[Asked], why: std::fmt::Arguments<'_>) {
        if !self.is_failing.replace(true) {
            warn!(
                leader = self.source.leader.0,
                partitions = asked.len(),
                "cannot fetch from this broker; will try again: {why}"
            );
        }
        for Asked { partition, position } in asked {
            partition.fetch_failed(position, FetchError::Other);
        }
    }
}

/// Keeps a lane until these replicas have stored their records, for at most [`SHORT_POLL`]. Their next fetch tells the leader
/// that they have the records, and producers wait for that fetch. If other replicas took the lane, the fetch might find none.
async fn until_stored(context: &Context, asked: &[Asked]) {
    let until = now().after(SHORT_POLL);
    for Asked { partition, .. } in asked {
        while partition.is_storing() {
            if deadline(until, context.replicas.work.fetches_wait.notified()).await.is_none() {
                return;
            }
        }
    }
}

/// A setting that is never negative in practice.
fn millis(setting: i32) -> u64 {
    setting.max(0).unsigned_abs().into()
}

/// How long a request for so many replicas waits at the leader.
fn wait(settings: &Settings, is_short: bool, replicas: usize) -> Duration {
    let usual = Duration::from_millis(millis(settings.replica_fetch_wait_ms_max));
    if is_short {
        return usual.min(SHORT_POLL);
    }
    if settings.replica_fetch_bytes_min > 1 {
        return usual; // Records wait for this time, too.
    }
    let lag = settings.replica_lag_time_ms_max.unsigned_abs();
    let limit = Duration::from_millis(lag.min(millis(settings.replica_socket_timeout_ms)) / 2);
    long_poll(usual, replicas, limit)
}

fn wanted(settings: &Settings, Asked { partition, position }: &Asked) -> FetchPartition {
    let mut wanted = FetchPartition {
        partition: partition.id.index,
        current_leader_epoch: position.leader_epoch.0,
        fetch_offset: position.offset.0,
        last_fetched_epoch: position.last_fetched_epoch.unwrap_or(LeaderEpoch::NONE).0,
        log_start_offset: position.log_start.0,
        partition_max_bytes: settings.replica_fetch_bytes_max,
        ..FetchPartition::default()
    };
    if settings.reads_from_near_replicas() {
        // Consumers read here. The leader then tells a new high watermark at once.
        wanted.high_watermark = position.high_watermark.0;
    }
    wanted
}

fn request(node: &Node, settings: &Settings, wait: Duration, asking: &Asking) -> FetchRequest {
    let topics = asking.named.chunk_by(|a, b| a.0.topic == b.0.topic).map(|named| FetchTopic {
        topic_id: named[0].0.topic,
        partitions: named.iter().map(|(_, wanted)| wanted.clone()).collect(),
        ..FetchTopic::default()
    });
    let forgotten =
        asking.forgotten.chunk_by(|a, b| a.topic == b.topic).map(|ids| ForgottenTopic {
            topic_id: ids[0].topic,
            partitions: ids.iter().map(|id| id.index).collect(),
            ..ForgottenTopic::default()
        });
    FetchRequest {
        replica_id: node.id.0,
        replica_state: ReplicaEpoch {
            replica_id: node.id.0,
            replica_epoch: node.broker_epoch(),
            ..ReplicaEpoch::default()
        },
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: settings.replica_fetch_bytes_min,
        max_bytes: settings.replica_fetch_response_bytes_max,
        session_id: asking.id,
        session_epoch: asking.epoch,
        topics: topics.collect(),
        forgotten_topics_data: forgotten.collect(),
        ..FetchRequest::default()
    }
}

fn by_partition(topics: Vec<FetchedTopic>) -> Answers {
    topics
        .into_iter()
        .flat_map(|topic| {
            let of_topic = move |partition: FetchedPartition| {
                (PartitionId { topic: topic.topic_id, index: partition.partition_index }, partition)
            };
            topic.partitions.into_iter().map(of_topic)
        })
        .collect()
}

/// Gives an answer to its replica. Returns the number of bytes of records.
pub(super) async fn take(
    partition: &Partition,
    asked: &FetchPosition,
    answer: FetchedPartition,
) -> usize {
    let fail = |error| {
        partition.fetch_failed(asked, error);
        0
    };
    match ErrorCode::from_number(answer.error_code) {
        Some(ErrorCode::None) => {}
        Some(ErrorCode::OffsetOutOfRange) => return fail(FetchError::OffsetOutOfRange),
        Some(ErrorCode::FencedLeaderEpoch) => return fail(FetchError::FencedLeaderEpoch),
        Some(
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::UnknownTopicId
            | ErrorCode::UnknownTopicOrPartition,
        ) => {
            partition.not_led_yet(asked);
            return 0;
        }
        other => {
            let error = other.map_or("an unknown error", ErrorCode::name);
            partition.cannot_copy(asked, format_args!("the leader answers {error}"));
            return 0;
        }
    }
    let records = answer.records.unwrap_or_default();
    let batches = match range(&records) {
        Ok(batches) => batches,
        Err(why) => {
            partition.cannot_copy(asked, why);
            return 0;
        }
    };
    if batches.is_some() && !partition.log.has_room() && !partition.log.room().await {
        partition.cannot_copy(asked, "its disk does not finish earlier writes");
        return 0;
    }
    let diverging = &answer.diverging_epoch;
    let diverging = (diverging.epoch >= 0).then_some(EpochEnd {
        epoch: LeaderEpoch(diverging.epoch),
        end: Offset(diverging.end_offset),
    });
    let fetched = Fetched {
        diverging,
        high_watermark: Offset(answer.high_watermark),
        log_start: Offset(answer.log_start_offset),
        batches,
    };
    let bytes = records.len();
    partition.fetched(asked, &fetched, records);
    add(&partition.traffic.replicated_in, bytes as u64);
    partition.has_received(bytes);
    bytes
}

/// The offsets of the whole batches. `None` if there are none.
fn range(records: &Bytes) -> Result<Option<FetchedBatches>, BatchError> {
    let mut range: Option<FetchedBatches> = None;
    let mut rest = &records[..];
    while !rest.is_empty() {
        let header = match BatchHeader::parse(rest) {
            Err(BatchError::Truncated { .. }) => break,
            parsed => parsed?,
        };
        let Some(behind) = rest.get(header.total_len()..) else { break };
        let base = range.map_or(header.base_offset, |range| range.base);
        range = Some(FetchedBatches { base, end: header.last_offset().plus(1) });
        rest = behind;
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::Timestamp;

    fn batch(base: i64, records: usize) -> Bytes {
        let mut builder = BatchBuilder::new(Offset(base));
        for _ in 0..records {
            builder.push(Timestamp(1), None, Some(b"value"), &[]);
        }
        builder.build()
    }

    #[test]
    fn only_whole_batches_count() {
        let (first, second) = (batch(5, 2), batch(7, 3));
        let both = Bytes::from([first.clone(), second].concat());
        let ends =
            |records: &Bytes| range(records).unwrap().map(|range| (range.base.0, range.end.0));
        assert_eq!(ends(&both), Some((5, 10)));
        assert_eq!(ends(&both.slice(..both.len() - 1)), Some((5, 7)));
        assert_eq!(ends(&first.slice(..20)), None);
        assert_eq!(ends(&Bytes::new()), None);
        assert!(range(&Bytes::from(vec![7; 100])).is_err());
    }
}
