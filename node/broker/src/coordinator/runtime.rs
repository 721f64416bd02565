//! What all kinds of coordinators share: loading, unloading, deadlines, appends and waiting answers.
//!
//! Each partition of an internal topic has a coordinator, on the shard that owns the partition. A [`Core`] connects one
//! pure crate to this file. Nothing is decided here.
//!
//! An append is refused at once or it is in the log. If records may be lost later, the coordinator is unloaded.

use super::log::{self, NotAppended, Replay};
use flowstone_base::cluster_view::ClusterView;
use flowstone_base::life::{Life, Stage};
use flowstone_base::peer_log::PeerLog;
use flowstone_coordinators::{Batching, Record, partition_for};
use flowstone_metadata::Image;
use flowstone_replicas::partition::{Partition, Uncommitted};
use flowstone_runtime::local::{self, Notify, Semaphore};
use flowstone_runtime::{deadline, now, sleep, spawn, wall_clock, yield_now};
use flowstone_state_memory::StateMemory;
use flowstone_store::{LogState, ReadError};
use flowstone_types::{Instant, Now, Offset, PartitionId, Uuid};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::Duration;
use tracing::{error, info, warn};

/// Partitions of one topic that a shard loads at a time. Each needs a few MiB meanwhile.
const LOADS_AT_ONCE: usize = 4;
/// The first pause before a log that could not be read is read again. It doubles up to the longest.
const LOAD_RETRY_MIN: Duration = Duration::from_millis(500);
const LOAD_RETRY_MAX: Duration = Duration::from_secs(30);

/// [`keep_time`] wakes at least this often, so that it notices when the process was paused.
const LOOK: Duration = Duration::from_secs(1);
/// If it wakes this much too late, the process was paused. No load keeps a shard busy for as long.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The pure state of one kind of coordinator. Its functions perform their effects through `shell`.
pub trait Core: Sized + 'static {
    /// The internal topic with its records.
    const TOPIC: &'static str;
    /// What it coordinates, for log lines.
    const SUBJECT: &'static str;
    /// Whether `max.message.bytes` of the topic limits its records.
    const HAS_SIZE_LIMIT: bool;
    /// The state while the log is read.
    type Loading: Replay;
    /// The answer to a request.
    type Answer: 'static;
    /// What all coordinators of this kind on a shard use.
    type Shared: Default + 'static;

    /// The log was read up to its `end`.
    fn loaded(loading: Self::Loading, end: Offset, shell: &Rc<Coordinator<Self>>) -> Self;
    /// Logs what was loaded.
    fn log_loaded(&self, partition: i32, took: Duration);
    /// When [`Core::time_out`] is due.
    fn due(&self) -> Instant;
    /// Handles its deadlines.
    fn time_out(&mut self, shell: &Rc<Coordinator<Self>>);
    /// Answers all requests that wait.
    fn resign(self, shell: &Coordinator<Self>);
    /// The process did not run for this long.
    fn paused(_: &Coordinators<Self>, _: Duration) {}
}

/// Why a coordinator does not serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unserved {
    /// It reads its log.
    Loading,
    /// Another broker leads the partition, its log failed, or the node stops.
    Elsewhere,
}

/// The coordinators of one kind on one shard.
pub struct Coordinators<C: Core> {
    by_partition: RefCell<BTreeMap<PartitionId, Rc<Coordinator<C>>>>,
    /// What they all use.
    pub context: Rc<Context<C>>,
}

/// What all coordinators of one kind on a shard use.
pub struct Context<C: Core> {
    /// The cluster's metadata and the configuration.
    pub view: Rc<ClusterView>,
    /// The node's memory for their state.
    pub memory: StateMemory,
    /// Limits the log lines that clients can cause.
    pub peer_log: PeerLog,
    /// What only this kind needs.
    pub shared: C::Shared,
    loads: Semaphore,
    /// When [`keep_time`] wakes next.
    alarm: Cell<Instant>,
    wake_earlier: Notify,
}

