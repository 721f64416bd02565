//! A broker that sends heartbeats may still have stuck metadata, or a disk that hangs.

use crate::common::{self, Cluster, nodes, topic};
use flowstone_controller::messages::{AssignReplicasToDirsRequest, SlowReplica};
use flowstone_controller::{
    Ailment, Decision, ElectionType, ErrorKind, Heartbeat, NewTopic, Verdict,
};
use flowstone_metadata::records::{ConfigRecord, NoOpRecord, RegisterBrokerRecord};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_types::{NodeId, Uuid};
use std::time::Duration;

/// The heartbeat of a broker that applies no metadata from now on.
fn stop_metadata(cluster: &mut Cluster, id: i32) -> Heartbeat {
    cluster.fall_silent(id);
    let heartbeat = cluster.beat(id);
    let records = vec![NoOpRecord::default().into()];
    cluster.decide(|_| Decision { records, atomic: true, response: () });
    cluster.heartbeat(&heartbeat);
    heartbeat
}

fn repeat(cluster: &mut Cluster, heartbeat: &Heartbeat, seconds: u32) {
    for _ in 0..seconds / 2 {
        cluster.pass(Duration::from_secs(2));
        cluster.heartbeat(heartbeat);
    }
}

fn slow_disk(cluster: &Cluster, broker_id: i32) -> AssignReplicasToDirsRequest {
    AssignReplicasToDirsRequest {
        broker_id,
        broker_epoch: cluster.epoch(broker_id),
        slow_directories: vec![Uuid(1000 + broker_id as u128)],
        answering_brokers: vec![1, 2, 3, 4],
        ..Default::default()
    }
}

fn report_slow_disk(cluster: &mut Cluster, broker_id: i32) {
    let request = slow_disk(cluster, broker_id);
    cluster.try_decide(|active| active.relieve_slow_disks(&request)).unwrap();
}

fn placed(cluster: &mut Cluster, name: &str, replication_factor: i16) -> Uuid {
    cluster.create(NewTopic { partitions: 6, replication_factor, ..topic(name, &[]) })
}

#[test]
fn a_slow_disk_hands_nothing_to_a_broker_with_stuck_metadata() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    let topic_id = cluster.create(topic("t", &[&[1, 2, 3, 4]]));
    let may_leave = |cluster: &mut Cluster| {
        let may_leave = vec![SlowReplica { topic_id, ..Default::default() }];
        let request = AssignReplicasToDirsRequest { may_leave, ..slow_disk(cluster, 1) };
        cluster.try_decide(|active| active.relieve_slow_disks(&request)).unwrap()[0]
    };
    let stuck = stop_metadata(&mut cluster, 2);
    assert!(may_leave(&mut cluster), "one late record is no evidence");
    repeat(&mut cluster, &stuck, 2);
    assert!(!may_leave(&mut cluster));
    cluster.start(2);
    assert!(may_leave(&mut cluster));
}

#[test]
fn an_unhealthy_replica_is_elected_only_if_no_other_can_lead() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    let t = cluster.create(topic("t", &[&[1, 2, 3, 4]]));
    let pair = cluster.create(topic("pair", &[&[1, 2]]));
    let stuck = stop_metadata(&mut cluster, 2);
    repeat(&mut cluster, &stuck, 2);
    report_slow_disk(&mut cluster, 3);
    cluster.fence(1);
    assert_eq!((cluster.led(t, 0).0, cluster.led(pair, 0).0), (4, 2));
}

#[test]
fn a_preferred_replica_with_stuck_metadata_is_not_available() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let t = cluster.create(topic("t", &[&[1, 2, 3]]));
    cluster.fence(1);
    cluster.start(1);
    cluster.expand(t, 0, &[1, 2, 3]);
    let stuck = stop_metadata(&mut cluster, 1);
    repeat(&mut cluster, &stuck, 2);
    let elected = cluster
        .decide(|it| it.elect_leaders(ElectionType::Preferred, None, Duration::from_secs(8)));
    repeat(&mut cluster, &stuck, 20);
    let elected = cluster.decide(|it| {
        assert!(!it.is_moving_any(&[("t".to_owned(), vec![0])]));
        Decision::read(it.check_preferred(elected))
    });
    assert_eq!(elected[0].1[0].1, Err(ErrorKind::PreferredLeaderNotAvailable.into()));
    assert_eq!(cluster.led(t, 0), (2, vec![1, 2, 3], vec![]));
}

