//! A follower acknowledges responses, and its leader reads no partition for that.

use std::rc::Rc;
use std::time::Duration;

use super::probed::{PRODUCE_VERSION, Probed};
use flowstone_runtime::{sleep, spawn};
use flowstone_simulator::client::{one_record, produce_request};

const TOPIC: &str = "t";
/// Only the leader's check of the lag removes a follower from the ISR.
const PROPERTIES: &str = "flowstone.silence.ms=0\nreplica.lag.time.max.ms=2000\nreplica.fetch.wait.max.ms=500\nflowstone.shard.placement=fixed\n";

/// Plays `story` with a topic on three brokers. The partitions of a follower's session are on several shards of the leader.
fn play(partitions: i32, story: impl AsyncFnOnce(Rc<Probed>) + 'static) {
    Probed::with(1, PROPERTIES, (&[1, 3, 1, 1], 256), async move |cluster| {
        cluster.create(TOPIC, partitions, &[2, 3, 4]).await;
        sleep(Duration::from_secs(2)).await;
        story(cluster).await;
    });
}

/// The sum of the high watermarks of all replicas.
fn committed(cluster: &Probed) -> i64 {
    let mut sum = 0;
    for probe in &*cluster.probes.borrow() {
        probe.replicas(|replica| sum += replica.state().map_or(0, |it| it.high_watermark.0));
    }
    sum
}

/// How often fetches have read a partition.
fn reads(cluster: &Probed) -> u64 {
    cluster.sum(|probe| {
        let mut sum = 0;
        probe.replicas(|replica| sum += replica.reads());
        sum
    })
}

#[test]
fn a_follower_learns_the_high_watermark_of_the_last_records_within_100_ms() {
    play(6, async |cluster| {
        for (index, records) in (0..6).zip(1..) {
            cluster.send(TOPIC, index, one_record(b"value")).await.unwrap();
            sleep(Duration::from_millis(120)).await;
            assert_eq!(committed(&cluster), 3 * records);
        }
    });
}

/// One follower's disk hangs, so the other one has records that are not committed.
#[test]
fn a_high_watermark_that_cannot_move_is_not_read_until_it_moves() {
    play(1, async |cluster| {
        cluster.send(TOPIC, 0, one_record(b"value")).await.unwrap();
        cluster.control.hang(cluster.members[3].machine, "/data");
        let request = produce_request(TOPIC, 0, one_record(b"value")).with_acks(1);
        cluster.connect().await.ask(PRODUCE_VERSION, &request).await.unwrap();
        sleep(Duration::from_millis(300)).await;
        let before = reads(&cluster);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(reads(&cluster), before);
        while committed(&cluster) == 3 {
            sleep(Duration::from_millis(5)).await;
        }
        sleep(Duration::from_millis(120)).await;
        assert_eq!(committed(&cluster), 5, "the leader and the intact follower know it");
    });
}

/// Its session has got all records, and its requests keep coming.
#[test]
fn a_follower_that_acknowledges_nothing_leaves_the_isr() {
    play(1, async |cluster| {
        cluster.send(TOPIC, 0, one_record(b"value")).await.unwrap();
        cluster.control.hang(cluster.members[3].machine, "/data");
        let mut client = cluster.connect().await;
        spawn(async move {
            loop {
                let request = produce_request(TOPIC, 0, one_record(b"value")).with_acks(1);
                client.ask(PRODUCE_VERSION, &request).await.unwrap();
                sleep(Duration::from_millis(200)).await;
            }
        });
        sleep(Duration::from_millis(1_500)).await;
        assert_eq!((committed(&cluster), cluster.isrs(TOPIC)), (3, vec![(3, false)]));
        sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.isrs(TOPIC), [(2, true)]);
    });
}
