//! Brokers that register, are heard, fall silent and go.

use crate::common::{self, Cluster, topic};
use flowstone_controller::ErrorKind::*;
use flowstone_controller::{
    ConnectionId, Heartbeat, HeartbeatAnswer, LOST_DIRECTORY, LastRun, NewTopic, TopicDefaults,
    create_topics, neighbours,
};
use flowstone_metadata::MetadataRecord;
use flowstone_metadata::records::{BrokerRegistrationChangeRecord, RegisterBrokerRecord};
use flowstone_types::{NodeId, Offset, PartitionId, Uuid};
use std::collections::BTreeSet;
use std::time::Duration;

fn names(records: &[MetadataRecord]) -> Vec<&str> {
    records.iter().map(MetadataRecord::name).collect()
}

const CHANGE: &str = "PartitionChangeRecord";

/// BrokerRegistration: another incarnation waits until the session of the one before is over.
#[test]
fn a_live_broker_is_not_replaced() {
    let mut cluster = Cluster::new(&[1]);
    assert_eq!(cluster.register(1, 901, None).unwrap_err().kind, DuplicateBrokerRegistration);
    cluster.fall_silent(1);
    cluster.pass(Duration::from_secs(9));
    let epoch = cluster.register(1, 901, None).unwrap();
    assert_eq!(cluster.epoch(1), epoch);
    assert!(cluster.controller.image().brokers[&NodeId(1)].fenced);
}

/// A broker that recovers its logs is fenced, and sends heartbeats. An empty disk must not take its place.
#[test]
fn a_fenced_broker_that_lives_is_not_replaced() {
    let mut cluster = Cluster::new(&[2]);
    let refused = |cluster: &mut Cluster, incarnation| {
        let registered = cluster.register(1, incarnation, None);
        assert_eq!(registered.unwrap_err().kind, DuplicateBrokerRegistration);
    };
    cluster.register(1, 900, None).unwrap();
    refused(&mut cluster, 901); // Its first heartbeat is on its way.
    let recovers = |cluster: &Cluster| Heartbeat { want_fence: true, ..cluster.beat(1) };
    assert!(cluster.heartbeat(&recovers(&cluster)).is_fenced);
    cluster.pass(Duration::from_secs(8));
    refused(&mut cluster, 901);
    cluster.pass(Duration::from_secs(1));
    cluster.register(1, 901, None).unwrap();
    // A new controller hears the living soon.
    let mut cluster = Cluster::of(cluster.controller.image().clone());
    refused(&mut cluster, 902);
    cluster.fall_silent(1);
    cluster.pass(Duration::from_secs(4));
    cluster.register(1, 902, None).unwrap();
}

/// All nodes were killed, or all brokers. They do not wait for the sessions of processes whose directories they have locked.
#[test]
fn an_absent_broker_is_replaced_by_who_has_its_directory() {
    let absent_for = Duration::from_millis(800);
    let is_refused = |cluster: &mut Cluster, id, directory| {
        let registered = cluster.register_with(id, 950, None, Uuid(directory));
        registered.is_err_and(|error| error.kind == DuplicateBrokerRegistration)
    };
    let mut before = Cluster::new(&[]);
    for id in [1, 2] {
        before.register(id, 900, None).unwrap();
        assert!(!before.heartbeat(&before.beat(id)).is_fenced);
    }
    let mut cluster = Cluster::of(before.controller.image().clone());
    cluster.fall_silent(1);
    cluster.connect(2, 20, true);
    assert!(is_refused(&mut cluster, 1, 1001), "it may still look for the new controller");
    cluster.pass(absent_for);
    assert!(is_refused(&mut cluster, 1, 7777), "another machine");
    assert!(is_refused(&mut cluster, 2, 1002), "a copy of the disk of a broker that is connected");
    assert!(!is_refused(&mut cluster, 1, 1001));

    // No other broker is heard of, so it is not fenced before its session ends.
    cluster.heartbeat(&cluster.beat(2));
    cluster.fall_silent(2);
    cluster.disconnect(20);
    assert!(is_refused(&mut cluster, 2, 1002), "it may connect again");
    cluster.pass(absent_for);
    assert!(is_refused(&mut cluster, 2, 7777), "another machine");
    assert!(!is_refused(&mut cluster, 2, 1002));
}