/// The metadata stops a moment before the elections, so the controller cannot know it.
#[test]
fn a_broker_that_never_learns_of_an_election_leaves_that_isr_after_a_session() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let t = cluster.create(topic("t", &[&[1, 2, 3], &[1, 3, 2], &[2, 3, 1]]));
    let pair = cluster.create(topic("pair", &[&[1, 2]]));
    let stuck = stop_metadata(&mut cluster, 2);
    cluster.fence(1);
    let all = |cluster: &Cluster| {
        [(t, 0), (t, 1), (t, 2), (pair, 0)].map(|it| cluster.led(it.0, it.1)).map(|it| (it.0, it.1))
    };
    repeat(&mut cluster, &stuck, 8);
    assert_eq!(all(&cluster), [(2, vec![2, 3]), (3, vec![3, 2]), (2, vec![2, 3]), (2, vec![2])]);
    repeat(&mut cluster, &stuck, 2);
    assert_eq!(all(&cluster), [(3, vec![3]), (3, vec![3]), (2, vec![2, 3]), (2, vec![2])]);
}

#[test]
fn a_new_controller_knows_which_elections_a_broker_has_missed() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let t = cluster.create(topic("t", &[&[1, 2, 3], &[1, 3, 2], &[2, 3, 1]]));
    let stuck = stop_metadata(&mut cluster, 2);
    cluster.fence(1);
    repeat(&mut cluster, &stuck, 4);
    cluster.fail_over();
    let all =
        |cluster: &Cluster| [0, 1, 2].map(|index| cluster.led(t, index)).map(|it| (it.0, it.1));
    repeat(&mut cluster, &stuck, 8);
    assert_eq!(all(&cluster), [(2, vec![2, 3]), (3, vec![3, 2]), (2, vec![2, 3])]);
    repeat(&mut cluster, &stuck, 4);
    assert_eq!(all(&cluster), [(3, vec![3]), (3, vec![3]), (2, vec![2, 3])]);
}

#[test]
fn a_leader_that_never_learns_of_its_own_new_epoch_is_replaced_after_a_session() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let topic_id = cluster.create(topic("t", &[&[1, 2, 3]]));
    let stuck = stop_metadata(&mut cluster, 1);
    let request = AssignReplicasToDirsRequest {
        leave: vec![SlowReplica { topic_id, ..Default::default() }],
        slow_directories: Vec::new(),
        answering_brokers: vec![1],
        ..slow_disk(&cluster, 1)
    };
    assert_eq!(cluster.try_decide(|active| active.relieve_slow_disks(&request)).unwrap(), [false]);
    assert_eq!(cluster.partition(topic_id, 0).leader_epoch.0, 1);
    repeat(&mut cluster, &stuck, 10);
    let after = cluster.led(topic_id, 0);
    assert_eq!((after.0, after.1), (2, vec![2, 3]));
}

#[test]
fn a_leader_with_stuck_metadata_gets_the_newer_isr_as_its_answer() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    let t = cluster.create(topic("t", &[&[1, 2, 3, 4]]));
    let outdated = cluster.alteration(t, 0, &[1, 2]);
    let stuck = stop_metadata(&mut cluster, 1);
    cluster.fence(4);
    let refused = cluster.alter(1, outdated.clone()).unwrap_err();
    assert_eq!(refused.kind, ErrorKind::InvalidUpdateVersion);
    repeat(&mut cluster, &stuck, 2);
    let before = cluster.partition(t, 0);
    let answer = cluster.alter(1, outdated).unwrap();
    assert_eq!((answer.isr, answer.partition_epoch), (nodes(&[1, 2, 3]), before.partition_epoch));
    assert_eq!(cluster.partition(t, 0), before);
}

#[test]
fn a_controlled_shutdown_does_not_wait_for_a_broker_with_stuck_metadata() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.create(topic("t", &[&[1, 2]]));
    let stuck = stop_metadata(&mut cluster, 3);
    cluster.fall_silent(1);
    let may_stop = |cluster: &mut Cluster| {
        cluster.heartbeat(&Heartbeat { want_shut_down: true, ..cluster.beat(1) }).should_shut_down
    };
    assert!(!may_stop(&mut cluster));
    cluster.pass(Duration::from_secs(1));
    assert!(!may_stop(&mut cluster), "broker 3 may only be late");
    repeat(&mut cluster, &stuck, 2);
    assert!(may_stop(&mut cluster));
}

