//! Partitions without traffic, and shards without work: what they cost, and that they still take part.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::health::slow_drive;
use super::probed::Probed;
use flowstone_broker::{Probe, ShardWork};
use flowstone_runtime::sim::DiskFaults;
use flowstone_runtime::{now, sleep, spawn};
use flowstone_simulator::client::{
    Client, delete_records_request, delete_request, one_record, produce_error, produce_request,
};
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::messages::{FetchRequest, MetadataRequest};
use flowstone_wire::{ErrorCode, topic_name};

const TOPIC: &str = "t";
/// Several times the `replica.lag.time.max.ms` of these clusters.
const LONG: Duration = Duration::from_secs(5);
/// Retention as by default, and checkpoints more often. Partitions stay spread over the shards.
const PROPERTIES: &str = "log.retention.check.interval.ms=300000\nlog.flush.offset.checkpoint.interval.ms=2000\nflowstone.shard.placement=fixed\n";

/// A consumer of all partitions, with a session.
struct Consumer {
    client: Client,
    session: (i32, i32),
    /// The partitions that the next request names, with their offsets.
    named: Vec<(i32, i64)>,
}

/// Only broker 2 may have several shards.
fn play<T: 'static>(
    seed: u64,
    shards: usize,
    story: impl AsyncFnOnce(Rc<Probed>) -> T + 'static,
) -> T {
    Probed::with(seed, PROPERTIES, (&[1, shards, 1, 1], 256), story)
}

impl Probed {
    async fn consumer(&self, partitions: i32) -> Consumer {
        let named = (0..partitions).map(|index| (index, 0)).collect();
        let mut consumer = Consumer { client: self.connect().await, session: (0, 0), named };
        assert_eq!(consumer.fetch(0).await.len(), partitions as usize);
        consumer
    }

    /// What each shard of the brokers does during `time`.
    async fn work(&self, time: impl Future<Output = ()>) -> Vec<ShardWork> {
        let so_far = || self.probes.borrow().iter().map(Probe::work).collect::<Vec<_>>();
        let before = so_far();
        time.await;
        let since = |(now, before): (ShardWork, ShardWork)| ShardWork {
            visits: now.visits - before.visits,
            messages: now.messages - before.messages,
        };
        so_far().into_iter().zip(before).map(since).collect()
    }
}

impl Consumer {
    /// The partitions of the next response. The position follows their records.
    async fn fetch(&mut self, max_wait_ms: i32) -> Vec<PartitionData> {
        let named = self.named.drain(..).map(|(index, offset)| {
            let partition = FetchPartition::default().with_partition(index);
            partition.with_fetch_offset(offset).with_partition_max_bytes(1 << 20)
        });
        let topic = FetchTopic::default().with_topic(topic_name(TOPIC));
        let mut request = FetchRequest::default().with_max_wait_ms(max_wait_ms).with_min_bytes(1);
        (request.session_id, request.session_epoch) = self.session;
        request.topics = vec![topic.with_partitions(named.collect())];
        let response = self.client.ask(11, &request).await.unwrap();
        assert!(response.error_code == 0 && response.session_id != 0, "{response:?}");
        self.session = (response.session_id, self.session.1 + 1);
        let all: Vec<_> = response.responses.into_iter().flat_map(|it| it.partitions).collect();
        let read = all.iter().filter(|it| it.records.as_ref().is_some_and(|it| !it.is_empty()));
        self.named.extend(read.map(|it| (it.partition_index, it.high_watermark)));
        all
    }
}

/// Writes a record with `acks=all`.
async fn produce(client: &mut Client, index: i32) -> Option<ErrorCode> {
    let request = produce_request(TOPIC, index, one_record(b"value")).with_timeout_ms(10_000);
    ErrorCode::from_number(produce_error(&client.ask(8, &request).await.unwrap()))
}

/// What each shard does at rest, and for 20 writes to as many partitions. A consumer reads all partitions.
fn rest_and_writes(
    seed: u64,
    shards: usize,
    brokers: &'static [i32],
    partitions: i32,
) -> [Vec<ShardWork>; 2] {
    play(seed, shards, async move |cluster| {
        let mut client = cluster.create(TOPIC, partitions, brokers).await;
        sleep(LONG).await;
        let mut consumer = cluster.consumer(partitions).await;
        let read = Rc::new(RefCell::new(0));
        let counted = Rc::clone(&read);
        spawn(async move {
            loop {
                consumer.fetch(500).await;
                *counted.borrow_mut() += consumer.named.len();
            }
        });
        let at_rest = cluster.work(sleep(LONG)).await;
        let writes = async {
            for index in 0..20 {
                assert_eq!(produce(&mut client, index).await, Some(ErrorCode::None));
                sleep(Duration::from_millis(100)).await;
            }
            sleep(Duration::from_secs(2)).await;
        };
        let for_writes = cluster.work(writes).await;
        assert_eq!(*read.borrow(), 20);
        assert!(
            cluster.isrs(TOPIC).iter().all(|isr| *isr == (brokers.len(), false)),
            "rest is no lag"
        );
        [at_rest, for_writes]
    })
}

