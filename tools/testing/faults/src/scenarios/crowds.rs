//! S43: many clients share little memory, and some of them stand still. The others go on.
//!
//! One shard and 64 MiB, so that a few dozen clients are as many as thousands are on a large machine.

use std::net::SocketAddr;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use flowstone_wire::ErrorCode;
use flowstone_wire::client::encode;
use flowstone_wire::messages::ProduceRequest;

use crate::client::{
    Answer, Client, FETCH_VERSION, MUCH_WITHIN, PRODUCE_VERSION, Raw, Wanted, create_topic, fetch,
    fetch_request, plain_batch, produce, produce_requests, produced_all,
};
use crate::load::{Identity, Load, Plan};
use crate::probe::{MIB, Patient, Watch, held};
use crate::stage::{Daemon, Stage};

const MEMORY_BYTES: u64 = 64 * MIB;
/// Memory that the daemon may have beside `flowstone.memory.bytes`: its own, and what the allocator keeps. In all it has 97
/// to 125 MiB here; without a limit on responses it had 250.
const BESIDE_BYTES_MAX: u64 = 96 * MIB;
const TOPIC: &str = "crowd";
/// A batch that fits `message.max.bytes`.
const LARGE_BYTES: usize = 1_000_000;
/// One that producers send all day.
const USUAL_BYTES: usize = 64 << 10;
/// How long any client may wait beside those that stand still.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Consumers that read nothing, what each has asked for, and how long they stay.
const DEAF: usize = 200;
const ASKED: usize = 20;
const DEAF_FOR: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(20));
/// More than any cache of this broker holds: the answers come from the disk.
const COLD_BATCHES: i64 = 160;

/// Consumers at the end of a partition, and producers, beside one large request.
const WAITING: usize = 12;
const USUAL: usize = 10;
/// Partitions of the large request: 12 MB, more than a shard of this memory lets in at once.
const LARGE_PARTITIONS: i32 = 12;

/// How long large and small ones share the broker.
const SHARED_FOR: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(20));

/// Producers that stop in the middle of a request.
const STILL: usize = 40;

fn start(stage: &Stage) -> anyhow::Result<Daemon> {
    let mut launch = stage.launch("data");
    launch
        .set("flowstone.memory.bytes", &MEMORY_BYTES.to_string())
        .set("flowstone.shards", "1")
        .set("offsets.topic.num.partitions", "1");
    launch.start()
}

/// One record of so many bytes.
fn batch_of(bytes: usize) -> Bytes {
    plain_batch(&[&vec![b'c'; bytes]])
}

fn make_topic(address: SocketAddr, partitions: i32) -> anyhow::Result<Client> {
    let mut client = Client::connect(address, MUCH_WITHIN)?;
    create_topic(&mut client, TOPIC, partitions, &[])?;
    Ok(client)
}

