//! Copies the logs of other leaders.
//!
//! A replica that is ready joins a connection to its leader, and stays there while the leader has nothing for it. It leaves with
//! records or an error, and is ready again once it has stored the records durably. So a round costs what has changed.
//!
//! Invariant: before a request is sent, the replicas that no longer follow this leader in this epoch have left. The leader takes
//! each request as a fetch of all replicas in the session.

use super::answers::take;
use super::broker_address;
use super::context::Context;
use super::follower_session::{Answer, Asking, Session};
use super::lanes::{FEW_REPLICAS, LANES, Lanes, SHORT, SHORT_POLL, long_poll};
use super::ranges;
use super::work::Source;
use crate::partition::Partition;
use bytes::Bytes;
use flowstone_base::life::Stage;
use flowstone_base::node::Node;
use flowstone_config::Settings;
use flowstone_links::{Address, CallError, Link, Links};
use flowstone_partition::{FetchError, FetchPosition};
use flowstone_raft::messages::{
    FetchPartition, FetchRequest, FetchTopic, FetchedPartition, FetchedTopic, ForgottenTopic,
    ReplicaEpoch,
};
use flowstone_runtime::{deadline, now, spawn, yield_now};
use flowstone_types::{LeaderEpoch, Offset, PartitionId};
use flowstone_wire::ErrorCode;
use foldhash::fast::FixedState;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// Other tasks get their turn after this many copied bytes.
const COPIED_AT_ONCE: usize = 1 << 20;
/// The high watermark of a follower that does not tell it.
const UNTOLD: Offset = Offset(i64::MAX);

/// Fetches from all leaders until the node stops. `links` are for requests that do not wait.
pub async fn run(context: Rc<Context>, links: Rc<Links>) {
    let work = &context.replicas.work;
    let mut fetchers: BTreeMap<Source, Rc<Fetcher>> = BTreeMap::new();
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
    /// The replicas of each lane whose throttle must be asked again after the response.
    throttled: [RefCell<Vec<PartitionId>>; LANES],
    /// Whether the last request failed.
    is_failing: Cell<bool>,
}

impl Fetcher {
    fn new(source: Source) -> Self {
        Self {
            source,
            lanes: RefCell::default(),
            links: RefCell::default(),
            sessions: Default::default(),
            throttled: Default::default(),
            is_failing: Cell::new(false),
        }
    }

    fn has_replicas(&self, lane: usize) -> bool {
        self.sessions[lane].borrow().count() > 0
    }

    /// Adds the replicas that are ready to a lane, if one is free, and sends the requests of all free lanes that have replicas.
    fn send(self: &Rc<Self>, context: &Rc<Context>) {
        let Some(lane) = self.lanes.borrow().for_ready(|lane| self.has_replicas(lane)) else {
            return;
        };
        if lane != SHORT && self.lanes.borrow().is_free(SHORT) {
            self.release(context, SHORT);
        }
        self.admit(context, lane);
        for lane in 0..LANES {
            if self.lanes.borrow().is_free(lane) && self.has_replicas(lane) {
                self.begin(context, lane);
            }
        }
    }

    /// Lets the replicas of a lane that has no request go on in any lane.
    fn release(&self, context: &Context, lane: usize) {
        if !self.has_replicas(lane) {
            return;
        }
        let all = self.sessions[lane].borrow_mut().remove_all();
        if all.len() > FEW_REPLICAS {
            self.close_session(context, lane);
        }
        for (id, _) in all {
            context.replicas.work.fetch(self.source, id);
        }
    }

    /// Lets the leader free the memory of a lane's session. The connection stays, because producers would wait for a new one.
    fn close_session(&self, context: &Context, lane: usize) {
        let (closing, link) =
            (self.sessions[lane].take().close(), self.links.borrow()[lane].clone());
        let Some((closing, link)) = closing.zip(link) else { return };
        let settings = &context.base.view.config().settings;
        let request = request(&context.base.node, settings, Duration::ZERO, &closing);
        let patience = Duration::from_millis(millis(settings.replica_socket_timeout_ms));
        // After an error, the session ends with its connection.
        spawn(async move { drop(link.call(&request, patience).await) });
    }