/// A broker that was told to shut down may start again at once. Apache's waits for the end of its session.
#[test]
fn a_broker_that_stopped_in_order_is_replaced_at_once() {
    let mut cluster = Cluster::new(&[1]);
    cluster.stop(1);
    cluster.register(1, 901, None).unwrap();
    // A new controller, which expects to hear the one before, believes the epoch of a clean shutdown.
    let mut cluster = Cluster::of(cluster.controller.image().clone());
    let before = cluster.epoch(1);
    cluster.register(1, 902, Some(before)).unwrap();
}

/// The same incarnation amends its registration at any time, and stays what it is.
#[test]
fn a_broker_amends_its_own_registration() {
    let mut cluster = Cluster::new(&[]);
    let epoch = cluster.register(1, 900, None).unwrap();
    cluster.start(1);
    assert_eq!(cluster.register(1, 900, None).unwrap(), epoch);
    assert_eq!(names(&cluster.last), ["RegisterBrokerRecord"]);
    assert!(cluster.controller.image().is_active(NodeId(1)));
}

/// A new incarnation leaves every ISR first, and its registration comes last; its epoch is no
/// larger than that record's offset.
#[test]
fn a_new_incarnation_leaves_every_isr_first() {
    let mut cluster = Cluster::new(&[1, 2]);
    let t = cluster.create(topic("t", &[&[1, 2], &[2, 1]]));
    cluster.fence(1);
    cluster.start(1);
    cluster.expand(t, 0, &[2, 1]);
    cluster.expand(t, 1, &[2, 1]);
    cluster.fall_silent(1);
    cluster.pass(Duration::from_secs(9));
    cluster.start(1);
    cluster.expand(t, 0, &[2, 1]);
    cluster.kill(1); // In the ISR of nothing: the record alone.
    cluster.register(1, 901, None).unwrap();
    assert_eq!(names(&cluster.last), ["RegisterBrokerRecord"]);
    cluster.start(1);
    cluster.kill(2);
    cluster.register(2, 902, None).unwrap();
    assert_eq!(names(&cluster.last), [CHANGE, CHANGE, "RegisterBrokerRecord"]);
}

/// KIP-966: who comes back from a power cut may have lost what it was eligible for; who shut down in order
/// has not (KAFKA-18635, KAFKA-18106).
#[test]
fn an_unclean_shutdown_ends_eligibility() {
    let after = |in_order: bool| {
        let mut cluster = Cluster::new(&[1, 2]);
        let t = cluster.create(topic("t", &[&[1]]));
        cluster.kill(1);
        assert_eq!(cluster.led(t, 0), (-1, vec![], vec![1]));
        let previous = cluster.epoch(1);
        cluster.register(1, 901, in_order.then_some(previous)).unwrap();
        (cluster, t)
    };
    let (mut cluster, t) = after(true);
    assert_eq!(cluster.led(t, 0), (-1, vec![], vec![1]));
    cluster.start(1);
    assert_eq!(cluster.led(t, 0), (1, vec![1], vec![]));
    assert!(!cluster.partition(t, 0).recovering);
    let (mut cluster, t) = after(false);
    assert_eq!(cluster.led(t, 0), (-1, vec![], vec![]));
    cluster.start(1); // The last known leader: uncleanly.
    assert_eq!(cluster.led(t, 0), (1, vec![1], vec![]));
    assert!(cluster.partition(t, 0).recovering);
}