/// 200 consumers ask for 1 MB again and again, and read nothing.
pub fn deaf_consumers(stage: &mut Stage) -> anyhow::Result<()> {
    let mut daemon = start(stage)?;
    let address = daemon.address();
    let mut client = make_topic(address, 1)?;
    for _ in 0..COLD_BATCHES {
        let answer = produce(&mut client, TOPIC, 0, batch_of(LARGE_BYTES))?;
        ensure!(answer.code == ErrorCode::None, "cannot fill {TOPIC}: {}", answer.code);
    }
    let load = Load::start(address, Plan::default())?;
    load.wait_for_more(500, ANSWER_WITHIN)?;
    let mut patient = Patient::new(address)?;
    let watch = Watch::begin(daemon.pid());
    let mut deaf = Vec::new();
    for number in 0..DEAF {
        let mut consumer = Raw::connect(address, ANSWER_WITHIN)?;
        for ask in 0..ASKED {
            let offset = (number * 7 + ask) as i64 % COLD_BATCHES;
            let bytes_max = LARGE_BYTES as i32;
            let wanted = Wanted { partition: 0, offset, bytes_max, wait: Duration::ZERO };
            let request = fetch_request(TOPIC, wanted);
            let frame = encode(&request, FETCH_VERSION, ask as i32, None).expect("a request");
            consumer.send(&frame, ANSWER_WITHIN)?;
        }
        deaf.push(consumer);
    }
    let long = if stage.rounds(0, 1) == 0 { DEAF_FOR.0 } else { DEAF_FOR.1 };
    let slowest = patient.slowest(long).context("a client beside consumers that do not read")?;
    load.wait_for_more(200, ANSWER_WITHIN)?;
    daemon.must_run()?;
    let most = watch.end();
    stage.at_most("MiB resident", (most / MIB) as f64);
    stage.at_most("slowest record beside them, ms", slowest.as_secs_f64() * 1e3);
    let limit = MEMORY_BYTES + BESIDE_BYTES_MAX;
    ensure!(most <= limit, "{} MiB resident, at most {} are right", most / MIB, limit / MIB);
    ensure!(slowest <= ANSWER_WITHIN, "a record took {slowest:?} there and back");
    // One that begins to read gets answers, or finds that it was given up.
    let mut late = deaf.swap_remove(0);
    let ends = late.answer(ANSWER_WITHIN)?;
    ensure!(ends != Answer::Silence, "a late reader gets neither an answer nor an end");
    drop((late, deaf));
    let bytes_max = LARGE_BYTES as i32;
    let wait = Duration::from_secs(1);
    let read = fetch(&mut client, TOPIC, Wanted { partition: 0, offset: 0, bytes_max, wait })?;
    ensure!(read.records.len() > LARGE_BYTES, "no records when they have gone: {}", read.code);
    stage.count("records acknowledged", load.verdict()?.acknowledged);
    Ok(())
}

/// One request of 12 MB beside consumers that wait for records, and producers of 64 KiB.
pub fn large_request(stage: &mut Stage) -> anyhow::Result<()> {
    let mut daemon = start(stage)?;
    let address = daemon.address();
    make_topic(address, LARGE_PARTITIONS + 2)?;
    let tail = LARGE_PARTITIONS;
    let usual = LARGE_PARTITIONS + 1;
    let until = Instant::now() + ANSWER_WITHIN;
    let (large, slowest) = scope(|scope| {
        // Each waits for records that do not come, and asks again at once: there is always one that waits.
        for number in 0..WAITING {
            scope.spawn(move || -> anyhow::Result<()> {
                let mut consumer = Client::connect(address, MUCH_WITHIN)?;
                let wait = Duration::from_millis(300 + 40 * number as u64);
                let wanted = Wanted { partition: tail, offset: 0, bytes_max: 1 << 20, wait };
                while Instant::now() < until {
                    fetch(&mut consumer, TOPIC, wanted)?;
                }
                Ok(())
            });
        }
        sleep(Duration::from_secs(1));
        let large = scope.spawn(|| one_large(address));
        let producers: Vec<_> =
            (0..USUAL).map(|_| scope.spawn(move || writes_until(address, usual, until))).collect();
        let slowest = producers.into_iter().map(|it| it.join().expect("no producer panics"));
        let slowest = slowest.collect::<anyhow::Result<Vec<_>>>();
        (large.join().expect("the large producer does not panic"), slowest)
    });
    daemon.must_run()?;
    let large = large.context("the large request")?;
    stage.at_most("the large request, ms", large.as_secs_f64() * 1e3);
    let slowest = slowest.context("a producer beside a large request")?;
    let slowest = slowest.into_iter().max().unwrap_or_default();
    stage.at_most("slowest other request, ms", slowest.as_secs_f64() * 1e3);
    ensure!(large < ANSWER_WITHIN / 2, "the large request took {large:?}");
    ensure!(slowest < ANSWER_WITHIN / 2, "a request of 64 KiB beside it took {slowest:?}");
    Ok(())
}

/// One produce of 1 MB to each of many partitions; how long its answer takes.
fn one_large(address: SocketAddr) -> anyhow::Result<Duration> {
    let mut client = Client::connect(address, MUCH_WITHIN)?;
    let batch = batch_of(LARGE_BYTES);
    let request = produce_requests(TOPIC, (0..LARGE_PARTITIONS).map(|it| (it, batch.clone())));
    let began = Instant::now();
    let answers = produced_all(&client.ask(PRODUCE_VERSION, &request)?);
    ensure!(answers.len() == LARGE_PARTITIONS as usize, "{} partitions answer", answers.len());
    let refused = answers.iter().find(|answer| answer.code != ErrorCode::None);
    ensure!(refused.is_none(), "a partition answers {refused:?}");
    Ok(began.elapsed())
}

