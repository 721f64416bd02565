//! A leader that works hands over before it moves.

use crate::common::{self, Cluster, nodes, topic};
use flowstone_controller::messages::AssignReplicasToDirsRequest;
use flowstone_controller::{
    Decision, Effect, ElectionType, ErrorKind, HandOver, Heartbeat, HeartbeatAnswer, IsrAlteration,
};
use flowstone_metadata::records::{ConfigRecord, PartitionChangeRecord, RegisterBrokerRecord};
use flowstone_metadata::{Image, MetadataRecord, features};
use flowstone_types::{NodeId, Offset, Uuid};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Four brokers that hand over, and a partition with these replicas.
fn cluster(replicas: &[i32]) -> (Cluster, Uuid) {
    let mut image = common::cluster(&[1, 2, 3, 4]);
    for id in 1..=4 {
        let mut broker = RegisterBrokerRecord::clone(&image.brokers[&NodeId(id)]);
        broker.features = features::supported_by_broker();
        common::apply(&mut image, [broker.into()]);
    }
    let mut cluster = Cluster::of(image);
    let t = cluster.create(topic("t", &[replicas]));
    (cluster, t)
}

fn write(cluster: &mut Cluster, record: impl Into<MetadataRecord>) {
    let records = vec![record.into()];
    cluster.decide(|_| Decision { records, atomic: true, response: () });
}

fn set_leader(cluster: &mut Cluster, topic_id: Uuid, leader: i32) {
    write(
        cluster,
        PartitionChangeRecord { topic_id, partition_id: 0, leader, ..Default::default() },
    );
}

/// The same with the replicas 1, 2 and 3, of which 2 leads.
fn imbalanced() -> (Cluster, Uuid) {
    let (mut cluster, t) = cluster(&[1, 2, 3]);
    set_leader(&mut cluster, t, 2);
    (cluster, t)
}

fn names() -> [(String, Vec<i32>); 1] {
    [("t".to_owned(), vec![0])]
}

fn elect(cluster: &mut Cluster) {
    elect_within(cluster, 8 * SECOND);
}

fn elect_within(cluster: &mut Cluster, time: Duration) {
    let elected =
        cluster.decide(|it| it.elect_leaders(ElectionType::Preferred, Some(&names()), time));
    assert_eq!(elected[0].1[0].1, Ok(()));
}

/// The response to ElectLeaders. `None` while it waits.
fn election_result(cluster: &mut Cluster) -> Option<Result<(), ErrorKind>> {
    cluster.decide(|it| {
        let elected = it.check_preferred(vec![("t".to_owned(), vec![(0, Ok(()))])]);
        let result = elected[0].1[0].1.clone().map_err(|error| error.kind);
        Decision::read((!it.is_moving_any(&names())).then_some(result))
    })
}

fn drain(cluster: &mut Cluster, broker: i32) {
    let record = ConfigRecord {
        resource_type: 4,
        resource_name: broker.to_string(),
        name: Image::DRAINED.into(),
        value: Some("true".into()),
        ..Default::default()
    };
    write(cluster, record);
    cluster.pass(Duration::from_millis(1));
}

fn reassign(cluster: &mut Cluster, target: Option<&[i32]>) {
    let asked = [("t".to_owned(), vec![(0, target.map(nodes))])];
    let answers = cluster
        .try_decide(|it| {
            it.alter_reassignments(&asked, true, &flowstone_config::TopicRules::default())
        })
        .unwrap();
    assert_eq!(answers[0].1[0].1, Ok(()));
}

fn shut_down(cluster: &mut Cluster, broker: i32) -> HeartbeatAnswer {
    cluster.fall_silent(broker);
    cluster.heartbeat(&Heartbeat { want_shut_down: true, ..cluster.beat(broker) })
}

/// Whether the leader was asked to hand over since the last call.
fn is_asked(cluster: &mut Cluster) -> bool {
    !std::mem::take(&mut cluster.hand_overs).is_empty()
}

fn answer_of(cluster: &Cluster, t: Uuid, successors: &[i32], has_waiting: bool) -> IsrAlteration {
    let hand_over = Some(HandOver { successors: nodes(successors), has_waiting });
    IsrAlteration { hand_over, ..cluster.alteration(t, 0, &cluster.led(t, 0).1) }
}

