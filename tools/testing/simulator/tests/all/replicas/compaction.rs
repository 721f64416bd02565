//! A compacted partition: reassignments, brokers that return with an old log, and replicas with outdated metadata.

use std::rc::Rc;
use std::time::Duration;

use super::cluster::{CONTROLLERS, Cluster};
use flowstone_runtime::sleep;
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, SHORT_SESSIONS, SHORT_TOMBSTONES};
use flowstone_wire::ErrorCode;

const KEY: &[u8] = b"the first key";
const SMALL_FETCHES: &[&str] =
    &[SHORT_SESSIONS, "replica.fetch.max.bytes=10000\n", EAGER_CLEANER, SHORT_TOMBSTONES];

fn play(story: impl AsyncFnOnce(Rc<Cluster>) + 'static) {
    Cluster::with_properties(&[SHORT_SESSIONS, EAGER_CLEANER, SHORT_TOMBSTONES], story);
}

async fn write(cluster: &Cluster, key: &[u8], value: Option<&[u8]>) {
    let is_stored = async |it: &Cluster| {
        let Some((_, leader)) = it.broker(it.led().await.0) else { return false };
        it.produce_record(leader, Some(key), value, -1).await == Some(ErrorCode::None)
    };
    cluster.until("it is stored", is_stored).await;
}

fn has_key(cluster: &Cluster, broker: i32) -> bool {
    cluster.stores(broker, "t", KEY)
}

async fn assign(cluster: &Cluster, brokers: &[i32]) {
    cluster.until("it is assigned", async |it| it.assign(brokers).await).await;
    sleep(Duration::from_secs(1)).await;
}

/// Starts a reassignment that adds brokers 4 and 5 to broker 6. It does not end, because broker 5 is down.
async fn add_for_long(cluster: &Cluster) {
    assert!(cluster.configure(2, "min.insync.replicas", "1").await);
    assign(cluster, &[6]).await;
    cluster.control.crash(cluster.members[4].machine);
    assign(cluster, &[6, 4, 5]).await;
    cluster.until("it is in sync", async |it| it.led().await.1.contains(&4)).await;
}

/// Broker 4 gets [`KEY`], and leaves the ISR.
async fn write_and_leave(cluster: &Cluster, leave: fn(&Cluster)) {
    assert!(cluster.configure(2, "cleanup.policy", "compact").await);
    write(cluster, KEY, Some(b"value")).await;
    cluster.until("it is in a segment", async |it| has_key(it, 4)).await;
    leave(cluster);
    cluster.until("it is fenced", async |it| matches!(it.brokers().await[..], [5, 6] | [6])).await;
}

/// Deletes [`KEY`], and waits until its tombstone has left this broker.
async fn delete_for_good(cluster: &Cluster, broker: i32) {
    write(cluster, KEY, None).await;
    write(cluster, b"another key", Some(b"value")).await;
    // During a swap, the segment has another name for a moment.
    let is_gone = async |it: &Cluster| {
        let was_gone = !has_key(it, broker);
        sleep(Duration::from_millis(230)).await;
        was_gone && !has_key(it, broker)
    };
    cluster.until("the tombstone expires", is_gone).await;
}

/// Broker 4 loses its replica, and gets it again before it has heard of the loss.
async fn misses_a_tombstone(cluster: &Cluster, leave: fn(&Cluster), come_back: fn(&Cluster)) {
    write_and_leave(cluster, leave).await;
    assign(cluster, &[6]).await;
    delete_for_good(cluster, 6).await;
    assign(cluster, &[6, 4, 5]).await;
    come_back(cluster);
    cluster.until("it is in sync", async |it| it.led().await.1.contains(&4)).await;
    assert!(!has_key(cluster, 4));
}

fn crash(cluster: &Cluster) {
    cluster.control.crash(cluster.members[3].machine);
}

fn boot(cluster: &Cluster) {
    cluster.members[3].boot(&cluster.control);
}

fn cut(cluster: &Cluster) {
    cluster.set_cut(&[4], &[1, 2, 3, 5, 6], true);
}

fn heal(cluster: &Cluster) {
    for other in &cluster.members {
        cluster.control.reset_connections(cluster.members[3].machine, other.machine);
        cluster.control.heal(cluster.members[3].machine, other.machine);
    }
}

#[test]
fn a_stopped_broker_brings_no_deleted_key_back() {
    play(async |cluster| misses_a_tombstone(&cluster, crash, boot).await);
}

#[test]
fn a_broker_that_was_cut_off_brings_no_deleted_key_back() {
    play(async |cluster| misses_a_tombstone(&cluster, cut, heal).await);
}

#[test]
fn a_reassignment_that_is_cancelled_and_repeated_brings_no_deleted_key_back() {
    play(async |cluster| {
        add_for_long(&cluster).await;
        misses_a_tombstone(&cluster, cut, heal).await;
    });
}