#[test]
fn work_follows_the_writes_and_not_the_partitions() {
    let visits = |partitions| {
        rest_and_writes(1, 2, &[2, 3, 4], partitions)
            .map(|all| all.iter().map(|it| it.visits).sum::<u64>())
    };
    let few = visits(40);
    let many = visits(1_240);
    println!("visits at rest and for the writes: {few:?} and {many:?}");
    // One visit of each partition would add 1,200, and there are ten rounds of fetches.
    assert!(many[0] < few[0] + 1_200 / 4, "at rest: {few:?} and {many:?}");
    assert!(many[1] <= few[1] + few[1] / 4, "for the writes: {few:?} and {many:?}");
}

/// The messages of the busiest shard at rest and for the writes, with 16 shards and with 64. Each is the median of three seeds,
/// because a seed may put two busy connections on one shard, on a host of any size.
fn busiest(brokers: &'static [i32]) -> [[u64; 2]; 2] {
    let most = |all: Vec<ShardWork>| all.iter().map(|it| it.messages).max().unwrap();
    let counts = [16, 64].map(|shards| {
        let runs = [1, 2, 3].map(|seed| rest_and_writes(seed, shards, brokers, 64).map(most));
        [0, 1].map(|phase| {
            let mut counts = runs.map(|run| run[phase]);
            counts.sort_unstable();
            counts[1]
        })
    });
    println!("messages at rest and for the writes: {counts:?}");
    counts
}

#[test]
fn no_shard_has_more_messages_on_a_larger_host() {
    let [few, many] = busiest(&[2]);
    for (few, many) in few.into_iter().zip(many) {
        assert!(many <= few + few / 4, "{few} with 16 shards, {many} with 64");
    }
}

#[test]
fn followers_add_no_messages_on_a_larger_host() {
    let [few, many] = busiest(&[2, 3, 4]);
    assert!(many[0] <= few[0] + few[0] / 4, "at rest: {few:?} and {many:?}");
    assert!(many[1] <= few[1] + few[1] / 4, "for the writes: {few:?} and {many:?}");
}

/// Its session stands for a follower only as long as its requests come.
#[test]
fn a_follower_that_has_stopped_leaves_the_isr_at_the_next_write() {
    play(1, 1, async |cluster| {
        let mut client = cluster.create(TOPIC, 40, &[2, 3, 4]).await;
        sleep(LONG).await;
        let leader = cluster.members[1].machine;
        let follower = cluster.members[3].machine;
        cluster.control.cut(follower, leader);
        sleep(Duration::from_secs(2)).await;
        let began = now();
        assert_eq!(produce(&mut client, 7).await, Some(ErrorCode::None));
        assert!(now().since(began) < Duration::from_millis(500), "it has been silent for long");
        sleep(Duration::from_secs(1)).await;
        let shrunk: Vec<_> = (0..).zip(cluster.isrs(TOPIC)).filter(|(_, isr)| isr.0 < 3).collect();
        assert_eq!(shrunk, [(7, (2, true))]);
        cluster.control.heal(follower, leader);
        sleep(LONG).await;
        assert_eq!(cluster.isrs(TOPIC)[7], (3, true));
    });
}

