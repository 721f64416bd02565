//! The group coordinators: the shell of node/coordinators.
//!
//! Each partition of `__consumer_offsets` has a coordinator, on the shard that owns the partition. It gives
//! requests, the time and the outcome of its writes to the pure core. Then it does what the core says: append
//! these records, answer that request. Nothing is decided here.

use super::group_log::{self, NotAppended};
use flowstone_base::cluster_view::ClusterView;
use flowstone_base::life::{Life, Stage};
use flowstone_base::peer_log::PeerLog;
use flowstone_base::settings::TopicSettings;
use flowstone_config::Settings;
use flowstone_coordinators::{
    Answer, Batching, Config, Effect, Error, GroupFigures, Groups, Input, Loading, OffsetFetch,
    Record, Request, RequestId, WriteId,
};
use flowstone_replicas::partition::{Partition, Uncommitted};
use flowstone_runtime::local::{self, Notify, Semaphore};
use flowstone_runtime::{deadline, now, sleep, spawn, wall_clock, yield_now};
use flowstone_store::{LogState, ReadError};
use flowstone_types::{CONSUMER_OFFSETS, Instant, Now, Offset, PartitionId, Uuid};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use tracing::{debug, error, info, warn};

/// Partitions that one shard loads at a time. Each needs a few MiB meanwhile.
const LOADS_AT_ONCE: usize = 4;
/// The first pause before a log that could not be read is read again. It doubles up to the longest.
const LOAD_RETRY_MIN: Duration = Duration::from_millis(500);
const LOAD_RETRY_MAX: Duration = Duration::from_secs(30);

/// Committed offsets that a scrape looks at before other tasks get their turn: about 0.1 ms.
const LOOKED_AT_ONCE: usize = 1000;
/// [`keep_time`] wakes at least this often, so that it notices when the process was paused.
const LOOK: Duration = Duration::from_secs(1);
/// If it wakes this much too late, the process was paused. No load keeps a shard busy for as long.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The coordinators of one shard.
pub struct Coordinators {
    by_partition: RefCell<BTreeMap<PartitionId, Rc<Coordinator>>>,
    alarm: Rc<Alarm>,
    loads: Semaphore,
    peer_log: Rc<PeerLog>,
    /// See [`Config::log_bytes_min`].
    log_bytes_min: u64,
}

/// When [`keep_time`] wakes next, and a way to wake it earlier.
#[derive(Default)]
struct Alarm {
    set_for: Cell<Instant>,
    earlier: Notify,
}

impl Alarm {
    fn ring_by(&self, at: Instant) {
        if at < self.set_for.get() {
            self.earlier.notify_all();
        }
    }
}

impl Coordinators {
    /// Coordinators of no partition yet.
    pub fn new(log_bytes_min: u64) -> Self {
        Self {
            by_partition: RefCell::default(),
            alarm: Rc::default(),
            loads: Semaphore::new(LOADS_AT_ONCE),
            peer_log: Rc::default(),
            log_bytes_min,
        }
    }

    /// Starts to coordinate the groups of a partition that this shard took over. It loads the partition, then
    /// serves.
    pub fn take_over(&self, partition: Rc<Partition>, topic: Rc<TopicSettings>, all: &Settings) {
        let coordinator = Rc::new(Coordinator {
            commit_timeout: Duration::from_millis(
                all.offsets_commit_timeout_ms.unsigned_abs().into(),
            ),
            partition,
            topic: RefCell::new(topic),
            state: RefCell::new(State::Loading),
            waiting: RefCell::default(),
            mark: Cell::default(),
            next_request: Cell::new(0),
            alarm: Rc::clone(&self.alarm),
            peer_log: Rc::clone(&self.peer_log),
        });
        let id = coordinator.partition.id;
        let before = self.by_partition.borrow_mut().insert(id, Rc::clone(&coordinator));
        if let Some(before) = before {
            before.unload();
        }
        let config = Config { log_bytes_min: self.log_bytes_min, ..group_config(all) };
        spawn(coordinator.load(config, self.loads.clone()));
    }