/// A disk was taken out while the broker was stopped. Its replicas there must be copied, so they are not eligible.
#[test]
fn a_log_directory_that_is_gone_ends_eligibility() {
    for (directory, eligible) in [(1001, vec![1]), (1005, vec![])] {
        let mut cluster = Cluster::new(&[1, 2]);
        let t = cluster.create(topic("t", &[&[2, 1]]));
        cluster.configure("t", "min.insync.replicas", "2");
        cluster.stop(1);
        assert_eq!(cluster.led(t, 0), (2, vec![2], vec![1]));
        let previous = cluster.epoch(1);
        cluster.register_with(1, 901, Some(previous), Uuid(directory)).unwrap();
        assert_eq!(cluster.led(t, 0), (2, vec![2], eligible));
    }
}

/// BrokerHeartbeat: it is unfenced once it has read its own registration, and no sooner.
#[test]
fn a_broker_is_unfenced_once_it_is_caught_up() {
    let mut cluster = Cluster::new(&[]);
    let epoch = cluster.register(1, 900, None).unwrap();
    let behind = Heartbeat { metadata_offset: Offset(epoch - 1), ..cluster.beat(1) };
    let answer = HeartbeatAnswer {
        is_caught_up: false,
        is_fenced: true,
        in_controlled_shutdown: false,
        should_shut_down: false,
    };
    assert_eq!(cluster.heartbeat(&behind), answer);
    let not_yet = Heartbeat { want_fence: true, ..cluster.beat(1) };
    assert_eq!(cluster.heartbeat(&not_yet), HeartbeatAnswer { is_caught_up: true, ..answer });
    let unfenced = HeartbeatAnswer { is_caught_up: true, is_fenced: false, ..answer };
    assert_eq!(cluster.heartbeat(&cluster.beat(1)), unfenced);
}

/// BrokerHeartbeat: only the present incarnation is heard.
#[test]
fn a_heartbeat_of_another_epoch_is_refused() {
    let mut cluster = Cluster::new(&[1]);
    let beat = cluster.beat(1);
    let stale = Heartbeat { epoch: beat.epoch - 1, ..beat.clone() };
    assert_eq!(cluster.try_decide(|a| a.heartbeat(&stale)).unwrap_err().kind, StaleBrokerEpoch);
    let unknown = Heartbeat { id: NodeId(9), ..beat };
    let refused = cluster.try_decide(|active| active.heartbeat(&unknown));
    assert_eq!(refused.unwrap_err().kind, StaleBrokerEpoch, "as Kafka's checkBrokerEpoch");
}

/// Who is not heard for 9 s is fenced, and leaves every ISR before.
#[test]
fn a_silent_broker_is_fenced() {
    let mut cluster = Cluster::new(&[1, 2]);
    let t = cluster.create(topic("t", &[&[1, 2]]));
    cluster.fall_silent(1);
    cluster.pass(Duration::from_secs(8));
    assert!(cluster.controller.image().is_active(NodeId(1)));
    cluster.pass(Duration::from_secs(1));
    assert!(!cluster.controller.image().is_active(NodeId(1)));
    assert_eq!(names(&cluster.last), [CHANGE, "BrokerRegistrationChangeRecord"]);
    assert_eq!(cluster.led(t, 0), (2, vec![2], vec![]));
}

#[test]
fn the_elections_of_a_fencing_come_before_its_other_changes() {
    let mut cluster = Cluster::new(&[1, 2]);
    cluster.create(topic("t", &[&[2, 1], &[1, 2], &[2, 1], &[1, 2]]));
    cluster.fall_silent(1);
    cluster.pass(Duration::from_secs(8));
    cluster.pass(Duration::from_secs(1));
    let index = |record: &MetadataRecord| match record {
        MetadataRecord::PartitionChangeRecord(change) => Some(change.partition_id),
        _ => None,
    };
    assert_eq!(cluster.last.iter().filter_map(index).collect::<Vec<_>>(), [1, 3, 0, 2]);
}

/// `flowstone.broker.disconnect.grace.ms`
const GRACE: Duration = Duration::from_millis(500);
const MOMENT: Duration = Duration::from_millis(1);