/// The metadata still names a leader that may be lost. Then broker 4 has the last copy of the records.
#[test]
fn an_added_replica_keeps_its_log_while_the_leader_does_not_answer() {
    play(async |cluster| {
        add_for_long(&cluster).await;
        write_and_leave(&cluster, crash).await;
        write(&cluster, b"another key", Some(b"value")).await;
        cluster.control.cut(cluster.members[3].machine, cluster.members[5].machine);
        boot(&cluster);
        cluster.until("it runs", async |it| it.brokers().await == [4, 6]).await;
        sleep(Duration::from_secs(2)).await;
        assert!(has_key(&cluster, 4));
    });
}

/// Broker 6 copies the log after compaction has removed the record that has the offset of the uncommitted one.
#[test]
fn a_former_leader_drops_its_uncommitted_record_for_a_leader_that_has_copied_a_compacted_log() {
    play(async |cluster| {
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        assert!(cluster.configure(2, "min.insync.replicas", "1").await);
        assign(&cluster, &[4]).await;
        assign(&cluster, &[4, 5]).await;
        write(&cluster, b"committed", Some(b"value")).await;
        let (first, address) = cluster.broker(4).unwrap();
        cluster.control.cut(first.machine, cluster.members[4].machine);
        cluster.produce_record(address, Some(KEY), Some(b"value"), -1).await;
        assert!(has_key(&cluster, 4));
        crash(&cluster);
        for value in [b"replaced", b"the last"] {
            write(&cluster, b"another key", Some(value)).await;
        }
        cluster.until("it is written", async |it| it.stores(5, "t", b"the last")).await;
        cluster.until("it is compacted", async |it| !it.stores(5, "t", b"replaced")).await;
        assign(&cluster, &[6, 4]).await;
        cluster.until("it leads", async |it| it.led().await.0 == 6).await;
        assert!(!has_key(&cluster, 6));
        boot(&cluster);
        cluster.until("it is in sync", async |it| it.led().await.1.contains(&4)).await;
        assert!(!has_key(&cluster, 4));
    });
}

/// Broker 4 is no longer among the replicas that the latest target adds, but it has not been in sync since it was added.
#[test]
fn a_reassignment_that_is_replaced_brings_no_deleted_key_back() {
    play(async |cluster| {
        assert!(cluster.configure(2, "min.insync.replicas", "1").await);
        write_and_leave(&cluster, crash).await;
        assign(&cluster, &[6]).await;
        delete_for_good(&cluster, 6).await;
        assign(&cluster, &[6, 4]).await;
        assign(&cluster, &[6, 4, 5]).await;
        boot(&cluster);
        cluster.until("it is in sync", async |it| it.led().await.1.contains(&4)).await;
        assert!(!has_key(&cluster, 4));
    });
}

/// Broker 5 gets the tombstone from the leader, and no metadata: it does not learn that broker 4 has left the ISR.
#[test]
fn a_follower_with_an_outdated_isr_keeps_its_tombstones() {
    // The controllers do not fence broker 5 meanwhile.
    let sessions = "broker.heartbeat.interval.ms=200\nbroker.session.timeout.ms=25000\n";
    let properties = [sessions, "replica.lag.time.max.ms=1000\n", EAGER_CLEANER, SHORT_TOMBSTONES];
    Cluster::with_properties(&properties, async |cluster| {
        let control = &cluster.control;
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        assign(&cluster, &[6]).await;
        assign(&cluster, &[6, 5, 4]).await;
        cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
        write(&cluster, KEY, Some(b"deleted value")).await;
        cluster.until("it is in a segment", async |it| has_key(it, 4) && has_key(it, 5)).await;
        cluster.set_cut(CONTROLLERS, &[5], true);
        crash(&cluster);
        write(&cluster, KEY, None).await;
        write(&cluster, b"another key", Some(b"value")).await;
        cluster.until("it is compacted", async |it| !it.stores(5, "t", b"deleted value")).await;
        sleep(Duration::from_secs(8)).await;
        assert_eq!(cluster.led().await, (6, vec![6, 5]));
        cluster.set_cut(CONTROLLERS, &[5], false);
        let leader = &cluster.members[5];
        control.terminate(leader.machine);
        cluster.until("broker 5 leads", async |it| !it.control.is_running(leader.machine)).await;
        boot(&cluster);
        cluster.until("it has caught up", async |it| it.stores(4, "t", b"another key")).await;
        leader.boot(control);
        cluster.until("the key is gone", async |it| !has_key(it, 4) && !has_key(it, 5)).await;
    });
}