    /// Ceases to coordinate the groups of a partition, because another broker leads it now or its log failed.
    pub fn give_up(&self, id: PartitionId) {
        let before = self.by_partition.borrow_mut().remove(&id);
        let Some(before) = before else { return };
        if matches!(before.partition.log.state(), LogState::Failed(_)) {
            before.log_failed();
        } else if before.unload() {
            info!(
                partition = id.index,
                "another broker coordinates the groups of this {CONSUMER_OFFSETS} partition now"
            );
        }
    }

    /// Applies the changed configs of a partition's topic.
    pub fn reconfigure(&self, id: PartitionId, topic: &Rc<TopicSettings>) {
        if let Some(coordinator) = self.of(id) {
            *coordinator.topic.borrow_mut() = Rc::clone(topic);
        }
    }

    /// Notes that a topic was deleted. Offsets committed for it are deleted. If it is `__consumer_offsets`
    /// itself, so are the groups.
    pub fn topic_deleted(&self, id: Uuid) {
        for coordinator in self.all() {
            if coordinator.partition.id.topic == id {
                coordinator.unload();
                self.by_partition.borrow_mut().remove(&coordinator.partition.id);
            } else {
                coordinator.feed(Input::TopicDeleted);
            }
        }
    }

    /// Gives up all groups, because the node stops. Members that wait for others are told to find another
    /// coordinator.
    pub fn resign(&self) {
        for coordinator in self.all() {
            coordinator.unload();
        }
    }

    /// What metrics tell of all groups that are loaded. Requests go on meanwhile.
    pub async fn figures(&self) -> Vec<GroupFigures> {
        let mut all: Vec<GroupFigures> = Vec::new();
        for coordinator in self.all() {
            let mut after = None;
            loop {
                let step = match &*coordinator.state.borrow() {
                    State::Serving(groups) => groups.figures_after(after.as_ref(), LOOKED_AT_ONCE),
                    State::Loading | State::Gone => Vec::new(),
                };
                let Some(last) = step.last() else { break };
                after = Some(last.id.clone());
                all.extend(step);
                yield_now().await;
            }
        }
        all
    }

    fn all(&self) -> Vec<Rc<Coordinator>> {
        self.by_partition.borrow().values().cloned().collect()
    }

    /// Asks the coordinator of one partition. Committed offsets come from [`Self::fetch_offsets`].
    pub fn ask(&self, id: PartitionId, request: Request) -> impl Future<Output = Answer> + use<> {
        assert!(!matches!(request, Request::Fetch(_)), "offsets need a confirmed leadership");
        let coordinator = self.of(id);
        async move {
            match coordinator {
                Some(coordinator) => coordinator.ask(request).await,
                None => request.refused(Error::NotCoordinator),
            }
        }
    }

    /// Fetches the offsets of several groups of one partition, one after the other. One confirmation of the leadership counts
    /// for all of them.
    pub fn fetch_offsets(
        &self,
        id: PartitionId,
        fetches: Vec<OffsetFetch>,
    ) -> impl Future<Output = Vec<Answer>> + use<> {
        let coordinator = self.of(id);
        async move {
            let current = match coordinator {
                Some(coordinator) if coordinator.is_current().await => Some(coordinator),
                Some(_) | None => None,
            };
            let mut answers = Vec::with_capacity(fetches.len());
            for request in fetches.into_iter().map(Request::Fetch) {
                if !answers.is_empty() {
                    yield_now().await;
                }
                answers.push(match &current {
                    Some(coordinator) => coordinator.ask(request).await,
                    None => request.refused(Error::NotCoordinator),
                });
            }
            answers
        }
    }

    fn of(&self, id: PartitionId) -> Option<Rc<Coordinator>> {
        self.by_partition.borrow().get(&id).cloned()
    }
}

