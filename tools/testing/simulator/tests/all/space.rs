//! A broker without space: on its disk, or in its memory. What waits is done once there is some.

use std::path::Path;
use std::time::Duration;

use flowstone_links::http::{Limits, Server};
use flowstone_runtime::sim::{Control, DiskFaults, MachineId, World};
use flowstone_runtime::{deadline, now, sleep};
use flowstone_simulator::client::{
    Client, create_request, delete_request, one_record, produce_error, produce_request,
};
use flowstone_simulator::scenarios::broker::{Dev, FIXED, QUICK};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::MetadataRequest;

/// How long one waits for an answer.
const PATIENCE: Duration = Duration::from_secs(3);

/// A broker and one who asks it.
pub struct Asker(pub Dev);

impl Asker {
    /// Plays `story` with a broker that does not run yet. It has enough memory for all requests.
    pub fn play<T: 'static>(
        seed: u64,
        story: impl AsyncFnOnce(&Self, &Control, MachineId) -> T + 'static,
    ) -> T {
        let world = World::new(seed);
        let asker = Self(Dev::new(&world, 1 << 30));
        world.run(async move { story(&asker, &asker.0.control, asker.0.machine).await })
    }

    /// Starts the broker, and returns a client once it serves.
    pub async fn start(&self, shards: usize, set: &[(&str, &str)]) -> Client {
        self.0.start(shards, &[&[FIXED], set].concat());
        loop {
            if let Ok(mut client) = Client::connect(self.0.address, PATIENCE).await
                && client.ask(12, &MetadataRequest::default()).await.is_ok()
            {
                return client;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.0.address, PATIENCE).await.expect("the broker goes on")
    }

    /// The answer to a CreateTopics, if there is one in time.
    pub async fn create(&self, name: &str, configs: &[(&str, &str)]) -> Option<ErrorCode> {
        let request = create_request(name, 1, 1, configs).with_timeout_ms(1_000);
        let response = self.client().await.ask(5, &request).await.ok()?;
        ErrorCode::from_number(response.topics[0].error_code)
    }

    /// The topics' names and ids.
    pub async fn topics(&self) -> Vec<(String, flowstone_types::Uuid)> {
        let request = MetadataRequest::default().with_topics(None);
        let response = self.client().await.ask(12, &request).await.expect("the broker goes on");
        response
            .topics
            .iter()
            .map(|it| (it.name.as_ref().unwrap().to_string(), it.topic_id))
            .collect()
    }

    pub async fn produce(&self, topic: &str, value: &[u8]) -> Option<ErrorCode> {
        let request = produce_request(topic, 0, one_record(value)).with_timeout_ms(60_000);
        ErrorCode::from_number(produce_error(&self.client().await.ask(8, &request).await.ok()?))
    }

    /// `flowstone_memory_bytes` of what waits for the disk, on the shard that has most.
    async fn waiting_bytes(&self) -> usize {
        let url = format!("http://{}:9644/metrics", self.0.address.ip()).parse().unwrap();
        let server = Server::new(url, None, None, Duration::MAX, 0);
        let limits = Limits { body_bytes: 1 << 22, time: PATIENCE };
        let response = Box::pin(server.call("GET", &[], None, limits)).await.unwrap();
        let text = String::from_utf8_lossy(&response.body);
        let of_shards = text.lines().filter_map(|line| {
            let rest = line.strip_prefix("flowstone_memory_bytes{")?;
            let (labels, value) = rest.split_once("} ")?;
            labels.contains("\"waiting\"").then(|| value.parse::<f64>().expect("a number") as usize)
        });
        of_shards.max().expect("each shard tells it")
    }

    /// Leaves no space, and creates topics until one has to wait: that one's name.
    async fn fill_the_metadata_log(&self) -> String {
        // Otherwise the log would go on for long in the space that it has reserved.
        let Dev { control, machine, .. } = &self.0;
        control.set_thin(*machine, true);
        control.set_capacity(*machine, Some(control.disk_used(*machine)));
        for number in 0.. {
            let name = format!("topic-{number}");
            match self.create(&name, &[]).await {
                Some(ErrorCode::None) => assert!(number < 1_000, "the disk does not fill up"),
                None => return name,
                Some(code) => panic!("{name}: answered with {code:?}"),
            }
        }
        unreachable!("the numbers do not end")
    }
}

/// Plays `story` in three seeds.
fn play(story: impl AsyncFnOnce(&Asker, &Control, MachineId) + Copy + 'static) {
    (0..3).for_each(|seed| Asker::play(seed, story));
}