/// Broker 5 removes the tombstone of [`KEY`], and the leader, broker 6, does not compact. Copies are slow from then on.
async fn delete_behind_the_leader(cluster: &Cluster) {
    let control = &cluster.control;
    let first = cluster.members[5].machine;
    control.hang(first, ".log.cleaned");
    write(cluster, KEY, Some(b"value")).await;
    for key in 0..10_u8 {
        write(cluster, &[key], Some(&[7; 9_000])).await;
    }
    cluster.until("it is in a segment", async |it| has_key(it, 5)).await;
    delete_for_good(cluster, 5).await;
    assert!(cluster.configure(2, "follower.replication.throttled.replicas", "*").await);
    assert!(cluster.configure(4, "follower.replication.throttled.rate", "6000").await);
}

/// Broker 4 gets the value from broker 6, and the rest of the log from broker 5.
#[test]
fn a_new_replica_whose_leader_changes_brings_no_deleted_key_back() {
    Cluster::with_properties(SMALL_FETCHES, async |cluster| {
        assert!(cluster.configure(2, "min.insync.replicas", "1").await);
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        assign(&cluster, &[6]).await;
        assign(&cluster, &[6, 5]).await;
        cluster.until("both are in sync", async |it| it.led().await.1.len() == 2).await;
        delete_behind_the_leader(&cluster).await;
        assign(&cluster, &[6, 5, 4]).await;
        cluster.until("it has the value", async |it| has_key(it, 4)).await;
        assert!(!cluster.stores(4, "t", b"another key"), "its copy is not complete");
        cluster.crash(6);
        cluster.until("it has caught up", async |it| it.stores(4, "t", b"another key")).await;
        assert!(!has_key(&cluster, 4));
    });
}

/// KAFKA-17076. The log ends with the empty batch of the tombstone.
#[test]
fn a_new_replica_joins_the_isr_of_a_quiet_partition_whose_last_record_is_gone() {
    play(async |cluster| {
        assert!(cluster.configure(2, "min.insync.replicas", "1").await);
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        assign(&cluster, &[6]).await;
        write(&cluster, KEY, Some(b"value")).await;
        write(&cluster, KEY, None).await;
        cluster.until("it is in a segment", async |it| has_key(it, 6)).await;
        cluster.until("the tombstone expires", async |it| !has_key(it, 6)).await;
        assign(&cluster, &[6, 4]).await;
        cluster.until("it is in sync", async |it| it.led().await.1.contains(&4)).await;
    });
}

/// No reassignment adds broker 4, and it restarts before its copy is complete. Broker 6 does not compact.
#[test]
fn a_restart_during_the_refill_of_a_disk_brings_no_deleted_key_back() {
    Cluster::with_properties(SMALL_FETCHES, async |cluster| {
        assert!(cluster.configure(2, "min.insync.replicas", "1").await);
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        assign(&cluster, &[6]).await;
        assign(&cluster, &[6, 5, 4]).await;
        cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
        delete_behind_the_leader(&cluster).await;
        assert!(cluster.configure(4, "follower.replication.throttled.rate", "1000").await);
        crash(&cluster);
        // A replica in the ISR is not throttled.
        cluster.until("it has left", async |it| !it.led().await.1.contains(&4)).await;
        cluster.members[3].replace_disk(&cluster.control).await;
        boot(&cluster);
        cluster.until("it has the value", async |it| has_key(it, 4)).await;
        assert!(!cluster.stores(4, "t", b"another key"), "its copy is not complete");
        crash(&cluster);
        assert!(cluster.configure(4, "follower.replication.throttled.rate", "1000000").await);
        assert!(!has_key(&cluster, 5));
        cluster.crash(6);
        boot(&cluster);
        cluster.until("it has caught up", async |it| it.stores(4, "t", b"another key")).await;
        assert!(!has_key(&cluster, 4));
    });
}

#[test]
fn a_disk_that_is_restored_from_a_snapshot_brings_no_deleted_key_back() {
    play(async |cluster| restore_a_snapshot(&cluster, "compact").await);
}

#[test]
fn a_topic_that_is_no_longer_compacted_gets_no_deleted_key_back() {
    play(async |cluster| restore_a_snapshot(&cluster, "delete").await);
}

/// Broker 4 returns with a disk that has [`KEY`]. The topic has got `policy` after the tombstone expired.
async fn restore_a_snapshot(cluster: &Cluster, policy: &str) {
    let control = &cluster.control;
    let machine = cluster.members[3].machine;
    write_and_leave(cluster, crash).await;
    let snapshot = control.image(machine);
    boot(cluster);
    cluster.until("it is in sync", async |it| it.led().await.1.contains(&4)).await;
    delete_for_good(cluster, cluster.led().await.0).await;
    crash(cluster);
    assert!(cluster.configure(2, "cleanup.policy", policy).await);
    cluster.until("it has left", async |it| !it.led().await.1.contains(&4)).await;
    control.insert_disk(machine, &snapshot);
    boot(cluster);
    cluster.until("it has caught up", async |it| it.stores(4, "t", b"another key")).await;
    assert!(!has_key(cluster, 4));
}