/// Wakes a shard's coordinators at their deadlines, until the node stops.
pub async fn keep_time(coordinators: Rc<Coordinators>, view: Rc<ClusterView>, life: Rc<Life>) {
    let alarm = &coordinators.alarm;
    while life.stage() < Stage::Stopping {
        let earlier = alarm.earlier.notified();
        // It is awake, so nobody has to wake it.
        alarm.set_for.set(Instant::default());
        let image = view.image();
        let exists = |name: &str, id: Uuid| {
            image.topics.named(name).is_some_and(|topic| id.is_zero() || topic.id == id)
        };
        let all = coordinators.all();
        let mut next = if all.is_empty() { Instant::NEVER } else { now().after(LOOK) };
        for coordinator in &all {
            if coordinator.next_deadline() <= now() {
                coordinator.decide(|groups, effects| groups.tick(time(), &exists, effects));
            }
            next = next.min(coordinator.next_deadline());
        }
        if next <= now() {
            // A long clean-up runs in steps, so that other tasks get their turn.
            yield_now().await;
            continue;
        }
        alarm.set_for.set(next);
        deadline(next, earlier).await;
        let late = now().since(next);
        if late >= PAUSE_MIN {
            warn!(
                ?late,
                "this process was paused: the sessions of group members are extended by that time"
            );
            for coordinator in coordinators.all() {
                coordinator.feed(Input::StoodStill { time: late });
            }
        }
    }
}

enum State {
    Loading,
    Serving(Box<Groups>),
    /// The partition failed or was deleted, or the node stops.
    Gone,
}

/// The coordinator of one partition's groups.
struct Coordinator {
    partition: Rc<Partition>,
    topic: RefCell<Rc<TopicSettings>>,
    /// `offsets.commit.timeout.ms`: how long a client waits for its write.
    commit_timeout: Duration,
    state: RefCell<State>,
    waiting: RefCell<HashMap<RequestId, local::Sender<Answer>>>,
    /// The log end at the last `MarkEnd`. `DropBeforeMark` deletes what is before it.
    mark: Cell<Offset>,
    next_request: Cell<u64>,
    alarm: Rc<Alarm>,
    peer_log: Rc<PeerLog>,
}

impl Coordinator {
    fn next_deadline(&self) -> Instant {
        match &*self.state.borrow() {
            State::Serving(groups) => groups.next_deadline(),
            State::Loading | State::Gone => Instant::NEVER,
        }
    }

    /// Whether this coordinator may tell committed offsets: only once it knows that it was not replaced.
    /// Its successor may have newer ones, and a consumer would read those records twice.
    async fn is_current(&self) -> bool {
        let until = now().after(self.commit_timeout);
        !self.partition.has_followers() || self.partition.confirm_leadership(until).await.is_ok()
    }

    /// Asks at once. The answer may take a rebalance or a commit.
    fn ask(self: &Rc<Self>, request: Request) -> impl Future<Output = Answer> + use<> {
        let refused = match &*self.state.borrow() {
            State::Loading => Some(Error::CoordinatorLoadInProgress),
            State::Gone => Some(Error::NotCoordinator),
            State::Serving(_) => None,
        };
        let too_late = too_late(&request);
        let (sender, answer) = local::oneshot();
        let id = RequestId(self.next_request.get());
        self.next_request.set(id.0 + 1);
        if let Some(error) = refused {
            drop(sender.send(request.refused(error)));
        } else {
            self.waiting.borrow_mut().insert(id, sender);
            self.feed(Input::Request { id, request });
        }
        let until = now().after(self.commit_timeout);
        let coordinator = Rc::clone(self);
        async move {
            let answered = match too_late {
                None => answer.await,
                Some(too_late) => {
                    let Some(answered) = deadline(until, answer).await else {
                        coordinator.feed(Input::TimedOut { id });
                        return too_late;
                    };
                    answered
                }
            };
            answered.expect("every request is answered, at the latest by unloading")
        }
    }

    /// Gives the core an input, and performs its effects.
    fn feed(self: &Rc<Self>, input: Input) {
        self.decide(|groups, effects| groups.handle(time(), input, effects));
    }

