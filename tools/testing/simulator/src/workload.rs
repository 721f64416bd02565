//! Clients of a simulated broker: producers and consumers; each tells the history what it saw.
//!
//! A client never gives up while faults last, except a producer without idempotence, which stops
//! after a few tries so as not to write one record for ever. Once the faults are mended, each client
//! must be served, and soon. What breaks a promise is a panic: the trace ends there.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::sim::{Control, MachineId};
use flowstone_runtime::{local, now, random_u64, sleep, wall_clock};
use flowstone_types::Instant;
use flowstone_wire::ErrorCode;

use crate::client::{
    commit_request, create_request, find_coordinator_request, init_request, offset_fetch_request,
    produce_request,
};
use crate::consumers::Consumer;
use crate::link::{ANSWER_WITHIN, Link};
use crate::records::Style;
use crate::seeds::Stats;
use flowstone_history::{Commits, PartitionHistory, RecordId, Retention, Violation};

/// The topic that all clients use.
pub(crate) const TOPIC: &str = "ledger";
/// How long a client of a healthy broker may go without being served: it may have to give up a dead
/// connection first, and a second one that was made while the broker started.
const SERVED_WITHIN: Duration = Duration::from_secs(15);
/// Questions for the first record from a time on, when everything was read back.
const LOOKUPS: usize = 10;
/// Tries of a producer without idempotence.
const PLAIN_ATTEMPTS: u32 = 3;
/// Records of a batch, at most.
const BATCH_RECORDS_MAX: u64 = 5;
/// A round of faults ends within this time after a node's start, unless the node is slow to stop.
const HURRIES_FOR: Duration = Duration::from_millis(2_500);
/// After that time, the pauses of clients are so many times longer.
const SLOWDOWN: u64 = 10;

/// How much there is to do, and with what.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What the records of each partition are like.
    pub partitions: Vec<Style>,
    /// Producers; every third one is without idempotence.
    pub producers: u32,
    /// A client's pause between two requests, at most.
    pub pause_max: Duration,
    /// The topic's replicas.
    pub replicas: i16,
    /// The topic's configs.
    pub configs: Vec<(&'static str, String)>,
}

/// Who is to be served: a producer, or a consumer in each of its partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Client {
    Producer(u32),
    Consumer(u32, i32),
}

/// What all clients share.
pub struct Workload {
    pub(crate) control: Control,
    pub(crate) plan: Plan,
    pub(crate) servers: Rc<[SocketAddr]>,
    partitions: RefCell<BTreeMap<i32, PartitionHistory>>,
    commits: RefCell<BTreeMap<i32, Commits>>,
    pub(crate) stopping: Cell<bool>,
    running: Cell<u32>,
    /// Since when the broker and its network are well; and who was served since.
    well_since: Cell<Instant>,
    served: RefCell<BTreeSet<Client>>,
    /// Until when the clients work at the pace of the plan.
    hurries_until: Cell<Instant>,
    /// Tells the newest leader epoch of a partition.
    epochs: OnceCell<Box<dyn Fn(i32) -> i32>>,
}

impl Workload {
    /// Nothing done yet, against these brokers.
    pub fn new(control: Control, plan: Plan, servers: &[SocketAddr]) -> Rc<Self> {
        let numbers = || 0..plan.partitions.len() as i32;
        let limit = |key: &str| {
            let value = plan.configs.iter().find(|(name, _)| *name == key).map(|(_, value)| value);
            value.map(|value| value.parse::<u64>().expect("a limit"))
        };
        let retention = Retention {
            ms: limit("retention.ms").map(u64::cast_signed),
            bytes: limit("retention.bytes"),
        };
        let partitions = numbers().map(|p| (p, PartitionHistory::new(retention))).collect();
        let commits = numbers().map(|p| (p, Commits::default())).collect();
        Rc::new(Self {
            control,
            plan,
            servers: servers.into(),
            partitions: RefCell::new(partitions),
            commits: RefCell::new(commits),
            stopping: Cell::new(false),
            running: Cell::new(0),
            well_since: Cell::new(Instant::NEVER),
            served: RefCell::default(),
            hurries_until: Cell::new(Instant::NEVER),
            epochs: OnceCell::new(),
        })
    }

    /// Lets the consumers name the leader epoch of a partition, as Kafka's do (KIP-320). A leader that does not know of its
    /// successor then refuses them.
    pub fn know_epochs(&self, epoch_of: impl Fn(i32) -> i32 + 'static) {
        assert!(self.epochs.set(Box::new(epoch_of)).is_ok(), "they are told once");
    }

