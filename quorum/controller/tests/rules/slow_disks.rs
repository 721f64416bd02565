//! Replicas on slow disks leave their ISRs.

use crate::common::{self, Cluster, topic};
use flowstone_controller::messages::{AssignReplicasToDirsRequest, SlowReplica};
use flowstone_metadata::records::RegisterBrokerRecord;
use flowstone_types::{NodeId, PartitionId, Uuid};
use std::time::Duration;

const FOLLOWS: i32 = -1;

fn three() -> (Cluster, Uuid) {
    three_with(|_| ())
}

fn three_with(change: fn(&mut RegisterBrokerRecord)) -> (Cluster, Uuid) {
    let mut image = common::cluster(&[1, 2, 3]);
    for id in 1..=3 {
        let mut broker = RegisterBrokerRecord::clone(&image.brokers[&NodeId(id)]);
        change(&mut broker);
        common::apply(&mut image, [broker.into()]);
    }
    let mut cluster = Cluster::of(image);
    let t = cluster.create(topic("t", &[&[1, 2, 3]]));
    (cluster, t)
}

/// Reports a broker's disk, and asks whether its replica could leave, or that it leaves.
fn ask(
    cluster: &mut Cluster,
    topic_id: Uuid,
    broker_id: i32,
    leader_epoch: i32,
    leaves: bool,
) -> bool {
    let mut request = AssignReplicasToDirsRequest {
        broker_id,
        broker_epoch: cluster.epoch(broker_id),
        slow_directories: vec![Uuid(1000 + broker_id as u128)],
        answering_brokers: vec![1, 2, 3],
        ..Default::default()
    };
    let list = if leaves { &mut request.leave } else { &mut request.may_leave };
    list.push(SlowReplica { topic_id, leader_epoch, ..Default::default() });
    cluster.try_decide(|active| active.relieve_slow_disks(&request)).unwrap()[0]
}

#[test]
fn a_leader_leaves_only_in_the_epoch_for_which_it_has_asked() {
    let (mut cluster, t) = three();
    assert!(ask(&mut cluster, t, 1, 0, false));
    assert!(!ask(&mut cluster, t, 1, FOLLOWS, true));
    assert_eq!(cluster.led(t, 0).0, 1);
    assert!(ask(&mut cluster, t, 1, 0, true));
    assert!(ask(&mut cluster, t, 1, 0, true), "the first answer may be lost");
    assert_eq!(cluster.led(t, 0), (2, vec![2, 3], vec![]));
}

#[test]
fn a_late_copy_of_a_refused_request_does_nothing() {
    let (mut cluster, t) = three();
    cluster.fence(3);
    assert!(!ask(&mut cluster, t, 1, 0, true));
    cluster.start(3);
    cluster.expand(t, 0, &[1, 2, 3]);
    assert!(!ask(&mut cluster, t, 1, 0, true));
    assert_eq!(cluster.led(t, 0), (1, vec![1, 2, 3], vec![]));
}

#[test]
fn the_floor_is_kept() {
    let (mut cluster, t) = three();
    assert_eq!([3, 2].map(|id| ask(&mut cluster, t, id, FOLLOWS, true)), [true, false]);

    let (mut cluster, t) = three();
    cluster.configure("t", "min.insync.replicas", "3");
    assert!(!ask(&mut cluster, t, 3, FOLLOWS, true));

    let (mut cluster, t) = three_with(|it| it.rack = Some((it.broker_id / 3).to_string()));
    assert_eq!([3, 2].map(|id| ask(&mut cluster, t, id, FOLLOWS, true)), [false, true]);
}

#[test]
fn a_damaged_leader_hands_over_even_if_the_isr_needs_it() {
    for (min_isr, leaves, isr) in [("2", true, vec![2, 3]), ("3", false, vec![1, 2, 3])] {
        let (mut cluster, topic_id) = three();
        cluster.configure("t", "min.insync.replicas", min_isr);
        let request = AssignReplicasToDirsRequest {
            broker_id: 1,
            broker_epoch: cluster.epoch(1),
            answering_brokers: vec![1, 2, 3],
            leave: vec![SlowReplica { topic_id, is_damaged: true, ..Default::default() }],
            ..Default::default()
        };
        let granted = cluster.try_decide(|active| active.relieve_slow_disks(&request)).unwrap();
        assert_eq!(granted, [leaves]);
        assert_eq!(cluster.led(topic_id, 0), (2, isr, vec![]));
    }
}