    /// Looks at the replicas that have changed. Those that are ready and in no lane join `free`.
    fn admit(&self, context: &Context, free: usize) {
        let ids = context.replicas.work.take_fetches(self.source).into_iter();
        let mut seen = HashSet::with_capacity_and_hasher(ids.len(), FixedState::default());
        // If consumers read here, the leader tells a new high watermark at once.
        let tells_high_watermark = context.base.view.config().settings.reads_from_near_replicas();
        let asks = |it: FetchPosition| (it.leader_epoch, it.offset, it.last_fetched_epoch);
        for id in ids.filter(|id| seen.insert(*id)) {
            let partition = context.replicas.find(id);
            let position = partition.as_ref().and_then(|it| self.position(context, it));
            let mut lane = free;
            for (at, session) in self.sessions.iter().enumerate() {
                let known = session.borrow().position(id);
                match known {
                    Some(known) if position.map(asks) == Some(asks(known)) => lane = at,
                    Some(_) => session.borrow_mut().remove(id),
                    None => {}
                }
            }
            let Some((partition, mut position)) = partition.zip(position) else { continue };
            if !tells_high_watermark {
                position.high_watermark = UNTOLD;
            }
            self.sessions[lane].borrow_mut().put(id, position);
            if partition.may_be_put_off() {
                self.throttled[lane].borrow_mut().push(id);
            }
        }
    }

    /// What a replica asks this leader for. `None` if it does not fetch from this leader now.
    fn position(&self, context: &Context, partition: &Partition) -> Option<FetchPosition> {
        let is_in_isr = || {
            let image = context.base.view.image();
            let told = image.topics.partition(partition.id);
            told.is_some_and(|told| told.isr.contains(&context.base.node.id))
        };
        let position = partition.fetch_position()?;
        (position.leader == self.source.leader && !partition.puts_fetch_off(is_in_isr))
            .then_some(position)
    }

    /// Sends the request of a lane.
    fn begin(self: &Rc<Self>, context: &Rc<Context>, lane: usize) {
        let listener = &context.base.view.config().inter_broker_listener;
        let Some(address) =
            broker_address::address(&context.base.view.image(), self.source.leader, listener)
        else {
            self.throttled[lane].borrow_mut().clear();
            self.failed(context, lane, format_args!("it has no listener {listener}"));
            return;
        };
        let link = self.link(context, lane, address);
        self.lanes.borrow_mut().take(lane);
        let (fetcher, context) = (Rc::clone(self), Rc::clone(context));
        spawn(async move {
            let (storing, work) =
                (fetcher.fetch(&context, &link, lane).await, &context.replicas.work);
            for id in fetcher.throttled[lane].take() {
                work.fetch(fetcher.source, id);
            }
            let mut kept = lane;
            if !storing.is_empty() {
                kept = fetcher.keep_lane(&context, lane);
                until_stored(&context, &storing).await;
            }
            fetcher.lanes.borrow_mut().ended(kept, !storing.is_empty());
            work.fetch_on(fetcher.source);
        });
    }

    /// The response of a lane had records. Returns the lane that is kept for the fetch that reports them. The other replicas go on
    /// meanwhile, if there is a lane for them.
    fn keep_lane(&self, context: &Context, lane: usize) -> usize {
        if self.sessions[lane].borrow().count() <= FEW_REPLICAS {
            self.release(context, lane);
            return lane;
        }
        let kept = self.lanes.borrow_mut().swap(lane, |lane| self.has_replicas(lane));
        if kept != lane {
            context.replicas.work.fetch_on(self.source);
        }
        kept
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
    ) -> Result<Vec<Answer>, CallError> {
        let (config, session) = (context.base.view.config(), &self.sessions[lane]);
        let settings = &config.settings;
        let patience = Duration::from_millis(millis(settings.replica_socket_timeout_ms));
        let wait = wait(settings, lane == SHORT, session.borrow().count());
        loop {
            let asking = session.borrow_mut().ask(lane == SHORT);
            let response =
                link.call(&request(&context.base.node, settings, wait, &asking), patience).await;
            let response = response.inspect_err(|_| session.borrow_mut().failed())?;
            if response.error_code == 0 {
                let answers = by_partition(response.responses);
                return Ok(session.borrow_mut().answered(&asking, response.session_id, answers));
            }
            session.borrow_mut().failed();
            if !asking.is_incremental() {
                let error = ErrorCode::from_number(response.error_code);
                let why = error.map_or("an unknown error", ErrorCode::name).to_owned();
                return Err(CallError::Unsupported { to: link.address().clone(), why });
            }
        }
    }

