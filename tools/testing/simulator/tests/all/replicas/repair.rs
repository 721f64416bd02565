//! Replicas repair their damaged segments from each other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::Cluster;
use super::requests::records_in;
use flowstone_batch::HEADER_LEN;
use flowstone_runtime::{fs, sleep};
use flowstone_simulator::client::{elect_request, fetch_request};
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, SHORT_SESSIONS, SHORT_TOMBSTONES};
use flowstone_simulator::workload::code;
use flowstone_wire::ErrorCode;
use flowstone_wire::symptoms::Kind;

const FIRST: &str = "/data/t-0/00000000000000000000.log";
const DELETED: &[u8] = b"the deleted key";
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
        self.damage_report(broker).await.is_some()
    }

    async fn damage_report(&self, broker: i32) -> Option<String> {
        let mut all = self.symptoms(broker).await.all.into_iter();
        all.find(|it| it.kind == Kind::DamagedSegment as i8).map(|it| it.text)
    }

    /// Restarts a broker, so that its records are only on disk. `change` runs while it is down.
    async fn restart(&self, broker: i32, change: impl AsyncFnOnce()) {
        let member = self.node(broker);
        member.stop(&self.control).await;
        change().await;
        member.boot(&self.control);
        self.until("it is back", async |it| it.brokers().await.contains(&broker)).await;
    }

    async fn until_in_sync(&self) {
        self.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
    }

    /// Asks once for the preferred leader, and waits a moment.
    async fn elect(&self) {
        self.ask_last(2, &elect_request("t", 0).with_timeout_ms(3_000)).await;
        sleep(Duration::from_millis(100)).await;
    }

    async fn remove(&self, broker: i32, path: PathBuf) {
        self.node(broker).on_disk(&self.control, async move { fs::remove_file(&path).await }).await;
    }

    /// Holds back or releases the fetches with which a broker repairs its logs.
    fn hold_repairs(&self, broker: i32, is_held: bool) {
        let from = self.node(broker).machine;
        for to in BROKERS.into_iter().filter(|it| *it != broker).map(|it| self.node(it).machine) {
            if is_held {
                self.control.delay(from, to, "-repair");
            } else {
                self.control.release(from, to, "-repair");
            }
        }
    }

    /// The offsets of the records in one response of a broker. `None` after a retriable error.
    async fn offsets_from(&self, broker: i32, offset: i64) -> Option<Vec<i64>> {
        let mut response = self.ask(broker, 12, &fetch_request("t", 0, offset)).await;
        let answer = response.responses.remove(0).partitions.remove(0);
        if code(answer.error_code) == ErrorCode::KafkaStorageError {
            return None;
        }
        assert_eq!(code(answer.error_code), ErrorCode::None);
        Some(records_in(&answer.records.unwrap_or_default()).iter().map(|it| it.offset.0).collect())
    }

    async fn write(&self, key: &[u8], value: Option<&[u8]>) {
        let is_stored = async |it: &Self| {
            let Some((_, leader)) = it.broker(it.led().await.0) else { return false };
            it.produce_record(leader, Some(key), value, -1).await == Some(ErrorCode::None)
        };
        self.until("it is stored", is_stored).await;
    }

    /// Damages the leader's value of a key, which the other replicas then remove with its tombstone. The leader gets no repair yet.
    /// Returns the leader.
    async fn damage_deleted_value(&self) -> i32 {
        let (leader, _) = self.led().await;
        self.write(DELETED, Some(&[7; 300])).await;
        self.write(b"kept", Some(&vec![7; 300_000])).await;
        self.write(DELETED, None).await;
        self.write(b"last", Some(b"value")).await;
        self.restart(leader, async || self.flip(leader, 1, 200)).await;
        self.until_in_sync().await;
        self.elect().await;
        self.hold_repairs(leader, true);
        assert!(self.configure(2, "cleanup.policy", "compact").await);
        let is_removed = |broker| broker == leader || !self.stores(broker, "t", DELETED);
        self.until("the others compact", async |_| BROKERS.into_iter().all(is_removed)).await;
        assert_eq!((self.led().await.0, self.offsets_from(leader, 1).await), (leader, None));
        leader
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

#[test]
fn a_leader_without_room_for_a_copy_hands_over_and_leaves_the_isr_only_above_its_minimum() {
    for (min_isr, in_sync) in [("2", 2), ("3", 3)] {
        let properties = [SHORT_SESSIONS, EAGER_CLEANER, SHORT_TOMBSTONES];
        Cluster::with_properties(&properties, async move |cluster| {
            assert!(cluster.configure(2, "min.insync.replicas", min_isr).await);
            let damaged = cluster.damage_deleted_value().await;
            let control = &cluster.control;
            let machine = cluster.node(damaged).machine;
            control.set_capacity(machine, Some(control.disk_used(machine) + 400_000));
            cluster.hold_repairs(damaged, false);
            cluster.until("it hands over", async |it| it.led().await.0 != damaged).await;
            sleep(Duration::from_secs(3)).await;
            cluster.elect().await;
            sleep(Duration::from_secs(4)).await;
            let (leader, isr) = cluster.led().await;
            assert!(leader != damaged && isr.len() == in_sync, "{leader} {isr:?}");
            assert_eq!(cluster.offsets_from(leader, 1).await.unwrap()[0], 2);
            let report = cluster.damage_report(damaged).await.unwrap();
            assert!(report.contains("a new copy needs at least"), "{report}");
            assert!(cluster.stores(damaged, "t", DELETED), "nothing is dropped");

            control.set_capacity(machine, None);
            cluster.until("it is repaired", async |it| !it.reports_damage(damaged).await).await;
            cluster.until_in_sync().await;
            cluster.until("it compacts", async |it| !it.stores(damaged, "t", DELETED)).await;
            cluster.elect().await;
            assert_eq!(cluster.led().await.0, damaged);
            assert_eq!(cluster.offsets_from(damaged, 1).await.unwrap()[0], 2);
        });
    }
}

#[test]
fn a_missing_oldest_segment_is_reported_unread_and_does_not_spread() {
    Cluster::with(async |cluster| {
        cluster.fill_segment().await;
        let (damaged, _) = cluster.led().await;
        let intact = cluster.first_segment(damaged);
        cluster.hold_repairs(damaged, true);
        cluster.restart(damaged, async || cluster.remove(damaged, FIRST.into()).await).await;
        cluster.until_in_sync().await;
        assert!(cluster.reports_damage(damaged).await);
        cluster.elect().await;
        assert!(cluster.led().await.0 == damaged && cluster.produce(10).await);
        cluster.hold_repairs(damaged, false);
        cluster.until("it is repaired", async |it| !it.reports_damage(damaged).await).await;
        for broker in BROKERS {
            assert!(cluster.first_segment(broker) == intact);
            assert_eq!(cluster.offsets_from(broker, 0).await.unwrap()[0], 0);
        }
    });
}

#[test]
fn a_vanished_oldest_segment_is_copied_again_unless_all_replicas_lack_it() {
    for (damaged, start) in [(&[4][..], 0), (&[4, 5], 0), (&BROKERS, 8)] {
        Cluster::with(async move |cluster| {
            cluster.place("t", &BROKERS).await;
            cluster.fill_segment().await;
            for broker in BROKERS {
                cluster.node(broker).stop(&cluster.control).await;
            }
            for broker in damaged {
                for kind in ["log", "index", "timeindex"] {
                    cluster.remove(*broker, Path::new(FIRST).with_extension(kind)).await;
                }
            }
            for broker in BROKERS {
                cluster.node(broker).boot(&cluster.control);
            }
            cluster.until_in_sync().await;
            sleep(Duration::from_secs(30)).await;
            cluster.elect().await;
            assert!(cluster.led().await.0 == 4 && cluster.produce(10).await);
            assert_eq!(cluster.log_start().await, start, "{damaged:?}");
            for broker in BROKERS {
                assert_eq!(cluster.damage_report(broker).await, None, "{damaged:?}");
                assert_eq!(cluster.offsets_from(broker, start).await.unwrap()[0], start);
            }
        });
    }
}

#[test]
fn a_vanished_segment_before_an_empty_active_segment_is_copied_again() {
    let cases = [("delete", &[4][..], 0), ("compact", &[4], 0), ("delete", &BROKERS, 3)];
    for (policy, damaged, start) in cases {
        Cluster::with(async move |cluster| {
            cluster.place("t", &BROKERS).await;
            assert!(cluster.configure(2, "cleanup.policy", policy).await);
            cluster.write(b"one", Some(b"value")).await;
            cluster.write(b"two", Some(b"value")).await;
            sleep(Duration::from_secs(1)).await;
            for broker in BROKERS {
                cluster.node(broker).stop(&cluster.control).await;
            }
            for broker in damaged {
                let active = Path::new("/data/t-0/00000000000000000003.log");
                let roll = fs::write_atomic(active, Vec::new());
                cluster.node(*broker).on_disk(&cluster.control, roll).await;
                for kind in ["log", "index", "timeindex"] {
                    cluster.remove(*broker, Path::new(FIRST).with_extension(kind)).await;
                }
            }
            for broker in BROKERS {
                cluster.node(broker).boot(&cluster.control);
            }
            cluster.until_in_sync().await;
            sleep(Duration::from_secs(30)).await;
            cluster.elect().await;
            assert_eq!(cluster.led().await.0, 4);
            cluster.write(b"three", Some(b"value")).await;
            sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.log_start().await, start, "{policy} {damaged:?}");
            for broker in BROKERS {
                assert_eq!(cluster.damage_report(broker).await, None, "{policy} {damaged:?}");
                assert_eq!(cluster.offsets_from(broker, start).await.unwrap()[0], start);
            }
        });
    }
}