#[test]
fn a_session_hears_of_each_change_of_a_partition_that_rests() {
    play(1, 3, async |cluster| {
        let mut client = cluster.create(TOPIC, 60, &[2, 3, 4]).await;
        sleep(Duration::from_secs(2)).await;
        let mut consumer = cluster.consumer(60).await;
        let told = |all: Vec<PartitionData>| -> Vec<_> {
            let told =
                |it: &PartitionData| (it.partition_index, it.high_watermark, it.log_start_offset);
            all.iter().map(told).collect()
        };
        for index in 0..3 {
            assert_eq!(produce(&mut client, index).await, Some(ErrorCode::None));
            assert_eq!(told(consumer.fetch(0).await), [(index, 1, 0)]);
            assert_eq!(told(consumer.fetch(2_000).await), []);
            // It is answered once the followers have told their new log start offset.
            let request = delete_records_request(TOPIC, index, 1);
            let response = client.ask(1, &request.with_timeout_ms(5_000)).await.unwrap();
            assert_eq!(response.topics[0].partitions[0].low_watermark, 1);
            assert_eq!(told(consumer.fetch(0).await), [(index, 1, 1)]);
        }
        client.ask(4, &delete_request(TOPIC)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let gone = consumer.fetch(600_000).await;
        assert_eq!(gone.iter().filter(|it| it.error_code != 0).count(), 60);
    });
}

/// The errors are those of Apache Kafka 4.3.1.
#[test]
fn a_session_knows_the_name_of_a_deleted_topic() {
    play(1, 1, async |cluster| {
        let mut client = cluster.create(TOPIC, 1, &[2, 3, 4]).await;
        sleep(Duration::from_secs(1)).await;
        let all = MetadataRequest::default().with_topics(None);
        let id = client.ask(12, &all).await.unwrap().topics[0].topic_id;
        let mut consumer = cluster.connect().await;
        let mut fetch = async |session| {
            let topic = FetchTopic::default().with_topic_id(id);
            let topics = vec![topic.with_partitions(vec![FetchPartition::default()])];
            let mut request = FetchRequest::default().with_topics(topics);
            (request.session_id, request.session_epoch) = session;
            let response = consumer.ask(13, &request).await.unwrap();
            let error = ErrorCode::from_number(response.responses[0].partitions[0].error_code);
            (response.session_id, error.unwrap())
        };
        let (session, error) = fetch((0, 0)).await;
        assert_eq!(error, ErrorCode::None);
        client.ask(4, &delete_request(TOPIC)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(fetch((session, 1)).await.1, ErrorCode::UnknownTopicOrPartition);
        cluster.create(TOPIC, 1, &[2, 3, 4]).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(fetch((session, 2)).await.1, ErrorCode::InconsistentTopicId);
        assert_eq!(fetch((0, 0)).await.1, ErrorCode::UnknownTopicId);
    });
}

/// The disks are so slow that the last logs wait many times `replica.lag.time.max.ms` for their turn.
#[test]
fn a_new_partition_with_a_write_is_opened_first_and_no_isr_shrinks() {
    const PARTITIONS: i32 = 400;
    play(1, 1, async |cluster| {
        for (member, ms) in cluster.members[1..].iter().zip([20, 40, 40]) {
            let latency = (Duration::from_millis(ms), Duration::from_millis(ms));
            let faults = DiskFaults { latency, ..DiskFaults::default() };
            cluster.control.set_disk_faults(member.machine, faults);
        }
        let open = || {
            let mut count = 0;
            cluster.probes.borrow().iter().for_each(|probe| probe.replicas(|_| count += 1));
            count
        };
        let mut client = cluster.create(TOPIC, PARTITIONS, &[2, 3, 4]).await;
        while produce(&mut client, PARTITIONS - 1).await != Some(ErrorCode::None) {
            sleep(Duration::from_millis(100)).await;
        }
        let opened = open();
        assert!(opened < 2 * PARTITIONS, "{opened} replicas were opened before");
        while open() < 3 * PARTITIONS {
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.isrs(TOPIC), [(3, false); PARTITIONS as usize]);
    });
}

/// A producer would wait for each new connection, with its TLS handshake and its authentication.
#[test]
fn followers_keep_their_connections_under_load() {
    play(1, 1, async |cluster| {
        const PRODUCERS: u64 = 20;
        cluster.create(TOPIC, 200, &[2, 3, 4]).await;
        sleep(LONG).await;
        let before = cluster.sum(Probe::accepted);
        for producer in 0..PRODUCERS {
            let mut client = cluster.connect().await;
            spawn(async move {
                for round in 0..20 {
                    let index = (producer * 10 + round * 7) % 200;
                    assert_eq!(produce(&mut client, index as i32).await, Some(ErrorCode::None));
                    sleep(Duration::from_millis(100 + producer)).await;
                }
            });
        }
        sleep(LONG).await;
        assert_eq!(cluster.sum(Probe::accepted) - before, PRODUCERS);
    });
}

#[test]
fn a_follower_fetches_while_it_flushes_and_reports_the_flush_at_once() {
    const STEP: Duration = Duration::from_millis(50);
    play(1, 1, async |cluster| {
        cluster.create(TOPIC, 1, &[2, 3]).await;
        sleep(Duration::from_secs(1)).await;
        let follower = cluster.members[2].machine;
        cluster.control.set_disk_faults(follower, slow_drive(4 * STEP));
        for _ in 0..3 {
            let mut client = cluster.connect().await;
            spawn(async move { assert_eq!(produce(&mut client, 0).await, Some(ErrorCode::None)) });
            sleep(STEP).await;
        }
        let state = |leads: bool| {
            let mut all = Vec::new();
            for probe in &*cluster.probes.borrow() {
                probe.replicas(|replica| all.extend(replica.state()));
            }
            all.into_iter().find(|it| it.leads_in.is_some() == leads).unwrap()
        };
        assert_eq!(
            (state(false).end.0, state(false).durable.0, state(true).high_watermark.0),
            (3, 0, 0)
        );
        cluster.control.set_disk_faults(follower, DiskFaults::default());
        while state(false).durable.0 < 3 {
            sleep(STEP / 50).await;
        }
        sleep(STEP / 10).await;
        assert_eq!(state(true).high_watermark.0, 3, "its fetch waits for 500 ms");
    });
}