impl<C: Core> Coordinators<C> {
    /// Coordinators of no partition yet.
    pub fn new(view: Rc<ClusterView>, memory: StateMemory) -> Self {
        let context = Context {
            view,
            memory,
            peer_log: PeerLog::default(),
            shared: C::Shared::default(),
            loads: Semaphore::new(LOADS_AT_ONCE),
            alarm: Cell::default(),
            wake_earlier: Notify::new(),
        };
        Self { by_partition: RefCell::default(), context: Rc::new(context) }
    }

    /// The partition that holds the records of `key`. `None` until the topic exists.
    pub fn partition_of(image: &Image, key: &str) -> Option<PartitionId> {
        let topic = image.topics.named(C::TOPIC)?;
        let count = u32::try_from(topic.partition_count()).expect("it is counted in 31 bits");
        let index = i32::try_from(partition_for(key, count)).expect("below the count");
        Some(PartitionId { topic: topic.id, index })
    }

    /// This shard has begun or ceased to lead a partition of any topic.
    pub fn follow(&self, partition: &Rc<Partition>) {
        if &*partition.topic != C::TOPIC {
            return;
        }
        if partition.is_led() {
            self.take_over(Rc::clone(partition));
        } else {
            self.give_up(partition.id);
        }
    }

    /// Loads a partition, then serves.
    fn take_over(&self, partition: Rc<Partition>) {
        let id = partition.id;
        let coordinator = Rc::new(Coordinator {
            partition,
            context: Rc::clone(&self.context),
            state: RefCell::new(State::Loading),
            has_failed: Cell::new(false),
            waiting: RefCell::default(),
            next_request: Cell::new(0),
        });
        let before = self.by_partition.borrow_mut().insert(id, Rc::clone(&coordinator));
        if let Some(before) = before {
            before.unload();
        }
        spawn(coordinator.load());
    }

    /// Ends the coordinator of a partition, because another broker leads it now or its log failed.
    pub fn give_up(&self, id: PartitionId) {
        let before = self.by_partition.borrow_mut().remove(&id);
        let Some(before) = before else { return };
        if matches!(before.partition.log.state(), LogState::Failed(_)) {
            before.log_failed();
        } else if before.unload() {
            let subject = C::SUBJECT;
            let topic = C::TOPIC;
            info!(
                partition = id.index,
                "another broker coordinates the {subject} of this {topic} partition now"
            );
        }
    }

    /// Ends the coordinators of a deleted topic.
    pub fn forget_topic(&self, topic: Uuid) {
        for coordinator in self.all().iter().filter(|it| it.partition.id.topic == topic) {
            coordinator.unload();
            self.by_partition.borrow_mut().remove(&coordinator.partition.id);
        }
    }

    /// Ends all coordinators, because the node stops. Requests that wait are told to find another coordinator.
    pub fn resign(&self) {
        for coordinator in self.all() {
            coordinator.unload();
        }
    }

    /// All coordinators, whether they serve or not.
    pub fn all(&self) -> Vec<Rc<Coordinator<C>>> {
        self.by_partition.borrow().values().cloned().collect()
    }

    /// The coordinator of a partition, if it serves.
    pub fn serving(&self, id: PartitionId) -> Result<Rc<Coordinator<C>>, Unserved> {
        let coordinator = self.by_partition.borrow().get(&id).cloned();
        let coordinator = coordinator.ok_or(Unserved::Elsewhere)?;
        coordinator.read(|_| ())?;
        Ok(coordinator)
    }
}