/// A cluster of three brokers. All have sent a heartbeat. Broker N fetches the metadata log on connection N, and broker 1 sends
/// heartbeats on connection 10. Nothing more comes from broker 1, and its neighbours have lost it.
fn connected() -> Cluster {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    for id in 1..=3 {
        cluster.heartbeat(&cluster.beat(id));
        cluster.connect(id, id as u64, true);
    }
    cluster.connect(1, 10, false);
    cluster.fall_silent(1);
    cluster.cannot_reach(2, &[1]);
    cluster.cannot_reach(3, &[1]);
    cluster
}

/// Lets time pass, in which broker 2 fetches.
fn pass(cluster: &mut Cluster, time: Duration) {
    cluster.connect(2, 2, true);
    cluster.pass(time);
}

fn is_active(cluster: &Cluster, id: i32) -> bool {
    cluster.controller.image().is_active(NodeId(id))
}

/// Sooner than Apache Kafka's controller: when a process ends, the kernel closes its connections.
#[test]
fn a_broker_without_connections_is_fenced_after_the_grace() {
    let mut cluster = connected();
    cluster.disconnect(1);
    pass(&mut cluster, Duration::from_secs(1));
    assert!(is_active(&cluster, 1), "it has lost only one of two");
    cluster.disconnect(10);
    pass(&mut cluster, GRACE.saturating_sub(MOMENT));
    assert!(is_active(&cluster, 1));
    cluster.pass(MOMENT);
    assert!(!is_active(&cluster, 1));
    cluster.register(1, 901, None).unwrap(); // Another process may take its place at once.
}

/// It goes on leading, so the records that it acknowledges with `acks=1` would be lost.
#[test]
fn a_broker_that_a_neighbour_still_reaches_keeps_its_session() {
    let mut cluster = connected();
    cluster.cannot_reach(3, &[]);
    cluster.disconnect(1);
    cluster.disconnect(10);
    pass(&mut cluster, Duration::from_secs(8));
    assert!(is_active(&cluster, 1));
    cluster.cannot_reach(3, &[1]);
    cluster.pass(MOMENT);
    assert!(!is_active(&cluster, 1));
}

/// It has acknowledged records since then that no follower has.
#[test]
fn a_broker_that_has_outlived_the_connections_to_its_neighbours_keeps_its_session() {
    let mut cluster = connected();
    cluster.cannot_reach(1, &[2, 3]);
    cluster.disconnect(1);
    cluster.disconnect(10);
    pass(&mut cluster, Duration::from_secs(8));
    assert!(is_active(&cluster, 1));
}

#[test]
fn neighbours_are_the_next_active_brokers_in_a_ring() {
    let of = |cluster: &Cluster, id| {
        flowstone_metadata::raw(&neighbours(cluster.controller.image(), NodeId(id)))
    };
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    assert_eq!([of(&cluster, 1), of(&cluster, 3), of(&cluster, 4)], [[2, 4], [4, 2], [1, 3]]);
    cluster.fence(2);
    assert_eq!(of(&cluster, 1), [3, 4]);
    cluster.fence(3);
    assert_eq!(of(&cluster, 1), [4]);
    cluster.fence(4);
    assert!(of(&cluster, 1).is_empty());
}

/// KIP-966 distrusts a crashed broker because Kafka does not flush.
#[test]
fn a_replica_that_was_flushed_stays_eligible_after_a_crash() {
    let eligible = |epochs_ago: i64, directory: u128| {
        let mut cluster = Cluster::new(&[1]);
        let topics = ["t", "weak"].map(|name| cluster.create(topic(name, &[&[1]])));
        cluster.kill(1);
        let last_run =
            LastRun::Flushed { epoch: cluster.epoch(1) - epochs_ago, except: [topics[1]].into() };
        cluster.register_after(1, 901, &last_run, Uuid(directory)).unwrap();
        topics.map(|topic| cluster.led(topic, 0).2 == [1])
    };
    assert_eq!(eligible(0, 1001), [true, false]);
    assert_eq!(eligible(1, 1001), [false, false], "the disk is an older copy");
    assert_eq!(eligible(0, 1002), [false, false], "the disk was replaced");
}