#[test]
fn new_partitions_keep_unhealthy_brokers_out_of_their_isrs_but_not_out_of_their_assignments() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    let stuck = stop_metadata(&mut cluster, 1);
    repeat(&mut cluster, &stuck, 2);
    report_slow_disk(&mut cluster, 2);
    let narrow = placed(&mut cluster, "narrow", 2);
    let wide = placed(&mut cluster, "wide", 4);
    for index in 0..6 {
        let mut isr = cluster.partition(wide, index).isr;
        isr.sort();
        assert_eq!(*isr, *nodes(&[3, 4]));
    }
    for broker in nodes(&[1, 2]) {
        assert!((0..6).any(|index| cluster.partition(narrow, index).replicas[0] == broker));
    }
}

#[test]
fn a_preferred_replica_that_a_new_partition_has_avoided_leads_once_it_is_healthy() {
    let mut cluster = Cluster::new(&[1, 2]);
    report_slow_disk(&mut cluster, 1);
    let t = cluster.create(topic("t", &[&[1, 2]]));
    for _ in 0..8 {
        cluster.pass(Duration::from_secs(1));
        report_slow_disk(&mut cluster, 1);
    }
    assert_eq!(cluster.led(t, 0).0, 2);
    cluster.pass(Duration::from_secs(6));
    assert_eq!(cluster.led(t, 0).0, 1);
}

fn new_verdict(cluster: &mut Cluster, broker: i32) -> Option<Verdict> {
    cluster.decide(|it| Decision::read(it.new_verdict(NodeId(broker))))
}

#[test]
fn each_change_of_a_verdict_is_told_once() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let stuck = stop_metadata(&mut cluster, 1);
    repeat(&mut cluster, &stuck, 2);
    report_slow_disk(&mut cluster, 2);
    let all = |cluster: &mut Cluster| [1, 2, 3].map(|it| new_verdict(cluster, it));
    let [old, slow] = [Ailment::StuckMetadata, Ailment::SlowDirectory(Uuid(1002))];
    assert_eq!(
        all(&mut cluster),
        [Some(Verdict::Avoided(old)), Some(Verdict::Avoided(slow)), None]
    );
    assert_eq!(all(&mut cluster), [None; 3]);
    cluster.start(1);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(all(&mut cluster), [Some(Verdict::Recovered), Some(Verdict::Recovered), None]);
}

#[test]
fn a_pause_of_the_controller_is_no_evidence_of_stuck_metadata() {
    let mut cluster = Cluster::new(&[1, 2]);
    cluster.controller.set_idle_interval(Some(Duration::from_millis(500)));
    let stuck = stop_metadata(&mut cluster, 1);
    cluster.now = cluster.now.after(Duration::from_secs(4));
    cluster.heartbeat(&stuck);
    assert_eq!(new_verdict(&mut cluster, 1), None);
    (0..2).for_each(|_| cluster.pass(Duration::from_millis(500)));
    cluster.heartbeat(&stuck);
    assert_eq!(new_verdict(&mut cluster, 1), Some(Verdict::Avoided(Ailment::StuckMetadata)));
}

#[test]
fn a_new_isr_keeps_its_floor_and_a_healthy_replica_leads() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    report_slow_disk(&mut cluster, 1);
    let pair = cluster.create(topic("pair", &[&[1, 2]]));
    let configs = vec![("min.insync.replicas".into(), Some("3".into()))];
    let strict = cluster.create(NewTopic { configs, ..topic("strict", &[&[1, 2, 3]]) });
    assert_eq!(cluster.led(pair, 0), (2, vec![2, 1], vec![]));
    assert_eq!(cluster.led(strict, 0), (2, vec![2, 3, 1], vec![]));

    (1..=3).for_each(|id| report_slow_disk(&mut cluster, id));
    let t = placed(&mut cluster, "t", 3);
    assert!((0..6).all(|index| cluster.partition(t, index).isr.len() == 3));
}

#[test]
fn new_partitions_keep_their_racks_rather_than_avoid_a_slow_disk() {
    let mut image = common::cluster(&[1, 2, 3]);
    for (id, rack) in [(1, "a"), (2, "b"), (3, "b")] {
        let broker = RegisterBrokerRecord::clone(&image.brokers[&NodeId(id)]);
        common::apply(
            &mut image,
            [RegisterBrokerRecord { rack: Some(rack.into()), ..broker }.into()],
        );
    }
    let mut cluster = Cluster::of(image);
    report_slow_disk(&mut cluster, 1);
    let t = placed(&mut cluster, "t", 2);
    for partition in (0..6).map(|index| cluster.partition(t, index)) {
        assert!(partition.replicas.contains(&NodeId(1)) && partition.leader != NodeId(1));
    }
}