    /// Faults come during `time`, and in the round after it. The clients then slow down until the next call, because a long wait
    /// under the full load takes most of a run's CPU time, and shows nothing new.
    pub fn hurry(&self, time: Duration) {
        self.hurries_until.set(now().after(time + HURRIES_FOR));
    }

    /// The pause of a client between two requests.
    pub(crate) async fn rest(&self) {
        let factor = if now() < self.hurries_until.get() { 1 } else { SLOWDOWN };
        pause(factor * self.plan.pause_max.as_millis() as u64).await;
    }

    /// The leader epoch for a request; -1 for none.
    pub(crate) fn leader_epoch(&self, partition: i32) -> i32 {
        self.epochs.get().map_or(-1, |epoch_of| epoch_of(partition))
    }

    /// The tasks of all clients: to be spawned on machines of their own.
    pub fn clients(self: &Rc<Self>) -> Vec<impl Future<Output = ()> + 'static> {
        let producers = (0..self.plan.producers).map(Client::Producer);
        let consumers = self.consumers().map(|number| Client::Consumer(number, 0));
        let clients: Vec<_> = producers.chain(consumers).collect();
        self.running.set(clients.len() as u32);
        let run = |client| {
            let all = Rc::clone(self);
            async move {
                match client {
                    Client::Producer(number) => all.produce(number).await,
                    Client::Consumer(number, _) => {
                        let partitions = all.read_by(number);
                        Consumer::new(Rc::clone(&all), number, partitions).run().await;
                    }
                }
                all.running.set(all.running.get() - 1);
            }
        };
        clients.into_iter().map(run).collect()
    }

    /// One for each partition; and one more for all, where one broker leads them all.
    fn consumers(&self) -> std::ops::Range<u32> {
        0..self.numbers().end as u32 + u32::from(self.is_alone())
    }

    /// Whether there is a single broker.
    pub(crate) fn is_alone(&self) -> bool {
        self.servers.len() == 1
    }

    /// The partitions of a consumer. The last one reads all of them.
    fn read_by(&self, consumer: u32) -> std::ops::Range<i32> {
        let one = consumer as i32..consumer as i32 + 1;
        if one.start == self.numbers().end { self.numbers() } else { one }
    }

    /// Notes that a client was served.
    pub(crate) fn served(&self, client: Client) {
        self.served.borrow_mut().insert(client);
    }

    /// Whether everything was well at `asked`, and ever since.
    pub(crate) fn is_well_since(&self, asked: Instant) -> bool {
        asked >= self.well_since.get()
    }

    /// The broker and its network are well from now on: returns once every client was served.
    pub async fn all_are_served(&self) {
        self.served.take();
        self.well_since.set(now());
        let end = now().after(SERVED_WITHIN);
        let producers = (0..self.plan.producers).map(Client::Producer);
        let of = |number| self.read_by(number).map(move |it| Client::Consumer(number, it));
        let mut waiting: Vec<_> = producers.chain(self.consumers().flat_map(of)).collect();
        while !waiting.is_empty() {
            assert!(
                now() < end,
                "not served within {SERVED_WITHIN:?} by a healthy broker: {waiting:?}"
            );
            sleep(Duration::from_millis(10)).await;
            waiting.retain(|client| !self.served.borrow().contains(client));
        }
    }

    /// The topic's partitions.
    pub(crate) fn numbers(&self) -> std::ops::Range<i32> {
        0..self.plan.partitions.len() as i32
    }

    /// Asks the clients to finish what they have begun, and waits for them.
    pub async fn stop(&self) {
        self.stopping.set(true);
        while self.running.get() > 0 {
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Records sent, and records acknowledged.
    pub fn counts(&self) -> Stats {
        let partitions = self.partitions.borrow();
        let counts = partitions.values().map(PartitionHistory::counts);
        let (sent, acknowledged) =
            counts.fold((0, 0), |all, one| (all.0 + one.0 as u64, all.1 + one.1 as u64));
        Stats { sent, acknowledged, ..Stats::default() }
    }

    /// Makes the topic; it is there afterwards.
    pub async fn create_topic(&self) {
        self.create_like_it(TOPIC, self.numbers().end).await;
    }

    /// Creates a topic with the same configs and as many replicas.
    pub async fn create_like_it(&self, name: &str, partitions: i32) {
        let configs: Vec<_> = self.plan.configs.iter().map(|it| (it.0, &*it.1)).collect();
        let request = create_request(name, partitions, self.plan.replicas, &configs);
        let mut link = Link::new(&self.servers);
        loop {
            if let Some(response) = link.ask(5, &request).await {
                let result = &response.topics[0];
                match code(result.error_code) {
                    ErrorCode::None | ErrorCode::TopicAlreadyExists => return,
                    code if code.is_retriable() => {
                        self.control.note(format_args!("create: {code:?}"));
                    }
                    // Not all brokers have joined the cluster yet.
                    ErrorCode::InvalidReplicationFactor if !self.is_alone() => {}
                    code => panic!("cannot create the topic: {code:?}, {:?}", result.error_message),
                }
            }
            pause(100).await;
        }
    }

    async fn produce(&self, number: u32) {
        let idempotent = number % 3 != 2;
        let mut link = Link::new(&self.servers);
        let mut identity = None;
        if idempotent {
            let given = link.have_done(1, &init_request(None, 60_000), |it| it.error_code).await;
            identity = Some((given.producer_id.0, given.producer_epoch));
        }
        let mut next = vec![0_u32; self.plan.partitions.len()];
        while !self.stopping.get() {
            let partition = (random_u64() % next.len() as u64) as i32;
            let first = next[partition as usize];
            let count = 1 + (random_u64() % BATCH_RECORDS_MAX) as u32;
            let ids = (first..first + count).map(|n| RecordId { producer: number, number: n });
            self.send(&mut link, number, partition, ids.collect(), identity).await;
            next[partition as usize] += count;
            self.rest().await;
        }
    }

    /// Sends one batch until its fate is known, or until a producer without identity gives up.
    async fn send(
        &self,
        link: &mut Link,
        number: u32,
        partition: i32,
        ids: Vec<RecordId>,
        identity: Option<(i64, i16)>,
    ) {
        let batch = self.plan.partitions[partition as usize].batch(ids, identity);
        let request = produce_request(TOPIC, partition, batch.bytes.clone());
        let mut attempts = 0;
        loop {
            attempts += 1;
            self.with(partition, |history| batch.sending(history));
            let asked = now();
            let was_served = self.served.borrow().contains(&Client::Producer(number));
            let response = link.ask(8, &request).await;
            // Its connection is not dead then.
            if was_served && self.is_alone() && self.is_well_since(asked) {
                let is_in_time = now().since(asked) < ANSWER_WITHIN;
                assert!(
                    is_in_time,
                    "not served within {ANSWER_WITHIN:?}: a request of producer {number}"
                );
            }
            if let Some(response) = response {
                let answer = &response.responses[0].partition_responses[0];
                match code(answer.error_code) {
                    ErrorCode::None => {
                        for (id, offset) in batch.placed(answer.base_offset) {
                            self.check(partition, |history| history.acknowledged(id, offset));
                        }
                        self.served(Client::Producer(number));
                        return;
                    }
                    // A former leader lacks what its successor has acknowledged. This client tries any broker after a
                    // broken connection; Kafka's never go back to an older leader epoch (KIP-320).
                    ErrorCode::OutOfOrderSequenceNumber
                        if !self.is_alone() && self.leave_former_leader(link, partition).await => {}
                    // One batch is under way at a time, so the broker knows where each is.
                    code @ (ErrorCode::OutOfOrderSequenceNumber
                    | ErrorCode::DuplicateSequenceNumber
                    | ErrorCode::UnknownProducerId
                    | ErrorCode::InvalidProducerEpoch) => {
                        let answer = format!("{code:?}");
                        let record = batch.first();
                        self.check(partition, |_| {
                            Err::<(), _>(Violation::Forgotten { record, answer })
                        });
                    }
                    code if code.is_retriable() => {
                        self.control.note(format_args!("produce: {code:?}"));
                        link.find_leader(partition).await;
                    }
                    code => panic!("produce: {code:?}, {:?}", answer.error_message),
                }
            }
            if identity.is_none() && attempts == PLAIN_ATTEMPTS {
                return;
            }
            pause(100).await;
        }
    }

    async fn leave_former_leader(&self, link: &mut Link, partition: i32) -> bool {
        let acknowledged = self.with(partition, |history| history.acknowledged_end());
        link.leave_former_leader(partition, acknowledged).await
    }

    /// Commits a position of a partition, as the one member of its group.
    pub(crate) async fn commit(&self, link: &mut Link, partition: i32, position: i64) {
        if position <= self.commits.borrow()[&partition].floor() {
            return;
        }
        let request = commit_request(&group(partition), TOPIC, partition, position);
        loop {
            self.with_commits(partition, |commits| commits.committing(position));
            if let Some(response) = link.ask(7, &request).await {
                match code(response.topics[0].partitions[0].error_code) {
                    ErrorCode::None => break,
                    code if code.is_retriable() => {
                        self.control.note(format_args!("commit: {code:?}"));
                        self.find_coordinator(link, partition).await;
                    }
                    code => panic!("commit: {code:?}"),
                }
            } else {
                self.with_commits(partition, |commits| commits.unanswered(position));
            }
            pause(100).await;
        }
        self.with_commits(partition, |commits| commits.committed(position));
    }

    /// Asks who coordinates the group: that makes the topic of offsets, where there is none.
    async fn find_coordinator(&self, link: &mut Link, partition: i32) {
        if let Some(response) = link.ask(3, &find_coordinator_request(&group(partition))).await
            && response.error_code == 0
        {
            link.go_to(&response.host, response.port);
        }
    }

    /// Asks for what is committed; `None` where that is not to be had now.
    pub(crate) async fn committed(&self, link: &mut Link, partition: i32) -> Option<()> {
        let request = offset_fetch_request(&group(partition), TOPIC, partition);
        let floor = self.with_commits(partition, |commits| commits.floor());
        let response = link.ask(5, &request).await?;
        let place = response.topics.first().map(|topic| &topic.partitions[0]);
        if response.error_code != 0 || place.is_none_or(|place| place.error_code != 0) {
            self.control.note(format_args!("fetch of a commit: {response:?}"));
            if !self.is_alone() {
                self.find_coordinator(link, partition).await;
            }
            return None; // The coordinator is still loading.
        }
        let offset = place.map_or(-1, |place| place.committed_offset);
        let checked = self.with_commits(partition, |commits| commits.is(floor, offset));
        if let Err(violation) = checked {
            panic!("group of partition {partition}: {violation}");
        }
        Some(())
    }

    /// The clients are done and the broker is well: reads everything and judges it.
    pub async fn final_check(self: &Rc<Self>) {
        for partition in self.numbers() {
            let mut reader = Consumer::new(Rc::clone(self), u32::MAX, [partition].into_iter());
            let log = reader.whole().await;
            self.check(partition, |history| history.is_all(&log));
            for _ in 0..LOOKUPS.min(log.len()) {
                let (_, near) = log[random_u64() as usize % log.len()];
                let time = self.with(partition, |history| history.time_of(near)).unwrap_or(0);
                let time = (time + (random_u64() % 2) as i64).max(0);
                while reader.look_up(partition, time).await.is_none() {
                    pause(100).await;
                }
            }
            let mut link = Link::new(&self.servers);
            while self.committed(&mut link, partition).await.is_none() {
                self.find_coordinator(&mut link, partition).await;
                pause(100).await;
            }
        }
    }

    /// The high watermark of a partition, as far as anybody was told.
    pub(crate) fn watermark(&self, partition: i32) -> i64 {
        self.with(partition, |history| history.watermark())
    }

    /// Judges where a partition starts.
    pub(crate) fn starts_at(&self, partition: i32, start: i64) {
        self.check(partition, |history| history.starts_at(start, wall_clock().0));
    }

    /// Judges an answer to the question for the first record from a time on.
    pub(crate) fn judge_time(&self, partition: i32, floor: i64, time: i64, found: Option<i64>) {
        self.check(partition, |history| history.first_since(floor, time, found, wall_clock().0));
    }

    pub(crate) fn with<T>(&self, partition: i32, f: impl FnOnce(&mut PartitionHistory) -> T) -> T {
        let mut partitions = self.partitions.borrow_mut();
        f(partitions.get_mut(&partition).expect("a partition of the topic"))
    }

    fn with_commits<T>(&self, partition: i32, f: impl FnOnce(&mut Commits) -> T) -> T {
        f(self.commits.borrow_mut().get_mut(&partition).expect("a partition of the topic"))
    }

    pub(crate) fn check<T>(
        &self,
        partition: i32,
        f: impl FnOnce(&mut PartitionHistory) -> Result<T, Violation>,
    ) -> T {
        self.with(partition, f)
            .unwrap_or_else(|violation| panic!("{TOPIC}-{partition}: {violation}"))
    }
}

fn group(partition: i32) -> String {
    format!("readers-{partition}")
}

/// The error with this number.
pub fn code(number: i16) -> ErrorCode {
    ErrorCode::from_number(number).expect("one of Kafka's error codes")
}

pub(crate) async fn pause(ms_max: u64) {
    sleep(Duration::from_micros(random_u64() % (ms_max * 1_000 + 1))).await;
}

/// Starts a task on a machine. The receiver gets its result.
pub(crate) fn start_on<T: 'static>(
    control: &Control,
    machine: MachineId,
    task: impl Future<Output = T> + 'static,
) -> local::Receiver<T> {
    let (done, ended) = local::oneshot();
    control.spawn_on(machine, async move { drop(done.send(task.await)) });
    ended
}