    /// Lets the core decide, and performs its effects. The core is then told their outcome.
    fn decide(self: &Rc<Self>, decide: impl FnOnce(&mut Groups, &mut Vec<Effect>)) {
        let mut inputs = VecDeque::new();
        let mut effects = Vec::new();
        match &mut *self.state.borrow_mut() {
            State::Serving(groups) => decide(groups, &mut effects),
            State::Loading | State::Gone => return,
        }
        self.perform(effects, &mut inputs);
        self.follow(inputs);
    }

    /// Tells the core the outcome of its effects, until there is nothing more to tell.
    fn follow(self: &Rc<Self>, mut inputs: VecDeque<Input>) {
        while let Some(input) = inputs.pop_front() {
            let mut effects = Vec::new();
            match &mut *self.state.borrow_mut() {
                State::Serving(groups) => groups.handle(time(), input, &mut effects),
                State::Loading | State::Gone => return,
            }
            self.perform(effects, &mut inputs);
        }
        self.alarm.ring_by(self.next_deadline());
    }

    fn perform(self: &Rc<Self>, effects: Vec<Effect>, inputs: &mut VecDeque<Input>) {
        let mut failed = false;
        for effect in effects {
            match effect {
                Effect::Answer { id, answer } => self.answer(id, answer),
                Effect::MarkEnd => self.mark.set(self.partition.log.log_end()),
                Effect::DropBeforeMark => self.drop_before_mark(),
                // Unloading answers the requests that wait for this write.
                Effect::Append { .. } if failed => {}
                Effect::Append { write, records, batching } => {
                    match self.append(write, &records, batching) {
                        Ok(()) => {}
                        Err(NotAppended::Refused(refusal)) => {
                            inputs.push_back(Input::Refused { write, refusal });
                        }
                        Err(NotAppended::LogFailed) => failed = true,
                    }
                }
            }
        }
        if failed {
            self.log_failed();
        }
    }

    fn answer(&self, id: RequestId, answer: Answer) {
        let waiting = self.waiting.borrow_mut().remove(&id);
        // The connection may be gone. The request was carried out all the same.
        drop(waiting.expect("a request is answered once").send(answer));
    }

    fn append(
        self: &Rc<Self>,
        write: WriteId,
        records: &[Record],
        batching: Batching,
    ) -> Result<(), NotAppended> {
        let mut rules = self.topic.borrow().coordinator_rules();
        if batching == Batching::Again {
            group_log::admit(records, &mut rules);
        }
        let end = group_log::append(&self.partition, records, batching, &rules, &self.peer_log)?;
        self.report_commit(write, end);
        Ok(())
    }

    /// Tells the core once the log is committed up to `end`, where this write ends.
    fn report_commit(self: &Rc<Self>, write: WriteId, end: Offset) {
        let coordinator = Rc::clone(self);
        let mut committed = self.partition.committed(end);
        // The task of a later write may run before this one. That is harmless: a commit covers everything below
        // its end, so both writes are committed. The core ignores the second report.
        spawn(async move {
            loop {
                match committed.await {
                    Some(Ok(())) => return coordinator.feed(Input::Durable { through: write }),
                    // The records are written once there is space, so the state in memory stays right.
                    Some(Err(Uncommitted::Stalled)) => {
                        coordinator.feed(Input::Stalled);
                        committed = coordinator.partition.committed(end);
                    }
                    // It is unknown whether the records survive, so the state in memory may be wrong.
                    Some(Err(Uncommitted::Lost)) | None => return coordinator.log_failed(),
                }
            }
        });
    }

    /// Everything that is still needed is behind the mark and durable. Retention removes the segments before
    /// it.
    fn drop_before_mark(&self) {
        let (partition, to) = (Rc::clone(&self.partition), self.mark.get());
        spawn(async move {
            let index = partition.id.index;
            match partition.log.advance_log_start(to).await {
                Ok(start) => {
                    debug!(partition = index, %start, "shortened a log of {CONSUMER_OFFSETS}");
                }
                Err(why) => warn!(
                    partition = index,
                    "cannot delete old records of this {CONSUMER_OFFSETS} partition; will try again when it has grown: {why}"
                ),
            }
        });
    }

    fn log_failed(&self) {
        if self.unload() {
            warn!(
                partition = self.partition.id.index,
                "this broker no longer coordinates the groups of this {CONSUMER_OFFSETS} partition: its log failed"
            );
        }
    }