/// Wakes a shard's coordinators of one kind at their deadlines, until the node stops.
pub async fn keep_time<C: Core>(coordinators: Rc<Coordinators<C>>, life: Rc<Life>) {
    let context = &coordinators.context;
    while life.stage() < Stage::Stopping {
        let earlier = context.wake_earlier.notified();
        // It is awake, so nobody has to wake it.
        context.alarm.set(Instant::default());
        let all = coordinators.all();
        let mut next = if all.is_empty() { Instant::NEVER } else { now().after(LOOK) };
        for coordinator in &all {
            if coordinator.due() <= now() {
                coordinator.tell(C::time_out);
            }
            next = next.min(coordinator.due());
        }
        if next <= now() {
            // Long work runs in steps, so that other tasks get their turn.
            yield_now().await;
            continue;
        }
        context.alarm.set(next);
        deadline(next, earlier).await;
        let late = now().since(next);
        if late >= PAUSE_MIN {
            C::paused(&coordinators, late);
        }
    }
}

enum State<C> {
    Loading,
    Serving(Box<C>),
    Gone,
}

/// The coordinator of one partition, for one leadership.
pub struct Coordinator<C: Core> {
    /// Its partition.
    pub partition: Rc<Partition>,
    /// What it shares with the others of its kind.
    pub context: Rc<Context<C>>,
    state: RefCell<State<C>>,
    /// An append had an unknown outcome. The coordinator is unloaded at the end of the turn.
    has_failed: Cell<bool>,
    waiting: RefCell<HashMap<u64, local::Sender<C::Answer>>>,
    next_request: Cell<u64>,
}

impl<C: Core> Coordinator<C> {
    /// Looks at the core.
    pub fn read<T>(&self, look: impl FnOnce(&C) -> T) -> Result<T, Unserved> {
        match &*self.state.borrow() {
            State::Serving(core) => Ok(look(core)),
            State::Loading => Err(Unserved::Loading),
            State::Gone => Err(Unserved::Elsewhere),
        }
    }

    /// Lets the core act. `None` if the coordinator does not serve.
    pub fn turn<T>(self: &Rc<Self>, act: impl FnOnce(&mut C, &Rc<Self>) -> T) -> Option<T> {
        let result = match &mut *self.state.borrow_mut() {
            State::Serving(core) => act(core, self),
            State::Loading | State::Gone => return None,
        };
        self.end_turn();
        Some(result)
    }

    /// The same without a result.
    pub fn tell(self: &Rc<Self>, act: impl FnOnce(&mut C, &Rc<Self>)) {
        self.turn(act);
    }

    fn end_turn(&self) {
        if self.has_failed.get() {
            self.log_failed();
        } else if self.due() < self.context.alarm.get() {
            self.context.wake_earlier.notify_all();
        }
    }

    fn due(&self) -> Instant {
        self.read(C::due).unwrap_or(Instant::NEVER)
    }

    /// `offsets.commit.timeout.ms` from now: how long a client waits for its write.
    pub fn commit_deadline(&self) -> Instant {
        let ms = self.context.view.config().settings.offsets_commit_timeout_ms;
        now().after(Duration::from_millis(ms.unsigned_abs().into()))
    }

    /// Whether this coordinator was not replaced. The commit of a write shows the same, so only answers without one need it.
    pub async fn is_current(&self) -> bool {
        let until = self.commit_deadline();
        !self.partition.has_followers() || self.partition.confirm_leadership(until).await.is_ok()
    }

    /// Numbers a request, which the core must answer once.
    pub fn expect_answer(&self) -> (u64, impl Future<Output = C::Answer> + use<C>) {
        let (sender, answer) = local::oneshot();
        let id = self.next_request.get();
        self.next_request.set(id + 1);
        self.waiting.borrow_mut().insert(id, sender);
        (id, async { answer.await.expect("every request is answered, at the latest by unloading") })
    }

    /// Answers a request.
    pub fn answer(&self, id: u64, answer: C::Answer) {
        let waiting = self.waiting.borrow_mut().remove(&id);
        // The connection may be gone. The request was carried out all the same.
        drop(waiting.expect("a request is answered once").send(answer));
    }

