//! A slow request names what it has waited for, in the log and in the report that the console shows.

use std::rc::Rc;
use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use super::health::{TIMEOUTS, slow_drive};
use crate::space::Asker;
use flowstone_runtime::{sleep, spawn};
use flowstone_simulator::client::{
    Client, create_request, fetch_request, one_record, produce_error, produce_request,
};
use flowstone_wire::messages::DescribeLogDirsRequest;
use flowstone_wire::symptoms::{Kind, Symptoms};

/// Three times `flowstone.slow.request.ms`.
const DELAY: Duration = Duration::from_millis(300);
/// The lines of the trace that are searched for the log's lines.
const TRACE_LINES: usize = 100_000;

/// A cluster, and a connection to the leader of its partition.
struct Scene {
    cluster: Rc<Cluster>,
    leader: i32,
    followers: Vec<i32>,
    client: Client,
}

impl Scene {
    async fn new(cluster: Rc<Cluster>) -> Self {
        let (leader, mut followers) = cluster.led().await;
        followers.retain(|id| *id != leader);
        let client = Client::connect(cluster.broker(leader).unwrap().1, PATIENCE).await.unwrap();
        let mut scene = Self { cluster, leader, followers, client };
        scene.produce(10).await;
        scene.cluster.control.keep_trace(TRACE_LINES);
        scene
    }

    async fn produce(&mut self, bytes: usize) -> i16 {
        let request = produce_request("t", 0, one_record(&vec![7; bytes])).with_acks(-1);
        let response = self.client.ask(8, &request.with_timeout_ms(2_000)).await.unwrap();
        produce_error(&response)
    }

    async fn fetch(&mut self, offset: i64, min_bytes: i32) {
        let request = fetch_request("t", 0, offset).with_max_wait_ms(500);
        let response = self.client.ask(11, &request.with_min_bytes(min_bytes)).await.unwrap();
        assert_eq!(response.responses[0].partitions[0].error_code, 0);
    }

    /// Checks that the leader reports these slow requests of one kind and no others: what they waited for, the stage, the partition.
    async fn expect(&self, request: &str, want: &[(&str, &str, &str)]) {
        let trace = self.cluster.control.trace();
        for (waited_for, stage, partition) in want {
            let start = format!("slow request: a {request} took");
            let mut lines =
                trace.lines().filter(|it| it.contains(&start) && it.contains(waited_for));
            let line = lines.next().unwrap_or_else(|| panic!("no line names {waited_for}"));
            assert!(
                line.contains(&format!("stage={stage:?}")) && line.contains(partition),
                "{line}"
            );
            assert_eq!(lines.next(), None, "one line in a minute");
        }
        let slow = self.cluster.symptoms(self.leader).await.slow;
        let of_request = slow.iter().filter(|it| it.request == request);
        let got: Vec<_> =
            of_request.map(|it| (&*it.waited_for, &*it.stage, &*it.partition)).collect();
        assert_eq!(got, want);
    }
}

fn play(story: impl AsyncFnOnce(Rc<Cluster>) + 'static) {
    Cluster::with_properties(&[TIMEOUTS, "flowstone.silence.ms=0\n"], story);
}

#[test]
fn a_slow_drive_is_named_once_and_a_waiting_fetch_is_not() {
    play(async |cluster| {
        let mut scene = Scene::new(cluster).await;
        scene.fetch(0, 1 << 20).await;
        scene.cluster.set_latency(scene.leader, DELAY);
        for _ in 0..3 {
            assert_eq!(scene.produce(10).await, 0);
        }
        scene.expect("Produce", &[("a write to the disk of /data", "local", "t-0")]).await;
        let symptoms = scene.cluster.symptoms(scene.leader).await;
        assert_eq!(symptoms.slow.iter().map(|it| it.count).collect::<Vec<_>>(), [3]);
        let long_stages = |request: &str| {
            let stages = &symptoms.times.iter().find(|it| it.request == request).unwrap().stages;
            stages
                .iter()
                .filter(|it| it.p99_micros > 250_000)
                .map(|it| &*it.stage)
                .collect::<Vec<_>>()
        };
        assert_eq!([long_stages("Produce"), long_stages("FetchConsumer")], [["local"], ["remote"]]);
    });
}

/// The second request is not twice as slow as the first, so its line waits. The fourth is.
#[test]
fn the_slowest_request_that_was_left_out_is_logged() {
    play(async |cluster| {
        let mut scene = Scene::new(cluster).await;
        let control = scene.cluster.control.clone();
        let machine = scene.cluster.node(scene.leader).machine;
        let logged_ms = || {
            let trace = control.trace();
            let times = trace.lines().filter_map(|it| it.split_once("a FetchConsumer took "));
            times
                .map(|(_, rest)| {
                    rest.split(' ').next().unwrap().parse::<u64>().unwrap() / 100 * 100
                })
                .collect::<Vec<_>>()
        };
        let mut fetch_after = async |ms| {
            sleep(Duration::from_millis(50)).await;
            control.pause(machine, Duration::from_millis(ms));
            scene.fetch(0, 1).await;
        };
        for ms in [350, 550, 250] {
            fetch_after(ms).await;
        }
        assert_eq!(logged_ms(), [300]);
        sleep(Duration::from_secs(61)).await;
        assert_eq!(logged_ms().last(), Some(&500));
        fetch_after(1_250).await;
        assert_eq!(logged_ms().last(), Some(&1_200));
    });
}