/// All nodes have lost power. With `min.insync.replicas=1`, only the last member of an ISR stays eligible.
#[test]
fn flushed_brokers_register_once_the_silent_ones_are_fenced() {
    let after_power_failure = |started: &[i32]| {
        let mut before = Cluster::new(&[1, 2, 3]);
        let t = before.create(topic("t", &[&[1, 2, 3]]));
        let mut cluster = Cluster::of(before.controller.image().clone());
        (1..=3).for_each(|id| cluster.fall_silent(id));
        let mut waiting = started.to_vec();
        let mut seconds = 0;
        while !waiting.is_empty() && seconds < 20 {
            cluster.pass(Duration::from_secs(1));
            seconds += 1;
            waiting.retain(|&id| {
                let last_run =
                    LastRun::Flushed { epoch: cluster.epoch(id), except: BTreeSet::new() };
                cluster
                    .register_after(id, 900 + id as u128, &last_run, Uuid(1000 + id as u128))
                    .is_err()
            });
        }
        for id in started {
            cluster.start(*id);
        }
        let partition = cluster.partition(t, 0);
        assert!(started.contains(&partition.leader.0) && !partition.recovering, "{partition:?}");
        seconds
    };
    assert_eq!(after_power_failure(&[1, 2, 3]), 2);
    for started in [&[1, 2][..], &[3, 2], &[1]] {
        assert_eq!(after_power_failure(started), 9, "{started:?}");
    }
}

/// Its broker has found damage after it had registered.
#[test]
fn a_damaged_replica_is_not_eligible_while_the_isr_has_members() {
    let mut cluster = Cluster::new(&[1, 2]);
    let t = cluster.create(topic("t", &[&[1, 2]]));
    cluster.configure("t", "min.insync.replicas", "2");
    cluster.kill(1);
    assert_eq!(cluster.led(t, 0), (2, vec![2], vec![1]));
    let lost = [(LOST_DIRECTORY, vec![PartitionId { topic: t, index: 0 }])];
    let epoch = cluster.epoch(1);
    cluster.try_decide(|active| active.assign_to_directories(NodeId(1), epoch, &lost)).unwrap();
    assert_eq!(cluster.led(t, 0), (2, vec![2], vec![]));
}

/// A proxy, a firewall or this machine has ended them. All come back soon, and Kafka's brokers would lead on.
#[test]
fn brokers_that_lose_their_connections_together_keep_their_sessions() {
    let mut cluster = connected();
    for connection in [1, 10, 2, 3] {
        cluster.disconnect(connection);
        cluster.pass(MOMENT);
    }
    pass(&mut cluster, Duration::from_secs(8));
    assert!((1..=3).all(|id| is_active(&cluster, id)));
    cluster.pass(Duration::from_secs(1));
    assert!(!is_active(&cluster, 1), "its session is over");
}

/// If nothing comes from anybody, the network may be at fault, or this node.
#[test]
fn a_broker_is_given_up_once_another_one_is_heard() {
    let mut cluster = connected();
    cluster.disconnect(1);
    cluster.disconnect(10);
    cluster.fall_silent(2);
    cluster.fall_silent(3);
    cluster.pass(Duration::from_secs(5));
    assert!(is_active(&cluster, 1));
    pass(&mut cluster, MOMENT);
    assert!(!is_active(&cluster, 1));
}

/// A node that stops, or that closes what is idle, knows nothing about the other end.
#[test]
fn connections_that_the_controller_closes_end_no_session() {
    let mut cluster = connected();
    cluster.disconnect(1);
    cluster.controller.closed(ConnectionId(10));
    pass(&mut cluster, Duration::from_secs(8));
    assert!(is_active(&cluster, 1));
}

/// While a node looks for the leader, it may send a fetch to itself. Its own heartbeats need no connection.
#[test]
fn the_controllers_own_broker_needs_no_connection() {
    const OWN: i32 = 3000;
    let mut cluster = Cluster::new(&[1, 2, OWN]);
    cluster.heartbeat(&cluster.beat(OWN));
    cluster.fall_silent(OWN);
    cluster.cannot_reach(1, &[OWN]);
    cluster.cannot_reach(2, &[OWN]);
    cluster.connect(OWN, 1, true);
    cluster.disconnect(1);
    pass(&mut cluster, Duration::from_secs(8));
    assert!(is_active(&cluster, OWN));
}

