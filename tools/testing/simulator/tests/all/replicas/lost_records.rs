//! Mistakes with one node's disk, which must not lose records of the cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::Cluster;
use super::requests::records_in;
use flowstone_log::names;
use flowstone_runtime::{fs, sleep};
use flowstone_simulator::client::elect_request;
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, SHORT_SESSIONS};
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
