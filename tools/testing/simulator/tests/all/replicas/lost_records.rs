//! Mistakes with one node's disk, which must not lose records of the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::Cluster;
use super::requests::records_in;
use flowstone_log::names;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_runtime::{fs, sleep};
use flowstone_simulator::client::{elect_request, move_request};
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, Member, SHORT_SESSIONS};
use flowstone_wire::ErrorCode;
use flowstone_wire::symptoms::Kind;

impl Cluster {
    /// Whether a node has a journal, and whether it has the directory that stops Apache Kafka.
    async fn journal_and_marker(&self, id: i32) -> (bool, bool) {
        let found = std::rc::Rc::new(std::cell::RefCell::new(Vec::new()));
        let listed = std::rc::Rc::clone(&found);
        let list = async move {
            listed.replace(fs::read_dir(Path::new("/data")).await?);
            Ok(())
        };
        self.node(id).on_disk(&self.control, list).await;
        let has = |name| found.borrow().iter().any(|entry| entry.name.starts_with(name));
        (has(names::JOURNAL), has(names::JOURNAL_MARKER))
    }

    /// The directories with saved records that a broker reports.
    async fn saved_dirs(&self, broker: i32) -> Vec<PathBuf> {
        let all = self.symptoms(broker).await.all.into_iter();
        let saved = all.filter(|it| it.kind == Kind::SavedRecords as i8);
        saved.map(|it| it.subject.rsplit(' ').next().unwrap().into()).collect()
    }

    /// Gives broker 6 a second log directory. Its replica is in `dir`, and leads.
    async fn with_two_dirs(&self, dir: &str) -> Member {
        let node = self.node(6).configured("log.dirs=/data,/second\n");
        assert!(self.configure(2, "min.insync.replicas", "2").await);
        node.stop(&self.control).await;
        node.format_others(&self.control, &["/second"]).await;
        self.rejoin(&node).await;
        self.ask(6, 1, &move_request("t", vec![0], dir)).await;
        let home = Path::new(dir).join("t-0");
        self.until("it has moved", async |it| it.paths(6).any(|it| it.starts_with(&home))).await;
        self.place("t", &[6, 5, 4]).await;
        sleep(Duration::from_secs(8)).await;
        node
    }

    async fn rejoin(&self, node: &Member) {
        node.boot(&self.control);
        self.until("it is back", async |it| it.brokers().await.contains(&node.id)).await;
    }

    async fn end(&self, node: &Member, is_clean: bool) {
        if is_clean {
            node.stop(&self.control).await;
        } else {
            self.control.power_loss(node.machine);
        }
        sleep(Duration::from_secs(3)).await;
    }

    /// Writes three records, and ends all brokers. Brokers 5 and 6 are then eligible to lead.
    async fn write_and_end_brokers(&self, is_clean: bool) {
        for _ in 0..3 {
            self.until("it takes a record", async |it| it.produce(10).await).await;
        }
        self.end(self.node(4), true).await;
        self.end(self.node(5), true).await;
        self.end(self.node(6), is_clean).await;
    }

    /// The files in a log directory of broker 6.
    fn copy_of(&self, dir: &str) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = self.control.files(self.node(6).machine);
        files.retain(|path, _| path.starts_with(dir));
        files
    }

    async fn restore(&self, dir: &'static str, files: BTreeMap<PathBuf, Vec<u8>>) {
        let write = async move {
            fs::remove_dir_all(Path::new(dir)).await?;
            for (path, bytes) in files {
                fs::create_dir_all(path.parent().unwrap()).await?;
                fs::write_atomic(&path, bytes).await?;
            }
            fs::sync_dir(Path::new("/")).await
        };
        self.node(6).on_disk(&self.control, write).await;
    }
}

