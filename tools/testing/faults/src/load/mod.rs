//! Load on one topic, whose history is judged: producers, readers from the earliest offset, commits.
//!
//! Separate from the scenarios, which all need it. A record's value names its topic and partition, its time, its
//! producer and its number there; the bytes behind them, its key and its headers follow from these, so whatever lands in
//! another place, or changes, shows. Clients never give up while faults last; a broken promise is kept
//! for [`Load::verdict`], and ends the client that saw it. About 100 bytes of memory a record, until
//! retention takes it.

mod by_time;
mod content;
mod produce;
mod read;
mod route;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use flowstone_client::Error;
use flowstone_history::{Commits, PartitionHistory, Retention, Violation};
use flowstone_wire::ErrorCode;
use hdrhistogram::Histogram;

use self::route::{Leaders, Route, To};
use crate::client::{Client, accept_existing, create_topic};

/// A client that was cut off tries again after this.
const AGAIN_AFTER: Duration = Duration::from_millis(50);
/// How long the topic's creation, and the reading of everything, may meet with errors.
const SETTLE_MAX: Duration = Duration::from_mins(1);
/// Longest latency that is told apart, in microseconds.
const LATENCY_US_MAX: u64 = 600_000_000;

/// Which producers carry an identity (KIP-98), so that a retry is not stored twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Identity {
    /// All.
    Idempotent,
    /// All but every third one.
    Mixed,
}

/// How much there is to do, and with what.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The topic, which the load makes.
    pub topic: String,
    /// Its partitions.
    pub partitions: i32,
    /// Its configs.
    pub configs: Vec<(&'static str, String)>,
    /// Threads that produce, each with a connection of its own.
    pub producers: u32,
    /// Who of them is idempotent.
    pub identity: Identity,
    /// Requests that a producer has under way at once, at most.
    pub in_flight: u32,
    /// Records of a batch, at most.
    pub batch_records_max: u32,
    /// Bytes of a record's value, at most (and a head of some 30).
    pub value_bytes_max: usize,
    /// How far the times that records carry may be from now.
    pub times_within: Duration,
    /// A producer's pause after its requests were answered.
    pub pause: Duration,
    /// Threads that read from the earliest offset on and commit how far they came.
    pub readers: u32,
    /// How long an answer may take before the client takes another connection.
    pub answer_within: Duration,
}

impl Default for Plan {
    /// A few hundred small requests a second.
    fn default() -> Self {
        Self {
            topic: "ledger".to_owned(),
            partitions: 4,
            configs: Vec::new(),
            producers: 4,
            identity: Identity::Mixed,
            in_flight: 5,
            batch_records_max: 10,
            value_bytes_max: 200,
            times_within: Duration::from_mins(10),
            pause: Duration::from_millis(10),
            readers: 1,
            answer_within: Duration::from_secs(5),
        }
    }
}

/// What a load came to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Records sent.
    pub sent: u64,
    /// Records acknowledged.
    pub acknowledged: u64,
    /// Records in the log at the end.
    pub there: u64,
}

/// Clients at work. Dropped, they stop; their history goes with them.
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

struct Shared {
    route: Route,
    plan: Plan,
    partitions: Vec<Mutex<Partition>>,
    latency_us: Mutex<Histogram<u64>>,
    /// Records, of each producer.
    acknowledged: Vec<AtomicU64>,
    refusals: Mutex<BTreeSet<String>>,
    stopping: AtomicBool,
    broken: Mutex<Option<String>>,
}

/// What is known of one partition.
struct Partition {
    /// Records.
    acknowledged: u64,
    last_acknowledged: Instant,
    /// The longest time between two acknowledgements since [`Load::take_longest_gap`].
    longest_gap: Duration,
    /// The leader epoch in which the high watermark was told last; -1 on a single node.
    watermark_epoch: i32,
    history: PartitionHistory,
    commits: Commits,
}