    /// Appends records during a turn. Returns the offset after them.
    pub fn append(&self, records: &[Record], batching: Batching) -> Result<Offset, NotAppended> {
        let appended = match self.context.view.settings(self.partition.id.topic) {
            Ok(settings) if !self.has_failed.get() => {
                let mut rules = settings.coordinator_rules();
                if !C::HAS_SIZE_LIMIT {
                    log::admit(records, &mut rules);
                }
                if batching == Batching::One {
                    log::admit_together(records, &mut rules);
                }
                log::append(&self.partition, records, batching, &rules)
            }
            Ok(_) | Err(_) => Err(NotAppended::LogFailed),
        };
        self.has_failed.set(matches!(appended, Err(NotAppended::LogFailed)));
        appended
    }

    /// Waits until the log is committed up to `end`. If that may never be, it unloads the coordinator and returns false.
    /// `stalled` is called when the disk is full.
    pub fn committed(
        self: &Rc<Self>,
        end: Offset,
        stalled: fn(&mut C, &Rc<Self>),
    ) -> impl Future<Output = bool> + use<C> {
        let coordinator = Rc::clone(self);
        let mut committed = self.partition.committed(end);
        async move {
            loop {
                match committed.await {
                    Some(Ok(())) => return true,
                    // The records are written once there is space, so the state in memory stays right.
                    Some(Err(Uncommitted::Stalled)) => {
                        coordinator.tell(stalled);
                        committed = coordinator.partition.committed(end);
                    }
                    // It is unknown whether the records survive, so the state in memory may be wrong.
                    Some(Err(Uncommitted::Lost)) | None => {
                        coordinator.log_failed();
                        return false;
                    }
                }
            }
        }
    }

    fn log_failed(&self) {
        if self.unload() {
            let subject = C::SUBJECT;
            let topic = C::TOPIC;
            warn!(
                partition = self.partition.id.index,
                "this broker no longer coordinates the {subject} of this {topic} partition: its log failed"
            );
        }
    }

    /// Stops coordinating, and answers the requests that wait. Returns whether there was anything to stop.
    fn unload(&self) -> bool {
        match self.state.replace(State::Gone) {
            State::Serving(core) => core.resign(self),
            State::Loading => {}
            State::Gone => return false,
        }
        true
    }

    /// Reads the log. After an error of the host or the disk it tries again: this broker still leads, so no other one
    /// serves this partition. `None` if the coordinator is gone.
    async fn replay(&self) -> Option<(C::Loading, Offset)> {
        let partition = self.partition.id.index;
        let subject = C::SUBJECT;
        let may_pass = |error: &ReadError| {
            matches!(error, ReadError::Storage(_))
                || (matches!(error, ReadError::Corrupt { .. }) && self.partition.may_be_repaired())
        };
        let mut pause = LOAD_RETRY_MIN;
        loop {
            let place = self.context.loads.acquire().await;
            let replayed = log::replay(&self.partition).await;
            drop(place);
            if !matches!(&*self.state.borrow(), State::Loading) {
                return None; // The node stops, or this broker no longer leads.
            }
            match replayed {
                Ok(replayed) => return Some(replayed),
                Err(why) if why.downcast_ref().is_some_and(may_pass) => {
                    error!(partition, ?pause, "cannot load {subject}; will try again: {why:#}");
                }
                Err(why) => {
                    error!(partition, "cannot load {subject}: {why:#}");
                    *self.state.borrow_mut() = State::Gone;
                    return None;
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(LOAD_RETRY_MAX);
        }
    }

    /// Loads the partition, then serves. That does not wait for other replicas, which may be missing for long.
    async fn load(self: Rc<Self>) {
        let began = now();
        let Some((loading, end)) = self.replay().await else { return };
        let core = C::loaded(loading, end, &self);
        core.log_loaded(self.partition.id.index, now().since(began));
        *self.state.borrow_mut() = State::Serving(Box::new(core));
        self.end_turn();
    }
}

/// The time, for a core.
pub fn time() -> Now {
    Now { clock: now(), wall: wall_clock() }
}