/// Replaces the log directory `dir` of broker 6 with an older copy.
fn restore_one_of_two_dirs(dir: &'static str, is_of_last_run: bool, is_clean: bool) {
    Cluster::with(async move |cluster| {
        let node = cluster.with_two_dirs(dir).await;
        let copy = cluster.copy_of(dir);
        if !is_of_last_run {
            node.stop(&cluster.control).await;
            cluster.rejoin(&node).await;
            cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
        }
        cluster.write_and_end_brokers(is_clean).await;
        node.dismiss_witness();
        cluster.restore(dir, copy).await;
        // A start removes the markers of a clean shutdown. This one ends before it registers.
        cluster.set_isolated(6, true);
        node.boot(&cluster.control);
        sleep(Duration::from_secs(1)).await;
        cluster.end(&node, false).await;
        cluster.set_isolated(6, false);
        cluster.rejoin(&node).await;
        sleep(Duration::from_secs(3)).await;
        cluster.rejoin(cluster.node(5)).await;
        cluster.rejoin(cluster.node(4)).await;
        cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
        assert_eq!(cluster.read("t").await.len(), 4, "{dir} {is_of_last_run} {is_clean}");
    });
}

#[test]
fn a_log_directory_of_an_earlier_run_loses_no_record() {
    for (dir, is_clean) in [("/second", true), ("/second", false), ("/data", false)] {
        restore_one_of_two_dirs(dir, false, is_clean);
    }
}

#[test]
fn a_log_directory_from_before_the_clean_shutdown_loses_no_record() {
    for dir in ["/second", "/data"] {
        restore_one_of_two_dirs(dir, true, true);
    }
}

#[test]
fn a_broker_with_intact_log_directories_stays_eligible() {
    for case in ["stop", "power loss", "stop, added disk", "power loss, upgrade"] {
        Cluster::with(async move |cluster| {
            let mut node = cluster.with_two_dirs("/second").await;
            cluster.write_and_end_brokers(case.starts_with("stop")).await;
            if case.ends_with("added disk") {
                node.format_others(&cluster.control, &["/second", "/third"]).await;
                node = node.configured("log.dirs=/data,/second,/third\n");
            }
            if case.ends_with("upgrade") {
                // Flowstone 0.5.0 has one file, with its version and the broker epoch.
                let path = Path::new("/data").join(names::FLUSHED);
                let text = String::from_utf8(cluster.copy_of("/data").remove(&path).unwrap());
                let old: String = text.unwrap().split_inclusive('\n').take(2).collect();
                let write = async move {
                    fs::remove_file(&Path::new("/second").join(names::FLUSHED)).await.ok();
                    fs::write_atomic(&path, old.into_bytes()).await
                };
                node.on_disk(&cluster.control, write).await;
            }
            cluster.rejoin(&node).await;
            cluster.until(case, async |it| it.led().await.0 == 6).await;
        });
    }
}

#[test]
fn only_a_broker_starts_again_without_its_metadata_log() {
    for is_clean in [true, false] {
        Cluster::with(async move |cluster| {
            let control = &cluster.control;
            sleep(Duration::from_secs(8)).await;
            for node in [cluster.node(1), cluster.node(4)] {
                cluster.end(node, is_clean).await;
                let log = Path::new("/data").join(METADATA_LOG_DIR);
                node.on_disk(control, async move { fs::remove_dir_all(&log).await }).await;
            }
            cluster.rejoin(cluster.node(4)).await;
            let controller = cluster.node(1);
            for _ in 0..2 {
                controller.boot(control);
                sleep(Duration::from_secs(3)).await;
                assert!(!control.is_running(controller.machine), "{is_clean}");
            }
            controller.replace_disk(control).await;
            controller.boot(control);
            sleep(Duration::from_secs(3)).await;
            cluster.end(cluster.node(2), true).await;
            cluster.until("it counts for the majority", async |it| it.create("u").await).await;
        });
    }
}

#[test]
fn a_directory_that_stops_kafka_exists_as_long_as_the_journal() {
    assert_eq!(names::parse_partition_dir(names::JOURNAL_MARKER), None);
    Cluster::with(async |cluster| {
        let node = cluster.node(4);
        for _ in 0..20 {
            assert!(cluster.produce(10).await);
            sleep(Duration::from_millis(100)).await;
        }
        cluster.control.power_loss(node.machine);
        assert_eq!(cluster.journal_and_marker(4).await, (true, true));
        node.boot(&cluster.control);
        sleep(Duration::from_secs(5)).await;
        cluster.until("it takes a record", async |it| it.produce(10).await).await;
        node.stop(&cluster.control).await;
        assert_eq!(cluster.journal_and_marker(4).await, (false, false));
    });
}