/// Broker 1 leads two replicas in two racks. Returns after how many seconds of reports `broker` may leave, within a minute.
fn leaves_after(broker: i32, change: impl Fn(&mut Cluster, Uuid, u64)) -> Option<u64> {
    let (mut cluster, _) = three_with(|it| it.rack = Some(it.broker_id.to_string()));
    let two = cluster.create(topic("two", &[&[1, 2]]));
    let epoch = 1 - broker;
    let seconds = (0..60).find(|second| {
        change(&mut cluster, two, *second);
        cluster.pass(Duration::from_secs(1));
        ask(&mut cluster, two, broker, epoch, false)
    })?;
    assert!(ask(&mut cluster, two, broker, epoch, true));
    assert_eq!(cluster.led(two, 0), (2, vec![2], vec![]));
    Some(seconds)
}

#[test]
fn after_the_lag_time_a_leader_needs_only_min_insync_replicas() {
    assert_eq!(leaves_after(1, |_, _, _| ()), Some(30));
    assert_eq!(leaves_after(2, |_, _, _| ()), None, "its leader removes a follower");
    assert_eq!(leaves_after(1, |it, _, _| it.configure("two", "min.insync.replicas", "2")), None);
    let both_are_slow = |it: &mut Cluster, two, _| assert!(!ask(it, two, 2, FOLLOWS, false));
    assert_eq!(leaves_after(1, both_are_slow), None);
    let recovers = |it: &mut Cluster, _, second| {
        if second == 20 {
            it.pass(Duration::from_secs(5));
        }
    };
    assert_eq!(leaves_after(1, recovers), Some(50));
}

#[test]
fn a_paused_broker_neither_counts_for_the_floor_nor_becomes_the_leader() {
    let leaves = |replicas: &[i32], broker_id, leader_epoch, answering: &[i32]| {
        let mut cluster = Cluster::of(common::cluster(replicas));
        let topic_id = cluster.create(topic("t", &[replicas]));
        let replica = SlowReplica { topic_id, leader_epoch, ..Default::default() };
        let request = AssignReplicasToDirsRequest {
            broker_id,
            broker_epoch: cluster.epoch(broker_id),
            may_leave: vec![replica.clone()],
            leave: vec![replica],
            answering_brokers: answering.to_vec(),
            ..Default::default()
        };
        cluster.try_decide(|active| active.relieve_slow_disks(&request)).unwrap()
    };
    assert_eq!(leaves(&[1, 2, 3], 3, FOLLOWS, &[1]), [false; 2]);
    assert_eq!(leaves(&[1, 2, 3, 4], 3, FOLLOWS, &[1, 4]), [true; 2]);
    assert_eq!(leaves(&[1, 2, 3, 4], 1, 0, &[3, 4]), [false; 2]);
    assert_eq!(leaves(&[1, 2, 3, 4], 1, 0, &[2, 3, 4]), [true; 2]);
}

#[test]
fn nothing_moves_to_another_slow_disk_or_beside_apache_kafka() {
    let (mut cluster, t) = three();
    assert_eq!([3, 2].map(|id| ask(&mut cluster, t, id, FOLLOWS, false)), [true, false]);
    cluster.pass(Duration::from_secs(6));
    assert!(ask(&mut cluster, t, 2, FOLLOWS, false));

    let (mut cluster, t) = three_with(|it| {
        it.features.retain(|feature| it.broker_id != 1 || !feature.name.starts_with("flowstone."));
    });
    assert!(!ask(&mut cluster, t, 3, FOLLOWS, false));
}

#[test]
fn the_leadership_returns_after_a_minute_and_then_after_a_quarter_of_an_hour() {
    let (mut cluster, t) = three();
    for seconds in [60, 900] {
        let leader_epoch = cluster.partition(t, 0).leader_epoch.0;
        let epoch = cluster.epoch(1);
        assert!(ask(&mut cluster, t, 1, leader_epoch, true));
        let back = [(Uuid(1001), vec![PartitionId { topic: t, index: 0 }])];
        cluster.try_decide(|active| active.assign_to_directories(NodeId(1), epoch, &back)).unwrap();
        cluster.expand(t, 0, &[2, 3, 1]);
        cluster.pass(Duration::from_secs(seconds - 1));
        assert_eq!(cluster.led(t, 0).0, 2);
        cluster.pass(Duration::from_secs(2));
        assert_eq!(cluster.led(t, 0).0, 1);
    }
}