/// The leader answers. Returns the leader after that.
fn answer(cluster: &mut Cluster, t: Uuid, successors: &[i32], has_waiting: bool) -> i32 {
    let before = cluster.led(t, 0).0;
    let answered = cluster.alter(before, answer_of(cluster, t, successors, has_waiting));
    let after = cluster.led(t, 0).0;
    let error = (after != before).then_some(ErrorKind::NewLeaderElected);
    assert_eq!(answered.err().map(|it| it.kind), error);
    after
}

/// Each way to move the leader of [`imbalanced`] to broker 1, but the controlled shutdown.
const MOVES: [fn(&mut Cluster); 4] = [
    |cluster| cluster.pass(Duration::from_mins(5)),
    elect,
    |cluster| drain(cluster, 2),
    |cluster| reassign(cluster, Some(&[1, 3])),
];

#[test]
fn each_move_waits_for_the_leader() {
    for begin in MOVES {
        let (mut cluster, t) = imbalanced();
        begin(&mut cluster);
        assert!(is_asked(&mut cluster));
        cluster.pass(SECOND);
        assert!(is_asked(&mut cluster), "the leader may have missed the request");
        assert_eq!(cluster.led(t, 0).0, 2);
        assert_eq!(answer(&mut cluster, t, &[1, 3], false), 1);
        assert!(cluster.partition(t, 0).removing.is_empty());
        cluster.pass(SECOND);
        assert!(!is_asked(&mut cluster));
    }
}

#[test]
fn the_leader_learns_its_possible_successors() {
    let successors = |begin: fn(&mut Cluster)| {
        let (mut cluster, _) = imbalanced();
        begin(&mut cluster);
        cluster.hand_overs.pop().unwrap().successors
    };
    let expected: [&[i32]; 4] = [&[1], &[1], &[1, 3], &[1, 3]];
    assert_eq!(MOVES.map(successors), expected.map(nodes));
    assert_eq!(successors(|it| assert!(!shut_down(it, 2).is_fenced)), nodes(&[1, 3]));
}

#[test]
fn a_follower_that_would_have_to_hand_over_again_is_named_only_if_there_is_no_other() {
    let named = |drained: &[i32]| {
        let (mut cluster, _) = imbalanced();
        for broker in drained {
            drain(&mut cluster, *broker);
        }
        shut_down(&mut cluster, 2);
        cluster.hand_overs.pop().unwrap().successors
    };
    assert_eq!([named(&[1]), named(&[1, 3])], [nodes(&[3]), nodes(&[1, 3])]);
}

#[test]
fn a_leader_that_does_not_answer_is_moved_after_ten_seconds() {
    for begin in MOVES {
        let (mut cluster, t) = imbalanced();
        begin(&mut cluster);
        cluster.heartbeat(&cluster.beat(2)); // It has read the request.
        cluster.pass(9 * SECOND);
        assert_eq!(cluster.led(t, 0).0, 2);
        cluster.pass(SECOND);
        assert_eq!(cluster.led(t, 0).0, 1);
    }
}

#[test]
fn a_replica_that_lacks_records_is_not_elected() {
    let (mut cluster, t) = imbalanced();
    elect(&mut cluster);
    for _ in 0..2 {
        assert_eq!(election_result(&mut cluster), None);
        cluster.pass(5 * SECOND);
        assert_eq!(answer(&mut cluster, t, &[3], false), 2);
    }
    assert_eq!(election_result(&mut cluster), Some(Err(ErrorKind::PreferredLeaderNotAvailable)));

    drain(&mut cluster, 2);
    for _ in 0..10 {
        cluster.pass(5 * SECOND);
        assert_eq!(answer(&mut cluster, t, &[], false), 2);
    }
    assert_eq!(answer(&mut cluster, t, &[3], false), 3);
}

#[test]
fn an_election_is_tried_for_the_time_of_its_request() {
    let (mut cluster, t) = imbalanced();
    elect_within(&mut cluster, 20 * SECOND);
    for _ in 0..3 {
        cluster.pass(5 * SECOND);
        assert_eq!(answer(&mut cluster, t, &[3], false), 2);
    }
    cluster.pass(SECOND);
    assert_eq!(answer(&mut cluster, t, &[1, 3], false), 1);

    let (mut cluster, t) = imbalanced();
    elect_within(&mut cluster, 2 * SECOND);
    cluster.pass(2 * SECOND);
    let elected = vec![("t".to_owned(), vec![(0, Ok(()))])];
    let elected = cluster.decide(|it| Decision::read(it.check_preferred(elected)));
    assert_eq!(elected[0].1[0].1, Err(ErrorKind::HandOverTimedOut.into()));
    assert_eq!(answer(&mut cluster, t, &[3], false), 2);
    assert_eq!(election_result(&mut cluster), Some(Err(ErrorKind::PreferredLeaderNotAvailable)));
}