#[test]
fn followers_save_the_committed_records_that_a_disk_from_a_snapshot_lacks() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        cluster.place("t", &[4, 5, 6]).await;
        let snapshot = control.image(cluster.node(4).machine);
        for _ in 0..3 {
            assert!(cluster.produce(10).await);
        }
        sleep(Duration::from_secs(8)).await;
        for id in [5, 6, 4] {
            control.power_loss(cluster.node(id).machine);
        }
        sleep(Duration::from_secs(5)).await;
        cluster.node(4).dismiss_witness();
        control.insert_disk(cluster.node(4).machine, &snapshot);
        cluster.node(4).boot(control);
        sleep(Duration::from_secs(5)).await;
        // Whether it is eligible depends on the order in which the brokers were fenced.
        cluster.ask(4, 2, &elect_request("t", 0).with_election_type(1)).await;
        for id in [5, 6] {
            cluster.node(id).boot(control);
        }
        cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
        assert_eq!(cluster.read("t").await.len(), 1);
        let follower = cluster.node(5);
        follower.stop(control).await;
        follower.boot(control);
        sleep(Duration::from_secs(5)).await;
        for id in [5, 6] {
            let [dir] = &cluster.saved_dirs(id).await[..] else { panic!("broker {id}") };
            let segment = dir.join("00000000000000000001.log");
            let saved = records_in(&control.image(cluster.node(id).machine).read(&segment).into());
            assert_eq!(saved.iter().map(|it| it.offset.0).collect::<Vec<_>>(), [1, 2, 3]);
            let dir = dir.clone();
            cluster.node(id).on_disk(control, async move { fs::remove_dir_all(&dir).await }).await;
            assert!(cluster.saved_dirs(id).await.is_empty());
        }
    });
}

#[test]
fn a_compacted_replica_that_is_copied_again_saves_only_what_its_leader_lacks() {
    Cluster::with_properties(&[SHORT_SESSIONS, EAGER_CLEANER], async |cluster| {
        let control = &cluster.control;
        cluster.place("t", &[4, 5]).await;
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        assert!(cluster.configure(2, "min.insync.replicas", "1").await);
        cluster.node(4).allow_loss("t");
        cluster.node(5).stop(control).await;
        for _ in 0..2 {
            let stored =
                cluster.produce_record(cluster.addresses[3], Some(b"key"), Some(b"value"), -1);
            assert_eq!(stored.await, Some(ErrorCode::None));
        }
        cluster.until("it is compacted", async |it| it.keyed_offsets("t").await == [2]).await;
        cluster.node(4).stop(control).await;
        cluster.node(5).boot(control);
        sleep(Duration::from_secs(5)).await;
        cluster.ask(5, 2, &elect_request("t", 0).with_election_type(1)).await;
        cluster.node(4).boot(control);
        cluster.until("both are in sync", async |it| it.led().await.1.len() == 2).await;
        let [dir] = &cluster.saved_dirs(4).await[..] else { panic!("one copy") };
        let segment = dir.join("00000000000000000001.log");
        let saved = records_in(&control.image(cluster.node(4).machine).read(&segment).into());
        assert_eq!(saved.iter().map(|it| it.offset.0).collect::<Vec<_>>(), [2]);
    });
}

#[test]
fn a_former_leader_saves_no_record_that_was_never_committed() {
    Cluster::with(async |cluster| {
        cluster.place("t", &[4, 5, 6]).await;
        let address = cluster.broker(4).unwrap().1;
        cluster.set_isolated(4, true);
        assert_eq!(cluster.produce_with(address, 10, 1).await, Some(ErrorCode::None));
        cluster.until("another leads", async |it| it.led().await.0 > 4).await;
        cluster.until("it takes a record", async |it| it.produce(20).await).await;
        cluster.set_isolated(4, false);
        cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
        assert!(cluster.saved_dirs(4).await.is_empty());
    });
}