    /// Stops coordinating, and answers the requests that wait. Returns whether there was anything to stop.
    fn unload(&self) -> bool {
        let before = self.state.replace(State::Gone);
        if let State::Serving(groups) = before {
            let mut effects = Vec::new();
            groups.unload(&mut effects);
            for effect in effects {
                if let Effect::Answer { id, answer } = effect {
                    self.answer(id, answer);
                }
            }
            return true;
        }
        matches!(before, State::Loading)
    }

    /// Reads the log. After an error of the host or the disk it tries again: this broker still leads, so no other one serves
    /// these groups. `None` if the coordinator is gone.
    async fn replay(&self, loads: &Semaphore) -> Option<(Loading, Offset)> {
        let partition = self.partition.id.index;
        let mut pause = LOAD_RETRY_MIN;
        loop {
            let place = loads.acquire().await;
            let replayed = group_log::replay(&self.partition).await;
            drop(place);
            if !matches!(&*self.state.borrow(), State::Loading) {
                return None; // The node stops, or this broker no longer leads.
            }
            match replayed {
                Ok(replayed) => return Some(replayed),
                Err(why) if matches!(why.downcast_ref(), Some(ReadError::Storage(_))) => {
                    error!(partition, ?pause, "cannot load groups; will try again: {why:#}");
                }
                Err(why) => {
                    error!(partition, "cannot load groups: {why:#}");
                    *self.state.borrow_mut() = State::Gone;
                    return None;
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(LOAD_RETRY_MAX);
        }
    }

    /// Loads the partition, then serves. That does not wait for other replicas, which may be missing for long.
    async fn load(self: Rc<Self>, config: Config, loads: Semaphore) {
        let began = now();
        let Some((loading, end)) = self.replay(&loads).await else { return };
        let mut effects = Vec::new();
        let has_uncommitted = loading.has_uncommitted();
        let groups = loading.finish(config, time(), &mut effects);
        if !groups.is_empty() {
            let took = now().since(began);
            info!(
                partition = self.partition.id.index,
                groups = groups.len(),
                ?took,
                "loaded groups"
            );
        }
        *self.state.borrow_mut() = State::Serving(Box::new(groups));
        if has_uncommitted {
            self.report_commit(WriteId::UNCOMMITTED, end);
        }
        let mut inputs = VecDeque::new();
        self.perform(effects, &mut inputs);
        self.follow(inputs);
    }
}

/// The answer if a write takes longer than `offsets.commit.timeout.ms`. It is Kafka's `REQUEST_TIMED_OUT`,
/// mapped to errors that old clients can handle. `None` for requests that may wait for other members: they have
/// no such limit.
fn too_late(request: &Request) -> Option<Answer> {
    let error = match request {
        Request::Commit(_)
        | Request::TxnCommit(_)
        | Request::DeleteOffsets(_)
        | Request::DeleteGroups(_) => Error::CoordinatorNotAvailable,
        Request::Fetch(_) => Error::NotCoordinator,
        Request::Join(_)
        | Request::Sync(_)
        | Request::Heartbeat(_)
        | Request::Leave(_)
        | Request::Describe(_)
        | Request::List(_) => return None,
    };
    Some(request.refused(error))
}

fn time() -> Now {
    Now { clock: now(), wall: wall_clock() }
}

/// The settings of the group coordinators.
fn group_config(settings: &Settings) -> Config {
    Config {
        session_timeout_ms_min: settings.group_session_timeout_ms_min,
        session_timeout_ms_max: settings.group_session_timeout_ms_max,
        initial_rebalance_delay_ms: settings.group_initial_rebalance_delay_ms,
        group_size_max: settings.group_size_max,
        offset_metadata_max: settings.offset_metadata_bytes_max,
        offsets_retention_ms: i64::from(settings.offsets_retention_minutes) * 60_000,
        cleanup_interval_ms: settings.offsets_retention_check_interval_ms,
        ..Config::default()
    }
}

#[cfg(test)]
mod tests;