#[test]
fn a_connection_or_a_heartbeat_ends_the_grace() {
    let mut cluster = connected();
    cluster.disconnect(1);
    cluster.disconnect(10);
    pass(&mut cluster, GRACE.saturating_sub(MOMENT));
    cluster.connect(1, 11, true);
    pass(&mut cluster, Duration::from_secs(5));
    assert!(is_active(&cluster, 1), "it is connected");
    cluster.disconnect(11);
    pass(&mut cluster, GRACE.saturating_sub(MOMENT));
    cluster.heartbeat(&cluster.beat(1));
    pass(&mut cluster, Duration::from_secs(8));
    assert!(is_active(&cluster, 1), "only its session counts");
}

/// Brokers of Apache Kafka may connect again only for their next heartbeat, 2 s later. They fetch without an epoch.
#[test]
fn a_broker_that_does_not_connect_again_at_once_has_its_session() {
    let mut cluster = Cluster::new(&[1, 2]);
    cluster.heartbeat(&cluster.beat(1));
    cluster.fall_silent(1);
    cluster.cannot_reach(2, &[1]);
    cluster.connect(1, 1, false);
    cluster.disconnect(1);
    pass(&mut cluster, Duration::from_secs(8));
    assert!(is_active(&cluster, 1));
    cluster.pass(Duration::from_secs(1));
    assert!(!is_active(&cluster, 1));
}

/// It may have connections from which nothing has come yet.
#[test]
fn a_new_controller_waits_for_a_heartbeat_before_it_counts_connections() {
    let mut cluster = Cluster::new(&[1, 2]);
    cluster.fall_silent(1);
    cluster.cannot_reach(2, &[1]);
    cluster.connect(1, 1, true);
    cluster.disconnect(1);
    pass(&mut cluster, Duration::from_secs(8));
    assert!(is_active(&cluster, 1));
}

/// The active controller was a broker, too, and its process has ended. The next controller cannot tell it that it leads.
#[test]
fn a_broker_whose_controller_refuses_connections_is_fenced() {
    let begins = || {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        cluster.fall_silent(1);
        cluster.cannot_reach(2, &[1]);
        cluster.cannot_reach(3, &[1]);
        cluster
    };
    let refuse = |cluster: &mut Cluster| cluster.controller.refused(cluster.now, NodeId(1));
    let mut cluster = begins();
    refuse(&mut cluster);
    pass(&mut cluster, Duration::from_secs(1));
    assert!(is_active(&cluster, 1), "it may be on its way");
    refuse(&mut cluster);
    pass(&mut cluster, GRACE);
    assert!(!is_active(&cluster, 1));

    let mut cluster = begins();
    cluster.heartbeat(&cluster.beat(1));
    cluster.pass(Duration::from_secs(1));
    refuse(&mut cluster);
    pass(&mut cluster, Duration::from_secs(7));
    assert!(is_active(&cluster, 1), "only its listener for controllers cannot be reached");
}

/// The connections of an earlier process may end late, or never.
#[test]
fn connections_of_an_earlier_registration_say_nothing() {
    let mut cluster = connected();
    cluster.pass(Duration::from_secs(9));
    cluster.register(1, 901, None).unwrap();
    cluster.start(1);
    cluster.fall_silent(1);
    cluster.connect(1, 11, true);
    cluster.disconnect(1);
    cluster.disconnect(10);
    pass(&mut cluster, Duration::from_secs(1));
    assert!(is_active(&cluster, 1));
    cluster.disconnect(11);
    pass(&mut cluster, GRACE);
    assert!(!is_active(&cluster, 1));
}

/// "Overloaded controller still touches the session."
#[test]
fn a_heartbeat_that_is_not_looked_at_keeps_the_session() {
    let mut cluster = Cluster::new(&[1]);
    cluster.fall_silent(1);
    cluster.pass(Duration::from_secs(8));
    let beat = cluster.beat(1);
    cluster.note(|active| active.heard(&beat).unwrap());
    cluster.pass(Duration::from_secs(8));
    assert!(cluster.controller.image().is_active(NodeId(1)));
}