impl Partition {
    fn new(plan: &Plan) -> Self {
        let limit = |key: &str| {
            let value = plan.configs.iter().find(|(name, _)| *name == key).map(|(_, value)| value);
            value.map(|value| value.parse::<i64>().expect("a number")).filter(|limit| *limit >= 0)
        };
        let ms = limit("retention.ms");
        let bytes = limit("retention.bytes");
        let retention = Retention { ms, bytes: bytes.map(i64::cast_unsigned) };
        let history = PartitionHistory::new(retention);
        Self {
            acknowledged: 0,
            last_acknowledged: Instant::now(),
            longest_gap: Duration::ZERO,
            watermark_epoch: -1,
            history,
            commits: Commits::default(),
        }
    }

    fn end_gap(&mut self) {
        self.longest_gap = self.longest_gap.max(self.last_acknowledged.elapsed());
        self.last_acknowledged = Instant::now();
    }
}

impl Load {
    /// Makes the topic, and starts.
    pub fn start(address: SocketAddr, plan: Plan) -> anyhow::Result<Self> {
        make_topic(address, &plan)?;
        Ok(Self::begin(Route::One(address), plan))
    }

    /// Starts on a topic that the cluster of these brokers has. The clients follow its leaders, and each producer keeps
    /// to one partition.
    pub fn follow(brokers: &BTreeMap<i32, SocketAddr>, plan: Plan) -> Self {
        let load = Self::begin(Route::Cluster(Leaders::new(brokers.clone())), plan);
        for &broker in brokers.values() {
            let shared = Arc::clone(&load.shared);
            std::thread::spawn(move || {
                shared.route.watch(broker, &shared.plan.topic, || shared.over());
            });
        }
        load
    }