/// Brokers 1 and 2 are in the room of voter 11, and brokers 3 and 4 in that of voter 12.
#[test]
fn a_witness_hands_over_only_to_a_voter_that_the_isrs_reach() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    let t = cluster.create(topic("t", &[&[1, 2, 3, 4]]));
    let successors =
        |cluster: &Cluster| [11, 12].map(|it| cluster.controller.may_hand_over_to(NodeId(it)));
    let tell = |cluster: &mut Cluster, voters: [Option<i32>; 4]| {
        for (id, voter) in (1..).zip(voters) {
            let epoch = cluster.epoch(id);
            cluster.controller.reaches(NodeId(id), epoch, voter.map(|it| nodes(&[it])));
        }
    };
    assert_eq!(successors(&cluster), [false, false], "no broker has reported yet");
    tell(&mut cluster, [None; 4]);
    assert_eq!(successors(&cluster), [true, true], "older brokers, with a complete ISR");
    tell(&mut cluster, [11, 11, 12, 12].map(Some));
    assert_eq!(successors(&cluster), [true, true]);

    cluster.configure("t", "min.insync.replicas", "2");
    for isr in [&[1, 2, 3][..], &[1, 2]] {
        cluster.expand(t, 0, isr);
        assert_eq!(successors(&cluster), [true, false]);
    }
    tell(&mut cluster, [None; 4]);
    assert_eq!(successors(&cluster), [false, false]);

    cluster.expand(t, 0, &[1, 3]);
    tell(&mut cluster, [11, 11, 12, 12].map(Some));
    assert_eq!(successors(&cluster), [true, true], "an ISR across the cut commits nothing anyway");
    for (id, voters) in [(1, &[11, 12][..]), (3, &[12])] {
        let epoch = cluster.epoch(id);
        cluster.controller.reaches(NodeId(id), epoch, Some(nodes(voters)));
    }
    assert_eq!(successors(&cluster), [false, true], "only one link is down");
}

/// A witness has just won the election, and hears only these brokers. Brokers 1 and 2 are in the room of voter 11, and the
/// others in that of voter 12.
fn witness_that_hears(brokers: &[i32]) -> (Cluster, Uuid) {
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    let t = cluster.create(topic("t", &[&[3, 1, 4, 2]]));
    cluster.fail_over();
    for id in 1..=4 {
        if brokers.contains(&id) {
            cluster.heartbeat(&cluster.beat(id));
            let voter = if id <= 2 { 11 } else { 12 };
            cluster.controller.reaches(NodeId(id), cluster.epoch(id), Some(nodes(&[voter])));
        } else {
            cluster.fall_silent(id);
        }
    }
    (cluster, t)
}

#[test]
fn a_witness_fences_a_lost_room_before_it_hands_over() {
    let (mut cluster, t) = witness_that_hears(&[1, 2]);
    for _ in 0..9 {
        assert!(!cluster.controller.may_hand_over_to(NodeId(11)), "the sessions would begin again");
        cluster.pass(Duration::from_secs(1));
    }
    assert_eq!(cluster.led(t, 0), (1, vec![1, 2], vec![]));
    assert!(!cluster.controller.may_hand_over_to(NodeId(11)), "the new leader has not read that");
    cluster.pass(Duration::from_secs(1));
    assert!(cluster.controller.may_hand_over_to(NodeId(11)));
}

#[test]
fn a_witness_that_hears_both_rooms_does_not_wait_for_a_lost_broker() {
    let (cluster, _) = witness_that_hears(&[1, 2, 3]);
    assert!(cluster.controller.may_hand_over_to(NodeId(11)));
}

#[test]
fn an_unregistered_broker_loses_its_cordon_and_its_drain() {
    let mut cluster = Cluster::new(&[1, 2]);
    let keys = [("cordoned.log.dirs", "*"), (Image::DRAINED, "true"), ("num.io.threads", "4")];
    let set = |(name, value): (&str, &str)| ConfigRecord {
        resource_type: 4,
        resource_name: "2".into(),
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let records = keys.map(|it| set(it).into()).into();
    cluster.decide(|_| Decision { records, atomic: true, response: () });
    cluster.try_decide(|active| active.unregister(NodeId(2))).unwrap();
    let config =
        |(key, _)| cluster.controller.image().config(&ConfigResource::broker(NodeId(2)), key);
    assert_eq!(keys.map(config), [None, None, Some("4")]);
}
