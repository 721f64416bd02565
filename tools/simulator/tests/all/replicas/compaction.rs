//! Reassignments of a compacted partition, and brokers that return with an old log of it.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::cluster::Cluster;
use flowstone_runtime::sleep;
use flowstone_simulator::scenarios::cluster::{
    EAGER_CLEANER, Member, SHORT_SESSIONS, SHORT_TOMBSTONES,
};
use flowstone_wire::ErrorCode;

const KEY: &[u8] = b"the first key";

fn play<F: Future<Output = ()> + 'static>(story: fn(Rc<Cluster>, Member) -> F) {
    Cluster::with_properties(&[SHORT_SESSIONS, EAGER_CLEANER, SHORT_TOMBSTONES].concat(), story);
}

async fn write(cluster: &Cluster, key: &[u8], value: Option<&[u8]>) {
    let is_stored = async |it: &Cluster| {
        let Some((_, leader)) = it.broker(it.led().await.0) else { return false };
        it.produce_record(leader, Some(key), value, -1).await == Some(ErrorCode::None)
    };
    cluster.until("it is stored", is_stored).await;
}

fn has_key(cluster: &Cluster, broker: i32) -> bool {
    has(cluster, broker, KEY)
}

fn has(cluster: &Cluster, broker: i32, wanted: &[u8]) -> bool {
    let files = cluster.control.files(cluster.broker(broker).unwrap().0.machine);
    files.iter().any(|(path, bytes)| {
        path.parent() == Some(Path::new("/data/t-0"))
            && path.extension().is_some_and(|it| it == "log")
            && bytes.windows(wanted.len()).any(|it| it == wanted)
    })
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

/// Broker 4 loses its replica, and gets it again before it has heard of the loss.
async fn misses_a_tombstone(cluster: &Cluster, leave: fn(&Cluster), come_back: fn(&Cluster)) {
    write_and_leave(cluster, leave).await;
    assign(cluster, &[6]).await;
    write(cluster, KEY, None).await;
    write(cluster, b"another key", Some(b"value")).await;
    cluster.until("the tombstone expires", async |it| !has_key(it, 6)).await;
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
    for other in &cluster.members {
        cluster.control.cut(cluster.members[3].machine, other.machine);
    }
}

fn heal(cluster: &Cluster) {
    for other in &cluster.members {
        cluster.control.reset_connections(cluster.members[3].machine, other.machine);
        cluster.control.heal(cluster.members[3].machine, other.machine);
    }
}

#[test]
fn a_stopped_broker_brings_no_deleted_key_back() {
    play(|cluster, _| async move { misses_a_tombstone(&cluster, crash, boot).await });
}

#[test]
fn a_broker_that_was_cut_off_brings_no_deleted_key_back() {
    play(|cluster, _| async move { misses_a_tombstone(&cluster, cut, heal).await });
}

#[test]
fn a_reassignment_that_is_cancelled_and_repeated_brings_no_deleted_key_back() {
    play(|cluster, _| async move {
        add_for_long(&cluster).await;
        misses_a_tombstone(&cluster, cut, heal).await;
    });
}

/// The metadata still names a leader that may be lost. Then broker 4 has the last copy of the records.
#[test]
fn an_added_replica_keeps_its_log_while_the_leader_does_not_answer() {
    play(|cluster, _| async move {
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
    play(|cluster, _| async move {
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
        cluster.until("it is written", async |it| has(it, 5, b"the last")).await;
        cluster.until("it is compacted", async |it| !has(it, 5, b"replaced")).await;
        assign(&cluster, &[6, 4]).await;
        cluster.until("it leads", async |it| it.led().await.0 == 6).await;
        assert!(!has_key(&cluster, 6));
        boot(&cluster);
        cluster.until("it is in sync", async |it| it.led().await.1.contains(&4)).await;
        assert!(!has_key(&cluster, 4));
    });
}