/// Produces 64 KiB at a time; the longest that one took.
fn writes_until(address: SocketAddr, partition: i32, until: Instant) -> anyhow::Result<Duration> {
    let mut client = Client::connect(address, ANSWER_WITHIN)?;
    let batch = batch_of(USUAL_BYTES);
    let mut slowest = Duration::ZERO;
    while Instant::now() < until {
        let began = Instant::now();
        let answer = produce(&mut client, TOPIC, partition, batch.clone())?;
        ensure!(answer.code == ErrorCode::None, "refused: {}", answer.code);
        slowest = slowest.max(began.elapsed());
        sleep(Duration::from_millis(20));
    }
    Ok(slowest)
}

/// 40 producers stop in the middle of requests of 1 MB, as hosts do that are paused.
pub fn still_producers(stage: &mut Stage) -> anyhow::Result<()> {
    let mut daemon = start(stage)?;
    let address = daemon.address();
    make_topic(address, 2)?;
    let batch = batch_of(LARGE_BYTES);
    let request: ProduceRequest = produce_requests(TOPIC, [(0, batch)]);
    let frame = encode(&request, PRODUCE_VERSION, 1, None).expect("a request");
    let mut still = Vec::new();
    for number in 0..STILL {
        let mut producer = Raw::connect(address, ANSWER_WITHIN)?;
        let sent = frame.len() * (number + STILL) / (2 * STILL) - 1;
        // What the broker does not take stays in the socket: who sends it stands still, too.
        producer.send_what_fits(&frame[..sent])?;
        still.push(producer);
    }
    sleep(Duration::from_millis(500));
    let until = Instant::now() + Duration::from_secs(1);
    let slowest = writes_until(address, 1, until).context("a producer beside those")?;
    daemon.must_run()?;
    stage.at_most("slowest other request, ms", slowest.as_secs_f64() * 1e3);
    stage.at_most("MiB resident", (held(daemon.pid())?.bytes / MIB) as f64);
    drop(still);
    Ok(())
}

/// Producers of 1 MB beside many of a few hundred bytes: none is forgotten, and no partition.
pub fn large_beside_small(stage: &mut Stage) -> anyhow::Result<()> {
    let mut daemon = start(stage)?;
    let small = Plan {
        topic: "small".to_owned(),
        partitions: 16,
        producers: 20,
        identity: Identity::Idempotent,
        ..Plan::default()
    };
    let large = Plan {
        topic: "large".to_owned(),
        producers: 8,
        identity: Identity::Idempotent,
        in_flight: 3,
        batch_records_max: 1,
        value_bytes_max: LARGE_BYTES,
        pause: Duration::ZERO,
        answer_within: MUCH_WITHIN,
        ..Plan::default()
    };
    let loads = [Load::start(daemon.address(), small)?, Load::start(daemon.address(), large)?];
    let watch = Watch::begin(daemon.pid());
    let until = Instant::now() + if stage.rounds(0, 1) == 0 { SHARED_FOR.0 } else { SHARED_FOR.1 };
    while Instant::now() < until {
        for (load, figure) in
            loads.iter().zip(["slowest of small ones, ms", "slowest of large ones, ms"])
        {
            let took = load.wait_for_all(ANSWER_WITHIN)?;
            stage.at_most(figure, took.as_secs_f64() * 1e3);
        }
    }
    daemon.must_run()?;
    let most = watch.end();
    stage.at_most("MiB resident", (most / MIB) as f64);
    let limit = MEMORY_BYTES + BESIDE_BYTES_MAX;
    ensure!(most <= limit, "{} MiB resident, at most {} are right", most / MIB, limit / MIB);
    for load in loads {
        stage.count("records acknowledged", load.verdict()?.acknowledged);
    }
    Ok(())
}