#[test]
fn only_the_balance_gives_up_for_producers_that_wait() {
    let leaders = MOVES.map(|begin| {
        let (mut cluster, t) = imbalanced();
        begin(&mut cluster);
        answer(&mut cluster, t, &[1, 3], true);
        cluster.pass(20 * SECOND);
        cluster.led(t, 0).0
    });
    assert_eq!(leaders, [2, 1, 1, 1]);
}

#[test]
fn a_late_copy_of_an_answer_elects_nobody() {
    let (mut cluster, t) = imbalanced();
    let late = answer_of(&cluster, t, &[1, 3], false);
    assert_eq!(answer(&mut cluster, t, &[1, 3], false), 2, "no move is planned");
    elect(&mut cluster);
    assert_eq!(cluster.alter(2, late).unwrap_err().kind, ErrorKind::InvalidUpdateVersion);
    assert_eq!(answer(&mut cluster, t, &[1], false), 1);
    assert_eq!(election_result(&mut cluster), Some(Ok(())));
}

#[test]
fn a_new_controller_completes_a_reassignment_that_waits_for_its_leader() {
    let (mut cluster, t) = cluster(&[1, 2]);
    reassign(&mut cluster, Some(&[3, 2]));
    assert!(!is_asked(&mut cluster));
    cluster.expand(t, 0, &[1, 2, 3]);
    let mut cluster = Cluster::of(cluster.controller.image().clone());
    cluster.pass(SECOND);
    assert!(is_asked(&mut cluster));
    assert_eq!(answer(&mut cluster, t, &[2, 3], false), 3);
    assert_eq!(*cluster.partition(t, 0).replicas, *nodes(&[3, 2]));
}

#[test]
fn an_added_replica_hands_over_before_its_reassignment_is_cancelled() {
    let (mut cluster, t) = cluster(&[1, 2]);
    reassign(&mut cluster, Some(&[3, 4]));
    cluster.expand(t, 0, &[1, 2, 3]);
    set_leader(&mut cluster, t, 3);
    let moving = cluster.decide(|it| Decision::read(it.prepare_cancellations(names().into())));
    assert_eq!(moving, names());
    assert!(is_asked(&mut cluster));
    assert_eq!(answer(&mut cluster, t, &[1, 2], false), 1);
    reassign(&mut cluster, None);
    assert_eq!(cluster.led(t, 0), (1, vec![1, 2], vec![]));
}

#[test]
fn a_controlled_shutdown_begins_after_the_hand_over() {
    let (mut cluster, t) = imbalanced();
    assert!(!shut_down(&mut cluster, 2).in_controlled_shutdown);
    assert!(is_asked(&mut cluster));
    assert_eq!(answer(&mut cluster, t, &[3], false), 3);
    let answer = shut_down(&mut cluster, 2);
    assert!(answer.in_controlled_shutdown && !answer.should_shut_down, "others must read that");
    assert_eq!(cluster.led(t, 0).1, [1, 3]);
}

#[test]
fn a_controlled_shutdown_waits_neither_for_long_nor_without_a_successor() {
    let (mut cluster, t) = imbalanced();
    shut_down(&mut cluster, 2);
    cluster.pass(7 * SECOND);
    assert!(!shut_down(&mut cluster, 2).in_controlled_shutdown);
    cluster.pass(SECOND);
    assert!(shut_down(&mut cluster, 2).in_controlled_shutdown);
    assert_eq!(cluster.led(t, 0).0, 1);

    let (mut cluster, _) = self::cluster(&[1]);
    assert!(shut_down(&mut cluster, 1).in_controlled_shutdown);
}

#[test]
fn two_brokers_that_stop_together_do_not_hand_a_partition_back() {
    let (mut cluster, t) = cluster(&[1, 2]);
    cluster.create(topic("u", &[&[2]]));
    shut_down(&mut cluster, 1);
    assert!(is_asked(&mut cluster));
    assert!(!shut_down(&mut cluster, 2).in_controlled_shutdown);
    assert_eq!(answer(&mut cluster, t, &[2], false), 2);
    assert!(!shut_down(&mut cluster, 2).in_controlled_shutdown);
    assert!(!is_asked(&mut cluster));
    assert!(shut_down(&mut cluster, 1).in_controlled_shutdown);
    assert!(shut_down(&mut cluster, 2).in_controlled_shutdown);
}