/// BrokerHeartbeat: controlled shutdown ends once it leads nothing and every active broker has read that.
#[test]
fn a_broker_shuts_down_once_its_leaderships_are_taken_over() {
    let mut cluster = Cluster::new(&[1, 2]);
    let t = cluster.create(topic("t", &[&[1, 2]]));
    let wish = |cluster: &Cluster| Heartbeat { want_shut_down: true, ..cluster.beat(1) };
    let behind = cluster.beat(2);
    let answer = cluster.heartbeat(&wish(&cluster));
    assert!(answer.in_controlled_shutdown && !answer.should_shut_down);
    assert_eq!(names(&cluster.last), ["BrokerRegistrationChangeRecord", CHANGE]);
    assert_eq!(cluster.led(t, 0), (2, vec![2], vec![]));
    cluster.heartbeat(&behind);
    assert!(!cluster.heartbeat(&wish(&cluster)).should_shut_down, "2 has not read it");
    cluster.heartbeat(&cluster.beat(2));
    let answer = cluster.heartbeat(&wish(&cluster));
    assert!(answer.should_shut_down && answer.is_fenced);
    assert!(cluster.controller.image().brokers[&NodeId(1)].fenced);
}

/// A rolling restart with three replicas: new topics get a replica on the broker that is away. While it still moves
/// its leaderships, they do not.
#[test]
fn a_broker_that_restarts_takes_new_replicas() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.create(topic("t", &[&[1, 2, 3]]));
    let create = |cluster: &Cluster| {
        let wanted = NewTopic { replication_factor: 3, partitions: 1, ..topic("u", &[]) };
        let defaults = TopicDefaults { partitions: 1, replication_factor: 1 };
        let image = cluster.controller.image();
        let config = common::config();
        let created = common::with_random(|random| {
            create_topics(image, &[wanted], defaults, true, &config, random)
        });
        created.response[0].1.as_ref().map(|_| ()).map_err(|error| error.kind)
    };
    let wish = |cluster: &Cluster| Heartbeat { want_shut_down: true, ..cluster.beat(1) };
    assert!(cluster.heartbeat(&wish(&cluster)).in_controlled_shutdown);
    assert_eq!(create(&cluster), Err(InvalidReplicationFactor));
    cluster.heartbeat(&cluster.beat(2));
    cluster.heartbeat(&cluster.beat(3));
    assert!(cluster.heartbeat(&wish(&cluster)).should_shut_down);
    assert_eq!(create(&cluster), Ok(()));
}

/// BrokerHeartbeat: who leads nothing, or is fenced, goes at once.
#[test]
fn a_broker_that_leads_nothing_goes_at_once() {
    let mut cluster = Cluster::new(&[1]);
    let wish = Heartbeat { want_shut_down: true, ..cluster.beat(1) };
    assert!(cluster.heartbeat(&wish).should_shut_down);
    assert!(cluster.heartbeat(&wish).should_shut_down, "fenced");
}

/// KIP-841: who is on its way out enters no ISR.
#[test]
fn a_broker_on_its_way_out_enters_no_isr() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let t = cluster.create(topic("t", &[&[1, 2]]));
    cluster.create(topic("u", &[&[2]])); // Keeps 2 from going at once.
    cluster.heartbeat(&Heartbeat { want_shut_down: true, ..cluster.beat(2) });
    assert_eq!(cluster.led(t, 0).1, [1]);
    let alteration = cluster.alteration(t, 0, &[1, 2]);
    assert_eq!(cluster.alter(1, alteration).unwrap_err().kind, IneligibleReplica);
}

