//! Mistakes with one node's disk, which must not lose records of the cluster.

use std::path::Path;
use std::time::Duration;

use super::cluster::Cluster;
use flowstone_log::names;
use flowstone_runtime::{fs, sleep};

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