#[test]
fn a_move_waits_for_a_successor_with_current_metadata() {
    let stuck_for = |cluster: &mut Cluster, seconds| {
        cluster.fall_silent(1);
        for _ in 0..seconds {
            cluster.heartbeat(&Heartbeat { metadata_offset: Offset(50), ..cluster.beat(1) });
            cluster.pass(SECOND);
        }
    };
    let (mut cluster, t) = cluster(&[2, 1]);
    stuck_for(&mut cluster, 3);
    drain(&mut cluster, 2);
    stuck_for(&mut cluster, 3);
    assert!(!is_asked(&mut cluster));
    assert_eq!(answer(&mut cluster, t, &[1], false), 2);
    cluster.start(1);
    cluster.pass(SECOND);
    assert_eq!(answer(&mut cluster, t, &[1], false), 1);
}

#[test]
fn a_leader_that_has_not_read_the_request_stays() {
    for begin in MOVES {
        let (mut cluster, t) = imbalanced();
        let stuck = cluster.beat(2);
        begin(&mut cluster);
        cluster.fall_silent(2);
        for _ in 0..30 {
            cluster.heartbeat(&stuck);
            cluster.pass(SECOND);
        }
        assert_eq!(cluster.led(t, 0).0, 2);
    }

    let (mut cluster, t) = imbalanced();
    let stuck = cluster.beat(2);
    cluster.fall_silent(2);
    drain(&mut cluster, 2);
    for _ in 0..30 {
        cluster.heartbeat(&stuck);
        cluster.pass(SECOND);
    }
    is_asked(&mut cluster);
    cluster.start(2);
    cluster.pass(6 * SECOND);
    assert!(is_asked(&mut cluster));
    assert_eq!(cluster.led(t, 0).0, 2, "it gets the whole time for its hand-over");
    assert_eq!(answer(&mut cluster, t, &[3], false), 3);
}

#[test]
fn a_move_takes_a_slow_disk_only_after_a_wait_and_only_from_another_one() {
    let leader = |begin: fn(&mut Cluster), slow: &[i32], seconds: u32| {
        let (mut cluster, t) = imbalanced();
        begin(&mut cluster);
        cluster.pass(seconds * SECOND);
        for broker_id in slow.iter().copied() {
            let request = AssignReplicasToDirsRequest {
                broker_id,
                broker_epoch: cluster.epoch(broker_id),
                slow_directories: vec![Uuid(1000 + broker_id as u128)],
                ..Default::default()
            };
            cluster.try_decide(|it| it.relieve_slow_disks(&request)).unwrap();
        }
        answer(&mut cluster, t, &[1, 3], false)
    };
    assert_eq!([5, 6].map(|seconds| leader(elect, &[1, 2], seconds)), [2, 1]);
    for begin in MOVES {
        assert_eq!([&[1, 3][..], &[1, 2, 3]].map(|slow| leader(begin, slow, 6)), [2, 1]);
    }
}

#[test]
fn a_controller_that_commits_nothing_does_not_count_its_leader_as_silent() {
    let (mut cluster, t) = imbalanced();
    drain(&mut cluster, 2);
    let mut end = cluster.controller.committed_image().1;
    for _ in 0..20 {
        cluster.now = cluster.now.after(SECOND);
        for id in 1..=4 {
            let heartbeat = cluster.beat(id);
            cluster.controller.heard(cluster.now, &heartbeat);
        }
        let mut effects = Vec::new();
        cluster.controller.tick(cluster.now, end, &mut effects);
        for effect in effects {
            if let Effect::Append(append) = effect {
                end = end.plus(append.records.len() as i64);
            }
        }
    }
    assert_eq!(cluster.led(t, 0).0, 2);
}

#[test]
fn a_drain_goes_on_after_an_election_has_failed() {
    let (mut cluster, t) = imbalanced();
    drain(&mut cluster, 2);
    elect(&mut cluster);
    cluster.pass(8 * SECOND);
    assert_eq!(answer(&mut cluster, t, &[], false), 2);
    assert_eq!(election_result(&mut cluster), Some(Err(ErrorKind::PreferredLeaderNotAvailable)));
    assert_eq!(answer(&mut cluster, t, &[3], false), 3);
}