/// KIP-858: a lost directory takes the broker out of the ISRs of what lies there, and of nothing else.
#[test]
fn a_lost_directory_is_left() {
    let mut image = common::cluster(&[2]);
    let two = RegisterBrokerRecord {
        log_dirs: vec![Uuid(1001), Uuid(1003)],
        fenced: false,
        broker_id: 1,
        broker_epoch: 11,
        ..Default::default()
    };
    common::apply(&mut image, [two.into()]);
    let mut cluster = Cluster::of(image);
    let t = cluster.create(topic("t", &[&[1, 2], &[1, 2]]));
    let assignment = [(Uuid(1001), vec![PartitionId { topic: t, index: 0 }])];
    cluster.try_decide(|active| active.assign_to_directories(NodeId(1), 11, &assignment)).unwrap();
    assert_eq!(names(&cluster.last), [CHANGE]);
    assert_eq!(cluster.partition(t, 0).directories[0], Uuid(1001));
    let lost = Heartbeat { offline_log_dirs: vec![Uuid(1001)], ..cluster.beat(1) };
    cluster.heartbeat(&lost);
    assert_eq!(cluster.led(t, 0), (2, vec![2], vec![]));
    assert_eq!(cluster.led(t, 1), (1, vec![1, 2], vec![]));
    assert_eq!(names(&cluster.last), [CHANGE, "BrokerRegistrationChangeRecord"]);
    assert_eq!(cluster.controller.image().brokers[&NodeId(1)].log_dirs, [Uuid(1003)]);
    cluster.heartbeat(&Heartbeat { epoch: cluster.epoch(1), ..lost });
    assert!(cluster.last.is_empty(), "told until it is acknowledged, written once");
}

/// The controller before this one has stored the state of the broker, but has not moved its partitions.
#[test]
fn a_controlled_shutdown_goes_on_after_a_failover() {
    let mut before = Cluster::new(&[1, 2]);
    let t = before.create(topic("t", &[&[1, 2]]));
    let mut image = before.controller.image().clone();
    let change = BrokerRegistrationChangeRecord {
        broker_id: 1,
        broker_epoch: before.epoch(1),
        in_controlled_shutdown: 1,
        ..Default::default()
    };
    common::apply(&mut image, [change.into()]);
    let mut cluster = Cluster::of(image);
    let stops = Heartbeat { want_shut_down: true, ..cluster.beat(1) };
    assert!(cluster.heartbeat(&stops).in_controlled_shutdown);
    assert_eq!(cluster.led(t, 0), (2, vec![2], vec![]));
    assert!(!cluster.heartbeat(&stops).should_shut_down, "broker 2 does not know that yet");
    cluster.heartbeat(&cluster.beat(2));
    assert!(cluster.heartbeat(&stops).should_shut_down);
}

/// KIP-1066: cordoned directories are noted where they change.
#[test]
fn cordoned_directories_are_noted() {
    let mut cluster = Cluster::new(&[1]);
    let cordoned = Heartbeat { cordoned_log_dirs: Some(vec![Uuid(1001)]), ..cluster.beat(1) };
    cluster.heartbeat(&cordoned);
    let known = cluster.controller.image().brokers[&NodeId(1)].cordoned_log_dirs.clone();
    assert_eq!(known, Some(vec![Uuid(1001)]));
    cluster.heartbeat(&cordoned);
    assert!(cluster.last.is_empty());
}

/// UnregisterBroker: out of every ISR, eligible nowhere; its replicas stay assigned.
#[test]
fn an_unregistered_broker_leaves_nothing_but_replicas() {
    let mut cluster = Cluster::new(&[1, 2]);
    let t = cluster.create(topic("t", &[&[1, 2]]));
    let u = cluster.create(topic("u", &[&[1]]));
    cluster.try_decide(|active| active.unregister(NodeId(1))).unwrap();
    assert_eq!(cluster.led(t, 0), (2, vec![2], vec![]));
    assert_eq!(cluster.led(u, 0), (-1, vec![], vec![]));
    assert_eq!(cluster.partition(u, 0).replicas[0], NodeId(1));
    let again = cluster.try_decide(|active| active.unregister(NodeId(1)));
    assert_eq!(again.unwrap_err().kind, BrokerIdNotRegistered);
}