    /// Sends one request, and gives its answers to the replicas. Returns those that got records.
    async fn fetch(&self, context: &Context, link: &Link, lane: usize) -> Vec<Rc<Partition>> {
        let answers = match self.ask(context, link, lane).await {
            Ok(answers) => answers,
            Err(why) => {
                self.failed(context, lane, format_args!("{why}"));
                return Vec::new();
            }
        };
        if self.is_failing.replace(false) {
            info!(leader = self.source.leader.0, "fetching from this broker has resumed");
        }
        let (session, mut storing, mut since) = (&self.sessions[lane], Vec::new(), 0);
        for (id, answer) in answers {
            let Some(position) = session.borrow().position(id) else { continue };
            let stays = answer.as_ref().is_some_and(|answer| {
                answer.error_code == 0 && answer.records.as_ref().is_none_or(Bytes::is_empty)
            });
            let partition = context.replicas.find(id);
            if !stays || partition.is_none() {
                session.borrow_mut().remove(id);
            }
            let Some(partition) = partition else { continue };
            let Some(answer) = answer else {
                partition.fetch_failed(&position, FetchError::Other);
                continue;
            };
            let by = format_args!("broker {}", self.source.leader.0);
            context.base.own_rights.note(answer.error_code, by, "ClusterAction on the cluster");
            let copied = take(&partition, &position, answer).await;
            if stays && partition.replica().fetch_position().is_none() {
                session.borrow_mut().remove(id); // It truncates its log.
            }
            if copied > 0 {
                storing.push(partition);
            }
            since += copied;
            if since >= COPIED_AT_ONCE {
                since = 0;
                yield_now().await;
            }
        }
        storing
    }

    /// The whole request of a lane failed. Its replicas try again after `replica.fetch.backoff.ms`.
    fn failed(&self, context: &Context, lane: usize, why: std::fmt::Arguments<'_>) {
        let all = self.sessions[lane].borrow_mut().remove_all();
        if !self.is_failing.replace(true) {
            warn!(
                leader = self.source.leader.0,
                partitions = all.len(),
                "cannot fetch from this broker; will try again: {why}"
            );
        }
        for (id, position) in all {
            if let Some(partition) = context.replicas.find(id) {
                partition.fetch_failed(&position, FetchError::Other);
            }
        }
    }
}

/// Keeps a lane until these replicas have stored their records, for at most [`SHORT_POLL`]. Their next fetch tells the leader
/// that they have the records, and producers wait for that fetch. If other replicas took the lane, the fetch might find none.
async fn until_stored(context: &Context, storing: &[Rc<Partition>]) {
    let until = now().after(SHORT_POLL);
    for partition in storing {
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

fn wanted(settings: &Settings, id: PartitionId, position: &FetchPosition) -> FetchPartition {
    FetchPartition {
        partition: id.index,
        current_leader_epoch: position.leader_epoch.0,
        fetch_offset: position.offset.0,
        last_fetched_epoch: position.last_fetched_epoch.unwrap_or(LeaderEpoch::NONE).0,
        log_start_offset: position.log_start.0,
        partition_max_bytes: settings.replica_fetch_bytes_max,
        high_watermark: position.high_watermark.0,
        ..FetchPartition::default()
    }
}

fn request(node: &Node, settings: &Settings, wait: Duration, asking: &Asking) -> FetchRequest {
    let topics = asking.named.chunk_by(|a, b| a.0.topic == b.0.topic).map(|named| FetchTopic {
        topic_id: named[0].0.topic,
        partitions: named.iter().map(|(id, position)| wanted(settings, *id, position)).collect(),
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

fn by_partition(
    topics: Vec<FetchedTopic>,
) -> impl Iterator<Item = (PartitionId, FetchedPartition)> {
    topics.into_iter().flat_map(|topic| {
        let of_topic = move |partition: FetchedPartition| {
            (PartitionId { topic: topic.topic_id, index: partition.partition_index }, partition)
        };
        topic.partitions.into_iter().map(of_topic)
    })
}
