//! S44: consumers with every kind of fetch settings, several partitions at a time, with and without sessions (KIP-227).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use flowstone_batch::{batches, crc_ok};
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::{ErrorCode, topic_name};

use crate::client::{ANSWER_WITHIN, Client, FETCH_VERSION, offsets};
use crate::load::{Load, Plan};
use crate::stage::{Random, Stage};

const CONSUMERS: u32 = 12;
const PARTITIONS: i32 = 6;
const MIN_BYTES: [i32; 4] = [0, 1, 1_000, 1 << 20];
/// Less than a batch brings a batch all the same (KIP-74).
const MAX_BYTES: [i32; 4] = [0, 1, 1_000, 50 << 20];
const MAX_WAIT: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(50), Duration::from_millis(500)];
/// What an answer may take beyond `max_wait`, on a slow machine.
const MARGIN: Duration = Duration::from_secs(2);
const WRITES_FOR: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
/// A consumer that waits for nothing pauses when there was nothing.
const NOTHING_NEW: Duration = Duration::from_millis(5);
/// How long consumers read on behind the last record written; who takes a batch at a time does not come to the end.
const READS_FOR: Duration = Duration::from_secs(15);
/// The longest that a partition may stand still before its end.
const MOVES_WITHIN: Duration = Duration::from_secs(5);

/// What one consumer asks with.
#[derive(Clone, Copy, Debug)]
struct Settings {
    min_bytes: i32,
    max_bytes: i32,
    partition_max_bytes: i32,
    max_wait: Duration,
    session: bool,
}

/// See the file.
pub fn settings(stage: &mut Stage) -> anyhow::Result<()> {
    let daemon = stage.launch("data").start()?;
    let address = daemon.address();
    let plan = Plan { partitions: PARTITIONS, ..Plan::default() };
    let topic = plan.topic.clone();
    let mut load = Load::start(address, plan)?;
    let written = AtomicBool::new(false);
    let long = if stage.rounds(0, 1) == 0 { WRITES_FOR.0 } else { WRITES_FOR.1 };
    let drawn: Vec<_> = (0..CONSUMERS).map(|_| Settings::draw(&mut stage.random)).collect();
    let read = scope(|scope| {
        let topic = &topic;
        let written = &written;
        let consumers = drawn.iter().map(|settings| {
            scope.spawn(move || {
                let read = Consumer::new(address, topic, *settings).and_then(|it| it.run(written));
                read.with_context(|| format!("{settings:?}"))
            })
        });
        let consumers: Vec<_> = consumers.collect();
        sleep(long);
        let settled = load.settle();
        written.store(true, Ordering::Relaxed);
        let read = consumers.into_iter().map(|it| it.join().expect("no consumer panics"));
        let read = read.collect::<anyhow::Result<Vec<u64>>>();
        settled.and(read)
    })?;
    stage.count("answers", read.iter().sum());
    stage.count("records acknowledged", load.audit()?.acknowledged);
    Ok(())
}

impl Settings {
    fn draw(random: &mut Random) -> Self {
        let min_bytes = *random.pick(&MIN_BYTES);
        let partition_max_bytes = *random.pick(&MAX_BYTES);
        // Who asks for more than may be sent waits each time, as long as is allowed.
        let waits = if partition_max_bytes < min_bytes { &MAX_WAIT[..2] } else { &MAX_WAIT };
        Self {
            min_bytes,
            max_bytes: *random.pick(&MAX_BYTES),
            partition_max_bytes,
            max_wait: *random.pick(waits),
            session: random.one_in(2),
        }
    }
}

struct Consumer<'a> {
    client: Client,
    topic: &'a str,
    settings: Settings,
    positions: Vec<i64>,
    /// The session and what its next request is numbered; 0 and 0 begin one.
    session: (i32, i32),
    /// Partitions whose positions the session does not know.
    changed: Vec<i32>,
    /// All of them, as they are asked for without a session.
    order: Vec<i32>,
    answers: u64,
}

impl<'a> Consumer<'a> {
    fn new(address: SocketAddr, topic: &'a str, settings: Settings) -> anyhow::Result<Self> {
        let client = Client::connect(address, MARGIN + settings.max_wait)?;
        let positions = vec![0; PARTITIONS as usize];
        let order: Vec<i32> = (0..PARTITIONS).collect();
        let session = (0, 0);
        let changed = order.clone();
        Ok(Self { client, topic, settings, positions, session, changed, order, answers: 0 })
    }