/// The flush that the pause interrupts is as old as the pause.
#[test]
fn a_pause_of_the_node_is_no_symptom_of_its_disk() {
    play(async |cluster| {
        let mut scene = Scene::new(cluster).await;
        let cluster = Rc::clone(&scene.cluster);
        let leader = scene.leader;
        sleep(Duration::from_secs(21)).await;
        cluster.set_latency(leader, Duration::from_millis(20));
        spawn(async move {
            drop(scene.client.ask(8, &produce_request("t", 0, one_record(b"v"))).await);
        });
        sleep(Duration::from_millis(10)).await;
        cluster.control.pause(cluster.node(leader).machine, Duration::from_secs(21));
        sleep(Duration::from_secs(45)).await;
        let symptoms = cluster.symptoms(leader).await.all;
        assert!(symptoms.iter().all(|it| it.kind != Kind::SlowDisk as i8), "{symptoms:?}");
    });
}

/// A broker with two shards, and a topic with a partition on each.
fn with_two_shards(story: impl AsyncFnOnce(&Asker, Client) + 'static) {
    Asker::play(1, async |broker, _, _| {
        let mut client = broker.start(2, &[]).await;
        client.ask(5, &create_request("t", 2, 1, &[])).await.unwrap();
        sleep(Duration::from_millis(100)).await;
        story(broker, client).await;
    });
}

async fn waited_for(client: &mut Client) -> Vec<String> {
    let response = client.ask(4, &Symptoms::ask(DescribeLogDirsRequest::default())).await.unwrap();
    let mut all: Vec<_> =
        Symptoms::of(&response).unwrap().slow.into_iter().map(|it| it.waited_for).collect();
    all.sort();
    all
}

/// One of the two shards has the connection, and waits for the other.
#[test]
fn a_fetch_that_waits_for_another_shard_names_that_shard() {
    with_two_shards(async |broker, mut client| {
        let mut request = fetch_request("t", 0, 0).with_max_wait_ms(0);
        let other = request.topics[0].partitions[0].clone().with_partition(1);
        request.topics[0].partitions.push(other);
        for shard in 0..2 {
            sleep(Duration::from_millis(50)).await;
            broker.0.control.pause_shard(broker.0.machine, shard, DELAY);
            client.ask(11, &request).await.unwrap();
        }
        let shards = [0, 1].map(|shard| format!("shard {shard}, which was busy or stopped"));
        assert_eq!(waited_for(&mut client).await, shards);
    });
}

#[test]
fn the_first_segment_of_a_new_log_is_no_roll() {
    with_two_shards(async |broker, mut client| {
        broker.0.control.set_disk_faults(broker.0.machine, slow_drive(Duration::from_millis(25)));
        client.ask(8, &produce_request("t", 0, one_record(b"v"))).await.unwrap();
        assert_eq!(waited_for(&mut client).await, ["the log of a new partition"]);
    });
}

/// On this drive, only a roll takes long enough.
#[test]
fn a_roll_is_named() {
    play(async |cluster| {
        assert!(cluster.configure(2, "segment.ms", "1000").await);
        sleep(Duration::from_secs(2)).await;
        let mut scene = Scene::new(cluster).await;
        scene.cluster.set_latency(scene.leader, Duration::from_millis(25));
        assert_eq!(scene.produce(10).await, 0);
        scene.expect("Produce", &[]).await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(scene.produce(10).await, 0);
        scene.expect("Produce", &[("a segment roll in /data", "local", "t-0")]).await;
    });
}

/// The first follower is slow. The second one then does not respond, and the produce times out.
#[test]
fn the_follower_that_is_last_is_named() {
    play(async |cluster| {
        let mut scene = Scene::new(cluster).await;
        scene.followers.sort_unstable();
        let [slow, stopped] = scene.followers[..] else { panic!("two followers") };
        scene.cluster.set_latency(slow, DELAY);
        assert_eq!(scene.produce(10).await, 0);
        let names = [slow, stopped].map(|id| format!("follower {id}"));
        let want = names.each_ref().map(|name| (&**name, "remote", "t-0"));
        scene.expect("Produce", &want[..1]).await;
        scene.cluster.control.pause(scene.cluster.node(stopped).machine, Duration::from_secs(3));
        assert_ne!(scene.produce(10).await, 0);
        scene.expect("Produce", &want).await;
    });
}

/// The shard stops before it reads a fetch, and then while a produce waits for its flush.
#[test]
fn a_stopped_shard_is_named() {
    play(async |cluster| {
        const SHARD: &str = "shard 0, which was busy or stopped";
        let mut scene = Scene::new(cluster).await;
        let control = scene.cluster.control.clone();
        let machine = scene.cluster.node(scene.leader).machine;
        sleep(Duration::from_millis(10)).await;
        control.pause(machine, DELAY);
        scene.fetch(0, 1).await;
        scene.expect("FetchConsumer", &[(SHARD, "request queue", "")]).await;
        scene.cluster.set_latency(scene.leader, Duration::from_millis(20));
        spawn(async move {
            sleep(Duration::from_millis(10)).await;
            control.pause(machine, DELAY);
        });
        assert_eq!(scene.produce(10).await, 0);
        scene.expect("Produce", &[(SHARD, "local", "t-0")]).await;
    });
}

/// After a restart, the broker has no records in memory.
#[test]
fn a_slow_read_is_named() {
    play(async |cluster| {
        let broker = cluster.led().await.0;
        cluster.until("it moves", async |it| it.assign(&[broker]).await).await;
        cluster.until("it has moved", async |it| it.led().await.1 == [broker]).await;
        let member = cluster.node(broker);
        member.stop(&cluster.control).await;
        member.boot(&cluster.control);
        cluster.until("it leads", async |it| it.produce(10).await).await;
        let mut scene = Scene::new(cluster).await;
        scene.cluster.set_latency(broker, DELAY);
        scene.fetch(0, 1).await;
        scene.expect("FetchConsumer", &[("a read from the disk of /data", "local", "t-0")]).await;
    });
}
