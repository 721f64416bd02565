//! A broker that is so far behind that it needs a snapshot of the metadata log.

use std::path::PathBuf;
use std::time::Duration;

use super::cluster::{CONTROLLERS, Cluster};
use flowstone_runtime::sim::DiskOperation;
use flowstone_runtime::{now, sleep};
use flowstone_simulator::scenarios::cluster::SHORT_SESSIONS;
use flowstone_wire::ErrorCode;

const SNAPSHOTS: &str = "metadata.log.max.record.bytes.between.snapshots=1000\n";
/// The controllers keep a snapshot, and the log behind it, for seven days.
const EIGHT_DAYS_MS: i64 = 8 * 86_400_000;

/// Cuts the first broker off from the controllers, until they have deleted the log that it lacks.
async fn fall_behind(cluster: &Cluster) {
    let control = &cluster.control;
    let controllers = &cluster.members[..3];
    cluster.set_cut(&[4], CONTROLLERS, true);
    for day_ms in [0, EIGHT_DAYS_MS] {
        for controller in controllers {
            control.set_wall_clock_skew(controller.machine, day_ms);
        }
        for step in 0..60 {
            let value = (1_000_000_000 + day_ms + step).to_string();
            cluster
                .until("it changes", async |it| it.configure(2, "segment.ms", &value).await)
                .await;
        }
        sleep(Duration::from_secs(2)).await;
    }
    cluster.until("it is fenced", async |it| it.brokers().await == [5, 6]).await;
}

fn reconnect(cluster: &Cluster) {
    cluster.control.keep_trace(usize::MAX);
    cluster.set_cut(&[4], CONTROLLERS, false);
}

/// Returns when the broker has opened the arriving snapshot so many times.
async fn reconnect_until_opened(cluster: &Cluster, times: usize) {
    let control = &cluster.control;
    let machine = cluster.members[3].machine;
    let (usual, _) = control.open_handles(machine);
    reconnect(cluster);
    let is_part = |path: PathBuf| path.to_string_lossy().ends_with(".checkpoint.part");
    let handles = || control.open_handles(machine).0;
    let until = now().after(Duration::from_secs(5));
    while handles() <= usual || !cluster.paths(4).any(is_part) {
        assert!(now() < until, "the snapshot has not arrived");
        sleep(Duration::from_micros(20)).await;
    }
    // The next open may follow a close within microseconds.
    let with_snapshot = handles();
    let until = now().after(Duration::from_millis(50));
    for is_open in [false, true].repeat(times - 1) {
        while (handles() >= with_snapshot) != is_open {
            assert!(now() < until, "{} files are open, and {usual} were before", handles());
            sleep(Duration::from_nanos(500)).await;
        }
    }
}

/// A node has logged `fault`. The broker serves again, its metadata log starts at a snapshot, and no node has ended.
async fn assert_caught_up(cluster: &Cluster, fault: &str) {
    cluster.until("it follows", async |it| it.led().await.1.len() == 3).await;
    let first = PathBuf::from("/data/__cluster_metadata-0/00000000000000000000.log");
    cluster.until("it has the snapshot", async |it| it.paths(4).all(|path| path != first)).await;
    assert!(cluster.control.trace().contains(fault), "no node has logged: {fault}");
    for member in &cluster.members {
        assert!(cluster.control.is_running(member.machine), "node {}", member.id);
    }
}

#[test]
fn a_failed_read_of_a_snapshot_does_not_end_the_controller() {
    Cluster::with_properties(&[SHORT_SESSIONS, SNAPSHOTS], async |cluster| {
        fall_behind(&cluster).await;
        for controller in &cluster.members[..3] {
            cluster.control.fail_next(controller.machine, DiskOperation::Read, ".checkpoint", 3);
        }
        reconnect(&cluster);
        assert_caught_up(&cluster, "cannot send a snapshot of the metadata log").await;
    });
}

/// For 5 s, the broker can open no file. Before that, it has opened the arriving snapshot so many times.
fn run_out_of_files(opened: usize, fault: &'static str) {
    Cluster::with_properties(&[SHORT_SESSIONS, SNAPSHOTS], async move |cluster| {
        let control = &cluster.control;
        let machine = cluster.members[3].machine;
        fall_behind(&cluster).await;
        if opened == 0 {
            reconnect(&cluster);
        } else {
            reconnect_until_opened(&cluster, opened).await;
        }
        control.set_open_files_max(machine, Some(0));
        sleep(Duration::from_secs(5)).await;
        control.set_open_files_max(machine, None);
        assert_caught_up(&cluster, fault).await;
    });
}

#[test]
fn a_snapshot_waits_while_the_broker_can_open_no_file() {
    run_out_of_files(0, ".checkpoint.part: Too many open files");
}

/// The snapshot has one piece. Its write has opened the file, and the read comes next.
#[test]
fn a_snapshot_that_has_arrived_waits_while_the_broker_can_open_no_file() {
    run_out_of_files(1, "cannot read /data/__cluster_metadata-0/");
}

/// The snapshot is opened for its write, for its check, and for the flush before its rename.
#[test]
fn a_snapshot_is_renamed_once_if_its_directory_cannot_be_opened() {
    run_out_of_files(3, "/data/__cluster_metadata-0: Too many open files");
}

/// Its heartbeats are answered again, and it does not know of its successor yet.
#[test]
fn a_former_leader_refuses_records_until_it_has_the_snapshot() {
    Cluster::with_properties(&[SHORT_SESSIONS, SNAPSHOTS], async |cluster| {
        cluster.place("t", &[4, 5, 6]).await;
        fall_behind(&cluster).await;
        cluster.control.hang(cluster.members[3].machine, ".checkpoint.part");
        reconnect(&cluster);
        for _ in 0..50 {
            let code = cluster.produce_with(cluster.addresses[3], 10, 1).await;
            assert_eq!(code, Some(ErrorCode::NotLeaderOrFollower));
            sleep(Duration::from_millis(100)).await;
        }
    });
}
