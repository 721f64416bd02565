//! Replicas repair their damaged segments from each other.

use std::path::Path;
use std::time::Duration;

use super::cluster::Cluster;
use super::requests::records_in;
use flowstone_runtime::sleep;
use flowstone_simulator::client::fetch_request;
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, SHORT_SESSIONS};
use flowstone_simulator::workload::code;
use flowstone_wire::ErrorCode;
use flowstone_wire::symptoms::Kind;

const FIRST: &str = "/data/t-0/00000000000000000000.log";
const BROKERS: [i32; 3] = [4, 5, 6];

impl Cluster {
    fn first_segment(&self, broker: i32) -> Vec<u8> {
        self.control.files(self.node(broker).machine).remove(Path::new(FIRST)).unwrap_or_default()
    }

    /// Flips a bit of the batch at this index in the first segment.
    fn flip(&self, broker: i32, index: usize, byte: usize) {
        let segment = self.first_segment(broker);
        let at = flowstone_batch::batches(&segment).nth(index).unwrap().unwrap().0 + byte;
        self.control.corrupt(
            self.node(broker).machine,
            Path::new(FIRST),
            at as u64,
            &[segment[at] ^ 1],
        );
    }

    /// Writes offsets 1 to 8 with one key. The last one begins a second segment.
    async fn fill_segment(&self) {
        assert!(self.configure(2, "segment.bytes", "1048576").await);
        let leader = self.broker(self.led().await.0).unwrap().1;
        for bytes in [300, 300, 300, 300, 300, 300, 600_000, 600_000] {
            let written =
                self.produce_record(leader, Some(b"key"), Some(&vec![7; bytes]), -1).await;
            assert_eq!(written, Some(ErrorCode::None));
        }
        sleep(Duration::from_secs(5)).await;
    }

    async fn reports_damage(&self, broker: i32) -> bool {
        self.symptoms(broker).await.all.iter().any(|it| it.kind == Kind::DamagedSegment as i8)
    }
}

#[test]
fn damage_at_different_offsets_of_all_replicas_costs_nothing() {
    Cluster::with(async |cluster| {
        cluster.fill_segment().await;
        let intact = cluster.first_segment(4);
        // A restart leaves the records only on disk. The bits are in a record, a length and a base offset.
        for (broker, index, byte) in [(4, 4, 100), (5, 2, 10), (6, 3, 7)] {
            let member = cluster.node(broker);
            member.stop(&cluster.control).await;
            cluster.flip(broker, index, byte);
            member.boot(&cluster.control);
            cluster.until("it is in sync", async |it| it.led().await.1.len() == 3).await;
        }
        sleep(Duration::from_secs(2)).await;
        for broker in BROKERS {
            let mut offsets = Vec::new();
            let mut errors = 0;
            while offsets.len() < 9 {
                let request = fetch_request("t", 0, offsets.len() as i64);
                let answer = cluster
                    .ask(broker, 12, &request)
                    .await
                    .responses
                    .remove(0)
                    .partitions
                    .remove(0);
                assert!(matches!(
                    code(answer.error_code),
                    ErrorCode::None | ErrorCode::KafkaStorageError
                ));
                errors += i32::from(answer.error_code != 0);
                assert!(errors < 100, "broker {broker} stays at offset {}", offsets.len());
                offsets.extend(
                    records_in(&answer.records.unwrap_or_default()).iter().map(|it| it.offset.0),
                );
                sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(offsets, (0..9).collect::<Vec<_>>());
        }
        for broker in BROKERS {
            assert!(
                cluster.first_segment(broker) == intact && !cluster.reports_damage(broker).await
            );
        }
    });
}

#[test]
fn compaction_continues_with_the_batches_of_replicas_that_are_compacted_further() {
    Cluster::with_properties(&[SHORT_SESSIONS, EAGER_CLEANER], async |cluster| {
        cluster.fill_segment().await;
        cluster.flip(4, 3, 100);
        cluster.control.delay(cluster.node(4).machine, cluster.node(5).machine, "-repair");
        cluster.control.delay(cluster.node(4).machine, cluster.node(6).machine, "-repair");
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        let is_compacted = |broker| (1..1_000).contains(&cluster.first_segment(broker).len());
        cluster.until("the others compact", async |_| is_compacted(5) && is_compacted(6)).await;
        assert!(cluster.reports_damage(4).await);
        cluster.control.release(cluster.node(4).machine, cluster.node(5).machine, "-repair");
        cluster.control.release(cluster.node(4).machine, cluster.node(6).machine, "-repair");
        cluster
            .until("it compacts", async |it| is_compacted(4) && !it.reports_damage(4).await)
            .await;
    });
}