/// Retention empties the logs of brokers 5 and 6. Broker 4 then empties its log to follow.
#[test]
fn emptied_logs_are_no_damage_after_a_power_failure() {
    Cluster::with(async |cluster| {
        cluster.node(4).stop(&cluster.control).await;
        cluster.write(b"key", Some(b"value")).await;
        assert!(cluster.configure(2, "file.delete.delay.ms", "0").await);
        assert!(cluster.configure(2, "retention.ms", "1").await);
        cluster.until("all has expired", async |it| it.log_start().await == 2).await;
        cluster.node(4).boot(&cluster.control);
        cluster.until_in_sync().await;
        for broker in [4, 5] {
            cluster.hold_repairs(broker, true);
            cluster.control.power_loss(cluster.node(broker).machine);
            cluster.node(broker).boot(&cluster.control);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(cluster.damage_report(broker).await, None);
        }
    });
}

#[test]
fn segments_that_retention_has_deleted_are_no_damage_after_a_power_failure() {
    Cluster::with(async |cluster| {
        assert!(cluster.configure(2, "file.delete.delay.ms", "0").await);
        assert!(cluster.configure(2, "retention.bytes", "1").await);
        cluster.fill_segment().await;
        cluster.hold_repairs(4, true);
        cluster.control.power_loss(cluster.node(4).machine);
        cluster.node(4).boot(&cluster.control);
        sleep(Duration::from_secs(10)).await;
        assert_eq!((cluster.log_start().await, cluster.damage_report(4).await), (8, None));
    });
}