    fn begin(route: Route, plan: Plan) -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("bounds in order");
        let shared = Arc::new(Shared {
            route,
            partitions: (0..plan.partitions).map(|_| Mutex::new(Partition::new(&plan))).collect(),
            latency_us: Mutex::new(histogram),
            acknowledged: (0..plan.producers).map(|_| AtomicU64::new(0)).collect(),
            refusals: Mutex::default(),
            stopping: AtomicBool::new(false),
            broken: Mutex::new(None),
            plan,
        });
        let mut clients = Vec::new();
        for number in 0..shared.plan.producers {
            let shared = Arc::clone(&shared);
            clients.push(std::thread::spawn(move || produce::run(&shared, number)));
        }
        for number in 0..shared.plan.readers {
            let shared = Arc::clone(&shared);
            clients.push(std::thread::spawn(move || read::run(&shared, number)));
        }
        Self { shared, clients }
    }

    /// Records that were acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.of_each().iter().sum()
    }

    /// The same of each producer.
    fn of_each(&self) -> Vec<u64> {
        self.shared.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Waits until the first record of all is acknowledged.
    pub fn wait_for_first(&self, at_most: Duration) -> anyhow::Result<Duration> {
        self.wait_until(at_most, || match self.acknowledged() {
            0 => Err("there is no first record".to_owned()),
            _ => Ok(()),
        })
    }

    /// Waits until so many more records are acknowledged, and one of each producer; an error after `at_most`.
    pub fn wait_for_more(&self, records: u64, at_most: Duration) -> anyhow::Result<Duration> {
        let before = self.of_each();
        let goal = before.iter().sum::<u64>() + records;
        self.wait_until(at_most, || {
            let now = self.of_each();
            if now.iter().sum::<u64>() < goal {
                return Err(format!("fewer than {records} records"));
            }
            match before.iter().zip(&now).position(|(before, now)| before == now) {
                Some(producer) => Err(format!("nothing of producer {producer}")),
                None => Ok(()),
            }
        })
    }

    /// Waits until each producer and each partition has one more record that is acknowledged.
    pub fn wait_for_all(&self, at_most: Duration) -> anyhow::Result<Duration> {
        let of_partitions = || {
            let partitions = self.shared.partitions.iter();
            partitions.map(|partition| lock(partition).acknowledged).collect::<Vec<_>>()
        };
        let before = of_partitions();
        let producers = self.wait_for_more(1, at_most)?;
        let partitions = self.wait_until(at_most, || {
            match before.iter().zip(of_partitions()).position(|(before, now)| *before == now) {
                Some(partition) => Err(format!("nothing in partition {partition}")),
                None => Ok(()),
            }
        })?;
        Ok(producers + partitions)
    }

    /// Waits until readers are told of more records in each partition.
    pub fn wait_for_reads(&self, at_most: Duration) -> anyhow::Result<Duration> {
        let watermarks = || self.shared.partitions.iter().map(|it| lock(it).history.watermark());
        let before: Vec<_> = watermarks().collect();
        self.wait_until(at_most, || {
            match before.iter().zip(watermarks()).position(|(before, now)| *before == now) {
                Some(partition) => Err(format!("nothing is read of partition {partition}")),
                None => Ok(()),
            }
        })
    }

    /// The longest time without an acknowledgement that a partition had since the last call.
    pub fn take_longest_gap(&self) -> Duration {
        let gaps = self.shared.partitions.iter().map(|partition| {
            let mut partition = lock(partition);
            partition.end_gap();
            std::mem::take(&mut partition.longest_gap)
        });
        gaps.max().unwrap_or_default()
    }

    fn wait_until(
        &self,
        at_most: Duration,
        done: impl Fn() -> Result<(), String>,
    ) -> anyhow::Result<Duration> {
        let began = Instant::now();
        loop {
            self.check()?;
            let Err(missing) = done() else { return Ok(began.elapsed()) };
            if began.elapsed() > at_most {
                bail!("writes do not go on: {missing} in {at_most:?}; {:?}", self.refusals());
            }
            sleep(Duration::from_millis(2));
        }
    }

    /// Latencies of answered produces since the last call, in microseconds: from the sending of the
    /// request that was answered, so that an outage counts once for each client and not for each
    /// record that it delayed.
    pub fn take_latencies(&self) -> Histogram<u64> {
        let mut latency = lock(&self.shared.latency_us);
        let taken = latency.clone();
        latency.reset();
        taken
    }

    /// Errors of which clients were told, and that they retried.
    pub fn refusals(&self) -> BTreeSet<String> {
        lock(&self.shared.refusals).clone()
    }

    /// Forgets them, so that [`Load::refusals`] has those that come from now on.
    pub fn forget_refusals(&self) {
        lock(&self.shared.refusals).clear();
    }

    /// The promise that is broken already, if one is.
    pub fn check(&self) -> anyhow::Result<()> {
        match &*lock(&self.shared.broken) {
            None => Ok(()),
            Some(broken) => bail!("{broken}"),
        }
    }

    /// Lets the clients finish what they have begun (the broker must be well), reads everything and
    /// judges it.
    pub fn verdict(mut self) -> anyhow::Result<Totals> {
        self.settle()?;
        let totals = self.audit()?;
        ensure!(totals.acknowledged > 0, "nothing was acknowledged: this shows nothing");
        Ok(totals)
    }

    /// Lets the clients finish what they have begun; the broker must be well.
    pub fn settle(&mut self) -> anyhow::Result<()> {
        self.stop();
        self.check()
    }

    /// Reads everything of a load that has settled, and judges it; as often as one likes.
    pub fn audit(&self) -> anyhow::Result<Totals> {
        let mut totals = Totals::default();
        for partition in 0..self.shared.plan.partitions {
            let log = read::whole(&self.shared, partition, SETTLE_MAX)?;
            by_time::check(&self.shared, partition, &log)?;
            let log: Vec<_> = log.iter().map(|found| (found.offset, found.record)).collect();
            let guard = self.shared.partition(partition);
            let judged = guard.history.is_all(&log);
            judged.with_context(|| self.shared.place(partition))?;
            let (sent, acknowledged) = guard.history.counts();
            totals.sent += sent as u64;
            totals.acknowledged += acknowledged as u64;
            totals.there += log.len() as u64;
        }
        Ok(totals)
    }

    /// Lets the clients finish what they have begun.
    fn stop(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        let until = Instant::now() + SETTLE_MAX;
        while !self.clients.iter().all(JoinHandle::is_finished) && Instant::now() < until {
            sleep(Duration::from_millis(5));
        }
        if !self.clients.iter().all(JoinHandle::is_finished) {
            let refusals = self.refusals();
            self.shared.broken(format!("clients cannot finish in {SETTLE_MAX:?}: {refusals:?}"));
        }
        for client in self.clients.drain(..) {
            if let Err(panic) = client.join() {
                std::panic::resume_unwind(panic);
            }
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Without waiting: the broker may be gone, and the clients' time limits end them.
        self.shared.stopping.store(true, Ordering::Relaxed);
        *lock(&self.shared.broken) = Some("the load was dropped".to_owned());
    }
}

impl Shared {
    fn partition(&self, partition: i32) -> MutexGuard<'_, Partition> {
        lock(&self.partitions[partition as usize])
    }

    /// Whether clients begin nothing new.
    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Whether clients give up what they have begun.
    fn over(&self) -> bool {
        lock(&self.broken).is_some()
    }

    /// Keeps the first broken promise.
    fn broken(&self, what: String) {
        lock(&self.broken).get_or_insert(what);
    }

    /// `None` where a promise was broken.
    fn judge<T>(&self, partition: i32, judged: Result<T, Violation>) -> Option<T> {
        judged
            .map_err(|violation| self.broken(format!("{}: {violation}", self.place(partition))))
            .ok()
    }

    /// Notes an error that is retried.
    fn refused(&self, what: &str, code: ErrorCode) {
        lock(&self.refusals).insert(format!("{what}: {code}"));
        self.route.doubt();
    }

    fn place(&self, partition: i32) -> String {
        format!("{}-{partition}", self.plan.topic)
    }
}