    /// Reads until it has all that was written; how many answers that took.
    fn run(mut self, written: &AtomicBool) -> anyhow::Result<u64> {
        while !written.load(Ordering::Relaxed) {
            self.ask()?;
        }
        let mut client = Client::connect(self.client.peer(), ANSWER_WITHIN)?;
        let mut ends = Vec::new();
        for partition in 0..PARTITIONS {
            let range = offsets(&mut client, self.topic, partition)?;
            ends.push(range.map_err(|code| anyhow::anyhow!("no offsets: {code}"))?.1);
        }
        let until = Instant::now() + READS_FOR;
        let mut moved = vec![Instant::now(); ends.len()];
        while self.positions != ends && Instant::now() < until {
            let before = self.positions.clone();
            self.ask()?;
            for (partition, moved) in moved.iter_mut().enumerate() {
                let now = self.positions[partition];
                let end = ends[partition];
                if now > before[partition] || now == end {
                    *moved = Instant::now();
                }
                let stands = moved.elapsed() > MOVES_WITHIN;
                ensure!(!stands, "partition {partition} stands still at {now}, its end is {end}");
            }
        }
        Ok(self.answers)
    }

    fn ask(&mut self) -> anyhow::Result<()> {
        let Settings { min_bytes, max_bytes, partition_max_bytes, max_wait, session } =
            self.settings;
        let mut of_topic = FetchTopic::default();
        of_topic.topic = topic_name(self.topic);
        for partition in std::mem::take(&mut self.changed) {
            let mut asked = FetchPartition::default();
            asked.partition = partition;
            asked.current_leader_epoch = -1;
            asked.fetch_offset = self.positions[partition as usize];
            asked.partition_max_bytes = partition_max_bytes;
            of_topic.partitions.push(asked);
        }
        let mut request = FetchRequest::default();
        request.replica_id = (-1).into();
        request.max_wait_ms = max_wait.as_millis() as i32;
        request.min_bytes = min_bytes;
        request.max_bytes = max_bytes;
        (request.session_id, request.session_epoch) = if session { self.session } else { (0, -1) };
        if !of_topic.partitions.is_empty() {
            request.topics = vec![of_topic];
        }
        let began = Instant::now();
        let response = self.client.ask(FETCH_VERSION, &request).context("a fetch")?;
        let took = began.elapsed();
        ensure!(took <= max_wait + MARGIN, "an answer took {took:?}");
        self.answers += 1;
        match ErrorCode::from_number(response.error_code) {
            Some(ErrorCode::None) => {}
            other => bail!("a fetch was refused: {other:?}"),
        }
        for answer in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let partition = answer.partition_index;
            ensure!(answer.error_code == 0, "partition {partition}: error {}", answer.error_code);
            let position = &mut self.positions[partition as usize];
            let next = behind(*position, &answer.records.unwrap_or_default())
                .with_context(|| format!("partition {partition} at {position}"))?;
            if next > *position {
                *position = next;
                self.changed.push(partition);
            }
        }
        if session && response.session_id != 0 {
            self.session = (response.session_id, self.session.1 + 1);
        } else {
            // All of them each time; those that brought something last, as Kafka's consumer does.
            self.session = (0, 0);
            let moved = std::mem::take(&mut self.changed);
            if moved.is_empty() {
                sleep(NOTHING_NEW);
            }
            self.order.retain(|partition| !moved.contains(partition));
            self.order.extend(moved);
            self.changed.clone_from(&self.order);
        }
        Ok(())
    }
}

/// The offset behind these batches, which must be whole and follow each other from `position` on.
fn behind(position: i64, records: &Bytes) -> anyhow::Result<i64> {
    let mut next = position;
    for batch in batches(records) {
        let (_, header, batch) = batch.context("not whole batches are served")?;
        let (first, last) = (header.base_offset.0, header.last_offset().0);
        ensure!(crc_ok(batch), "a torn batch was served at {first}");
        // The first may begin before what was asked for.
        let follows = first == next || (next == position && (first..=last).contains(&next));
        ensure!(follows, "offsets {first} to {last} were served for {next}");
        next = last + 1;
    }
    Ok(next)
}
