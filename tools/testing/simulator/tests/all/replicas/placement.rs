//! Partitions that change their shard: when they do, what that saves, and that clients do not notice.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::probed::{Probed, TIMEOUT};
use flowstone_broker::Probe;
use flowstone_links::Link;
use flowstone_runtime::{now, sleep, spawn};
use flowstone_simulator::client::{CLIENT_ID, fetch_request, link_to, one_record, produce_request};
use flowstone_wire::messages::produce_request::PartitionProduceData;

const TOPIC: &str = "t";

/// Plays `story` with one topic on all brokers.
fn play<T: 'static>(
    (shards, placement): (usize, &str),
    partitions: i32,
    story: impl AsyncFnOnce(Rc<Probed>) -> T + 'static,
) -> T {
    let properties =
        format!("flowstone.shard.placement={placement}\nlog.segment.bytes=100000000\n");
    let mib = 256 * shards.div_ceil(16) as u64;
    Probed::with(1, &properties, (&[1, shards, shards, shards], mib), async move |cluster| {
        cluster.create(TOPIC, partitions, &[2, 3, 4]).await;
        sleep(Duration::from_secs(1)).await;
        story(cluster).await
    })
}

impl Probed {
    fn link(&self) -> Link {
        link_to(self.leader, CLIENT_ID)
    }

    /// Writes a record to each partition, in one request. Returns their common offset.
    async fn produce(&self, link: &Link, value: &[u8]) -> i64 {
        let mut request = produce_request(TOPIC, 0, one_record(value));
        let data = PartitionProduceData::default().with_records(Some(one_record(value)));
        let others = (1..self.isrs(TOPIC).len() as i32).map(|index| data.clone().with_index(index));
        request.topic_data[0].partition_data.extend(others);
        let response = link.call_in(8..=8, &request, TIMEOUT).await.unwrap();
        let all = &response.responses[0].partition_responses;
        let offset = all[0].base_offset;
        assert!(all.iter().all(|it| (it.error_code, it.base_offset) == (0, offset)), "{all:?}");
        offset
    }

    async fn trickle(&self, link: &Link, requests: u64, pause: Duration) {
        for _ in 0..requests {
            self.produce(link, b"value").await;
            sleep(pause).await;
        }
    }

    /// The shards of all brokers that own a partition.
    fn shards_in_use(&self) -> u64 {
        self.sum(|probe| {
            let mut has_any = false;
            probe.replicas(|_| has_any = true);
            has_any.into()
        })
    }
}

/// Waits for records from `offset` on. Returns the high watermark.
async fn fetch(link: &Link, partition: i32, offset: i64) -> i64 {
    let request = fetch_request(TOPIC, partition, offset).with_min_bytes(1);
    let response = link.call_in(11..=11, &request.with_max_wait_ms(60_000), TIMEOUT).await.unwrap();
    let answer = &response.responses[0].partitions[0];
    assert_eq!(answer.error_code, 0);
    answer.high_watermark
}

#[test]
fn a_light_load_costs_on_sixteen_shards_what_it_costs_on_one() {
    const REQUESTS: u64 = 10;
    let [one, gathered, spread] = [(1, "load"), (16, "load"), (16, "fixed")].map(|shards| {
        play(shards, 16, async |cluster| {
            let link = cluster.link();
            cluster.trickle(&link, 10, Duration::from_millis(500)).await;
            let commits = || cluster.sum(|probe| probe.commits().unwrap().groups);
            let messages = || cluster.sum(|probe| probe.work().messages);
            let before = commits();
            let mut fewest = u64::MAX;
            for _ in 0..REQUESTS {
                let before = messages();
                cluster.trickle(&link, 1, Duration::from_millis(20)).await;
                fewest = fewest.min(messages() - before);
            }
            (cluster.shards_in_use(), commits() - before, fewest)
        })
    });
    println!(
        "shards in use, commits, and messages of one request: {one:?}, {gathered:?}, {spread:?}"
    );
    assert_eq!((gathered.0, spread.0), (3, 48));
    assert!(gathered.1 <= one.1 + one.1 / 5 && spread.1 > 10 * one.1);
    // The producer's connection may be on another shard: one message each way, which both ends count.
    assert!(gathered.2 <= 4, "a follower's connection is on another shard");
}

#[test]
fn a_burst_spreads_the_partitions_over_as_many_shards_as_it_needs() {
    assert_eq!(shards_after_a_burst(2, 2), 2);
    assert_eq!(shards_after_a_burst(64, 8), 4);
}

/// The leader's shards in use, 4 s after consumers begin to read 360 MB.
fn shards_after_a_burst(shards: usize, partitions: i32) -> u64 {
    play((shards, "load"), partitions, async |cluster| {
        let link = cluster.link();
        cluster.produce(&link, &vec![0; 900_000]).await;
        cluster.trickle(&link, 10, Duration::from_millis(500)).await;
        assert_eq!(cluster.shards_in_use(), 3);
        for consumer in 0..8 {
            let link = cluster.link();
            spawn(async move {
                for _ in 0..50 {
                    fetch(&link, consumer % 2, 0).await;
                }
            });
        }
        sleep(Duration::from_secs(4)).await;
        cluster.shards_in_use() - 2 // The followers have no consumers, and keep one shard each.
    })
}

/// The producer is not idempotent, and has several requests in flight.
#[test]
fn clients_get_no_error_no_other_order_and_no_long_pause() {
    const REQUESTS: i64 = 250;
    play((3, "random"), 3, async |cluster| {
        let link = cluster.link();
        let waits = Rc::new(RefCell::new(Vec::new()));
        let read = Rc::new(Cell::new(0));
        let consumer = cluster.link();
        let position = Rc::clone(&read);
        spawn(async move {
            while position.get() <= REQUESTS {
                position.set(fetch(&consumer, 0, position.get()).await);
            }
        });
        cluster.produce(&link, b"first").await;
        for number in 1..=REQUESTS {
            let cluster = Rc::clone(&cluster);
            let link = link.clone();
            let waits = Rc::clone(&waits);
            spawn(async move {
                let began = now();
                assert_eq!(cluster.produce(&link, b"value").await, number);
                waits.borrow_mut().push(now().since(began));
            });
            sleep(Duration::from_millis(if number % 5 == 0 { 20 } else { 1 })).await;
        }
        sleep(Duration::from_secs(1)).await;
        let mut waits = waits.take();
        let moves = cluster.sum(Probe::moves);
        assert_eq!((waits.len() as i64, read.get()), (REQUESTS, REQUESTS + 1));
        waits.sort_unstable();
        let median = waits[waits.len() / 2];
        let longest = waits[waits.len() - 1];
        println!("{moves} moves; acknowledgements took {median:?}, and at most {longest:?}");
        assert!(moves >= 20 && longest < Duration::from_millis(100));
        assert_eq!(cluster.isrs(TOPIC), [(3, false); 3]);
    });
}