/// Connections that come back.
struct Link<'a> {
    shared: &'a Shared,
    clients: BTreeMap<SocketAddr, Client>,
}

impl<'a> Link<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self { shared, clients: BTreeMap::new() }
    }

    /// What `ask` says over a connection; `None` where there is none, or it failed.
    fn with<T>(&mut self, to: To, ask: impl FnOnce(&mut Client) -> Result<T, Error>) -> Option<T> {
        let Shared { route, plan, .. } = self.shared;
        let address = route.address(to);
        let client = address.and_then(|address| {
            let open = self.clients.remove(&address);
            open.or_else(|| Client::connect(address, plan.answer_within).ok())
        });
        let answer = address.zip(client).and_then(|(address, mut client)| match ask(&mut client) {
            Ok(answer) => {
                self.clients.insert(address, client);
                Some(answer)
            }
            // No answer at all is a fault's doing; an answer that makes no sense is the broker's.
            Err(Error::Unreachable { .. }) => None,
            Err(error) => {
                self.shared.broken(error.to_string());
                None
            }
        });
        if answer.is_none() {
            route.doubt();
            sleep(AGAIN_AFTER);
        }
        answer
    }
}

fn make_topic(address: SocketAddr, plan: &Plan) -> anyhow::Result<()> {
    let until = Instant::now() + SETTLE_MAX;
    loop {
        let made = Client::connect(address, plan.answer_within).and_then(|mut client| {
            create_topic(&mut client, &plan.topic, plan.partitions, &plan.configs)
        });
        match accept_existing(made) {
            Ok(()) => return Ok(()),
            Err(error) if error.may_pass() && Instant::now() < until => {}
            Err(error) => return Err(error).context(format!("cannot create topic {}", plan.topic)),
        }
        sleep(AGAIN_AFTER);
    }
}

/// What a thread that panicked left is still whole: every change of it is one call.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