/// Flips a bit in the header of the batch at `offset`, and reads it. The first segment has the offsets up to 7. It is large, so a
/// start reads only its first batch and its last ones.
fn flip_and_read(bit: usize, offset: i64, is_sealed: bool, is_leader: bool) {
    Cluster::with(async move |cluster| {
        let case =
            format!("bit {bit} at offset {offset}, sealed: {is_sealed}, leader: {is_leader}");
        assert!(cluster.configure(2, "segment.bytes", "1048576").await);
        for _ in 0..7 {
            assert!(cluster.produce(20_000).await);
        }
        assert!(!is_sealed || cluster.produce(950_000).await);
        let (leader, isr) = cluster.led().await;
        let broker = isr.into_iter().find(|it| (*it == leader) == is_leader).unwrap();
        let mut intact = Vec::new();
        let flip = async || {
            intact = cluster.first_segment(broker);
            let batch = flowstone_batch::batches(&intact).nth(offset as usize).unwrap().unwrap();
            let at = batch.0 + bit / 8;
            let flipped = [intact[at] ^ (1 << (bit % 8))];
            cluster.control.corrupt(
                cluster.node(broker).machine,
                Path::new(FIRST),
                at as u64,
                &flipped,
            );
        };
        cluster.restart(broker, flip).await;
        let is_offline = async || !cluster.symptoms(broker).await.broken.is_empty();
        cluster.until(&case, async |it| it.led().await.1.len() == 3 || is_offline().await).await;
        if is_offline().await {
            assert!(!is_sealed && offset == 7, "{case}");
            return;
        }
        cluster.elect().await;
        assert_eq!(cluster.led().await.0 == broker, is_leader, "{case}");
        let is_served = async |it: &Cluster| {
            let Some(offsets) = it.offsets_from(broker, offset).await else { return false };
            assert!(offsets.iter().copied().zip(offset..).all(|(it, right)| it == right), "{case}");
            !offsets.is_empty()
        };
        cluster.until(&case, is_served).await;
        let is_intact = |broker| cluster.first_segment(broker).starts_with(&intact);
        cluster.until(&case, async |_| BROKERS.into_iter().all(is_intact)).await;
        assert!(cluster.produce(10).await, "{case}");
    });
}

/// Each bit of the sample has one case. `FLOWSTONE_ALL_BITS=1` tries each bit in each case.
#[test]
fn a_flipped_bit_of_a_header_is_repaired_or_reported() {
    let sample = [56, 57, 121, 48, 208, 88, 122, 49];
    let is_all = std::env::var_os("FLOWSTONE_ALL_BITS").is_some();
    for (case, bit) in sample.into_iter().enumerate() {
        for bit in if is_all { 0..8 * HEADER_LEN } else { bit..bit + 1 } {
            flip_and_read(bit, if case < 4 { 3 } else { 7 }, case & 2 != 0, case & 1 == 0);
        }
    }
}