/// What has its place in the metadata log is written once there is space: so it must be applied, and
/// until then nothing is said of it.
#[test]
fn a_metadata_record_waits_for_space_and_is_applied() {
    play(async |broker, control, machine| {
        broker.start(2, QUICK).await;
        let waiting = broker.fill_the_metadata_log().await;
        let before = broker.topics().await;
        assert!(before.iter().all(|(name, _)| *name != waiting), "told of what is not durable");
        control.set_capacity(machine, None);
        while !broker.topics().await.iter().any(|(name, _)| *name == waiting) {
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(broker.create(&waiting, &[]).await, Some(ErrorCode::TopicAlreadyExists));
        assert_eq!(broker.create("another", &[]).await, Some(ErrorCode::None));
        while broker.produce(&waiting, b"value").await != Some(ErrorCode::None) {
            sleep(Duration::from_millis(100)).await;
        }
        let after = broker.topics().await;
        control.power_loss(machine);
        broker.start(2, QUICK).await;
        assert_eq!(broker.topics().await, after, "the log says what the image said");
    });
}

/// Each restart frees the space that the metadata log has ahead. Producers must not get it, but another program may.
#[test]
fn a_node_with_a_full_disk_starts_again_and_again() {
    for has_other_writer in [false, true] {
        Asker::play(1, async move |broker, control, machine| {
            let fill = async || {
                for bytes in [500_000, 2_000] {
                    while broker.produce("t", &vec![7; bytes]).await == Some(ErrorCode::None) {}
                }
            };
            broker.start(1, QUICK).await;
            assert_eq!(broker.create("t", &[]).await, Some(ErrorCode::None));
            control.set_capacity(machine, Some(control.disk_used(machine) + (1 << 20)));
            for start in 0..10 {
                fill().await;
                if start % 3 == 0 {
                    control.crash(machine);
                } else {
                    control.terminate(machine);
                    control.ended(machine).await;
                }
                if has_other_writer {
                    control.set_capacity(machine, Some(control.disk_used(machine)));
                }
                let started = deadline(now().after(10 * PATIENCE), broker.start(1, QUICK)).await;
                assert!(started.is_some(), "start {start} waits for space");
            }
            fill().await;
            let log = Path::new("/data/__cluster_metadata-0/00000000000000000000.log");
            let bytes = control.files(machine)[log].len();
            assert!(has_other_writer || bytes > 3 << 20, "the metadata log has {bytes} bytes");
            let deleted = broker.client().await.ask(5, &delete_request("t")).await.unwrap();
            assert_eq!(deleted.responses[0].error_code, 0);
        });
    }
}

/// A snapshot of the metadata log finds no space when it is due: it is taken once there is some, and neither the full
/// disk nor a power cut behind it takes anything from the cluster's state.
#[test]
fn a_metadata_snapshot_that_finds_no_space_is_taken_later() {
    play(async |broker, control, machine| {
        broker.start(1, &[("metadata.log.max.snapshot.interval.ms", "60000")]).await;
        assert_eq!(broker.create("kept", &[]).await, Some(ErrorCode::None));
        let snapshots = || {
            let files = control.image(machine).paths().into_iter();
            files.filter(|path| path.to_string_lossy().ends_with(".checkpoint")).count()
        };
        let before = snapshots();
        let used = control.disk_used(machine);
        control.set_capacity(machine, Some(used));
        sleep(Duration::from_secs(90)).await;
        assert_eq!(snapshots(), before, "there was no space for it");
        let topics = broker.topics().await;
        assert!(topics.iter().any(|(name, _)| name == "kept"));
        control.set_capacity(machine, None);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(snapshots(), before + 1, "not tried again");
        control.power_loss(machine);
        broker.start(1, QUICK).await;
        assert_eq!(broker.topics().await, topics);
    });
}

/// Retention makes space while a decision waits for it: neither waits for the other.
#[test]
fn retention_makes_the_space_that_a_decision_waits_for() {
    play(async |broker, _, _| {
        broker.start(1, QUICK).await;
        let configs =
            [("retention.ms", "20000"), ("segment.ms", "100"), ("file.delete.delay.ms", "0")];
        assert_eq!(broker.create("passing", &configs).await, Some(ErrorCode::None));
        for _ in 0..5 {
            assert_eq!(broker.produce("passing", &vec![7; 900_000]).await, Some(ErrorCode::None));
            sleep(Duration::from_millis(200)).await;
        }
        let waiting = broker.fill_the_metadata_log().await;
        // What retention frees is enough for all topics that wait to be opened, too.
        sleep(Duration::from_secs(40)).await;
        let known = broker.topics().await;
        assert!(known.iter().any(|(name, _)| *name == waiting), "still waits for space");
    });
}

/// Batches that wait for the disk are bounded, also those that come from another shard.
#[test]
fn a_shard_whose_disk_hangs_takes_no_more_from_the_others() {
    play(async |broker, control, machine| {
        broker.start(3, QUICK).await;
        assert_eq!(broker.create("ledger", &[]).await, Some(ErrorCode::None));
        let ever = Duration::from_secs(100);
        let hangs = DiskFaults { sync_latency: (ever, ever), ..DiskFaults::default() };
        control.set_disk_faults(machine, hangs);
        for _ in 0..60 {
            let broker = Asker(broker.0.clone());
            control.spawn_on(machine, async move {
                broker.produce("ledger", &vec![7; 900_000]).await;
            });
        }
        sleep(Duration::from_secs(2)).await;
        let waiting = broker.waiting_bytes().await;
        // 8 MiB, and what was on its way from other shards when they were reached: up to 4 requests in 25 seeds.
        assert!((8 << 20..16 << 20).contains(&waiting), "{waiting} bytes wait for the disk");
    });
}
